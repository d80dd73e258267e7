//! Compares the decisions for random sets of ACLs with those of a linear search.

use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use Permission::{Allow, Deny};
use ResourceKind::{Cluster, Group, Topic};
use proptest::collection::btree_set;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const OPERATIONS: &[Operation] =
    &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];

/// These names are prefixes of each other, and `é` and `è` share their first byte.
const NAMES: &[&str] =
    &["*", "a", "a*", "aa", "aab", "ab", "aé", "aè", "aéb", "b", "kafka-cluster"];

fn rule() -> impl Strategy<Value = Acl> {
    let hosts = [None, None, Some("10.0.0.1"), Some("10.0.0.2")];
    let hosts = hosts.map(|host| host.map(|host| host.parse().unwrap()));
    let caller = (select(vec!["ada", "ad", "*"]), select(hosts.to_vec()));
    let patterns = select(vec![Pattern::Literal, Pattern::Prefixed]);
    let resource = (select(vec![Topic, Topic, Group, Cluster]), select(NAMES), patterns);
    let effect = (select([OPERATIONS, &[All]].concat()), select(vec![Allow, Deny]));
    (caller, resource, effect).prop_map(
        |((user, host), (kind, name, pattern), (operation, permission))| {
            let (user, name) = (user.into(), name.into());
            Acl { user, kind, name, pattern, operation, host, permission }
        },
    )
}

/// Decides for the user `ada` at 10.0.0.1.
fn oracle(rules: &BTreeSet<Acl>, operation: Operation, kind: ResourceKind, name: &str) -> bool {
    let has = |permission, others: &[Operation]| {
        rules.iter().any(|acl| {
            (acl.permission, acl.kind) == (permission, kind)
                && ["ada", "*"].contains(&&*acl.user)
                && [None, Some([10, 0, 0, 1].into())].contains(&acl.host)
                && ([All, operation].contains(&acl.operation) || others.contains(&acl.operation))
                && match acl.pattern {
                    Pattern::Literal => [name, "*"].contains(&&*acl.name),
                    Pattern::Prefixed => name.starts_with(&acl.name),
                }
        })
    };
    let implying: &[_] = match operation {
        Describe => &[Read, Write, Delete, Alter],
        DescribeConfigs => &[AlterConfigs],
        _ => &[],
    };
    let by_cluster =
        (operation, kind) == (Create, Topic) && oracle(rules, Create, Cluster, "kafka-cluster");
    !has(Deny, &[]) && (has(Allow, implying) || by_cluster)
}

fn compare(access: &Access, rules: &BTreeSet<Acl>, operation: Operation, kind: ResourceKind) {
    let host = "::ffff:10.0.0.1".parse().unwrap();
    // No rule contains a `z`, so these names represent all others.
    let names = NAMES.iter().chain(&[""]).flat_map(|name| [(*name).to_owned(), format!("{name}z")]);
    let expected: Vec<_> =
        names.map(|name| (oracle(rules, operation, kind, &name), name)).collect();
    for (is_allowed, name) in &expected {
        let decision = access.decide("ada", host, operation, Resource::new(kind, name));
        assert_eq!(decision.is_allowed(), *is_allowed, "{operation} {kind} {name}");
    }
    // Only `decide` considers the permission to create all topics.
    if (operation, kind) == (Create, Topic) {
        return;
    }
    for (_, prefix) in &expected {
        let all =
            expected.iter().all(|(is_allowed, name)| *is_allowed || !name.starts_with(prefix));
        let found = access.allows_prefix("ada", host, operation, Resource::new(kind, prefix));
        assert_eq!(found, all, "{operation} {kind} prefix {prefix}");
    }
    let any = expected.iter().any(|(is_allowed, _)| *is_allowed);
    assert_eq!(access.allows_any("ada", host, operation, kind), any, "{operation} any {kind}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Removals are included because of CVE-2024-27309.
    #[test]
    fn decisions_match_the_oracle(
        added in btree_set(rule(), 0..100),
        removed in btree_set(rule(), 0..30),
    ) {
        let rules = &added - &removed;
        let access = state([Change::AddAcls(&added | &removed), Change::RemoveAcls(removed)]);
        for operation in OPERATIONS {
            compare(&access, &rules, *operation, Topic);
            compare(&access, &rules, *operation, Group);
        }
    }
}
