//! Rules, which apply to the records that were stored while the queue had them.

use std::sync::Arc;

use super::*;

/// Takes `TEXT` for a filter, and `TEXT+NAME` for an action.
fn parse(rules: &[&str]) -> Arc<[Rule]> {
    let parsed = rules.iter().map(|rule| {
        let (text, name) = rule.split_once('+').unwrap_or((rule, rule));
        Rule { name: name.to_owned(), text: text.to_owned(), has_action: rule.contains('+') }
    });
    parsed.collect()
}

fn set_rules(queue: &mut Harness, rules: &[&str]) {
    queue.definitions.rules.insert(FIRST, parse(rules));
    queue.redefine();
}

fn taken(queue: &mut Harness) -> Vec<String> {
    let offsets = queue.work(99, Outcome::DONE);
    offsets.iter().map(|it| value(&queue.held[it].record).to_owned()).collect()
}

fn with_changed_rules() -> Harness {
    let mut queue = Harness::new("", &["old"]);
    for rules in [&["a"][..], &[], &["b"]] {
        set_rules(&mut queue, rules);
        queue.produce(&["a", "b"]);
    }
    queue
}

#[test]
fn changed_rules_spare_the_backlog_until_a_reset() {
    let mut queue = with_changed_rules();
    queue.change_leader();
    assert_eq!(queue.page(None, 0, 9).messages.len(), 3);
    assert_eq!(queue.take(9), [0, 1, 6]);
    queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
    assert_eq!(queue.take(9), [2, 4, 6]);
}

#[test]
fn removal_of_all_rules_spares_the_backlog_too() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["a"]);
    queue.produce(&["a", "b"]);
    queue.definitions.rules.remove(&FIRST);
    queue.redefine();
    queue.produce(&["a", "b"]);
    set_rules(&mut queue, &["b"]);
    queue.produce(&["a", "b"]);
    queue.change_leader();
    assert_eq!(queue.take(9), [0, 2, 3, 5]);
}

#[test]
fn backup_has_the_rules_of_the_backlog() {
    let mut queue = with_changed_rules();
    let page = queue.follower.export_ledger(FIRST, &[], &|_| Ok(None)).unwrap().page;
    let import = |level| {
        Ledgers::default()
            .import_ledger(ImportTarget { ledger: FIRST, end_offset: at(7), level }, &page)
    };
    assert!(import(duramen_types::FeatureLevel::TWELVE).is_err());
    queue.elect(Ledgers::decode(&import(duramen_types::FeatureLevel::FOURTEEN).unwrap()).unwrap());
    assert_eq!(queue.take(9), [0, 1, 6]);
}

#[test]
fn queue_without_workers_forgets_old_rules_after_it_has_applied_them() {
    let mut queue = Harness::new("", &[]);
    for number in 0..30 {
        let text = format!("{number:.<60000}");
        set_rules(&mut queue, &[&text]);
        queue.produce(&[&text, "other"]);
    }
    assert!(queue.follower.ledgers[&FIRST].routing.rules.len() < 8);
    assert_eq!(queue.take(99), (0..60).step_by(2).collect::<Vec<_>>());
}

#[test]
fn entry_of_a_changed_rule_lacks_the_other_rules() {
    let mut queue = Harness::new("", &[]);
    let texts: Vec<_> = (1_000..3_000).map(|number| format!("{number:.<75}")).collect();
    let texts: Vec<_> = texts.iter().map(String::as_str).collect();
    set_rules(&mut queue, &texts[..1_999]);
    queue.produce(&[texts[0], texts[1_999]]);
    let first = queue.log.end().start_entry;
    set_rules(&mut queue, &texts[1..]);
    let bytes: usize = queue.log.entries.range(first..).map(|(_, it)| it.0.len()).sum();
    assert!(bytes < 500, "{bytes}");
    queue.produce(&[texts[0], texts[1_999]]);
    queue.change_leader();
    assert_eq!(queue.take(9), [0, 3]);
}

