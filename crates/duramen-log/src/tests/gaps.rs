//! Gaps and imports: what readers find, what is refused, crashes and failing disks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::{CrashMode, DiskCall, Fault};
use duramen_types::{Offset, Term};

use super::{World, all, append, at, data, internal, start_at};
use crate::{Fate, Frame, FrameKind, Import, Log, LogError, NewFrame, Rewrite, verify_dir};

const FRAMES: u64 = 60;
const REPLAY: u64 = 50;
/// The frames before the replay start that stay. The second term begins at index 30.
const LIVE: [u64; 3] = [7, 8, 41];

/// Creates a log with a replay start, whose segments can be rewritten. Also returns its frames.
fn prepared(world: &World) -> (Arc<Log>, Vec<Frame>) {
    let log = world.create();
    for index in 0..FRAMES {
        let frame = if index % 5 == 4 { internal } else { data };
        log.append(&[frame(index, 1 + index / 30)]).unwrap();
    }
    log.roll().unwrap();
    log.set_committed(at(FRAMES - 1));
    log.sync().unwrap();
    log.trim_keeping(log.start(), start_at(&log, REPLAY)).unwrap();
    let frames = all(&log);
    (log, frames)
}

fn is_kept(frame: &Frame) -> bool {
    frame.header.index >= at(REPLAY) || LIVE.contains(&frame.header.index.get())
}

fn run(mut rewrite: Rewrite) -> Result<(), LogError> {
    while !rewrite.is_read() {
        rewrite
            .step(|it| Ok::<_, LogError>(if is_kept(it) { Fate::Keep } else { Fate::Remove }))?;
    }
    rewrite.finish().map(drop)
}

fn remove_dead(log: &Arc<Log>) -> Result<(), LogError> {
    log.segments().iter().try_for_each(|it| run(log.rewrite(it.first_index)?.unwrap()))
}

/// Removes the dead frames, and then merges the segments into one.
fn compact(log: &Arc<Log>) -> Result<(), LogError> {
    remove_dead(log)?;
    while let Some(merge) = log.merge(at(0))? {
        run(merge)?;
    }
    Ok(())
}

/// Checks that the log has all frames that must stay, and that its gaps continue the history.
fn check(log: &Log, originals: &[Frame]) {
    let original = |index: u64| &originals[usize::try_from(index).unwrap()];
    let frames = all(log);
    for frame in &frames {
        let (header, first) = (frame.header, original(frame.header.index.get()));
        if !header.is_gap() {
            assert_eq!(frame, first);
            continue;
        }
        let last = original(header.end_index().get() - 1).header;
        assert!(!(header.index.get()..=last.index.get()).map(original).any(is_kept));
        assert_eq!(
            (header.base_offset, header.term),
            (first.header.base_offset, first.header.term)
        );
        assert_eq!(
            (header.end_offset(), header.term, header.chain, header.append_time),
            (last.end_offset(), last.term, last.chain, last.append_time)
        );
    }
    let replay = log.replay_start();
    assert_eq!((replay.first_index, &replay.state[..]), (at(REPLAY), &b"state at 50"[..]));
    assert_eq!(replay.prev_chain, original(REPLAY - 1).header.chain);
}

fn names(world: &World) -> Vec<String> {
    world.disk.list(&world.dir).unwrap().into_iter().map(|entry| entry.name).collect()
}

/// The index ranges of the gaps.
fn gaps(log: &Log) -> Vec<(u64, u64)> {
    let gaps = all(log).into_iter().map(|frame| frame.header).filter(|header| header.is_gap());
    gaps.map(|gap| (gap.index.get(), gap.end_index().get())).collect()
}

/// Imports the frames of another log before its replay start.
fn receive(log: &Arc<Log>, from: &Log) -> Result<Import, LogError> {
    let mut import = log.import(&from.start())?;
    while import.end_index() < at(REPLAY) {
        import.append(&from.read(import.end_index(), at(REPLAY), 0)?[0])?;
    }
    Ok(import)
}

