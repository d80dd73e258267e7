//! Rewrites and merges: their result, crashes, failing disks and concurrent readers.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::Disk as _;
use duramen_env::{Corruption, CrashMode, DiskCall, Fault};
use duramen_types::{Offset, Timestamp};

use super::{World, all, append, at, data, start_at};
use crate::{Fate, Frame, FrameHeader, Log, LogError, NewFrame, Rewrite, verify_dir};

const FRAMES: u64 = 30;

/// Creates a log whose segments are all sealed, durable and committed. Also returns its frames.
fn sealed(world: &World) -> (Arc<Log>, Vec<Frame>) {
    let log = world.create();
    append(&log, 0..FRAMES, 1).unwrap();
    log.roll().unwrap();
    log.set_committed(at(FRAMES - 1));
    log.sync().unwrap();
    let frames = all(&log);
    (log, frames)
}

/// The payload that these tests give to a frame. Every third frame keeps its payload.
fn shortened(frame: &Frame) -> Bytes {
    let is_kept = frame.header.index.get().is_multiple_of(3);
    if is_kept { frame.payload.clone() } else { frame.payload.slice(..9) }
}

fn shorten(frame: &Frame) -> Option<Bytes> {
    Some(shortened(frame)).filter(|payload| *payload != frame.payload)
}

fn read(rewrite: &mut Rewrite, replace: impl Fn(&Frame) -> Option<Bytes>) -> Result<(), LogError> {
    while !rewrite.is_read() {
        rewrite
            .step(|frame| Ok::<_, LogError>(replace(frame).map_or(Fate::Keep, Fate::Replace)))?;
    }
    Ok(())
}

/// Shortens the frames of all segments, and then merges the segments into one.
fn compact(log: &Arc<Log>) -> Result<(), LogError> {
    for segment in log.segments() {
        let mut rewrite = log.rewrite(segment.first_index)?.unwrap();
        read(&mut rewrite, shorten)?;
        rewrite.finish()?;
    }
    while let Some(mut merge) = log.merge(at(0))? {
        read(&mut merge, |_| None)?;
        merge.finish()?;
    }
    Ok(())
}

/// Checks that a frame has its original header, and its original or its shortened payload.
fn check_frame(frame: &Frame, originals: &[Frame]) {
    let original = &originals[usize::try_from(frame.header.index.get()).unwrap()];
    assert_eq!(FrameHeader { compacted: None, ..frame.header }, original.header);
    let is_compacted = frame.header.compacted.is_some();
    assert_eq!(
        frame.payload,
        if is_compacted { shortened(original) } else { original.payload.clone() }
    );
}

fn check_compacted(log: &Log, originals: &[Frame]) {
    let frames = all(log);
    frames.iter().for_each(|frame| check_frame(frame, originals));
    assert!(frames.iter().map(|it| it.payload.clone()).eq(originals.iter().map(shortened)));
}

fn has_temporary(world: &World) -> bool {
    world.disk.list(&world.dir).unwrap().iter().any(|entry| entry.name.ends_with(".log.tmp"))
}

/// Opens the log after an interrupted compaction, checks it, and completes the compaction.
fn recover(world: &World, originals: &[Frame]) {
    assert_eq!(verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems, []);
    let (log, recovery) = world.open();
    assert_eq!((recovery.torn, recovery.damaged, log.end_index()), (None, vec![], at(FRAMES)));
    assert!(!has_temporary(world));
    all(&log).iter().for_each(|frame| check_frame(frame, originals));
    log.roll().unwrap();
    log.set_committed(at(FRAMES - 1));
    log.sync().unwrap();
    compact(&log).unwrap();
    drop(log);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    check_compacted(&world.open().0, originals);
    assert_eq!(world.segment_names().len(), 1);
}

#[test]
fn rewritten_log_has_the_same_history_and_all_lookups_work() {
    let world = World::new(1);
    let (log, originals) = sealed(&world);
    compact(&log).unwrap();
    check_compacted(&log, &originals);
    for header in originals.iter().map(|frame| frame.header) {
        let by_offset = log.frame_for_offset(header.base_offset.next()).unwrap();
        let by_time = log.find_timestamp(header.max_timestamp, at(FRAMES)).unwrap();
        let from = log.find_timestamp_from(Timestamp::EPOCH, header.index, at(FRAMES)).unwrap();
        assert_eq!([by_offset, by_time, from].map(|it| it.unwrap().index), [header.index; 3]);
    }
    append(&log, FRAMES..FRAMES + 2, 2).unwrap();
    log.trim_to(start_at(&log, 11)).unwrap();
    let frames = all(&log);
    log.close().unwrap();
    assert_eq!(all(&world.open().0), frames);
}

#[test]
fn rewrite_survives_a_power_cut_at_every_point() {
    let world = World::new(0);
    let (log, _) = sealed(&world);
    let before = world.sim.mutations();
    compact(&log).unwrap();
    let calls = world.sim.mutations() - before;
    assert!(calls > 50, "{calls}");
    for mode in CrashMode::ALL {
        for (seed, call) in (0..3).flat_map(|seed| (0..calls).map(move |call| (seed, call))) {
            let world = World::new(seed);
            world.sim.file_pool().set_limit(if call % 2 == 0 { 0 } else { usize::MAX });
            let (log, originals) = sealed(&world);
            world.sim.crash_after(call, mode);
            drop(compact(&log));
            if !world.sim.is_down() {
                world.sim.crash(mode);
            }
            drop(log);
            world.sim.cancel_crash();
            world.sim.reopen();
            recover(&world, &originals);
        }
    }
}

