//! Damage to synced data: it is detected, and damaged frames are neither returned nor truncated.

use std::sync::Arc;

use duramen_env::{Corruption, CrashMode};
use duramen_types::{ErrorKind, Offset};

use super::{World, all, append, at, data, data_of, identity, start_at};
use crate::{
    DamagedRange, FrameFault, FrameSight, Log, LogError, LogStart, OpenError, ProblemClass,
    dump_file, verify_dir,
};

/// Creates a log of 40 synced frames in several segments. Returns the position of each frame.
fn closed_log(world: &World) -> Vec<(String, u64, u64)> {
    let log = world.create();
    append(&log, 0..40, 1).unwrap();
    log.close().unwrap();
    places(world)
}

/// Returns the segment name, position and payload length of every frame.
fn places(world: &World) -> Vec<(String, u64, u64)> {
    let mut places = Vec::new();
    for name in world.segment_names() {
        let path = world.path(&name);
        dump_file(&world.disk, &path, &mut |sight: FrameSight<'_>| {
            places.push((name.clone(), sight.position, sight.payload.len() as u64));
        })
        .unwrap();
    }
    places
}

/// Checks that all frames can be read except for the lost ones.
fn check_all_but(log: &Log, sound: &[crate::Frame], lost: std::ops::RangeInclusive<u64>) {
    for frame in sound {
        let index = frame.header.index;
        match log.read(index, index.next(), 1) {
            Ok(read) => {
                assert!(!lost.contains(&index.get()), "returned {index}");
                assert_eq!(&read[0], frame);
            }
            Err(error) => {
                assert!(lost.contains(&index.get()), "{index}: {error:?}");
                assert_eq!(error.kind(), ErrorKind::Corrupt);
            }
        }
    }
}

#[test]
fn flipped_bit_in_a_sealed_segment_is_neither_returned_nor_truncated() {
    for (what, offset) in [("payload", 125), ("header", 70), ("envelope", 30)] {
        let world = World::new(1);
        let places = closed_log(&world);
        let sound = all(&world.open().0);
        let (name, position, _) = &places[10];
        let path = world.path(name);
        world.sim.corrupt(&path, position + offset, Corruption::FlipBit(2)).unwrap();
        let before = world.sim.durable(&path).unwrap();

        let (log, recovery) = world.open();
        assert!(recovery.clean, "{what}: sealed segments are trusted until they are read");
        log.set_committed(at(39));
        let error = log.read(at(10), at(11), 1).unwrap_err();
        assert!(matches!(error, LogError::Corrupt { index, .. } if index == at(10)), "{error:?}");
        assert!(log.is_damaged());
        assert_eq!(
            log.read(at(8), at(40), 100_000).unwrap().len(),
            2,
            "reading stops before the damage"
        );
        drop(log);

        // The next open scans the segment and detects the damage before any read.
        let (log, recovery) = world.open();
        let (first, last) = (at(10), at(10));
        assert_eq!(recovery.damaged, [DamagedRange { first, last }], "{what}");
        assert_eq!((recovery.end_lost, log.end_index()), (None, at(40)));
        check_all_but(&log, &sound, 10..=10);
        assert_eq!(log.read(at(11), at(40), 100_000).unwrap(), sound[11..]);
        append(&log, 40..45, 1).unwrap();
        log.sync().unwrap();
        assert_eq!(world.sim.durable(&path).unwrap(), before, "{what}: nothing was truncated");
        drop(log);
        assert_eq!(world.open().1.damaged.len(), 1, "the damage is reported again");
    }
}

