//! Logs that share a journal. `cargo xtask crashpoints` and `corrupt` try every point and region.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{Corruption, CrashMode, DiskCall, Fault};
use duramen_types::{NodeId, ReplicaId, Timestamp};

use super::{World, all, append, at, data, data_of, identity};
use crate::format::journal::{Head, decode_head, encode_head, sealed};
use crate::format::meta::SlotFault;
use crate::limits::{JOURNAL_APPEND_BYTES, JOURNAL_BYTES_MAX, JOURNAL_LOG_BYTES};
use crate::{
    Added, FrameFault, FrameKind, Journal, JournalContent, JournalError, JournalOwner, Log,
    LogError, LogOptions, NewFrame,
};

const DIR: &str = "/logs";
const FILE: &str = "/logs/journal";
const HINT: &str = "/logs/journal-hint";

/// The position of the first batch.
const RING: u64 = 4096;

fn owner() -> JournalOwner {
    JournalOwner { cluster: identity(0).cluster, node: NodeId::new(3) }
}

/// A machine with a journal and the logs of the replicas 0, 1 and so on.
struct Node {
    world: World,
    journal: Journal,
    logs: Vec<Arc<Log>>,
}

impl Node {
    fn new(logs: u64, ring_bytes: u64) -> Self {
        let world = World { options: LogOptions::default(), ..World::new(1) };
        let journal = Journal::create(&world.disk, Path::new(DIR), owner(), ring_bytes).unwrap();
        let logs = (0..logs).map(|replica| of_replica(&world, replica).create()).collect();
        Self { world, journal, logs }
    }

    /// Offers logs to one batch.
    fn commit(&self, replicas: impl IntoIterator<Item = usize>) -> Vec<Added> {
        let mut batch = self.journal.begin().unwrap();
        let added = replicas.into_iter().map(|replica| batch.add(&self.logs[replica])).collect();
        batch.commit().unwrap();
        self.journal.write_hint();
        added
    }

    /// Appends a frame and offers it to a batch.
    fn write(&self, replica: usize) -> Added {
        let log = &self.logs[replica];
        log.append(&[data(log.end_index().get(), 1)]).unwrap();
        self.commit([replica])[0]
    }

    fn cut_power(&self, mode: CrashMode) {
        self.world.sim.crash(mode);
        self.world.sim.reopen();
    }

    fn open_journal(&self) -> Result<Journal, JournalError> {
        Journal::open(&self.world.disk, Path::new(DIR), owner(), |_| true)
    }

    /// Opens the journal and the first logs again.
    fn restart(&mut self, logs: u64) {
        self.cut_power(CrashMode::KeepNone);
        self.journal = self.open_journal().unwrap();
        self.logs = (0..logs).map(|replica| of_replica(&self.world, replica).open().0).collect();
        self.logs.iter().for_each(|log| self.journal.replay(log).unwrap());
    }

    fn corrupt(&self, path: &str, position: u64, corruption: Corruption) {
        self.world.sim.corrupt(Path::new(path), position, corruption).unwrap();
    }
}

fn of_replica(world: &World, replica: u64) -> World {
    let (sim, disk, random) = (world.sim.clone(), world.disk.clone(), world.random.clone());
    let dir = Path::new(DIR).join(format!("p{replica}"));
    World { sim, disk, random, dir, identity: identity(replica), options: world.options }
}