fn import(log: &Arc<Log>, from: &Log) -> Result<(), LogError> {
    let mut import = receive(log, from)?;
    import.seal()?;
    import.install(from.replay_start().state)
}

/// Creates a log that has the first frames of the others.
fn lagging(world: &World, originals: &[Frame]) -> Arc<Log> {
    let log = world.create();
    log.append_canonical(&originals[..20]).unwrap();
    log.set_committed(at(15));
    log.sync().unwrap();
    log
}

#[test]
fn run_of_removed_frames_becomes_one_gap_for_each_term() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let (log, originals) = prepared(&world);
    let terms = log.terms();
    compact(&log).unwrap();
    assert_eq!(gaps(&log), [(0, 7), (9, 30), (30, 41), (42, 50)]);
    log.close().unwrap();
    let (log, recovery) = world.open();
    check(&log, &originals);
    assert!(recovery.clean && log.terms() == terms);
    let kept: u64 =
        originals.iter().filter(|it| is_kept(it)).map(|it| it.header.frame_bytes()).sum();
    assert_eq!(log.segments()[0].bytes, 128 + kept + 4 * 120);
}

#[test]
fn every_index_and_offset_is_found_in_its_frame_or_its_gap() {
    let (log, originals) = prepared(&World::new(1));
    compact(&log).unwrap();
    for original in originals.iter().map(|frame| frame.header) {
        let found = log.header_at(original.index).unwrap();
        assert!((found.index..found.end_index()).contains(&original.index));
        if original.is_data() {
            let read = log.read_at_offset(original.base_offset, at(FRAMES), 0, Duration::ZERO);
            assert_eq!(read.unwrap()[0].header, found);
        }
    }
    let since = log.find_timestamp(originals[10].header.max_timestamp, at(FRAMES));
    assert_eq!(since.unwrap().unwrap().index, at(41), "a gap has no timestamps");
}

#[test]
fn trim_into_a_gap_stops_at_its_start() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let (log, originals) = prepared(&world);
    let outdated = log.log_start_at(at(20)).unwrap();
    compact(&log).unwrap();
    let refused = log.trim_keeping(outdated, log.replay_start());
    assert!(matches!(refused, Err(LogError::BadStart { .. })));
    log.trim_keeping(log.log_start_at(at(20)).unwrap(), log.replay_start()).unwrap();
    assert_eq!(log.start().first_index, at(9));
    let refused = log.trim_to(start_at(&log, 41));
    assert!(matches!(refused, Err(LogError::BadStart { .. })), "the replay start never returns");
    check(&log, &originals);
    log.trim_to(start_at(&log, 55)).unwrap();
    assert_eq!(log.replay_start(), log.start());
    assert_eq!(world.sim.durable(&world.path("log-start")).unwrap()[8], 1, "the version");
}

#[test]
fn log_that_starts_within_a_gap_opens_and_can_be_imported() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let (log, originals) = prepared(&world);
    log.trim_keeping(log.log_start_at(at(20)).unwrap(), log.replay_start()).unwrap();
    compact(&log).unwrap();
    drop(log);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    let (log, recovery) = world.open();
    assert_eq!((recovery.damaged, log.log_start_at(at(25)).unwrap()), (vec![], log.start()));
    let first = log.read_at_offset(log.start().base_offset, at(FRAMES), 0, None).unwrap()[0].header;
    assert_eq!((first.index, first.base_offset), (at(20), log.start().base_offset));
    assert_eq!(log.frame_for_offset(first.base_offset).unwrap(), Some(first));
    let other = World::new(2).create();
    import(&other, &log).unwrap();
    check(&other, &originals);
    assert_eq!((other.start(), gaps(&other)[0]), (log.start(), (20, 30)));
}