#[test]
fn damage_below_the_durable_end_is_not_a_torn_write() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..6, 1).unwrap();
    log.sync().unwrap();
    append(&log, 6..7, 1).unwrap();
    log.sync().unwrap();
    let sound = all(&log);
    drop(log);
    let places = places(&world);
    let (name, position, _) = &places[3];
    world.sim.corrupt(&world.path(name), position + 60, Corruption::FlipBit(0)).unwrap();
    let (log, recovery) = world.open();
    assert_eq!(recovery.damaged, [DamagedRange { first: at(3), last: at(3) }]);
    assert_eq!((recovery.torn, log.end_index()), (None, at(7)));
    check_all_but(&log, &sound, 3..=3);
    let report = verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap();
    assert_eq!(report.problems.len(), 1);
    let problem = &report.problems[0];
    assert_eq!((problem.class, problem.index), (ProblemClass::Corrupt, at(3)));
    assert_eq!((problem.position, problem.fault), (*position, FrameFault::HeaderChecksum));
}

#[test]
fn log_that_lost_its_end_reports_it_and_rejects_appends() {
    for keep in [0, 100] {
        let mut world = World::new(1);
        world.options.segment_bytes = 1 << 20;
        let places = closed_log(&world);
        let (name, position, _) = &places[38];
        let path = world.path(name);
        let bytes = world.sim.durable(&path).unwrap();
        let cut = usize::try_from(position + keep).unwrap();
        world.sim.replace(&path, &bytes[..cut]).unwrap();
        let (log, recovery) = world.open();
        assert_eq!(recovery.end_lost, Some(at(38)));
        assert_eq!(recovery.damaged, [DamagedRange { first: at(38), last: at(39) }]);
        assert_eq!(log.end_index(), at(38));
        let error = log.append(&[data(38, 1)]).unwrap_err();
        assert!(matches!(error, LogError::EndLost { first } if first == at(38)));
        assert_eq!(all(&log).len(), 38);
        assert_eq!(world.sim.durable(&path).unwrap(), bytes[..cut]);
        drop(log);
        assert_eq!(world.open().1.end_lost, Some(at(38)));
    }
}

/// After that sync, the journal no longer has the frames, and an idle log may never sync again.
#[test]
fn loss_of_frames_that_a_trim_has_synced_is_detected() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..6, 1).unwrap();
    log.set_committed(at(5));
    log.trim_to(start_at(&log, 4)).unwrap();
    world.sim.kill();
    drop(log);
    world.disk.remove_file(&world.path(&world.segment_names()[0])).unwrap();
    assert_eq!(world.open().1.end_lost, Some(at(4)));
}

#[test]
fn damage_below_the_log_start_does_not_hide_later_frames() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..6, 1).unwrap();
    log.set_committed(at(5));
    log.sync().unwrap();
    let (name, position, _) = places(&world).swap_remove(2);
    log.trim_to(start_at(&log, 4)).unwrap();
    append(&log, 6..8, 1).unwrap();
    log.sync().unwrap();
    drop(log);
    let path = world.path(&name);
    let bytes = world.sim.durable(&path).unwrap();
    world.sim.replace(&path, &bytes[..usize::try_from(position).unwrap()]).unwrap();
    for _ in 0..2 {
        let (_, recovery) = world.open();
        assert_eq!(recovery.end_lost, Some(at(4)));
        assert_eq!(recovery.damaged, [DamagedRange { first: at(4), last: at(7) }]);
    }
}

#[test]
fn log_start_from_another_history_is_detected() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..10, 1).unwrap();
    log.set_committed(at(9));
    log.roll().unwrap();
    append(&log, 10..12, 1).unwrap();
    log.set_committed(at(11));
    log.sync().unwrap();
    log.trim_to(start_at(&log, 10)).unwrap();
    drop(log);
    let other = World::new(2);
    let log = other.create();
    append(&log, 0..10, 2).unwrap();
    log.set_committed(at(9));
    log.roll().unwrap();
    log.trim_to(start_at(&log, 10)).unwrap();
    drop(log);
    let foreign = other.sim.durable(&other.path("log-start")).unwrap();
    world.sim.replace(&world.path("log-start"), &foreign).unwrap();
    assert!(world.open().0.is_damaged());
}