#[test]
fn one_sync_makes_a_hundred_logs_durable() {
    let mut node = Node::new(100, 1 << 20);
    node.logs.iter().for_each(|log| append(log, 0..2, 1).unwrap());
    let before: Vec<_> = node.logs.iter().map(|log| all(log)).collect();
    node.world.sim.set_trace(true);
    assert_eq!(node.commit(0..100), [Added::Taken; 100]);
    let trace = node.world.sim.take_trace();
    assert!(trace.iter().all(|call| call.contains("journal")), "{trace:#?}");
    let syncs = trace.iter().filter(|call| call.starts_with("Sync"));
    assert_eq!(syncs.count(), 1, "{trace:#?}");
    // The second restart finds the frames in the journal again.
    for _ in 0..2 {
        assert!(node.logs.iter().all(|log| log.durable_index() == Some(at(1))));
        node.restart(100);
        assert_eq!(node.logs.iter().map(|log| all(log)).collect::<Vec<_>>(), before);
    }
    assert!(!node.journal.is_empty());
    node.logs.iter().for_each(|log| log.close().unwrap());
    assert!(node.journal.close());
    assert!(matches!(node.journal.begin(), Err(LogError::Closed)));
}

#[test]
fn frames_in_the_journal_do_not_hold_back_the_node() {
    let node = Node::new(1, 4 << 20);
    let log = &node.logs[0];
    append(log, 0..3, 1).unwrap();
    let mut batch = node.journal.begin().unwrap();
    assert_eq!(batch.add(log), Added::Taken);
    let later = log.append(&[data(3, 1)]).unwrap()[0];
    assert_eq!(log.memory().proposed.used(), log.unsynced_bytes());
    batch.commit().unwrap();
    assert_eq!(log.memory().proposed.used(), later.frame_bytes());
    node.commit([0]);
    assert_eq!(log.memory().proposed.used(), 0);
}

#[test]
fn large_appends_and_full_segments_are_left_to_their_logs() {
    let node = Node::new(3, 4 << 20);
    node.logs[0].append(&[data_of(0, 1, JOURNAL_APPEND_BYTES)]).unwrap();
    append(&node.logs[1], 0..1, 1).unwrap();
    node.logs[1].roll().unwrap();
    assert_eq!(node.commit(0..2), [Added::Refused; 2]);
    assert!(node.logs[..2].iter().all(|log| !log.suits_journal() && log.durable_index().is_none()));

    let log = &node.logs[2];
    while log.unsynced_bytes() + 51_000 < JOURNAL_LOG_BYTES {
        log.append(&[data_of(log.end_index().get(), 1, 50_000)]).unwrap();
        assert_eq!(node.commit([2]), [Added::Taken]);
        let is_ripe = log.end_index() > at(5);
        assert_eq!(node.journal.due(4).len(), usize::from(is_ripe), "{}", log.end_index());
    }
    log.append(&[data_of(log.end_index().get(), 1, 50_000)]).unwrap();
    assert_eq!(node.commit([2]), [Added::Refused]);
}

#[test]
fn logs_with_equal_loads_sync_at_different_times() {
    let node = Node::new(100, 256 << 20);
    let (logs, mut due) = ([0, 33, 66, 99], Vec::new());
    for index in 0..19 {
        for log in logs {
            node.logs[log].append(&[data_of(index, 1, 20_000)]).unwrap();
        }
        node.commit(logs);
        due.push(node.journal.due(4).iter().filter(|log| log.sync_journaled().is_ok()).count());
    }
    due.retain(|count| *count > 0);
    assert_eq!(due, [1; 4]);
}

#[test]
fn only_empty_frames_after_journaled_ones_need_less_room_in_the_journal() {
    let node = Node::new(1, 1 << 20);
    let log = &node.logs[0];
    let after = |payload: &'static [u8]| {
        let frame = NewFrame { payload: payload.into(), ..data(log.end_index().get(), 1) };
        log.append(&[NewFrame { kind: FrameKind::Internal(0), records: 0, ..frame }]).unwrap();
        log.adds_only_empty_frames_to_journal()
    };
    assert!(!after(b""));
    assert_eq!(node.write(0), Added::Taken);
    assert_eq!([after(b""), after(b"commit"), after(b"")], [true, false, false]);
}

