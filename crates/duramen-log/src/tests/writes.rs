//! Writes of small and large frames, with and without direct writes.

use std::io::ErrorKind;

use duramen_env::{Disk as _, DiskCall, Fault, OpenMode, PooledFile};
use duramen_types::Timestamp;

use super::{World, all, append, at, data_of};
use crate::limits::{COVER_BYTES, WRITE_BYTES};
use crate::{LogError, LogOptions, NewFrame};

/// Sizes around the boundaries of blocks and writes.
const SIZES: [usize; 10] = [
    0,
    1,
    4_096 - 120,
    4_096,
    5_000,
    COVER_BYTES,
    300_000,
    WRITE_BYTES - 120,
    WRITE_BYTES,
    2 * WRITE_BYTES + 77,
];

fn world(has_direct: bool) -> World {
    let mut world = World::new(1);
    world.options.segment_bytes = 4 << 20;
    world.options.tail_cache_bytes = 10_000;
    world.options.extent_bytes_min = 1 << 20;
    world.options.extent_bytes_max = 1 << 20;
    world.sim.set_direct(has_direct);
    world
}

#[test]
fn frames_of_all_sizes_are_written_correctly() {
    for has_direct in [true, false] {
        let world = world(has_direct);
        let log = world.create();
        let mut index = 0;
        // Use all sequences of sizes and sync occasionally, so that writes start at any position.
        for stride in 1..SIZES.len() {
            for place in 0..SIZES.len() {
                let bytes = SIZES[(place * stride) % SIZES.len()];
                log.append(&[data_of(index, 1, bytes)]).unwrap();
                index += 1;
                if index % 3 != 0 {
                    log.sync().unwrap();
                }
            }
        }
        let before = all(&log);
        assert_eq!(before.len() as u64, index);
        log.sync().unwrap();
        drop(log);
        world.sim.kill();
        let (log, recovery) = world.open();
        assert!(recovery.torn.is_none() && recovery.damaged.is_empty(), "{recovery:?}");
        assert_eq!(all(&log), before, "direct: {has_direct}");
    }
}

#[test]
fn direct_and_buffered_writes_produce_the_same_files() {
    let files = [true, false].map(|has_direct| {
        let world = world(has_direct);
        let log = world.create();
        for index in 0..40 {
            append(&log, index..index + 1, 1).unwrap();
            log.sync().unwrap();
        }
        log.close().unwrap();
        world.sim.durable(&world.path(&world.segment_names()[0])).unwrap()
    });
    assert_eq!(files[0], files[1]);
}

#[test]
fn unwritten_frames_are_read_from_memory() {
    let world = world(true);
    let log = world.create();
    append(&log, 0..5, 1).unwrap();
    log.sync().unwrap();
    world.sim.set_trace(true);
    for index in 5..200 {
        log.append(&[data_of(index, 1, 400)]).unwrap();
    }
    assert_eq!(world.sim.take_trace(), [""; 0], "an append does not access the disk");
    assert_eq!(all(&log).len(), 200);
    assert_eq!(log.durable_index(), Some(at(4)));
    log.shed();
    assert_eq!(all(&log).len(), 200, "unwritten frames are not evicted");
    log.sync().unwrap();
    log.shed();
    assert_eq!(all(&log).len(), 200);
}

/// Syncs 200 small frames that are appended some time apart. Returns the length of each write.
fn write_lengths(apart_ms: i64) -> Vec<usize> {
    let world = world(true);
    let log = world.create();
    world.sim.set_trace(true);
    for index in 0..200 {
        let append_time = Timestamp::from_millis(i64::try_from(index).unwrap() * apart_ms);
        log.append(&[NewFrame { append_time, ..data_of(index, 1, 50) }]).unwrap();
        log.sync().unwrap();
    }
    let lines = world.sim.take_trace();
    let writes = lines.iter().filter(|line| line.starts_with("Write") && line.contains(".log"));
    writes.filter_map(|line| line.split(" len ").nth(1)?.split(' ').next()?.parse().ok()).collect()
}

#[test]
fn zeros_are_written_ahead_of_frequent_small_writes_but_not_of_rare_ones() {
    for (apart_ms, with_zeros) in [(1, 1), (500, 0)] {
        let lengths = write_lengths(apart_ms);
        let large: Vec<_> = lengths.iter().filter(|len| **len > 8_192).collect();
        assert_eq!((lengths.len(), large.len()), (200, with_zeros), "{large:?}");
        assert!(large.iter().all(|len| **len > COVER_BYTES), "{large:?}");
    }
}

#[test]
fn log_with_one_small_frame_takes_little_space() {
    let mut world = World::new(1);
    world.options = LogOptions::default();
    let log = world.create();
    append(&log, 0..1, 1).unwrap();
    log.sync().unwrap();
    let bytes: u64 = world.sim.list(log.dir()).unwrap().iter().map(|file| file.len).sum();
    assert!(bytes <= 32 << 10, "{bytes}");
}

/// Lets the pool close all that it can. Returns whether some work then has to open a segment.
fn opens_segment(world: &World, work: impl FnOnce()) -> bool {
    world.sim.file_pool().set_limit(0);
    let other = || world.sim.open(&world.path("meta"), OpenMode::Read);
    PooledFile::default().get(world.sim.file_pool(), other).unwrap();
    world.sim.set_trace(true);
    drop(world.sim.take_trace());
    work();
    world.sim.take_trace().iter().any(|line| line.starts_with("Open") && line.contains(".log"))
}

#[test]
fn file_stays_open_from_a_write_until_its_sync_and_is_opened_again_later() {
    let world = world(true);
    let log = world.create();
    for round in 0..3 {
        append(&log, round..round + 1, 1).unwrap();
        assert!(opens_segment(&world, || log.write_out().unwrap()));
        assert!(!opens_segment(&world, || assert_eq!(log.sync().unwrap(), Some(at(round)))));
    }
    let before = all(&log);
    drop(log);
    world.sim.kill();
    assert_eq!(all(&world.open().0), before);
}

#[test]
fn log_that_waits_for_space_keeps_no_file_open() {
    let world = world(false);
    let log = world.create();
    append(&log, 0..1, 1).unwrap();
    log.sync().unwrap();
    let full = Fault::new(DiskCall::Allocate).error(ErrorKind::StorageFull).times(u64::MAX);
    world.sim.inject(full);
    log.append(&[data_of(1, 1, 2 << 20)]).unwrap();
    for _ in 0..2 {
        assert!(opens_segment(&world, || assert!(matches!(log.sync(), Err(LogError::Full)))));
    }
}