#[test]
fn log_start_of_another_replica_is_rejected() {
    let world = World::new(1);
    append(&world.create(), 0..10, 1).unwrap();
    let mut other = World::new(2);
    other.identity = identity(8);
    let log = other.create();
    log.reset_to(LogStart { first_index: at(40), ..start_at(&log, 0) }).unwrap();
    drop(log);
    let foreign = other.sim.durable(&other.path("log-start")).unwrap();
    world.sim.replace(&world.path("log-start"), &foreign).unwrap();
    assert!(matches!(world.try_open(), Err(OpenError::StartLost)));
}

#[test]
fn flipped_bit_in_a_completely_written_frame_is_not_a_torn_write() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..3, 1).unwrap();
    log.sync().unwrap();
    let sound = all(&log);
    let (name, position, _) = places(&world).swap_remove(1);
    drop(log);
    for byte in [26, 130] {
        // Only a hint records the sync, and the power cut destroys this hint.
        world.sim.crash(CrashMode::KeepNone);
        world.sim.reopen();
        let place = position + byte;
        world.sim.corrupt(&world.path(&name), place, Corruption::FlipBit(3)).unwrap();
        let (log, recovery) = world.open();
        assert_eq!(recovery.torn, None);
        assert!(log.is_damaged());
        check_all_but(&log, &sound, 1..=1);
        drop(log);
        world.sim.corrupt(&world.path(&name), place, Corruption::FlipBit(3)).unwrap();
    }
}

#[test]
fn damage_at_the_end_is_still_reported_after_closing_the_log() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..2, 1).unwrap();
    log.sync().unwrap();
    let (name, position, _) = places(&world).pop().unwrap();
    drop(log);
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    world.sim.corrupt(&world.path(&name), position + 26, Corruption::FlipBit(3)).unwrap();
    for _ in 0..2 {
        let (log, recovery) = world.open();
        assert_eq!(recovery.end_lost, Some(at(1)));
        log.close().unwrap();
    }
}

#[test]
fn frame_from_another_term_is_not_returned() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..8, 1).unwrap();
    log.sync().unwrap();
    let (name, position, _) = places(&world).swap_remove(5);
    let path = world.path(&name);
    let before = world.sim.durable(&path).unwrap();
    log.truncate_after(Some(at(3))).unwrap();
    append(&log, 4..8, 2).unwrap();
    log.roll().unwrap();
    append(&log, 8..9, 2).unwrap();
    log.set_committed(at(8));
    log.close().unwrap();
    let sound = all(&world.open().0);
    // The disk returns the old contents of a sector, with a frame that was truncated.
    let mut bytes = world.sim.durable(&path).unwrap();
    let from = usize::try_from(position).unwrap();
    let until = from + usize::try_from(sound[5].header.frame_bytes()).unwrap();
    bytes[from..until].copy_from_slice(&before[from..until]);
    world.sim.replace(&path, &bytes).unwrap();
    let (log, _) = world.open();
    check_all_but(&log, &sound, 5..=5);
}

#[test]
fn missing_segment_is_damage() {
    let world = World::new(1);
    let places = closed_log(&world);
    let sound = all(&world.open().0);
    let names = world.segment_names();
    let lost: Vec<u64> =
        (0..40).filter(|index| places[usize::try_from(*index).unwrap()].0 == names[1]).collect();
    world.disk.remove_file(&world.path(&names[1])).unwrap();
    let (log, recovery) = world.open();
    let (first, last) = (lost[0], *lost.last().unwrap());
    assert_eq!(recovery.damaged, [DamagedRange { first: at(first), last: at(last) }]);
    check_all_but(&log, &sound, first..=last);
    let offset = Offset::new(first * 2);
    assert!(matches!(log.frame_for_offset(offset), Err(LogError::Corrupt { .. }) | Ok(None)));
}

#[test]
fn missing_first_segment_is_damage() {
    let world = World::new(1);
    closed_log(&world);
    let names = world.segment_names();
    world.disk.remove_file(&world.path(&names[0])).unwrap();
    let (log, recovery) = world.open();
    assert_eq!(recovery.damaged.len(), 1);
    assert_eq!(recovery.damaged[0].first, at(0));
    assert_eq!(log.end_index(), at(40));
    assert!(matches!(log.read(at(0), at(1), 1), Err(LogError::Corrupt { .. })));
}

