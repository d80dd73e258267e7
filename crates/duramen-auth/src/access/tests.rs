//! Tests of changes, credentials and limits.

mod model;

use super::*;
use crate::limits::NAME_BYTES_MAX;
use crate::quota::Selector;

const NOW: Timestamp = Timestamp::from_millis(1000);

fn create(name: &str, is_admin: bool, token: Option<&str>) -> Change {
    let setup_token = token.map(|token| Digest::of(token.as_bytes()));
    Change::CreateUser {
        name: name.into(),
        user: User { is_admin, ..User::default() },
        setup_token,
    }
}

fn prepare(token: &str) -> Change {
    let hash = Digest::of(token.as_bytes());
    Change::Prepare { cluster_secret: hash, setup_token: Some(hash) }
}

fn key(id: usize, text: &str) -> Change {
    let hash = Digest::of(text.as_bytes());
    let key = ApiKey { user: "ada".into(), hash, is_signing: false, created_at: NOW };
    Change::CreateKey(KeyId(id.try_into().unwrap()), key)
}

fn acl(name: &str) -> Acl {
    Acl {
        user: "ada".into(),
        kind: ResourceKind::Topic,
        name: name.into(),
        pattern: Pattern::Literal,
        operation: Operation::Read,
        host: None,
        permission: Permission::Allow,
    }
}

fn quota(user: Selector, rate: Option<u64>) -> Change {
    Change::SetQuotas(
        QuotaEntity { user, client_id: Selector::All },
        [(QuotaKind::Requests, rate)].into(),
    )
}

/// Applies each change twice, as after a lost response, and restores the state from its bytes.
fn apply(access: &mut Access, changes: impl IntoIterator<Item = Change>) {
    for change in changes {
        assert_eq!([access.apply(&change), access.apply(&change)], [Ok(()); 2], "{change:?}");
    }
    let restored = Access::decode(&access.encode()).unwrap();
    assert!(restored == *access, "the snapshot differs");
    *access = restored;
}

fn state(changes: impl IntoIterator<Item = Change>) -> Access {
    let mut access = Access::default();
    apply(&mut access, changes);
    access
}

fn refused(access: &Access, change: Change) -> AccessError {
    let mut copy = access.clone();
    let error = copy.apply(&change).unwrap_err();
    assert!(copy == *access, "a rejected change had an effect");
    error
}

#[test]
fn first_administrator_ends_the_setup() {
    let mut access = state([prepare("a"), prepare("b")]);
    let identity = access.identify_key("b").unwrap();
    access.check_identity(&identity, NOW).unwrap();
    apply(&mut access, [create("ada", true, Some("a")), prepare("c")]);
    access.check_identity(&identity, NOW).unwrap_err();
    for token in ["a", "b", "c"] {
        assert_eq!(access.identify_key(token), None);
        assert_eq!(refused(&access, create("eve", true, Some(token))), AccessError::SetupDone);
    }
}

#[test]
fn oldest_setup_token_expires_at_the_limit() {
    let access = state((0..=SETUP_TOKENS_MAX).map(|token| prepare(&token.to_string())));
    assert_eq!(["0", "1"].map(|token| access.identify_key(token).is_some()), [false, true]);
}

#[test]
fn only_keys_from_the_cluster_secret_can_sign() {
    let derived = KeyId(1).key(state([prepare("a")]).signing_secret(KeyId(1)).unwrap());
    let random = KeyId(2).key(Digest([7; 32]));
    let keys = [key(1, derived.expose()), key(2, random.expose())];
    let access = state([prepare("a"), create("ada", false, None)].into_iter().chain(keys));
    let (identity, text) = access.signing_key(KeyId(1)).unwrap();
    assert_eq!((identity.name.as_str(), text.expose()), ("ada", derived.expose()));
    assert!([2, 3].into_iter().all(|id| access.signing_key(KeyId(id)).is_none()));
}