#[test]
fn frames_beyond_a_full_batch_go_into_the_next_one() {
    let node = Node::new(20, 4 << 20);
    node.logs.iter().for_each(|log| drop(log.append(&[data_of(0, 1, 60_000)]).unwrap()));
    assert_eq!(node.commit(0..18), [&[Added::Taken; 17][..], &[Added::BatchFull]].concat());
    assert_eq!(node.commit(17..20), [Added::Taken; 3]);
}

#[test]
fn ring_reuses_only_the_sectors_of_synced_frames() {
    let mut node = Node::new(2, 16 * 4096);
    assert_eq!(node.write(0), Added::Taken);
    let mut written = 0;
    while node.write(1) == Added::Taken {
        written += 1;
        node.logs[1].sync().unwrap();
        assert_eq!(node.journal.due(4).len(), usize::from(written >= 8), "{written}");
    }
    assert_eq!(written, 13, "an eighth of the ring stays free");
    node.journal.due(4)[0].sync_journaled().unwrap();
    for _ in 0..40 {
        assert_eq!(node.write(1), Added::Taken);
        node.journal.due(4).iter().for_each(|log| log.sync_journaled().unwrap());
    }
    assert_eq!(node.world.sim.durable(Path::new(FILE)).unwrap().len(), 17 * 4096);
    node.restart(2);
    assert_eq!((node.logs[0].end_index(), node.logs[1].end_index()), (at(1), at(54)));
}

#[test]
fn log_that_is_not_opened_keeps_its_frames_and_does_not_block_the_ring() {
    let mut node = Node::new(2, 16 * 4096);
    assert_eq!([node.write(1), node.write(1)], [Added::Taken; 2]);
    let before = all(&node.logs[1]);
    for _ in 0..2 {
        node.restart(1);
        for _ in 0..50 {
            assert_eq!(node.write(0), Added::Taken);
            node.logs[0].sync().unwrap();
        }
    }
    assert!(!node.journal.close());
    node.restart(2);
    assert_eq!(all(&node.logs[1]), before);
    node.journal.forget(ReplicaId::new(1));
    assert!(node.journal.close());
}

#[test]
fn truncation_keeps_the_earlier_frames_and_does_not_bring_back_the_later_ones() {
    let mut node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..5, 1).unwrap();
    assert_eq!(node.commit([0]), [Added::Taken]);
    node.world.sim.inject(Fault::new(DiskCall::Write).error(ErrorKind::StorageFull));
    assert!(matches!(node.logs[0].truncate_after(Some(at(1))), Err(LogError::Full)));
    assert!(node.logs[0].suits_journal() && node.logs[0].end_index() == at(5));
    node.logs[0].truncate_after(Some(at(1))).unwrap();
    assert_eq!(node.logs[0].durable_index(), Some(at(1)));
    node.restart(1);
    assert_eq!(node.logs[0].end_index(), at(2));
}

#[test]
fn truncation_during_a_batch_syncs_what_the_batch_acknowledges() {
    let mut node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..5, 1).unwrap();
    let mut batch = node.journal.begin().unwrap();
    assert_eq!(batch.add(&node.logs[0]), Added::Taken);
    node.logs[0].truncate_after(Some(at(1))).unwrap();
    append(&node.logs[0], 2..4, 2).unwrap();
    batch.commit().unwrap();
    assert_eq!(node.logs[0].durable_index(), Some(at(1)));
    node.restart(1);
    assert_eq!(node.logs[0].end_index(), at(2));
}

#[test]
fn loss_of_frames_that_a_refused_truncation_has_synced_is_detected() {
    let node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..5, 1).unwrap();
    assert_eq!(node.commit([0]), [Added::Taken]);
    node.logs[0].set_committed(at(4));
    assert!(matches!(node.logs[0].truncate_after(Some(at(1))), Err(LogError::Committed { .. })));
    node.world.sim.kill();
    let world = of_replica(&node.world, 0);
    drop(node);
    world.disk.remove_file(&world.path(&world.segment_names()[0])).unwrap();
    assert_eq!(world.open().1.end_lost, Some(at(0)));
}

