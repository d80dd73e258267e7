//! Cuts the power at every point of a scenario, with all possible effects on the disk.

use bytes::Bytes;
use duramen_env::{CrashMode, DiskCall, Fault};
use duramen_types::Offset;

use super::{World, all, append, at, data, internal};
use crate::model::Operation::{self, Append, Close, Commit, Reset, Trim, Truncate};
use crate::model::{Model, ModelError};
use crate::{Log, LogError, LogStart, OpenError};

fn trim(log: &Log, index: u64) -> Result<Operation, LogError> {
    let state = Bytes::from(format!("state at {index}"));
    Ok(Trim(LogStart { state, ..log.log_start_at(at(index))? }))
}

/// A short scenario that uses all operations.
fn all_operations(log: &Log, model: &mut Model) -> Result<(), ModelError> {
    let batch = |range: std::ops::Range<u64>, term| {
        range.map(|index| data(index, term)).collect::<Vec<_>>()
    };
    model.apply(log, Append(vec![internal(0, 1)]))?;
    model.apply(log, Append(batch(1..4, 1)))?;
    model.apply(log, Operation::Sync)?;
    model.apply(log, Append(batch(4..6, 1)))?;
    model.apply(log, Append(batch(6..16, 1)))?;
    model.apply(log, Operation::Sync)?;
    model.apply(log, Append(batch(16..19, 1)))?;
    model.apply(log, Commit(10))?;
    model.apply(log, Truncate(17))?;
    model.apply(log, Append(batch(17..26, 2)))?;
    model.apply(log, Truncate(11))?;
    model.apply(log, Append(batch(11..14, 3)))?;
    log.roll()?;
    model.apply(log, Append(batch(14..20, 3)))?;
    model.apply(log, Operation::Sync)?;
    model.apply(log, Commit(20))?;
    model.apply(log, trim(log, 9)?)?;
    model.apply(log, Append(batch(20..22, 3)))?;
    model.apply(log, trim(log, 13)?)?;
    model.apply(log, Operation::Sync)?;
    model.apply(log, Append(batch(22..23, 3)))?;
    model.apply(log, Close)
}

fn world_and_log(seed: u64) -> (World, std::sync::Arc<Log>, Model) {
    let world = World::new(seed);
    let log = world.create();
    (world, log, Model::new(LogStart::origin()))
}

/// Runs a scenario, cuts the power at each mutating call, and checks the recovered log twice.
fn at_every_point(seeds: u64, scenario: &dyn Fn(&Log, &mut Model) -> Result<(), ModelError>) {
    let (world, log, mut model) = world_and_log(0);
    let before = world.sim.mutations();
    scenario(&log, &mut model).unwrap();
    let calls = world.sim.mutations() - before;
    assert!(calls > 5, "{calls}");
    for mode in CrashMode::ALL {
        for (seed, call) in (0..seeds).flat_map(|seed| (0..calls).map(move |call| (seed, call))) {
            let (world, log, mut model) = world_and_log(seed);
            world.sim.crash_after(call, mode);
            let result = scenario(&log, &mut model);
            if !world.sim.is_down() {
                world.sim.crash(mode);
            }
            assert!(matches!(result, Ok(()) | Err(ModelError::Log(_))), "{result:?}");
            drop(log);
            world.sim.cancel_crash();
            world.sim.reopen();
            recover_twice(&world, &model, (mode, seed, call));
        }
    }
}

fn recover_twice(world: &World, model: &Model, point: (CrashMode, u64, u64)) {
    let (log, recovery) = world.open();
    let model = model.check(&log, &recovery).unwrap_or_else(|error| panic!("{point:?}: {error}"));
    let (recovered, start) = (all(&log), log.start());
    assert_eq!(recovered, model.frames_from(model.first()), "{point:?}");
    drop(log);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    let (log, recovery) = world.open();
    assert_eq!((recovery.torn, &recovery.damaged), (None, &vec![]), "{point:?}");
    assert_eq!((all(&log), log.start()), (recovered.clone(), start), "{point:?}");
    let end = log.end_index().get();
    append(&log, end..end + 12, 9).unwrap();
    log.sync().unwrap();
    let after = all(&log);
    assert_eq!(after[..recovered.len()], recovered);
    drop(log);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    assert_eq!(all(&world.open().0), after, "{point:?}");
}

#[test]
fn synced_frames_survive_a_power_cut_at_every_point() {
    at_every_point(4, &all_operations);
}