#[test]
fn bad_sector_is_not_a_torn_write() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    append(&log, 0..6, 1).unwrap();
    log.sync().unwrap();
    log.append(&[data_of(6, 1, 20_000)]).unwrap();
    log.write_out().unwrap();
    let last = log.segments()[0].bytes - 10_000;
    world.sim.crash(CrashMode::KeepAll);
    world.sim.reopen();
    let path = world.path(&world.segment_names()[0]);
    world.sim.corrupt(&path, last, Corruption::UnreadableSector).unwrap();
    let (log, recovery) = world.open();
    assert_eq!(recovery.torn, None);
    assert_eq!(recovery.damaged, [DamagedRange { first: at(6), last: at(6) }]);
    assert!(log.is_damaged());
}

#[test]
fn frame_that_ends_beyond_the_file_is_skipped_once() {
    let world = World::new(1);
    let places = closed_log(&world);
    let (name, position, payload) = &places[10];
    let path = world.path(name);
    let mut bytes = world.sim.durable(&path).unwrap();
    bytes.truncate(usize::try_from(position + 120 + payload - 1).unwrap());
    for damaged in [0, bytes.len() - 200] {
        let mut bytes = bytes.clone();
        bytes[damaged] ^= 1;
        world.sim.replace(&path, &bytes).unwrap();
        let mut last = None;
        dump_file(&world.disk, &path, &mut |sight: FrameSight<'_>| {
            last = Some(sight.header.index);
        })
        .unwrap();
        assert!(last < Some(at(10)), "{last:?}");
        assert!(!verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems.is_empty());
    }
    assert!(world.open().0.is_damaged());
}

#[test]
fn every_flipped_byte_is_detected_and_no_other_frame_is_lost() {
    let reference = World::new(1);
    closed_log(&reference);
    let sound = all(&reference.open().0);
    let name = reference.segment_names()[0].clone();
    let bytes = reference.sim.durable(&reference.path(&name)).unwrap();
    for position in (0..bytes.len() as u64).step_by(13) {
        let world = World::new(1);
        let places = closed_log(&world);
        world.sim.corrupt(&world.path(&name), position, Corruption::FlipBit(6)).unwrap();
        let report = verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap();
        let hit = places.iter().position(|(file, from, len)| {
            *file == name && (*from..*from + 120 + len).contains(&position)
        });
        match hit {
            Some(hit) => {
                assert_eq!(report.problems.len(), 1, "{position}: {report:?}");
                assert_eq!(report.problems[0].index, at(hit as u64), "{position}");
            }
            None if position < 128 => assert_eq!(report.problems[0].position, 0, "the head"),
            None => assert_eq!(report.problems, [], "padding is ignored"),
        }
        let (log, _) = world.open();
        log.set_committed(at(39));
        let hit = hit.map_or(u64::MAX, |hit| hit as u64);
        for frame in &sound {
            let index = frame.header.index;
            if let Ok(read) = log.read(index, index.next(), 1) {
                assert_ne!(index.get(), hit, "{position}");
                assert_eq!(&read[0], frame);
            }
        }
        assert_eq!(log.is_damaged(), hit != u64::MAX, "{position}");
    }
}

#[test]
fn frames_of_an_older_generation_do_not_prove_durability() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..9, 1).unwrap();
    log.sync().unwrap();
    append(&log, 9..10, 1).unwrap();
    log.sync().unwrap();
    log.truncate_after(Some(at(2))).unwrap();
    append(&log, 3..5, 2).unwrap();
    world.sim.crash(CrashMode::KeepNone);
    world.sim.reopen();
    let (log, recovery) = world.open();
    assert!(recovery.damaged.is_empty(), "{recovery:?}");
    assert_eq!(log.end_index(), at(3));
}

