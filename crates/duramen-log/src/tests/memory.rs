//! Logs that share the memory of a node.

use std::sync::Arc;

use bytes::Bytes;
use duramen_types::Offset;

use super::{World, all, append, at, data_of};
use crate::limits::{INDEX_ENTRIES_KEPT, MAPPINGS_MAX, PAGE_TABLE_BYTES, TAIL_READER_AGES};
use crate::sparse::SparseEntry;
use crate::{Log, LogMemory, LogMemoryLimits, LogOptions};

const LIMITS: LogMemoryLimits = LogMemoryLimits {
    proposed_bytes: 500_000,
    received_bytes: 500_000,
    cached_bytes: 250_000,
    index_bytes: 0,
    page_table_bytes: 8 * PAGE_TABLE_BYTES,
};

pub(super) fn small_memory() -> Arc<LogMemory> {
    let memory = Arc::<LogMemory>::default();
    memory.set_limits(LIMITS);
    memory
}

/// Creates a log with one large frame that is not synced.
fn leader(memory: &Arc<LogMemory>) -> Arc<Log> {
    let log = World { options: LogOptions::default(), ..World::new(1) }.create();
    log.set_memory(Arc::clone(memory));
    log.append(&[data_of(0, 1, 100_000)]).unwrap();
    log
}

#[test]
fn replay_during_writes_keeps_few_mappings() {
    let dir = tempfile::tempdir().unwrap();
    let memory = small_memory();
    let log = World::on_real_disk(dir.path()).create();
    log.set_memory(Arc::clone(&memory));
    let mapped = || {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        maps.matches(dir.path().to_str().unwrap()).count()
    };
    // A reader that keeps all its frames.
    let mut held = Vec::new();
    for end in [60, 120, 180] {
        append(&log, end - 60..end, 1).unwrap();
        log.sync().unwrap();
        log.set_committed(at(end));
        let frames = all(&log);
        assert!(frames.starts_with(&held));
        held = frames;
        assert!((4..=8).contains(&mapped()), "{} mappings", mapped());
        assert_eq!(memory.mappings(), mapped() as u64);
    }
    drop(held);
    log.shed();
    assert_eq!((mapped(), memory.mappings(), memory.page_table_bytes()), (0, 0, 0));
}

#[test]
fn mappings_are_limited_in_number_and_size() {
    let memory = small_memory();
    let keep = |bytes| memory.mapped_segments.keep(Bytes::from(vec![0; bytes]));
    let first = keep(5 << 20).unwrap();
    assert!(keep(9 << 20).is_none());
    assert!(first.get().is_some());
    assert!(keep(3 << 20).is_some());
    assert!(first.get().is_none());

    memory.set_limits(LogMemoryLimits { page_table_bytes: u64::MAX, ..LIMITS });
    let _all: Vec<_> = (0..40_000).map(|_| keep(1).unwrap()).collect();
    assert_eq!(memory.mappings(), MAPPINGS_MAX / 2);
}

#[test]
fn frames_count_for_the_node_until_they_are_durable_or_gone() {
    let memory = small_memory();
    let logs = [(); 5].map(|()| leader(&memory));
    assert!(memory.proposed.is_exceeded());
    logs[0].sync().unwrap();
    assert_eq!(logs.each_ref().map(|log| log.is_disk_behind()), [false, true, true, true, true]);

    let bytes = logs[1].unsynced_bytes();
    logs[1].truncate_after(None).unwrap();
    assert_eq!(memory.proposed.used(), 3 * bytes);
    assert!(!logs[2].is_disk_behind());
    logs[1].sync().unwrap();
    logs[1].append_canonical(&all(&logs[0])).unwrap();
    assert_eq!((memory.proposed.used(), memory.received.used()), (3 * bytes, bytes));

    drop(logs);
    let shares = [&memory.proposed, &memory.received, &memory.cached, &memory.indexes];
    assert_eq!(shares.map(|share| share.used()), [0; 4]);
}

#[test]
fn newest_frames_of_many_logs_fit_into_the_cache() {
    let memory = small_memory();
    let logs = [(); 10].map(|()| leader(&memory));
    for log in &logs {
        assert!(log.is_cached(at(0)));
        log.sync().unwrap();
        assert_eq!(all(log).len(), 1);
    }
    assert_eq!(logs.iter().filter(|log| log.is_cached(at(0))).count(), 2);
}

#[test]
fn thinned_index_finds_every_frame() {
    let mut world = World::new(1);
    world.options = LogOptions { index_interval_bytes: 1, ..LogOptions::default() };
    let memory = small_memory();
    let log = world.create();
    log.set_memory(Arc::clone(&memory));
    append(&log, 0..4_000, 1).unwrap();
    log.sync().unwrap();
    assert!(memory.indexes.used() <= (2 * INDEX_ENTRIES_KEPT * size_of::<SparseEntry>()) as u64);
    log.truncate_after(Some(at(1_500))).unwrap();
    let frames = all(&log);
    assert_eq!(frames.len(), 1_501);
    log.close().unwrap();
    assert_eq!(all(&world.open().0), frames);
}

#[test]
fn tail_stays_only_for_the_disk_a_follower_or_a_reader() {
    let log = World { options: LogOptions::default(), ..World::new(1) }.create();
    let add = |range: std::ops::Range<u64>| {
        log.append(&Vec::from_iter(range.map(|index| data_of(index, 1, 100_000)))).unwrap();
    };
    let cached = || (0..8).filter(|index| log.is_cached(at(*index))).collect::<Vec<_>>();
    add(0..4);
    log.release_tail(at(4));
    assert_eq!(cached(), [0, 1, 2, 3]);
    log.sync().unwrap();
    log.release_tail(at(3));
    assert_eq!(cached(), [3]);

    log.read_runs(Offset::ZERO, at(4), 0, None).unwrap();
    add(4..6);
    log.sync().unwrap();
    for _ in 0..TAIL_READER_AGES {
        log.release_tail(at(6));
        assert_eq!(cached(), [3, 4, 5]);
        log.age_tail();
    }
    log.release_tail(at(6));
    assert_eq!((cached(), log.memory().cached.used()), (Vec::new(), 0));
}