#[test]
fn failed_disk_call_of_a_rewrite_loses_no_frames() {
    use DiskCall::{Open, Remove, Rename, Sync, SyncDir, Write};
    for call in [Open, Remove, Rename, Sync, SyncDir, Write] {
        for number in 0.. {
            let world = World::new(number);
            let (log, originals) = sealed(&world);
            let fault = Fault::new(call).after(number);
            world.sim.inject(if call == Sync { fault.lying() } else { fault.partial() });
            let result = compact(&log);
            if world.sim.faults_hit() == 0 {
                assert!(result.is_ok() && number > 0, "{call:?} {number}");
                break;
            }
            all(&log).iter().for_each(|frame| check_frame(frame, &originals));
            drop(log);
            world.sim.crash(CrashMode::KeepRandom);
            world.sim.reopen();
            recover(&world, &originals);
        }
    }
}

#[test]
fn full_disk_cancels_a_rewrite_and_leaves_the_log_usable() {
    for call in [DiskCall::Write, DiskCall::Sync, DiskCall::Rename] {
        let world = World::new(1);
        let (log, originals) = sealed(&world);
        world.sim.inject(Fault::new(call).error(ErrorKind::StorageFull));
        assert!(matches!(compact(&log), Err(LogError::Full)), "{call:?}");
        assert_eq!(all(&log), originals);
        assert!(!has_temporary(&world));
        compact(&log).unwrap();
        check_compacted(&log, &originals);
    }
}

#[test]
fn unchanged_segment_is_not_written() {
    let world = World::new(1);
    let (log, _) = sealed(&world);
    let before = world.sim.mutations();
    let mut rewrite = log.rewrite(at(0)).unwrap().unwrap();
    read(&mut rewrite, |_| None).unwrap();
    assert_eq!((rewrite.finish().unwrap(), world.sim.mutations()), (0, before));
}

#[test]
fn only_sealed_durable_and_committed_segments_are_rewritten() {
    let steps: [fn(&Log); 3] = [
        |log| log.roll().unwrap(),
        |log| log.set_committed(at(2)),
        |log| assert!(log.sync().is_ok()),
    ];
    for missing in 0..=steps.len() {
        let log = World::new(1).create();
        append(&log, 0..3, 1).unwrap();
        steps.iter().enumerate().filter(|(at, _)| *at != missing).for_each(|(_, step)| step(&log));
        assert_eq!(log.rewrite(at(0)).unwrap().is_some(), missing == steps.len());
    }
}

#[test]
fn segments_are_not_merged_if_the_time_decreases_between_them() {
    let log = World::new(1).create();
    log.append(&[data(0, 1), NewFrame { append_time: Timestamp::EPOCH, ..data(1, 1) }]).unwrap();
    log.roll().unwrap();
    log.set_committed(at(1));
    log.sync().unwrap();
    assert!(log.rewrite(at(1)).unwrap().is_some() && log.merge(at(0)).unwrap().is_none());
}

#[test]
fn trimmed_segment_is_not_brought_back() {
    let world = World::new(1);
    let (log, _) = sealed(&world);
    let mut rewrite = log.rewrite(at(0)).unwrap().unwrap();
    read(&mut rewrite, shorten).unwrap();
    log.trim_to(start_at(&log, log.segments()[1].first_index.get())).unwrap();
    log.remove_garbage().unwrap();
    let names = world.segment_names();
    assert_eq!(rewrite.finish().unwrap(), 0);
    assert!(world.segment_names() == names && !has_temporary(&world));
}

#[test]
fn damage_is_neither_copied_nor_hidden() {
    for is_compacted in [false, true] {
        let world = World::new(1);
        let (log, _) = sealed(&world);
        if is_compacted {
            compact(&log).unwrap();
        }
        // The first payload byte of the second frame, which is one of the shortened ones.
        let position = 128 + log.header_at(at(0)).unwrap().frame_bytes() + 120;
        let path = world.path(&world.segment_names()[0]);
        world.sim.corrupt(&path, position, Corruption::FlipBit(0)).unwrap();
        assert!(matches!(compact(&log), Err(LogError::Corrupt { index, .. }) if index == at(1)));
        assert!(log.is_damaged() && log.rewrite(at(0)).unwrap().is_none());
    }
}

#[test]
fn follower_stores_compacted_frames_in_segments_of_version_two() {
    let (leader, originals) = sealed(&World::new(1));
    compact(&leader).unwrap();
    let mut frames = all(&leader);
    let world = World::new(2);
    let follower = world.create();
    follower.append_canonical(&frames[..1]).unwrap();
    let changed = Frame { payload: Bytes::from_static(b"123456789"), ..frames[1].clone() };
    assert!(matches!(follower.append_canonical(&[changed]), Err(LogError::Diverged { .. })));
    follower.append_canonical(&frames.split_off(1)).unwrap();
    follower.sync().unwrap();
    drop(follower);
    let version = |name: &String| world.sim.durable(&world.path(name)).unwrap()[8];
    let versions: Vec<u8> = world.segment_names().iter().map(version).collect();
    assert_eq!(versions[..2], [1, 2]);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    check_compacted(&world.open().0, &originals);
}

#[test]
fn readers_see_valid_frames_while_segments_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (log, originals) = sealed(&World::on_real_disk(dir.path()));
    let is_done = AtomicBool::new(false);
    let reading = || {
        while !is_done.load(Ordering::Relaxed) {
            for index in 0..FRAMES {
                log.shed();
                let offset = Offset::new(2 * index);
                let frames = log.read_at_offset(offset, at(FRAMES), 500, Duration::ZERO).unwrap();
                assert_eq!(frames[0].header.index, at(index));
                frames.iter().for_each(|frame| check_frame(frame, &originals));
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(reading);
        scope.spawn(reading);
        let result = compact(&log);
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
    assert!(!log.is_damaged());
}