#[test]
fn frames_of_a_batch_that_found_no_room_go_into_a_later_one() {
    let mut node = Node::new(1, 1 << 20);
    for (round, is_partial) in (0..).zip([false, true, false, true]) {
        append(&node.logs[0], round..round + 1, 1).unwrap();
        let full = Fault::new(DiskCall::Write).error(ErrorKind::StorageFull);
        node.world.sim.inject(if is_partial { full.partial() } else { full });
        let mut batch = node.journal.begin().unwrap();
        assert_eq!(batch.add(&node.logs[0]), Added::Taken);
        assert!(matches!(batch.commit(), Err(LogError::Full)));
        assert_eq!(node.logs[0].durable_index(), at(round).prev());
        assert_eq!(node.commit([0]), [Added::Taken]);
    }
    node.restart(1);
    assert_eq!(node.logs[0].end_index(), at(4));
}

#[test]
fn failed_sync_is_never_repeated() {
    let node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..1, 1).unwrap();
    node.world.sim.inject(Fault::new(DiskCall::Sync).error(ErrorKind::StorageFull).lying());
    let mut batch = node.journal.begin().unwrap();
    assert_eq!(batch.add(&node.logs[0]), Added::Taken);
    assert!(matches!(batch.commit(), Err(LogError::Io { .. })));
    assert!(matches!(node.journal.begin(), Err(LogError::Poisoned)));
    assert_eq!(node.logs[0].durable_index(), None);
}

#[test]
fn damage_to_the_last_batch_is_not_taken_for_a_torn_write() {
    let destroyed = (0..8).map(|sector| (sector, Corruption::FlipBit(1))).collect();
    let cases = [
        (vec![(0, Corruption::FlipBit(1))], false),
        (vec![(7, Corruption::UnreadableSector)], false),
        (destroyed, false),
        // Only the hint tells these from a write that has not reached the disk.
        (vec![(0, Corruption::ZeroSectors(1))], true),
        (vec![(0, Corruption::ZeroSectors(8))], true),
    ];
    for (damage, has_hint) in cases {
        let node = Node::new(1, 1 << 20);
        assert_eq!([node.write(0), node.write(0)], [Added::Taken; 2]);
        node.cut_power(if has_hint { CrashMode::KeepAll } else { CrashMode::KeepNone });
        for (sector, corruption) in &damage {
            node.corrupt(FILE, RING + 4096 + sector * 512, corruption.clone());
        }
        assert!(node.open_journal().is_err_and(|error| error.is_loss()), "{damage:?}");
    }
}

#[test]
fn damaged_batch_costs_only_its_own_logs_their_frames_from_there_on() {
    for (damaged, kept) in [(0, [0, 2]), (1, [3, 0]), (2, [1, 2]), (3, [3, 1]), (4, [2, 2])] {
        let node = Node::new(2, 1 << 20);
        assert_eq!([0, 1, 0, 1, 0].map(|replica| node.write(replica)), [Added::Taken; 5]);
        let before: Vec<_> = node.logs.iter().map(|log| all(log)).collect();
        node.cut_power(CrashMode::KeepNone);
        node.corrupt(FILE, RING + damaged * 4096 + 100, Corruption::FlipBit(1));
        assert!(node.open_journal().unwrap_err().is_loss());
        let content = JournalContent::salvage(&*node.world.disk, Path::new(DIR)).unwrap();
        assert_eq!(content.frames().count(), 4);
        for (replica, (before, kept)) in (0..).zip(before.iter().zip(kept)) {
            let open = || of_replica(&node.world, replica).open().0;
            // The second time, the log has the frames already.
            for _ in 0..2 {
                content.continue_log(&open()).unwrap();
                node.cut_power(CrashMode::KeepNone);
            }
            assert_eq!(all(&open()), before[..kept], "batch {damaged}, replica {replica}");
        }
    }
}

