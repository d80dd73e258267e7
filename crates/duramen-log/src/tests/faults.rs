//! Tests a log on a full or failing disk, and one that has lost its files.

use duramen_env::{CrashMode, DiskCall, Fault};
use duramen_types::{ClusterId, ErrorKind};

use super::{World, all, append, at, data, data_of, identity, start_at};
use crate::{Log, LogError, LogIdentity, NewFrame, OpenError};

#[test]
fn lost_or_foreign_log_is_never_mistaken_for_a_new_one() {
    let world = World::new(1);
    assert!(matches!(world.try_open(), Err(OpenError::Missing)));
    let log = world.create();
    append(&log, 0..3, 1).unwrap();
    log.close().unwrap();
    assert!(matches!(world.try_create(), Err(OpenError::Exists)));
    let open =
        |identity| Log::open(&world.disk, &world.random, &world.dir, identity, world.options);
    assert!(matches!(open(identity(8)), Err(OpenError::WrongReplica { .. })));
    let cluster = ClusterId::from_bytes([1; 16]);
    let foreign = LogIdentity { cluster, ..world.identity };
    assert!(matches!(open(foreign), Err(OpenError::WrongCluster { .. })));

    let meta = world.sim.durable(&world.path("meta")).unwrap();
    world.sim.replace(&world.path("meta"), &vec![0; meta.len()]).unwrap();
    assert!(matches!(world.try_open(), Err(OpenError::MetaLost)));
    world.disk.remove_file(&world.path("meta")).unwrap();
    assert!(matches!(world.try_open(), Err(OpenError::MetaLost)));
    assert!(matches!(world.try_create(), Err(OpenError::Exists)));
}

#[test]
fn missing_log_start_is_an_error() {
    let world = World::new(1);
    drop(world.create());
    world.sim.replace(&world.path("log-start"), b"DURSTART").unwrap();
    let error = world.try_open().unwrap_err();
    assert!(matches!(error, OpenError::StartLost));
    assert_eq!(error.kind(), ErrorKind::Corrupt);
}

#[test]
fn failed_sync_poisons_the_log_permanently() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..3, 1).unwrap();
    log.sync().unwrap();
    append(&log, 3..5, 1).unwrap();
    world.sim.inject(Fault::new(DiskCall::Sync).path_contains(".log").lying());
    let error = log.sync().unwrap_err();
    assert!(matches!(error, LogError::Io { .. }));
    assert_eq!((error.kind(), log.durable_index()), (ErrorKind::Fatal, Some(at(2))));
    assert!(matches!(log.sync(), Err(LogError::Poisoned)));
    assert!(matches!(log.append(&[data(5, 1)]), Err(LogError::Poisoned)));
    assert!(matches!(log.truncate_after(Some(at(3))), Err(LogError::Poisoned)));
    assert!(matches!(log.close(), Err(LogError::Poisoned)));
}

#[test]
fn start_that_an_open_has_found_survives_a_power_cut() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..60, 1).unwrap();
    log.set_committed(at(59));
    log.close().unwrap();
    // A trim leaves the log marked as closed.
    let (log, _) = world.open();
    world.sim.inject(Fault::new(DiskCall::SyncDir));
    log.trim_to(start_at(&log, 33)).unwrap_err();
    drop(log);
    assert_eq!(world.open().0.start().first_index, at(33));
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    assert_eq!(world.open().0.start().first_index, at(33));
}

#[test]
fn failed_write_poisons_the_log() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..3, 1).unwrap();
    log.sync().unwrap();
    let before = all(&log);
    world.sim.inject(Fault::new(DiskCall::Write).path_contains(".log").partial());
    log.append(&[data(3, 1)]).unwrap();
    assert!(matches!(log.sync(), Err(LogError::Io { action: "write a segment", .. })));
    assert!(matches!(log.append(&[data(4, 1)]), Err(LogError::Poisoned)));
    assert!(matches!(log.sync(), Err(LogError::Poisoned)));
    assert_eq!(log.durable_index(), Some(at(2)));
    let after = all(&log);
    assert_eq!(after.split_last().unwrap().1, before, "reads still work");
}

/// Fills the disk until only this many bytes are free.
fn leave_free(world: &World, bytes: u64) {
    let all = 1 << 40;
    world.sim.set_capacity(Some(all));
    let used = all - world.disk.free_bytes(&world.dir).unwrap();
    world.sim.set_capacity(Some(used + bytes));
}

#[test]
fn frames_wait_in_memory_while_the_disk_has_no_room() {
    for has_direct in [true, false] {
        let world = World::new(1);
        world.sim.set_direct(has_direct);
        let log = world.create();
        append(&log, 0..5, 1).unwrap();
        log.sync().unwrap();
        leave_free(&world, 8 << 10);
        let batch: Vec<NewFrame> = (5..30).map(|index| data_of(index, 1, 900)).collect();
        log.append(&batch).unwrap();
        let error = log.sync().unwrap_err();
        assert!(matches!(error, LogError::Full), "{error:?}");
        assert_eq!((error.kind(), log.durable_index()), (ErrorKind::Retry, Some(at(4))));
        let before = all(&log);
        assert_eq!(before.len(), 30);
        world.sim.set_capacity(None);
        log.sync().unwrap();
        assert_eq!((log.durable_index(), all(&log)), (Some(at(29)), before.clone()));
        drop(log);
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let (log, recovery) = world.open();
        assert!(recovery.torn.is_none() && recovery.damaged.is_empty());
        assert_eq!(all(&log), before);
    }
}

