//! Tests of changes, names, patterns and stored forms.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::labels::{self, Labelled, Settings};
use crate::limits::{
    ITEM_BYTES, POLICIES_BYTES_MAX, POLICIES_MAX, TOPOLOGY_BYTES_MAX, TOPOLOGY_ITEM_BYTES_MAX,
};
use crate::{
    Binding, Change, Declaration, Destination, Policy, PolicyId, PolicyRole, Topology,
    TopologyError, names,
};

fn exchange(name: &str) -> Declaration {
    Declaration { name: name.into(), id: 7, is_auto_delete: true, ..Declaration::default() }
}

fn binding(source: &str, key: &str, to: &str) -> Binding {
    let kind = if to == "q" { Destination::Queue } else { Destination::Exchange };
    Binding {
        source: source.into(),
        key: key.into(),
        destination: kind(to.into()),
        arguments: Vec::new(),
    }
}

fn built(changes: impl IntoIterator<Item = Change>) -> Topology {
    let mut topology = Topology::default();
    for change in changes {
        topology.check(&change, |_| true).unwrap();
        topology.apply(change);
    }
    assert_eq!(Topology::decode(&topology.encode()).as_ref(), Some(&topology));
    assert!(topology.export().is_sorted());
    topology
}

fn chain() -> Topology {
    let bindings = [binding("a", "k", "b"), binding("b", "", "q")].map(Change::Bind);
    built(["a", "b"].map(exchange).map(Change::Declare).into_iter().chain(bindings))
}

/// Returns the patterns that match a key, and the steps of the search.
fn search(patterns: &BTreeSet<String>, key: &str) -> (Vec<String>, usize) {
    let topology = built(patterns.iter().map(|it| Change::Bind(binding("amq.topic", it, "q"))));
    let exchange = topology.exchange("amq.topic").unwrap();
    let found = exchange.matching(key).flatten().flatten().map(|it| it.key.clone());
    (found.collect(), exchange.matching(key).count())
}

fn words(text: &str) -> Vec<&str> {
    text.split('.').filter(|_| !text.is_empty()).collect()
}

fn matches(pattern: &[&str], key: &[&str]) -> bool {
    match (pattern, key) {
        (["#", rest @ ..], _) => (0..=key.len()).any(|skipped| matches(rest, &key[skipped..])),
        ([first, rest @ ..], [word, others @ ..]) => {
            ["*", word].contains(first) && matches(rest, others)
        }
        _ => pattern.is_empty() && key.is_empty(),
    }
}

const WORDS: &str = r"(a|ab|\*|#|#a|)(\.(a|ab|\*|#|#a|)){0,3}";

proptest! {
    #[test]
    fn search_finds_each_matching_pattern_once(patterns in prop::collection::btree_set(WORDS, 0..30), key in WORDS) {
        let expected = patterns.iter().filter(|it| matches(&words(it), &words(&key)));
        assert_eq!(search(&patterns, &key).0, expected.cloned().collect::<Vec<_>>());
    }

    #[test]
    fn full_name_has_its_host_and_name(host in "[/a._%2Fé]{1,4}", name in r"(amq\.host\.)?[a.]{0,3}") {
        let full = names::full(&host, &name);
        assert_eq!((&*names::host(&full), names::local(&full)), (&*host, &*name));
    }
}

#[test]
fn search_takes_as_many_steps_with_ten_thousand_patterns_as_with_ten() {
    let run = |count| search(&(0..count).map(|it| format!("user.{it}.*")).collect(), "user.7.new");
    assert_eq!(run(10_000), (vec!["user.7.*".to_owned()], 4));
    assert_eq!(run(10).1, 4);
}

#[test]
fn auto_delete_exchanges_end_with_their_last_binding() {
    let mut topology = chain();
    topology.apply(Change::Unbind(binding("b", "other", "q")));
    assert_eq!(topology, chain());
    topology.forget(&Destination::Queue("q".into()));
    assert_eq!(topology, Topology::default());
}

#[test]
fn deletion_spares_an_exchange_in_use_and_one_with_another_id() {
    let delete = |id, if_unused| Change::Delete { name: "b".into(), id, if_unused };
    let mut topology = chain();
    assert_eq!(topology.check(&delete(7, true), |_| true), Err(TopologyError::InUse));
    topology.apply(delete(8, false));
    assert_eq!(topology, chain());
    topology.apply(delete(7, false));
    assert_eq!(topology, Topology::default());
}

