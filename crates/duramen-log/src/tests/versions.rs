//! A log with a file or a frame of a newer version of Duramen: it is not opened, and nothing
//! changes.

use std::ops::Range;
use std::slice::from_ref;

use duramen_env::OpenMode;

use super::{World, append};
use crate::format::meta::SLOT_BYTES;
use crate::{Log, OpenError, VerifyError, verify_dir};

/// Changes a byte and writes the CRC-32 of some ranges to a position.
fn patch(bytes: &mut [u8], (at, value): (usize, u8), hashed: &[Range<usize>], place: usize) {
    bytes[at] = value;
    let mut hasher = crc32fast::Hasher::new();
    for range in hashed {
        hasher.update(&bytes[range.clone()]);
    }
    bytes[place..place + 4].copy_from_slice(&hasher.finalize().to_le_bytes());
}

/// Reads a file. The newest index file is not synced.
fn read(world: &World, name: &str) -> Vec<u8> {
    let file = world.disk.open(&world.path(name), OpenMode::Read).unwrap();
    let len = usize::try_from(file.len().unwrap()).unwrap();
    file.read_bytes(0, len).unwrap()
}

/// Creates a closed log and changes a file of it.
fn log_with(name: &str, change: impl FnOnce(&mut [u8])) -> World {
    let mut world = World::new(1);
    world.options.segment_bytes = 1 << 20;
    let log: std::sync::Arc<Log> = world.create();
    append(&log, 0..5, 1).unwrap();
    log.close().unwrap();
    let mut bytes = read(&world, name);
    change(&mut bytes);
    world.sim.replace(&world.path(name), &bytes).unwrap();
    world
}

/// Checks that the log is reported as newer, by two attempts that change nothing.
fn check_newer(world: &World, name: &str) {
    let contents = || {
        let entries = world.disk.list(&world.dir).unwrap();
        let contents = entries.iter().map(|entry| (entry.name.clone(), read(world, &entry.name)));
        contents.collect::<Vec<_>>()
    };
    let before = contents();
    for _ in 0..2 {
        let error = world.try_open().map(drop).unwrap_err();
        assert!(error.is_newer(), "{name}: {error:?}");
        let mut text = error.to_string();
        if let Some(cause) = std::error::Error::source(&error) {
            text = format!("{text}: {cause}");
        }
        assert!(text.contains("written by a newer version of Duramen"), "{name}: {text}");
    }
    assert_eq!(contents(), before, "{name}");
}

#[test]
fn files_of_a_newer_version_are_not_taken_for_damaged_ones() {
    let segment = "00000000000000000000.log";
    let index = "00000000000000000000.index";
    let meta = log_with("meta", |bytes| {
        for slot in bytes.chunks_mut(SLOT_BYTES).filter(|slot| slot[0] != 0) {
            patch(slot, (8, 2), from_ref(&(0..SLOT_BYTES - 4)), SLOT_BYTES - 4);
        }
    });
    check_newer(&meta, "meta");
    let verified = verify_dir(&meta.disk, &meta.dir, &mut |_| {}).unwrap_err();
    assert!(matches!(verified, VerifyError::Open(OpenError::Version { found: 2 })));
    let start = log_with("log-start", |bytes| {
        let len = bytes.len();
        patch(bytes, (8, 3), &[0..84, 88..len], 84);
    });
    check_newer(&start, "log-start");
    check_newer(
        &log_with(segment, |bytes| patch(bytes, (8, 3), from_ref(&(0..124)), 124)),
        segment,
    );
    let index_world = log_with(index, |bytes| {
        let terms = usize::from(bytes[144]) * 16;
        patch(bytes, (8, 2), &[0..156, 160..160 + terms], 156);
    });
    check_newer(&index_world, index);
}

#[test]
fn frames_of_a_newer_version_are_not_truncated() {
    // The first frame follows the segment's head. Its version is at 4 and its kind at 48.
    for (at, value) in [(4, 3), (48, 4)] {
        let world = log_with("00000000000000000000.log", |bytes| {
            patch(&mut bytes[128..], (at, value), &[0..40, 44..120], 40);
        });
        // With its index, the segment would not be scanned.
        world.disk.remove_file(&world.path("00000000000000000000.index")).unwrap();
        world.disk.sync_dir(&world.dir).unwrap();
        check_newer(&world, "frame");
    }
}
