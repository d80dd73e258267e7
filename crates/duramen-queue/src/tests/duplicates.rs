//! Duplicate windows that count from the accepted message.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::{Random as _, SeededRandom};
use duramen_record::Compression;
use duramen_types::FeatureLevel;

use super::*;
use crate::limits::ROOM_FOR_MARKS;

const WINDOW_MS: u64 = 10_000;
const NATIVE: &str = "dedup.window=10s";
const SERVICE_BUS: &str = "dedup.window=10s; label.servicebus.name=Jobs";

/// Sends the same id every three seconds. Returns the delivered offsets.
fn repeat(queue: &mut Harness, times: usize, between: fn(&mut Harness)) -> Vec<u64> {
    let mut delivered = Vec::new();
    for _ in 0..times {
        queue.produce(&["message-id=a"]);
        delivered.extend(queue.work(9, Outcome::DONE));
        queue.advance(3_000);
        between(queue);
    }
    delivered
}

fn export(queue: &Harness) -> Vec<u8> {
    queue.follower.export_ledger(FIRST, &[], &|entry| queue.log.read_entry(entry)).unwrap().page
}

fn import(page: &[u8], level: FeatureLevel) -> Result<Ledgers, PageError> {
    let target = ImportTarget { ledger: FIRST, end_offset: at(u64::MAX), level };
    let ledgers = Ledgers::decode(&Ledgers::default().import_ledger(target, page)?).unwrap();
    assert!(ledgers.import_ledger(target, page)?.is_empty(), "a retry changes nothing");
    Ok(ledgers)
}

/// Replaces the partition with its backup. All records get a new append time.
fn restore(queue: &mut Harness, records: &[PlainRecord]) {
    let ledgers = import(&export(queue), FeatureLevel::NEWEST).unwrap();
    let now = queue.time();
    queue.log = Log::default();
    queue.log.append(&batch(records, Compression::None), now);
    Arc::make_mut(queue.definitions.policies.get_mut(&FIRST).unwrap()).restored_until = Some(now);
    queue.elect(ledgers);
    queue.advance(1_000);
}

#[test]
fn periodic_message_is_delivered_once_in_each_window_of_a_fifo_queue() {
    let settings = [keys::ORDER.with(keys::ByKey), ("dedup.window".into(), "10s".into())].into();
    for (name, expected) in [("jobs.fifo", vec![0, 4, 8]), ("jobs", vec![0])] {
        for between in [Harness::run as fn(&mut Harness), Harness::change_leader] {
            let mut queue = Harness::new("", &[]);
            let policy = Policy::parse(name, &settings).unwrap();
            queue.definitions.policies.insert(FIRST, policy.into());
            queue.redefine();
            assert_eq!(repeat(&mut queue, 12, between), expected);
        }
    }
}

#[test]
fn duplicates_match_their_model_across_leaders_and_restores() {
    for seed in 0..std::env::var("DURAMEN_MODEL_SEEDS").map_or(30, |it| it.parse().unwrap()) {
        let settings = if seed % 3 == 0 { NATIVE } else { SERVICE_BUS };
        let mut queue = Harness::new(settings, &[]);
        let random = SeededRandom::new(seed);
        let mut starts = BTreeMap::new();
        let mut records = Vec::new();
        let mut ready = Vec::new();
        for step in 0..300 {
            let id = random.below(4);
            let is_new = starts.get(&id).is_none_or(|start| queue.now_ms > start + WINDOW_MS);
            if is_new {
                ready.push(step);
            }
            if is_new || settings == NATIVE {
                starts.insert(id, queue.now_ms);
            }
            let sent =
                PlainRecord { timestamp: queue.time(), ..record(&format!("message-id={id}")) };
            records.push(sent.clone());
            queue.append(&[sent]);
            queue.advance(random.below(3) * 1_000);
            match random.below(20) {
                0..8 => {
                    let expected: Vec<_> = ready.drain(..ready.len().min(2)).collect();
                    assert_eq!(queue.work(2, Outcome::DONE), expected, "seed {seed}");
                }
                8..11 => queue.change_leader(),
                11 => {
                    queue.submit(Call::Take(request("", 9, 0)));
                    queue.lose_round();
                }
                12 => restore(&mut queue, &records),
                _ => {}
            }
        }
        assert_eq!(queue.work(300, Outcome::DONE), ready, "seed {seed}");
    }
}

#[test]
fn marks_leave_the_ledger_with_the_window() {
    let mut queue = Harness::new(SERVICE_BUS, &["message-id=a"; 640]);
    assert_eq!(queue.work(9, Outcome::DONE), [0]);
    assert_eq!(queue.follower.open_messages(), 10);
    repeat(&mut queue, 6, Harness::run);
    assert_eq!(queue.follower.open_messages(), 1);
    queue.define(FIRST, "");
    repeat(&mut queue, 1, Harness::run);
    assert_eq!(queue.follower.open_messages(), 0);
}

#[test]
fn below_level_14_only_a_new_leader_extends_a_window() {
    let mut queue = Harness::new(SERVICE_BUS, &[]);
    queue.log.level = Some(FeatureLevel::THIRTEEN);
    assert_eq!(repeat(&mut queue, 6, Harness::run), [0, 4]);
    assert_eq!(queue.follower.open_messages(), 0);
    queue.change_leader();
    assert_eq!(repeat(&mut queue, 4, Harness::run), [9]);
    queue.log.level = None;
    assert_eq!(repeat(&mut queue, 8, Harness::change_leader), [13, 17]);
}

#[test]
fn marks_leave_room_for_messages() {
    let mut queue = Harness::new(SERVICE_BUS, &[]);
    queue.elect(Ledgers::with_open_messages(ROOM_FOR_MARKS - 3));
    queue.run();
    queue.produce(&["message-id=a"; 640]);
    assert_eq!(queue.take(9), [0]);
    assert_eq!(queue.follower.open_messages(), ROOM_FOR_MARKS);
}

#[test]
fn restored_marks_need_level_14_and_examined_records() {
    let mut queue = Harness::new(SERVICE_BUS, &[]);
    repeat(&mut queue, 3, Harness::run);
    let mut page = export(&queue);
    assert!(page.ends_with(&[7, 0, 0b110]));
    assert_eq!(import(&page, FeatureLevel::THIRTEEN).unwrap().open_messages(), 0);
    assert_eq!(import(&page, FeatureLevel::FOURTEEN).unwrap().open_messages(), 1);
    page.extend([7, 0, 0b1000]);
    assert!(matches!(import(&page, FeatureLevel::FOURTEEN), Err(PageError::Impossible(_))));
}