#[test]
fn disk_that_cannot_be_read_for_a_while_is_not_taken_for_damage() {
    let reads = || Fault::new(DiskCall::Read).path_contains(FILE).path_lacks(HINT);
    let faults = [
        reads().times(10),
        reads().error(ErrorKind::OutOfMemory).after(1).times(2),
        reads().error(ErrorKind::TimedOut).after(1).times(2),
    ];
    for fault in faults {
        let node = Node::new(1, 1 << 20);
        assert_eq!(node.write(0), Added::Taken);
        node.cut_power(CrashMode::KeepAll);
        node.world.sim.inject(fault);
        assert!(matches!(node.open_journal(), Err(JournalError::Io { .. })));
        assert!(!node.open_journal().unwrap().is_empty());
    }
}

#[test]
fn unreadable_head_is_damage_that_costs_no_frame() {
    let node = Node::new(1, 1 << 20);
    assert_eq!(node.write(0), Added::Taken);
    node.cut_power(CrashMode::KeepAll);
    (0..RING).step_by(512).for_each(|at| node.corrupt(FILE, at, Corruption::UnreadableSector));
    assert!(node.open_journal().unwrap_err().is_loss());
    let content = JournalContent::salvage(&*node.world.disk, Path::new(DIR)).unwrap();
    assert_eq!((content.owner(), content.frames().count()), (Some(owner()), 1));
}

#[test]
fn damage_to_sectors_that_are_not_needed_is_ignored() {
    let node = Node::new(1, 1 << 20);
    assert_eq!(node.write(0), Added::Taken);
    node.logs[0].sync().unwrap();
    assert_eq!(node.write(0), Added::Taken);
    node.cut_power(CrashMode::KeepAll);
    for (path, position) in [(FILE, 20), (FILE, RING), (FILE, RING + 2 * 4096), (HINT, 40)] {
        node.corrupt(path, position, Corruption::FlipBit(1));
    }
    assert!(!node.open_journal().unwrap().is_empty());
}

#[test]
fn missing_foreign_and_newer_journals_are_refused() {
    let node = Node::new(0, 1 << 20);
    let (disk, dir) = (&node.world.disk, Path::new(DIR));
    let other = JournalOwner { node: NodeId::new(4), ..owner() };
    let error = Journal::open(disk, dir, other, |_| true).unwrap_err();
    assert!(matches!(error, JournalError::OtherOwner { .. }) && !error.is_loss(), "{error}");

    let mut head = encode_head(&Head { owner: owner(), sectors: 8 });
    head[8] = 2;
    node.world.sim.replace(Path::new(FILE), &sealed(head).repeat(8)).unwrap();
    let error = node.open_journal().unwrap_err();
    assert!(matches!(error, JournalError::Newer { .. }) && !error.is_loss(), "{error}");

    Journal::remove(disk.as_ref(), dir).unwrap();
    assert!(disk.list(dir).unwrap().is_empty());
    assert!(node.open_journal().unwrap_err().is_loss());
}

#[test]
fn size_of_a_ring_is_limited() {
    let node = Node::new(0, u64::MAX);
    let head = decode_head(&node.world.sim.durable(Path::new(FILE)).unwrap()).unwrap();
    assert_eq!(head.sectors * 512, JOURNAL_BYTES_MAX);
    for sectors in [0, 9, head.sectors + 8] {
        assert_eq!(decode_head(&encode_head(&Head { sectors, ..head })), Err(SlotFault::Bad));
    }
}

#[test]
fn journal_reveals_that_a_log_has_lost_its_synced_end() {
    let node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..2, 1).unwrap();
    node.logs[0].sync().unwrap();
    assert_eq!(node.write(0), Added::Taken);
    node.cut_power(CrashMode::KeepNone);
    let world = of_replica(&node.world, 0);
    world.disk.remove_file(&world.path(&world.segment_names()[0])).unwrap();

    let content = JournalContent::read(world.disk.as_ref(), Path::new(DIR)).unwrap();
    let problems = content.verify(&world.disk, &world.dir, &mut |_| {}).unwrap().problems;
    let fault = FrameFault::Index { found: at(2), expected: at(0) };
    assert_eq!((problems[0].file.as_str(), problems[0].fault), ("journal", fault));
    let (log, recovery) = world.open();
    assert_eq!(recovery.end_lost, None, "the hint of the log was lost");
    let replayed = node.open_journal().unwrap().replay(&log);
    assert!(matches!(replayed, Err(LogError::EndLost { .. })), "{replayed:?}");
}