#[test]
fn reset_is_atomic() {
    at_every_point(4, &|log, model| {
        let batch: Vec<_> = (0..12).map(|index| data(index, 1)).collect();
        model.apply(log, Append(batch))?;
        model.apply(log, Operation::Sync)?;
        // Reset to an index within the log, but with another history.
        model.apply(log, Commit(4))?;
        let start = LogStart {
            base_offset: Offset::new(99),
            prev_chain: 1,
            state: Bytes::from_static(b"one"),
            ..log.log_start_at(at(8))?
        };
        model.apply(log, Reset(start))?;
        model.apply(log, Append(vec![data(8, 1), data(9, 1)]))?;
        model.apply(log, Operation::Sync)?;
        // Reset to an index far beyond the log's end.
        let state = Bytes::from_static(b"two");
        let start = LogStart { first_index: at(50), state, ..log.log_start_at(at(10))? };
        model.apply(log, Reset(start))?;
        model.apply(log, Append(vec![data(50, 1)]))?;
        model.apply(log, Operation::Sync)
    });
}

#[test]
fn failed_disk_call_loses_no_synced_frames() {
    use DiskCall::{Allocate, Open, Read, Remove, Rename, SetLen, Sync, SyncDir, Write};
    for call in [Allocate, Open, Read, Remove, Rename, SetLen, Sync, SyncDir, Write] {
        for (number, power_cut) in (0..400).flat_map(|number| [(number, true), (number, false)]) {
            let (world, log, mut model) = world_and_log(number);
            let fault = Fault::new(call).after(number);
            let fault = if call == Sync && power_cut { fault.lying() } else { fault.partial() };
            world.sim.inject(fault);
            let result = all_operations(&log, &mut model);
            if world.sim.faults_hit() == 0 {
                assert!(result.is_ok() && number > 0, "{call:?} {number}");
                break;
            }
            assert!(number < 399);
            assert!(matches!(result, Ok(()) | Err(ModelError::Log(_))), "{result:?}");
            world.sim.clear_faults();
            if result.is_err() {
                // This process must not undo or repeat an operation with an unknown outcome.
                let end = log.end_index();
                if log.append(&[data(end.get(), 9)]).is_ok() {
                    log.truncate_after(end.prev()).unwrap();
                }
            }
            drop(log);
            if power_cut {
                world.sim.crash(CrashMode::KeepNone);
                world.sim.reopen();
            } else {
                world.sim.kill();
            }
            recover_twice(&world, &model, (CrashMode::KeepNone, number, number));
        }
    }
}

#[test]
fn creating_a_log_is_atomic() {
    for mode in CrashMode::ALL {
        for (seed, call) in (0..4).flat_map(|seed| (0..20).map(move |call| (seed, call))) {
            let world = World::new(seed);
            world.sim.crash_after(call, mode);
            let created = world.try_create().is_ok();
            if !world.sim.is_down() {
                world.sim.crash(mode);
            }
            world.sim.cancel_crash();
            world.sim.reopen();
            match world.try_open() {
                Ok((log, _)) => assert_eq!(log.end_index(), at(0)),
                Err(OpenError::Missing) => {
                    // The names above `/logs` were not synced. The caller is responsible for them.
                    assert!(!created || !world.disk.exists(&world.dir).unwrap(), "{mode:?} {call}");
                    drop(world.create());
                }
                Err(error) => panic!("{error:?} {mode:?} {seed} {call}"),
            }
        }
    }
}

#[test]
fn killed_process_loses_no_written_frames() {
    let (world, log, mut model) = world_and_log(3);
    all_operations(&log, &mut model).unwrap();
    let (log, _) = world.open();
    append(&log, 23..30, 3).unwrap();
    log.write_out().unwrap();
    let before = all(&log);
    world.sim.kill();
    let (log, recovery) = world.open();
    assert!(recovery.torn.is_none());
    assert_eq!((all(&log), log.durable_index()), (before, Some(at(29))));
}

#[test]
fn truncation_is_finished_by_opening_the_log_after_its_last_sync_failed() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..20, 1).unwrap();
    log.sync().unwrap();
    world.sim.inject(Fault::new(DiskCall::Sync).path_contains("meta").after(1));
    log.truncate_after(Some(at(9))).unwrap_err();
    assert_eq!(world.sim.faults_hit(), 1);
    drop(log);
    world.sim.kill();
    drop(world.open());
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    let record = crate::meta::peek(world.disk.as_ref(), &world.dir).unwrap();
    assert_eq!((record.cut_end, record.durable_end), (None, at(10)));
}