#[test]
fn decoys_and_signing_secrets_depend_on_the_first_cluster_secret() {
    let [first, same, other] =
        [["a", "a"], ["a", "b"], ["b", "a"]].map(|it| state(it.map(prepare)));
    let derive = |access: &Access, name, id| {
        (access.verifier(name, Mechanism::Sha256), access.signing_secret(KeyId(id)).unwrap())
    };
    let expected = derive(&first, "eve", 1);
    assert_eq!(derive(&same, "eve", 1), expected);
    for (decoy, secret) in [derive(&other, "eve", 1), derive(&first, "bob", 2)] {
        assert!(decoy != expected.0 && secret != expected.1);
    }
}

#[test]
fn last_administrator_cannot_be_deleted_or_replaced() {
    let delete = |name: &str| Change::DeleteUser(name.into());
    let access = state([create("ada", true, None), create("bob", true, None), delete("bob")]);
    assert_eq!(refused(&access, delete("ada")), AccessError::LastAdministrator);
    assert_eq!(refused(&access, create("ada", false, None)), AccessError::UserExists);
}

#[test]
fn new_user_with_an_old_name_inherits_only_denials() {
    let deny = Acl { permission: Permission::Deny, ..acl("b") };
    let other = Acl { user: "bob".into(), ..acl("a") };
    let add = Change::AddAcls([acl("a"), deny.clone(), other.clone()].into());
    let access =
        state([create("ada", false, None), key(1, ""), add, Change::DeleteUser("ada".into())]);
    assert_eq!(access, state([Change::AddAcls([deny, other].into())]));
    assert_eq!(refused(&access, key(1, "")), AccessError::UnknownUser);
}

#[test]
fn key_identifies_its_user_until_it_is_deleted() {
    let text = |id, secret| KeyId(id).key(Digest([secret; 32])).expose().to_owned();
    let mut access = state([create("ada", false, None), key(1, &text(1, 7))]);
    for wrong in [&text(1, 8), &text(2, 7), "dmk_0000000000000001_", "dmk_é_", ""] {
        assert_eq!(access.identify_key(wrong), None);
    }
    let identity = access.identify_key(&text(1, 7)).unwrap();
    assert_eq!((&*identity.name, access.check_identity(&identity, NOW)), ("ada", Ok(())));
    apply(&mut access, [Change::DeleteKey(KeyId(1))]);
    access.check_identity(&identity, NOW).unwrap_err();
}

#[test]
fn identity_ends_with_its_credential() {
    let verifier =
        |byte| Verifier::from_salted(Mechanism::Sha256, &[byte; 32], b"s", 4096).unwrap();
    let set = |byte| {
        Change::SetVerifiers("ada".into(), [(Mechanism::Sha256, Some(verifier(byte)))].into())
    };
    let access = state([create("ada", false, None), set(1), set(2)]);
    let is_valid =
        |proof| access.check_identity(&Identity { name: "ada".into(), proof }, NOW).is_ok();
    let passwords = [1, 2].map(|byte| Proof::Password(verifier(byte).fingerprint()));
    assert_eq!(passwords.map(is_valid), [false, true]);
    for proof in [Proof::Token, Proof::Certificate, Proof::Node] {
        assert_eq!([NOW, NOW.saturating_add_millis(1)].map(proof).map(is_valid), [false, true]);
    }
    assert!(!is_valid(Proof::None));
}

#[test]
fn name_from_a_token_or_certificate_is_never_an_administrator() {
    let access = state([create("ada", true, None), create("bob", false, None)]);
    for (name, proof, expected) in [
        ("ada", Proof::Password(0), Some(true)),
        ("ada", Proof::Key(KeyId(1)), Some(true)),
        ("bob", Proof::Password(0), None),
        ("ada", Proof::Token(NOW), None),
        ("ada", Proof::Certificate(NOW), None),
        ("ada", Proof::None, Some(false)),
        ("ada", Proof::Setup(Digest([0; 32])), Some(false)),
        ("node:1", Proof::Node(NOW), Some(true)),
    ] {
        let decision = access.decide_by_role(&Identity { name: name.into(), proof });
        assert_eq!(decision.map(Decision::is_allowed), expected, "{name} {proof}");
    }
}