#[test]
fn host_ends_with_its_exchanges() {
    let bind = Change::Bind(binding("amq.host.shop.amq.topic", "#", "q"));
    let topology =
        built([Change::CreateHost("shop".into()), bind.clone(), Change::DeleteHost("shop".into())]);
    assert_eq!(topology, Topology::default());
    assert_eq!(topology.check(&bind, |_| true), Err(TopologyError::UnknownExchange));
}

#[test]
fn full_topology_accepts_only_what_it_has() {
    let sized = |number: usize, bytes| {
        let key = format!("{number:04}") + &"k".repeat(bytes - ITEM_BYTES - 14);
        Change::Bind(binding("amq.topic", &key, "q"))
    };
    let (mut topology, largest) = (Topology::default(), TOPOLOGY_ITEM_BYTES_MAX);
    assert_eq!(topology.check(&sized(0, largest + 1), |_| true), Err(TopologyError::Full));
    for number in 1..TOPOLOGY_BYTES_MAX / largest {
        assert_eq!(topology.check(&sized(number, largest), |_| true), Ok(()));
        topology.apply(sized(number, largest));
    }
    assert_eq!(topology.check(&sized(0, largest), |_| true), Err(TopologyError::Full));
    assert_eq!(topology.check(&sized(1, largest), |_| true), Ok(()));
}

#[test]
fn stored_form_is_fixed() {
    let exchanges = b"\x01\x01a\x07\0\0\x01\0\0\0\x01\x01b\x07\0\0\x01\0\0\0";
    let bindings = b"\x02\x01a\x01k\x01\x01b\0\x02\x01b\0\0\x01q\0";
    assert_eq!(chain().encode(), [&exchanges[..], bindings].concat());
}

#[test]
fn labels_describe_a_topology_without_their_stale_bindings() {
    let queue = Settings::from([(labels::ID.into(), "new".into())]);
    let [mut a, mut b] = ["a", "b"].map(|name| labels::of_exchange(&exchange(name)));
    let label = labels::of_binding(&binding("a", "k", "b"), &b);
    assert_eq!(label.1, "00000007 amqp.exchange.b k ");
    a.extend([label, (format!("{}1", labels::BINDING), "old q k ".into())]);
    b.extend([labels::of_binding(&binding("b", "", "q"), &queue)]);
    let all = Labelled([("amqp.exchange.a", &a), ("amqp.exchange.b", &b), ("q", &queue)].into());
    assert_eq!(all.topology(), chain());
}

#[test]
fn label_has_a_fixed_format() {
    let to =
        Binding { destination: Destination::Queue("my queue".into()), ..binding("a", "a.%", "q") };
    let (key, value) = labels::of_binding(&to, &[(labels::ID.into(), "7f".into())].into());
    assert_eq!(
        (key.as_str(), value.as_str()),
        ("label.amqp.to.a0f43a2ad1c20705", "7f my%20queue a.%25 ")
    );
}

#[test]
fn policies_are_limited_and_survive_their_encoding() {
    let set = |numbers: std::ops::Range<usize>, pattern_bytes: usize| {
        let policy = |number: usize| Policy {
            id: PolicyId { host: "/".into(), role: PolicyRole::User, name: number.to_string() },
            pattern: "a".repeat(pattern_bytes),
            target: crate::ApplyTo::All,
            priority: -1,
            definition: "{}".into(),
        };
        Change::SetPolicies(numbers.map(policy).collect())
    };
    let full = built([set(0..POLICIES_MAX, 1)]);
    assert_eq!(Topology::decode(&full.encode()).as_ref(), Some(&full));
    assert_eq!(full.check(&set(0..1, 2), |_| true), Ok(()));
    for change in [set(POLICIES_MAX..POLICIES_MAX + 1, 1), set(0..32, POLICIES_BYTES_MAX / 32)] {
        assert_eq!(full.check(&change, |_| true), Err(TopologyError::TooManyPolicies));
    }
    assert_eq!(set(7..8, 1).encode(), b"\x06\x01\x01/\x00\x017\x01a\x00\x01\x02{}");
}
