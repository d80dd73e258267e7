//! How much a reader of the active segment takes from the disk.

use super::{World, at, data_of};
use crate::LogOptions;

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