#[test]
fn next_process_makes_frames_durable_after_a_failed_sync() {
    for synced in [0, 7, 30] {
        let world = World::new(5);
        let log = world.create();
        append(&log, 0..synced, 1).unwrap();
        log.sync().unwrap();
        append(&log, synced..60, 1).unwrap();
        let fault = Fault::new(DiskCall::Sync).path_contains(".log").times(u64::MAX);
        world.sim.inject(fault.lying());
        assert!(log.sync().is_err());
        drop(log);
        world.sim.kill();
        world.sim.clear_faults();
        let (log, _) = world.open();
        let frames = all(&log);
        assert_eq!(frames.len(), 60, "the page cache contains the written frames");
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let (log, recovery) = world.open();
        assert!(recovery.damaged.is_empty());
        assert_eq!(all(&log), frames);
    }
}

#[test]
fn torn_tail_is_truncated_and_reported() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..5, 1).unwrap();
    log.sync().unwrap();
    append(&log, 5..8, 1).unwrap();
    log.write_out().unwrap();
    let path = world.path(&world.segment_names()[0]);
    world.sim.crash(CrashMode::KeepAll);
    world.sim.reopen();
    // Simulate that the last bytes were never written.
    let end = usize::try_from(log.segments()[0].bytes).unwrap();
    let mut bytes = world.sim.durable(&path).unwrap();
    bytes[end - 10..end].fill(0);
    world.sim.replace(&path, &bytes).unwrap();
    let (log, recovery) = world.open();
    let torn = recovery.torn.unwrap();
    assert_eq!((torn.index, recovery.durable), (at(7), Some(at(6))));
    assert_eq!(log.end_index(), at(7));
    assert!(recovery.damaged.is_empty() && !recovery.clean);
    drop(log);
    assert_eq!(world.open().1.torn, None);
}

#[test]
fn interrupted_truncation_is_finished_at_open() {
    for call in [DiskCall::Remove, DiskCall::SetLen, DiskCall::Sync] {
        let (world, log, _) = world_and_log(1);
        append(&log, 0..40, 1).unwrap();
        log.sync().unwrap();
        let fault =
            if call == DiskCall::Sync { Fault::new(call).after(1) } else { Fault::new(call) };
        world.sim.inject(fault);
        log.truncate_after(Some(at(7))).unwrap_err();
        assert_eq!(world.sim.faults_hit(), 1);
        assert!(matches!(log.append(&[data(8, 2)]), Err(LogError::Poisoned)));
        drop(log);
        world.sim.kill();
        let (log, recovery) = world.open();
        assert_eq!((log.end_index(), recovery.torn), (at(8), None), "{call:?}");
        append(&log, 8..20, 2).unwrap();
        log.sync().unwrap();
        let before = all(&log);
        drop(log);
        assert_eq!(all(&world.open().0), before);
    }
}

#[test]
fn frames_are_not_recorded_as_committed_before_they_are_durable() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..5, 1).unwrap();
    log.sync().unwrap();
    append(&log, 5..8, 1).unwrap();
    log.set_committed(at(5));
    // The truncation syncs its metadata, but not the frame before the cut.
    log.truncate_after(Some(at(6))).unwrap();
    drop(log);
    for _ in 0..2 {
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let (log, _) = world.open();
        let committed = log.committed_index();
        assert!(committed <= Some(at(4)), "{committed:?}");
        // Append other frames at the same indexes. The power cut destroys the hint of their sync.
        append(&log, log.end_index().get()..8, 2).unwrap();
        log.sync().unwrap();
    }
}

#[test]
fn hints_never_destroy_the_metadata() {
    for seed in 0..60 {
        let (world, log, _) = world_and_log(seed);
        append(&log, 0..1, 1).unwrap();
        log.sync().unwrap();
        drop(log);
        world.sim.kill();
        let (log, _) = world.open();
        append(&log, 1..2, 1).unwrap();
        log.sync().unwrap();
        append(&log, 2..3, 1).unwrap();
        log.sync().unwrap();
        drop(log);
        world.sim.crash(CrashMode::KeepRandom);
        world.sim.reopen();
        assert_eq!(world.open().0.end_index(), at(3));
    }
}