#[test]
fn invalid_names_and_quotas_are_rejected() {
    let uses = |name: &str| {
        [
            create(name, false, None),
            Change::AddAcls([acl(name)].into()),
            quota(Selector::Named(name.into()), Some(1)),
        ]
    };
    let access = state(uses(&"x".repeat(NAME_BYTES_MAX)));
    for name in ["", "a\n", &"x".repeat(NAME_BYTES_MAX + 1)] {
        let expected =
            [AccessError::InvalidUser, AccessError::InvalidName, AccessError::InvalidName];
        assert_eq!(uses(name).map(|change| refused(&access, change)), expected);
    }
    for name in ["*", "ANONYMOUS", "node:1"] {
        assert_eq!(refused(&access, create(name, false, None)), AccessError::InvalidUser);
    }
    for change in [quota(Selector::All, Some(1)), quota(Selector::Each, Some(0))] {
        assert_eq!(refused(&access, change), AccessError::InvalidQuota);
    }
}

#[test]
fn users_keys_acls_and_quotas_survive_a_snapshot_at_their_limits() {
    let names = |count: usize| (1..count).map(|it| it.to_string()).chain(["ada".to_owned()]);
    let mut access = state(
        names(USERS_MAX)
            .map(|name| create(&name, false, None))
            .chain((1..=KEYS_MAX).map(|id| key(id, "")))
            .chain([Change::AddAcls(names(ACLS_MAX).map(|name| acl(&name)).collect())])
            .chain(names(QUOTAS_MAX).map(|name| quota(Selector::Named(name), Some(1)))),
    );
    let more = [
        create("bob", false, None),
        key(0, ""),
        Change::AddAcls([acl("new")].into()),
        quota(Selector::Each, Some(1)),
    ];
    assert_eq!(more.clone().map(|change| refused(&access, change)), [AccessError::Limit; 4]);
    let fewer = [
        Change::DeleteUser("1".into()),
        Change::DeleteKey(KeyId(1)),
        Change::RemoveAcls([acl("1")].into()),
        quota(Selector::Named("1".into()), None),
    ];
    apply(&mut access, [fewer, more].concat());
}

#[test]
fn export_rebuilds_everything_but_the_secret_and_its_keys() {
    let verifiers = [(Mechanism::Sha256, Verifier::decoy(Mechanism::Sha256, b"salt"))].into();
    let user = User { verifiers, ..User::default() };
    let deny = Acl { permission: Permission::Deny, ..acl("zebra") };
    let acls = (0..250).map(|number| acl(&number.to_string())).chain([deny.clone()]).collect();
    let entity = QuotaEntity { user: Selector::Each, client_id: Selector::All };
    let quota = |rate| Change::SetQuotas(entity.clone(), [(QuotaKind::Requests, rate)].into());
    let ada = Change::CreateUser { name: "ada".into(), user, setup_token: None };
    let mut expected = Access::default();
    for change in [ada, key(1, "a"), Change::AddAcls(acls), quota(Some(5))] {
        expected.apply(&change).unwrap();
    }
    let mut old = expected.clone();
    let signing = ApiKey { is_signing: true, ..old.keys[&KeyId(1)].clone() };
    let signing = Change::CreateKey(KeyId(2), signing);
    old.apply(&prepare("token")).and_then(|()| old.apply(&signing)).unwrap();

    let mut new = Access::default();
    for change in old.export().chain(old.export()) {
        assert!(!new.conflicts_with(&change));
        new.apply(&Change::decode_exported(&change.encode()).unwrap()).unwrap();
        assert!(new.acls.contains(&deny));
    }
    assert_eq!(new, expected);
    for other in [create("ada", true, None), key(1, "b"), quota(Some(6))] {
        assert!(new.conflicts_with(&other), "{other:?}");
    }
    let with_verifier = |mechanism, salt: &[u8]| {
        let verifiers = [(Mechanism::Sha256, Verifier::decoy(mechanism, salt))].into();
        let user = User { verifiers, ..User::default() };
        Change::CreateUser { name: "bob".into(), user, setup_token: None }
    };
    for forged in [
        prepare("token"),
        signing,
        quota(None),
        create("root", true, Some("token")),
        Change::DeleteUser("ada".into()),
        Change::RemoveAcls([deny].into()),
        with_verifier(Mechanism::Sha512, b"salt"),
        with_verifier(Mechanism::Sha256, &[0; 129]),
    ] {
        assert_eq!(Change::decode_exported(&forged.encode()), Err(AccessError::Malformed));
    }
}