#[test]
fn gap_has_at_most_the_offsets_of_one_batch() {
    let (log, most) = (World::new(1).create(), i32::MAX.unsigned_abs());
    for (index, records) in (0..).zip([most - 1, 1, 1, most + 1]) {
        log.append(&[NewFrame { records, ..data(index, 1) }]).unwrap();
    }
    log.roll().unwrap();
    log.set_committed(at(3));
    log.trim_keeping(log.start(), start_at(&log, 4)).unwrap();
    remove_dead(&log).unwrap();
    assert_eq!((gaps(&log), all(&log).len()), (vec![(0, 2), (2, 3)], 3));
}

#[test]
fn gap_is_never_appended() {
    let (leader, _) = prepared(&World::new(1));
    compact(&leader).unwrap();
    let follower = World::new(2).create();
    let refused = follower.append_canonical(&all(&leader)[..1]);
    assert!(matches!(refused, Err(LogError::BadFrame { .. })));
    assert_eq!(follower.end_index(), at(0));
}

#[test]
fn removal_survives_a_power_cut_at_every_point() {
    let world = World::new(0);
    let (log, _) = prepared(&world);
    let before = world.sim.mutations();
    compact(&log).unwrap();
    let calls = world.sim.mutations() - before;
    assert!(calls > 50, "{calls}");
    for (mode, call) in
        CrashMode::ALL.into_iter().flat_map(|it| (0..calls).map(move |call| (it, call)))
    {
        let world = World::new(call);
        let (log, originals) = prepared(&world);
        world.sim.crash_after(call, mode);
        drop(compact(&log));
        drop(log);
        let log = restart(&world, mode);
        check(&log, &originals);
        assert_eq!(log.end_index(), at(FRAMES));
        assert!(log.segments().windows(2).all(|it| it[0].last_index.next() == it[1].first_index));
    }
}

/// Cuts the power unless that has happened, and opens the log, which must be sound.
fn restart(world: &World, mode: CrashMode) -> Arc<Log> {
    if !world.sim.is_down() {
        world.sim.crash(mode);
    }
    world.sim.cancel_crash();
    world.sim.reopen();
    let (log, recovery) = world.open();
    assert_eq!((recovery.torn, recovery.damaged), (None, vec![]));
    assert_eq!(verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems, []);
    assert!(!names(world).iter().any(|name| name.ends_with(".import")));
    log
}

#[test]
fn missing_frames_before_the_replay_start_are_damage() {
    let (leader, originals) = prepared(&World::new(1));
    let world = World::new(2);
    import(&lagging(&world, &originals), &leader).unwrap();
    world.disk.remove_file(&world.path(&world.segment_names().pop().unwrap())).unwrap();
    assert!(!verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems.is_empty());
    assert!(world.open().1.end_lost.is_some());
}

#[test]
fn imported_log_continues_with_appends() {
    let (leader, originals) = prepared(&World::new(1));
    compact(&leader).unwrap();
    let world = World::new(2);
    let log = lagging(&world, &originals);
    import(&log, &leader).unwrap();
    assert_eq!((log.committed_index(), log.durable_index()), (Some(at(49)), Some(at(49))));
    assert_eq!(gaps(&log), [(0, 7), (9, 30), (30, 41), (42, 50)]);
    log.append_canonical(&originals[50..]).unwrap();
    append(&log, FRAMES..FRAMES + 3, 3).unwrap();
    log.truncate_after(Some(at(FRAMES - 1))).unwrap();
    log.sync().unwrap();
    drop(log);
    let log = restart(&world, CrashMode::KeepNone);
    check(&log, &originals);
    assert_eq!((log.chain_at_end(), log.terms()), (leader.chain_at_end(), leader.terms()));
}

#[test]
fn imported_segments_span_no_more_time_than_appended_ones() {
    let (leader, _) = prepared(&World::new(1));
    let mut world = World::new(2);
    (world.options.segment_bytes, world.options.segment_ms) = (1 << 20, 200);
    let log = world.create();
    import(&log, &leader).unwrap();
    assert!(log.segments().iter().map(|it| it.first_index).eq([0, 20, 40].map(at)));
}