#[test]
fn log_is_not_opened_again_without_the_frames_that_this_process_has_journaled() {
    let node = Node::new(1, 1 << 20);
    assert_eq!(node.write(0), Added::Taken);
    let (again, _) = of_replica(&node.world, 0).open();
    assert!(matches!(node.journal.replay(&again), Err(LogError::Poisoned)));
}

#[test]
fn log_that_could_not_be_closed_is_opened_again_and_does_not_block_the_ring() {
    let mut node = Node::new(2, 16 * 4096);
    assert_eq!([node.write(1), node.write(1)], [Added::Taken; 2]);
    let before = all(&node.logs[1]);
    append(&node.logs[1], 2..3, 1).unwrap();
    node.world.sim.inject(Fault::new(DiskCall::Write).error(ErrorKind::StorageFull));
    assert!(matches!(node.logs[1].close(), Err(LogError::Full)));
    for _ in 0..50 {
        assert_eq!(node.write(0), Added::Taken);
        node.logs[0].sync().unwrap();
    }
    let (again, _) = of_replica(&node.world, 1).open();
    node.journal.replay(&again).unwrap();
    assert_eq!(all(&again), before);
    node.restart(2);
    assert_eq!(all(&node.logs[1]), before);
}

#[test]
fn verification_continues_in_the_journal() {
    let node = Node::new(2, 1 << 20);
    assert_eq!([node.write(0), node.write(1)], [Added::Taken; 2]);
    node.logs[0].sync().unwrap();
    append(&node.logs[0], 1..3, 1).unwrap();
    assert_eq!(node.commit([0]), [Added::Taken]);
    let world = of_replica(&node.world, 0);
    let content = JournalContent::read(world.disk.as_ref(), Path::new(DIR)).unwrap();
    let mut seen = Vec::new();
    let report = content.verify(&world.disk, &world.dir, &mut |it| seen.push(*it.header)).unwrap();
    assert_eq!(seen, all(&node.logs[0]).iter().map(|it| it.header).collect::<Vec<_>>());
    assert_eq!((report.frames, report.end_index, report.durable_end), (3, at(3), at(3)));
    assert_eq!(report.problems, []);
    let listed = content.frames().map(|(replica, it)| (replica.get(), it.header.index.get()));
    assert_eq!(listed.collect::<Vec<_>>(), [(0, 1), (0, 2), (1, 0)]);
}

#[test]
fn reads_and_searches_of_journaled_frames_write_nothing() {
    let node = Node::new(1, 1 << 20);
    let log = &node.logs[0];
    append(log, 0..3, 1).unwrap();
    log.sync().unwrap();
    append(log, 3..6, 1).unwrap();
    assert_eq!(node.commit([0]), [Added::Taken]);
    log.shed();
    assert!(!log.is_cached(at(2)) && log.is_cached(at(3)));
    let mutations = node.world.sim.mutations();
    assert_eq!(all(log).len(), 6);
    let found = |index: i64, below| {
        let time = Timestamp::from_millis(500 + index * 10);
        log.find_timestamp(time, at(below)).unwrap().map(|header| header.index.get())
    };
    let expected = [Some(0), Some(1), Some(2), Some(3), Some(4), None, None];
    assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|index| found(index, 5)), expected);
    assert_eq!(node.world.sim.mutations(), mutations);
    log.sync_journaled().unwrap();
    assert!(!log.is_cached(at(5)), "an idle log frees its memory after the sync");
}

