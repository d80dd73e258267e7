//! The calls that copy users, API keys, ACLs and quotas.

use duramen_auth::Change;

use super::*;

async fn export(wire: &Wire, skip: usize) -> Result<ExportSecurityResponse, Status> {
    let skip = u32::try_from(skip).unwrap();
    wire.call("Backup/ExportSecurity", ExportSecurityRequest { skip }).await
}

async fn restore(wire: &Wire, item: Bytes) -> Result<RestoreSecurityResponse, Status> {
    wire.call("Backup/RestoreSecurity", RestoreSecurityRequest { item }).await
}

#[tokio::test]
async fn permissive_node_exports_and_restores_users_only_with_permission() {
    let node = GrpcNode::start(Mode::Permissive).await;
    let item = export(&node.admin, 0).await.unwrap().items.remove(0);
    for (wire, refusal) in
        [(&node.anonymous, Code::Unauthenticated), (&node.ada, Code::PermissionDenied)]
    {
        assert_eq!(export(wire, 0).await.unwrap_err().code(), refusal);
        assert_eq!(restore(wire, item.clone()).await.unwrap_err().code(), refusal);
    }
    assert!(!restore(&node.admin, item).await.unwrap().conflict);
    let deletion = Change::DeleteUser("ada".into()).encode().into();
    assert_eq!(restore(&node.admin, deletion).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn pages_of_an_export_contain_every_item_once() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let rule = |number: usize| Acl { name: format!("{number:0250}"), ..acl(&(Read, TOPIC)) };
    for first in (0..5_000).step_by(500) {
        let acls = (first..first + 500).map(rule).collect();
        node.run("Security/AddAcls", AclList { acls }).await;
    }
    let first = export(&node.admin, 0).await.unwrap();
    let second = export(&node.admin, first.items.len()).await.unwrap();
    assert!(first.more && !second.more);
    let items = first.items.iter().chain(&second.items);
    let changes = items.map(|item| Change::decode_exported(item).unwrap());
    let access =
        node.node.broker.users().access(&node.node.admin, duramen_auth::Operation::Alter).unwrap();
    assert!(changes.eq(access.export()));
}
