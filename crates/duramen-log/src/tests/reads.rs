//! What readers get of many frames, and how much they take from the disk.

use std::sync::Arc;

use duramen_env::OpenMode;
use duramen_types::Offset;

use super::{World, at, data_of, internal};
use crate::limits::JOINED_PAYLOAD_BYTES;
use crate::{Log, LogError, LogOptions, Run, Runs};

/// Reads frames of these sizes in steps of 1 MiB. Returns the calls, and the bytes that they have
/// read in percent of the payloads.
fn cost(sizes: &[usize], count: usize) -> (usize, usize) {
    let mut world = World::new(1);
    world.options = LogOptions { tail_cache_bytes: 0, ..LogOptions::default() };
    let log = world.create();
    let sizes = sizes.iter().cycle().take(count);
    let frames: Vec<_> = (0..).zip(sizes).map(|(index, size)| data_of(index, 1, *size)).collect();
    log.append(&frames).unwrap();
    log.sync().unwrap();
    log.shed();
    world.sim.set_trace(true);
    let mut payloads = Vec::new();
    while payloads.len() < count {
        let read = log.read(at(payloads.len() as u64), log.end_index(), 1 << 20).unwrap();
        payloads.extend(read.into_iter().map(|frame| frame.payload));
    }
    assert!(payloads.iter().eq(frames.iter().map(|frame| &frame.payload)));
    let trace = world.sim.take_trace();
    let length = |line: &String| line.rsplit(' ').nth(1).unwrap().parse::<usize>().unwrap();
    let reads: Vec<_> = trace.iter().filter(|line| line.starts_with("Read")).map(length).collect();
    let wanted: usize = payloads.iter().map(bytes::Bytes::len).sum();
    (reads.len(), reads.iter().sum::<usize>() * 100 / wanted)
}

#[test]
fn large_frames_are_read_once() {
    for sizes in [&[2 << 20][..], &[600_000], &[300_000], &[700_000, 80]] {
        let (_, percent) = cost(sizes, 6);
        assert!((100..=110).contains(&percent), "{percent} % of {sizes:?}");
    }
}

#[test]
fn small_frames_share_their_reads() {
    let (calls, percent) = cost(&[10_000], 400);
    assert!(calls <= 8 && (100..=110).contains(&percent), "{calls} calls, {percent} %");
}

fn bytes_of(read: &Runs) -> Vec<u8> {
    let payloads = read.runs.iter().map(|run| match run {
        Run::Payloads(bytes) => bytes.to_vec(),
        Run::Gap(gap) => panic!("{gap:?}"),
    });
    payloads.flatten().collect()
}

#[test]
fn runs_have_the_payloads_of_the_same_frames_wherever_they_are() {
    let mut world = World::new(1);
    world.options.segment_bytes = 40_000;
    world.options.tail_cache_bytes = 2_000;
    let log = world.create();
    for index in 0..120 {
        let size =
            [0, 1, 900, 900, JOINED_PAYLOAD_BYTES, 70, 70][usize::try_from(index % 7).unwrap()];
        let frame = if index % 11 == 3 { internal(index, 1) } else { data_of(index, 1, size) };
        log.append(&[frame]).unwrap();
    }
    log.sync().unwrap();
    log.set_committed(at(60));
    for offset in (0..=log.end_offset().get()).map(Offset::new) {
        for (below, bytes_max) in
            [(at(120), 0), (at(120), 3_000), (at(120), 1 << 20), (at(70), 50_000)]
        {
            let frames = log.read_at_offset(offset, below, bytes_max, None).unwrap();
            let read = log.read_runs(offset, below, bytes_max, None).unwrap();
            let payloads: Vec<u8> = frames.iter().flat_map(|it| it.payload.to_vec()).collect();
            assert!(bytes_of(&read) == payloads, "{bytes_max} bytes at {offset}");
            assert_eq!(read.end_offset, frames.last().map(|it| it.header.end_offset()));
            assert_eq!((read.frames, read.runs.is_empty()), (frames.len(), frames.is_empty()));
        }
    }
}

/// Creates a log whose frames of 1,000 bytes are only on the disk.
fn small_frames(world: &mut World, count: u64) -> Arc<Log> {
    world.options = LogOptions { tail_cache_bytes: 0, ..LogOptions::default() };
    let log = world.create();
    log.append(&Vec::from_iter((0..count).map(|index| data_of(index, 1, 1_000)))).unwrap();
    log.sync().unwrap();
    log
}

#[test]
fn megabyte_of_small_frames_is_one_buffer_and_is_read_once() {
    let mut world = World::new(1);
    let log = small_frames(&mut world, 2_000);
    world.sim.set_trace(true);
    let read = log.read_runs(Offset::ZERO, log.end_index(), 1 << 20, None).unwrap();
    assert_eq!((read.runs.len(), read.frames), (1, (1 << 20) / 1_120));
    let trace = world.sim.take_trace();
    let length = |line: &String| line.rsplit(' ').nth(1).unwrap().parse::<usize>().unwrap();
    let reads: Vec<_> = trace.iter().filter(|line| line.starts_with("Read")).map(length).collect();
    assert!(reads.len() <= 20 && reads.iter().sum::<usize>() < 1_130_000, "{reads:?}");
}

#[test]
fn run_ends_before_a_damaged_payload() {
    let mut world = World::new(1);
    let log = small_frames(&mut world, 20);
    let file = world.disk.open(&world.path(&world.segment_names()[0]), OpenMode::Write).unwrap();
    file.write_at(&[0], 128 + 7 * 1_120 + 500).unwrap();
    let read = log.read_runs(Offset::ZERO, log.end_index(), 1 << 20, None).unwrap();
    assert_eq!((bytes_of(&read).len(), read.end_offset), (7_000, Some(Offset::new(14))));
    let error = log.read_runs(Offset::new(14), log.end_index(), 1 << 20, None).unwrap_err();
    assert!(matches!(error, LogError::Corrupt { .. }), "{error}");
}