#[test]
fn trimming_frees_a_full_disk_while_frames_wait_for_room() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..60, 1).unwrap();
    log.sync().unwrap();
    log.set_committed(at(50));
    // There is space for the new log start, but not for the next frames.
    leave_free(&world, 4 << 10);
    log.append(&[data_of(60, 1, 9_000)]).unwrap();
    assert!(matches!(log.sync(), Err(LogError::Full)));
    leave_free(&world, 4 << 10);
    log.trim_to(start_at(&log, 50)).unwrap();
    assert!(log.remove_garbage().unwrap() > 2);
    log.sync().unwrap();
    assert_eq!(log.durable_index(), Some(at(60)));
}

#[test]
fn log_on_a_full_disk_can_be_truncated() {
    // The new end lies before, within and after the frames that have no room.
    for end in [10, 20, 21, 30, 59] {
        let world = World::new(end);
        let log = world.create();
        append(&log, 0..20, 1).unwrap();
        log.sync().unwrap();
        leave_free(&world, 0);
        append(&log, 20..60, 1).unwrap();
        assert!(matches!(log.sync(), Err(LogError::Full)));
        let before = all(&log);
        log.truncate_after(at(end).prev()).unwrap();
        let kept = usize::try_from(end).unwrap();
        assert_eq!(all(&log), before[..kept]);
        append(&log, end..end + 20, 2).unwrap();
        let after = all(&log);
        world.sim.set_capacity(None);
        log.sync().unwrap();
        assert_eq!(all(&log), after);
        drop(log);
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let (log, recovery) = world.open();
        assert!(recovery.torn.is_none() && recovery.damaged.is_empty(), "{recovery:?}");
        assert_eq!(all(&log), after, "truncated to end at {end}");
    }
}

/// The disk becomes full while frames are written, with and without a partial write.
#[test]
fn full_disk_during_a_write_has_no_side_effects() {
    let full = std::io::ErrorKind::StorageFull;
    for (has_direct, is_partial) in [(true, true), (true, false), (false, true), (false, false)] {
        let world = World::new(1);
        world.sim.set_direct(has_direct);
        let log = world.create();
        append(&log, 0..5, 1).unwrap();
        log.sync().unwrap();
        append(&log, 5..40, 1).unwrap();
        let before = all(&log);
        for _ in 0..2 {
            let fault = Fault::new(DiskCall::Write).path_contains(".log").after(2).error(full);
            world.sim.inject(if is_partial { fault.partial() } else { fault });
            assert!(matches!(log.sync(), Err(LogError::Full)));
            assert_eq!((log.durable_index(), all(&log)), (Some(at(4)), before.clone()));
        }
        assert_eq!(world.sim.faults_hit(), 2);
        append(&log, 40..60, 1).unwrap();
        log.sync().unwrap();
        let after = all(&log);
        assert_eq!((log.durable_index(), after.len()), (Some(at(59)), 60));
        drop(log);
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let (log, recovery) = world.open();
        assert!(recovery.torn.is_none() && recovery.damaged.is_empty(), "{recovery:?}");
        assert_eq!(all(&log), after);
    }
}

#[test]
fn frame_rejected_by_a_full_disk_does_not_reappear() {
    let full = std::io::ErrorKind::StorageFull;
    for (mode, seed) in CrashMode::ALL.into_iter().flat_map(|mode| (0..8).map(move |n| (mode, n))) {
        let mut world = World::new(seed);
        world.options.segment_bytes = 1 << 16;
        let log = world.create();
        append(&log, 0..6, 1).unwrap();
        log.sync().unwrap();
        log.append(&[data_of(6, 1, 40), data_of(7, 1, 900)]).unwrap();
        world.sim.inject(Fault::new(DiskCall::Write).path_contains(".log").error(full).partial());
        assert!(matches!(log.sync(), Err(LogError::Full)));
        // A new leader has other frames at these indexes.
        log.truncate_after(Some(at(5))).unwrap();
        let other = data_of(6, 2, 300);
        log.append(std::slice::from_ref(&other)).unwrap();
        if seed % 2 == 0 {
            log.sync().unwrap();
        }
        drop(log);
        world.sim.crash(mode);
        world.sim.reopen();
        let (log, recovery) = world.open();
        assert!(recovery.damaged.is_empty(), "{recovery:?}");
        let found = log.read(at(6).min(log.end_index()), log.end_index(), 1).unwrap_or_default();
        assert!(found.iter().all(|frame| frame.payload == other.payload), "{mode:?} {seed}");
        assert!(seed % 2 == 1 || log.end_index() == at(7), "synced frames must survive");
    }
}

#[test]
fn frames_of_a_failed_write_are_not_durable() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..5, 1).unwrap();
    log.sync().unwrap();
    append(&log, 5..9, 1).unwrap();
    world.sim.inject(Fault::new(DiskCall::Write).path_contains(".log"));
    log.write_out().unwrap_err();
    assert!(matches!(log.sync(), Err(LogError::Poisoned)));
    assert!(matches!(log.write_out(), Err(LogError::Poisoned)), "nothing is left to be written");
    assert_eq!(log.durable_index(), Some(at(4)));
}
