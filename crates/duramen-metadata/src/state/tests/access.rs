//! Tests of the command for users and permissions.

use duramen_auth::{AccessError, Acl, Operation, Pattern, Permission, ResourceKind, User};
use duramen_proto::internal::MetadataSnapshot;
use prost::Message;

use super::queues::apply;
use super::*;
use crate::error::DecodeError;

#[test]
fn changes_of_access_survive_their_encoding_and_leave_earlier_copies_alone() {
    let user = User { is_admin: true, ..User::default() };
    let create =
        Command::ChangeAccess(Change::CreateUser { name: "ada".into(), user, setup_token: None });
    assert_eq!(create.needs(), FeatureLevel::THREE);
    let mut log = Log::new();
    log.apply(Command::FormCluster { cluster: CLUSTER, level: FeatureLevel::THREE });
    let earlier = log.state.clone();
    assert_eq!(apply(&mut log, create), Outcome::AccessChanged);
    let outcome = apply(&mut log, Command::ChangeAccess(Change::DeleteUser("ada".into())));
    assert_eq!(outcome, Outcome::Refused(Refusal::Access(AccessError::LastAdministrator)));
    assert_eq!([earlier, log.state].map(|state| state.access().administrators()), [0, 1]);
}

#[test]
fn snapshot_omits_unused_access_and_rejects_damaged_access() {
    let mut snapshot = MetadataSnapshot::decode(State::default().encode()).unwrap();
    assert!(snapshot.access.is_empty());
    snapshot.access = vec![1].into();
    assert_eq!(
        State::decode(&snapshot.encode_to_vec()),
        Err(DecodeError::Field { field: "access" })
    );
}

#[test]
fn acl_for_a_name_with_a_colon_needs_level_seven() {
    let needs = |user: &str| {
        let acl = Acl {
            user: user.into(),
            kind: ResourceKind::Topic,
            name: "orders".into(),
            pattern: Pattern::Literal,
            operation: Operation::Read,
            host: None,
            permission: Permission::Allow,
        };
        acl.check().map(|()| Command::ChangeAccess(Change::AddAcls([acl].into())).needs())
    };
    assert_eq!(needs("shop"), Ok(FeatureLevel::THREE));
    assert_eq!(needs("spiffe://prod/shop"), Ok(FeatureLevel::SEVEN));
    assert_eq!(needs("node:1"), Err(AccessError::InvalidUser));
}