#[test]
fn import_continues_within_a_gap_that_has_formed_meanwhile() {
    let (leader, originals) = prepared(&World::new(1));
    let log = World::new(2).create();
    let mut import = log.import(&leader.start()).unwrap();
    originals[..12].iter().for_each(|frame| import.append(frame).unwrap());
    compact(&leader).unwrap();
    for frame in leader.read(at(12), at(REPLAY), u64::MAX).unwrap() {
        import.append(&frame).unwrap();
    }
    assert_eq!(import.seal().unwrap().base_offset, leader.replay_start().base_offset);
    import.install(leader.replay_start().state).unwrap();
    check(&log, &originals);
    assert_eq!(gaps(&log)[0].0, 12);
}

#[test]
fn import_refuses_frames_that_do_not_continue_it() {
    let (leader, originals) = prepared(&World::new(1));
    compact(&leader).unwrap();
    let gap = all(&leader).remove(0);
    let changes: [fn(&mut Frame); 6] = [
        |it| it.header.index = at(1),
        |it| it.header.base_offset = Offset::new(1),
        |it| it.header.kind = FrameKind::Gap { end: at(0) },
        |it| it.header.records = u32::MAX,
        |it| it.payload = Bytes::from_static(b"payload"),
        |it| (it.header.kind, it.header.term) = (FrameKind::Data, Term::new(1)),
    ];
    let world = World::new(2);
    let log = lagging(&world, &originals);
    let before = names(&world);
    for change in changes {
        let (mut import, mut frame) = (log.import(&leader.start()).unwrap(), gap.clone());
        change(&mut frame);
        assert!(matches!(import.append(&frame), Err(LogError::Diverged { .. })), "{frame:?}");
    }
    drop(receive(&log, &leader).unwrap());
    assert_eq!((names(&world), all(&log)), (before, originals[..20].to_vec()));
}

/// Checks that the log is the old one or the imported one. Returns `true` for the latter.
fn is_imported(log: &Log, originals: &[Frame]) -> bool {
    if log.end_index() == at(20) {
        assert_eq!((all(log), log.replay_start()), (originals[..20].to_vec(), log.start()));
        return false;
    }
    check(log, originals);
    assert_eq!((log.end_index(), log.committed_index()), (at(REPLAY), Some(at(REPLAY - 1))));
    true
}

#[test]
fn import_is_atomic_at_every_power_cut_and_also_during_recovery() {
    let (leader, originals) = prepared(&World::new(1));
    run(leader.rewrite(at(0)).unwrap().unwrap()).unwrap();
    for mode in CrashMode::ALL {
        let mut outcomes = [0; 2];
        for call in 0.. {
            let world = World::new(call);
            let log = lagging(&world, &originals);
            world.sim.crash_after(call, mode);
            let is_done = import(&log, &leader).is_ok();
            let is_last = !world.sim.is_down();
            drop(log);
            if !is_last {
                world.sim.reopen();
                world.sim.crash_after(call % 23, mode);
                drop(world.try_open());
            }
            let is_imported = is_imported(&restart(&world, mode), &originals);
            assert!(is_imported || !is_done, "{mode:?} {call}");
            outcomes[usize::from(is_imported)] += 1;
            if is_last {
                break;
            }
        }
        assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
    }
}

#[test]
fn failed_disk_call_of_an_import_loses_no_frames() {
    use DiskCall::{Open, Remove, Rename, Sync, SyncDir, Write};
    let (leader, originals) = prepared(&World::new(1));
    for call in [Open, Remove, Rename, Sync, SyncDir, Write] {
        for number in 0.. {
            let world = World::new(number);
            let log = lagging(&world, &originals);
            let fault = Fault::new(call).after(number);
            world.sim.inject(if call == Sync { fault.lying() } else { fault.partial() });
            let result = import(&log, &leader);
            if world.sim.faults_hit() == 0 {
                assert!(result.is_ok() && number > 0, "{call:?} {number}");
                break;
            }
            drop(log);
            let is_imported = is_imported(&restart(&world, CrashMode::KeepRandom), &originals);
            assert!(is_imported || result.is_err(), "{call:?} {number}");
        }
    }
}