#[test]
fn rules_of_many_queues_take_several_entries() {
    let mut queue = Harness::new("", &[]);
    for id in (2..800).map(LedgerId::new) {
        queue.definitions.policies.insert(id, policy("").unwrap().into());
        queue.definitions.rules.insert(id, parse(&[&"r".repeat(16_000)]));
    }
    queue.definitions.index = duramen_types::MetadataIndex::new(800);
    queue.redefine();
    assert_eq!(queue.follower.ledgers.values().filter(|it| it.rules_load > 0).count(), 798);
}

#[test]
fn action_applies_once_and_writes_only_further_copies() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "mm+2"]);
    queue.produce(&["m", "mm", "mm delay=500", "mm delay=600"]);
    set_rules(&mut queue, &[]);
    assert_eq!(queue.call(Call::Unschedule(at(3))), Ok(Reply::Removed(true)));
    queue.send_all();
    queue.trim_and_change_leader();
    queue.advance(1_000);
    queue.send_all();
    assert_eq!(queue.out.records.len(), 2, "no copy may wait for a worker");
    assert_eq!(queue.work(9, Outcome::Release), [0, 1, 2]);
    assert_eq!(taken(&mut queue), ["m+1", "mm+1", "mm delay=500+1"]);
    queue.send_all();
    assert_eq!(queue.out.values(), ["mm+2", "mm delay=500+2"]);
}

/// Appends the outputs to the queue's own partition.
fn store_copies(queue: &mut Harness) {
    queue.send_all();
    for batch in std::mem::take(&mut queue.out.batches) {
        assert!(batch.header().attributes.is_private());
        queue.log.append(&batch, queue.time());
    }
    queue.run();
}

#[test]
fn further_copies_reach_only_their_queue_and_a_reset_makes_them_once() {
    let mut queue = Harness::new("", &[]);
    queue.define(SECOND, "");
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["m"]);
    store_copies(&mut queue);
    assert_eq!(taken(&mut queue), ["m+1", "m+2"]);
    assert_eq!(queue.held[&1].record.headers, queue.held[&0].record.headers);
    queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
    store_copies(&mut queue);
    queue.change_leader();
    assert_eq!(taken(&mut queue), ["m+1", "m+2"]);
    queue.ledger = SECOND;
    assert_eq!(queue.page(None, 0, 9).messages.len(), 1);
    assert_eq!(taken(&mut queue), ["m"]);
}

#[test]
fn filter_sees_only_the_original_of_a_further_copy() {
    let mut queue = Harness::new("filter=!exists header.marked", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["m"]);
    store_copies(&mut queue);
    assert_eq!(taken(&mut queue), ["m+1", "m+2"]);
}

#[test]
fn queue_does_not_take_the_copies_of_an_earlier_one_with_its_name() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["m"]);
    store_copies(&mut queue);
    queue.definitions.policies.remove(&FIRST);
    queue.definitions.rules.insert(SECOND, parse(&["m+3", "m+4"]));
    queue.define(SECOND, "start=earliest");
    queue.ledger = SECOND;
    store_copies(&mut queue);
    assert_eq!(taken(&mut queue), ["m+3", "m+4"]);
}

#[test]
fn backup_keeps_unsent_copies_private() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["m"]);
    let source = |entry| queue.log.read_entry(entry);
    let page = queue.follower.export_outputs(&[], |_| Some("out".into()), &source).unwrap().page;
    let find = |_: &str| Some(Destination { topic: OUT.topic, partitions: 9 });
    let import = |level| Ledgers::default().import_outputs(&page, level, find);
    assert!(import(duramen_types::FeatureLevel::TWELVE).is_err());
    let entry = import(duramen_types::FeatureLevel::FOURTEEN).unwrap();
    let outputs = records::EntryContents::decode(&entry).unwrap().outputs;
    assert_eq!(outputs.values().flatten().map(|it| it.is_private).collect::<Vec<_>>(), [true]);
}

#[test]
fn replay_revives_no_expired_message_as_a_further_copy() {
    let mut queue = Harness::new("ttl=3s", &[]);
    set_rules(&mut queue, &["m+1", "m+ttl"]);
    queue.produce(&["m"]);
    store_copies(&mut queue);
    queue.advance(5_000);
    queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
    assert!(queue.take(9).is_empty());
    store_copies(&mut queue);
    assert!(queue.take(9).is_empty());
}