#[test]
fn journaled_frame_does_not_keep_its_request_in_memory() {
    let node = Node::new(1, 1 << 20);
    let request = Bytes::from(vec![7; 1 << 20]);
    node.logs[0].append(&[NewFrame { payload: request.slice(..10), ..data(0, 1) }]).unwrap();
    assert!(!request.is_unique());
    assert_eq!(node.commit([0]), [Added::Taken]);
    assert!(request.is_unique());
}

#[test]
fn committed_batch_detaches_only_its_own_frames() {
    let node = Node::new(1, 1 << 20);
    let requests = [7, 8].map(|byte| Bytes::from(vec![byte; 1 << 20]));
    let append_from = |at: usize| {
        let frame = NewFrame { payload: requests[at].slice(..16_000), ..data(at as u64, 1) };
        node.logs[0].append(&[frame]).unwrap();
    };
    append_from(0);
    let mut batch = node.journal.begin().unwrap();
    assert_eq!(batch.add(&node.logs[0]), Added::Taken);
    let committed = batch.commit().unwrap();
    append_from(1);
    let mut next = node.journal.begin().unwrap();
    assert_eq!(next.add(&node.logs[0]), Added::Taken);
    drop(committed);
    assert_eq!(requests.each_ref().map(Bytes::is_unique), [true, false]);
    next.commit().unwrap();
    assert!(requests[1].is_unique());
    let mut node = node;
    node.restart(1);
    let payloads: Vec<_> = all(&node.logs[0]).into_iter().map(|frame| frame.payload).collect();
    assert_eq!(payloads, requests.map(|request| request.slice(..16_000)));
}

#[test]
fn truncation_needs_room_only_for_the_journaled_frames_that_remain() {
    let mut node = Node::new(1, 1 << 20);
    append(&node.logs[0], 0..2, 1).unwrap();
    assert_eq!(node.commit([0]), [Added::Taken]);
    node.logs[0].append(&[data_of(2, 1, 8 << 20), data(3, 1)]).unwrap();
    node.world.sim.set_capacity(Some(1 << 20));
    assert!(matches!(node.logs[0].sync(), Err(LogError::Full)));
    node.logs[0].truncate_after(Some(at(2))).unwrap();
    node.restart(1);
    assert_eq!(node.logs[0].end_index(), at(2));
}

#[test]
fn verification_finds_the_frames_of_a_torn_segment_in_the_journal() {
    let node = Node::new(1, 1 << 20);
    let log = &node.logs[0];
    (0..3).for_each(|index| drop(log.append(&[data_of(index, 1, 1_500)]).unwrap()));
    assert_eq!(node.commit([0]), [Added::Taken]);
    log.write_out().unwrap();
    node.cut_power(CrashMode::KeepAll);
    let world = of_replica(&node.world, 0);
    let segment = world.path(&world.segment_names()[0]);
    world.sim.corrupt(&segment, 2_560, Corruption::ZeroSectors(1)).unwrap();
    let content = JournalContent::read(world.disk.as_ref(), Path::new(DIR)).unwrap();
    let mut seen = Vec::new();
    let report = content.verify(&world.disk, &world.dir, &mut |it| seen.push(it.header.index));
    assert_eq!((report.unwrap().end_index, seen), (at(3), vec![at(0), at(2), at(1)]));
}

#[test]
fn sync_of_a_dropped_log_does_not_hide_its_frames_from_the_next_one() {
    let mut node = Node::new(1, 1 << 20);
    assert_eq!(node.write(0), Added::Taken);
    node.restart(1);
    let dropped = node.journal.older_than(u64::MAX, 1).remove(0);
    node.journal.close_log(ReplicaId::new(0));
    let (again, _) = of_replica(&node.world, 0).open();
    assert!(matches!(dropped.sync_journaled(), Err(LogError::Closed)));
    node.journal.replay(&again).unwrap();
    assert_eq!(again.end_index(), at(1));
}