#[test]
fn leftover_truncated_frames_do_not_prove_durability() {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log = world.create();
    for index in 0..9 {
        append(&log, index..index + 1, 1).unwrap();
        log.sync().unwrap();
    }
    let places = places(&world);
    let path = world.path(&places[0].0);
    let old = world.sim.durable(&path).unwrap();
    log.truncate_after(Some(at(2))).unwrap();
    drop(log);
    // A disk that reuses blocks may return old frames behind a gap of lost new ones.
    let mut lingering = old.clone();
    let hole = usize::try_from(places[3].1).unwrap()..usize::try_from(places[4].1).unwrap();
    lingering[hole].fill(0);
    world.sim.replace(&path, &lingering).unwrap();
    let (log, recovery) = world.open();
    assert_eq!((recovery.damaged, log.end_index()), (vec![], at(3)));
    assert!(recovery.torn.is_some());
}

#[test]
fn segments_of_another_log_are_detected() {
    let world = World::new(1);
    closed_log(&world);
    let other = World::new(2);
    closed_log(&other);
    let name = world.segment_names()[1].clone();
    let foreign = other.sim.durable(&other.path(&name)).unwrap();
    world.sim.replace(&world.path(&name), &foreign).unwrap();
    let (log, _) = world.open();
    let arc: &Arc<Log> = &log;
    // The segment has the same history but another id: its index does not match, but a scan accepts
    // it.
    assert_eq!(all(arc).len(), 40);
    let diverged = World::new(3);
    let log = diverged.create();
    append(&log, 0..40, 2).unwrap();
    log.close().unwrap();
    let foreign = diverged.sim.durable(&diverged.path(&name)).unwrap();
    world.sim.replace(&world.path(&name), &foreign).unwrap();
    let (_, recovery) = world.open();
    assert!(!recovery.damaged.is_empty(), "frames of another history are damage");
}

#[test]
fn truncation_keeps_committed_frames_if_the_index_and_the_first_header_are_damaged() {
    let world = World::new(1);
    let places = closed_log(&world);
    let name = &world.segment_names()[1];
    let first = places.iter().position(|place| place.0 == *name).unwrap();
    let (log, committed) = (world.open().0, at(first as u64 + 2));
    log.set_committed(committed);
    let (segment, index) = (world.path(name), world.path(name).with_extension("index"));
    world.disk.remove_file(&index).unwrap();
    world.sim.corrupt(&segment, places[first].1 + 70, Corruption::FlipBit(2)).unwrap();
    assert_eq!(log.truncate_after(Some(committed)).unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(log.end_index(), at(40));
}

#[test]
fn damaged_heads_are_written_again_after_a_clean_close() {
    let world = World::new(1);
    closed_log(&world);
    for name in world.segment_names() {
        world.sim.corrupt(&world.path(&name), 94, Corruption::FlipBit(4)).unwrap();
    }
    let (log, recovery) = world.open();
    assert!(recovery.clean && recovery.damaged.is_empty(), "{recovery:?}");
    assert_eq!(all(&log).len(), 40);
    log.close().unwrap();
    assert_eq!(verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems, []);
}

#[test]
fn damaged_head_of_a_partly_trimmed_first_segment_loses_nothing_at_later_opens() {
    let world = World::new(1);
    let log = world.create();
    append(&log, 0..40, 1).unwrap();
    log.sync().unwrap();
    log.set_committed(at(39));
    log.trim_to(start_at(&log, log.segments()[1].first_index.get() + 1)).unwrap();
    log.remove_garbage().unwrap();
    let (before, name) = (all(&log), world.segment_names().remove(0));
    drop(log);
    world.sim.corrupt(&world.path(&name), 44, Corruption::FlipBit(7)).unwrap();
    // The first open writes a new head, and the second one reads it.
    for open in 1..=2 {
        world.disk.remove_file(&world.path(&name.replace(".log", ".index"))).unwrap();
        let (log, recovery) = world.open();
        assert!(recovery.damaged.is_empty(), "open {open}: {recovery:?}");
        assert_eq!(all(&log), before);
        log.close().unwrap();
    }
    assert_eq!(verify_dir(&world.disk, &world.dir, &mut |_| {}).unwrap().problems, []);
}