#[test]
fn purge_makes_no_copies() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["m"; 3_000]);
    assert_eq!(
        queue.call(Call::Purge(Some(at(3_000)))),
        Ok(Reply::Purged { removed: 3_000, next: None })
    );
    queue.send_all();
    assert_eq!(queue.out.records.len(), crate::limits::SURVEYED_MESSAGES);
    assert_eq!(queue.follower.attached_bytes(), 0);
}

#[test]
fn purge_of_a_full_disk_makes_no_copies_with_another_time_to_live() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "m+ttl"]);
    queue.log.copies_left.set(Some(0));
    queue.produce(&["m"; 3_000]);
    let purged = queue.call(Call::Purge(Some(at(3_000))));
    assert_eq!(purged, Ok(Reply::Purged { removed: 3_000, next: None }));
    assert_eq!(queue.follower.outbox.bytes, 0);
}

#[test]
fn copies_wait_for_the_quota_and_a_backlog_has_no_attachments() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "mm+2"]);
    queue.log.copies_left.set(Some(1));
    queue.produce(&["m"]);
    assert_eq!(queue.follower.attached_bytes(), 0);
    queue.produce(&["mm", "mm"]);
    queue.send_all();
    assert_eq!(queue.out.records.len(), 1);
}

#[test]
fn full_disk_stops_neither_workers_nor_a_purge() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["m+1", "mm+2"]);
    queue.log.copies_left.set(Some(0));
    queue.produce(&["mm"; 3_000]);
    assert_eq!(queue.follower.open_messages(), 0, "only a worker may use the reserve");
    assert_eq!(queue.take(2), [0, 1]);
    let purged = queue.call(Call::Purge(Some(at(3_000))));
    assert!(matches!(purged, Ok(Reply::Purged { next: None, .. })), "{purged:?}");
    assert_eq!(queue.take(2), []);
}

#[test]
fn resent_result_is_in_its_entry_once() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["+1"]);
    queue.append(&[sized(16 << 20)]);
    queue.start(job(1, JobAction::Resend(Resend { to: Some("out".to_owned()), rate: None })));
    queue.advance(100);
    assert_eq!(queue.ended(End::Moved), 1);
}

#[test]
fn all_copies_are_forwarded_in_order() {
    let mut queue = Harness::new("forward=out", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.produce(&["ma", "other", "mb"]);
    queue.send_all();
    assert_eq!(queue.out.values(), ["ma+1", "ma+2", "mb+1", "mb+2"]);
}

#[test]
fn copies_that_exceed_an_entry_make_a_dead_letter() {
    let mut queue = Harness::new("", &[]);
    set_rules(&mut queue, &["+1", "+2", "+3"]);
    queue.append(&[sized(8 << 20)]);
    assert!(queue.peek(0).error.contains("too large"));
    queue.start(job(1, JobAction::Redrive));
    assert_eq!(queue.take(9), [0]);
}

#[test]
fn rules_wait_for_the_quota_of_their_owner() {
    let mut queue = Harness::new("", &[]);
    queue.log.rule_work = 5 * crate::limits::RULE_WORK_PER_REQUEST;
    set_rules(&mut queue, &["m"]);
    queue.produce(&["m", "m"]);
    assert_eq!(queue.take(9), [0]);
    assert_eq!(queue.wait_for(1), 5_000);
}

#[test]
fn actions_apply_to_a_message_that_a_worker_had_during_a_refusal() {
    let mut queue = Harness::new("forward=out", &[]);
    set_rules(&mut queue, &["m+1", "m+2"]);
    queue.log.denies_copies = true;
    queue.produce(&["m"]);
    assert_eq!(queue.work(1, Outcome::Release), [0]);
    queue.log.denies_copies = false;
    queue.advance(1_000);
    queue.send_all();
    assert_eq!(queue.out.values(), ["m+1", "m+2"]);
}
