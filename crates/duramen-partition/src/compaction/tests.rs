//! A randomized model of three replicas that copy, compact, crash and are replaced in any order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::{CrashMode, Disk, Random, SeededRandom, SimDisk};
use duramen_log::{Frame, FrameKind, Log, LogIdentity, LogOptions, LogStart, NewFrame};
use duramen_proto::internal as pb;
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, split_batches};
use duramen_transaction::{AbortedRange, AbortedRanges};
use duramen_types::{
    ClusterId, LogIndex, NodeId, Offset, ProducerEpoch, ProducerId, ReplicaId, Sequence, Term,
    Timestamp,
};
use prost::Message as _;

use super::round::Task;
use super::{Compacted, CompactionError, CompactionPlan, CompactionRound, ReplayStart};
use crate::proposal::Batches;
use crate::state::PartitionState;

const DIR: &str = "/log";
const IDENTITY: LogIdentity = LogIdentity { cluster: ClusterId::NIL, replica: ReplicaId::new(1) };

/// The producer whose transactions are aborted, and the value of its records.
const ABORTING: ProducerId = ProducerId::new(2);
const ABORTED: &[u8] = b"aborted";

/// Keys and values, by offset.
type Records = BTreeMap<u64, (Option<Vec<u8>>, Option<Vec<u8>>)>;

struct Member {
    sim: SimDisk,
    log: Arc<Log>,
    done: Arc<Mutex<Compacted>>,
}

impl Member {
    /// Creates an empty replica. Each has its own size of segments.
    fn new(random: &Arc<dyn Random>) -> Self {
        let sim = SimDisk::new(random.next_u64());
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let options = LogOptions {
            segment_bytes: 800 + random.below(4_000),
            extent_bytes_min: 4_096,
            index_interval_bytes: 256,
            ..LogOptions::default()
        };
        let log = Log::create(&disk, random, Path::new(DIR), IDENTITY, options).unwrap();
        Self { sim, log, done: Arc::default() }
    }

    fn frames(&self) -> Vec<Frame> {
        self.log.read(LogIndex::ZERO, self.log.end_index(), u64::MAX).unwrap()
    }

    /// The frames without the gaps, which depend on the replica's segments.
    fn entries(&self) -> Vec<Frame> {
        self.frames().into_iter().filter(|frame| !frame.header.is_gap()).collect()
    }

    fn tracker_before(&self, end: LogIndex) -> Result<PartitionState, CompactionError> {
        let start = self.log.replay_start();
        let frames = self.log.read(start.first_index, end, u64::MAX)?;
        let saved = pb::ReplicaState::decode(start.state).unwrap();
        Ok(tracked(PartitionState::from_wire(saved).unwrap(), &frames))
    }

    /// Receives up to `count` frames from another replica.
    fn copy(&self, from: &Self, count: u64) {
        let replay = from.log.replay_start();
        if self.log.end_index() < replay.first_index {
            let mut import = self.log.import(&from.log.start()).unwrap();
            for frame in from.log.read(LogIndex::ZERO, replay.first_index, u64::MAX).unwrap() {
                import.append(&frame).unwrap();
            }
            import.seal().unwrap();
            import.install(replay.state).unwrap();
        }
        let start = self.log.end_index();
        let end = from.log.end_index().min(start.saturating_add(count));
        for frame in from.log.read(start, end, u64::MAX).unwrap() {
            self.log.append_canonical(&[frame]).unwrap();
        }
        self.log.sync().unwrap();
    }

    /// Runs one round. Returns whether there was one.
    fn compact(&self, plan: CompactionPlan, keys_max: usize) -> Result<bool, CompactionError> {
        self.log.set_committed(self.log.end_index());
        if plan.replay.index > self.log.replay_start().first_index {
            let state = self.tracker_before(plan.replay.index)?.to_wire().encode_to_vec().into();
            let replay = LogStart { state, ..self.log.log_start_at(plan.replay.index)? };
            self.log.trim_keeping(self.log.start(), replay)?;
        }
        let read_aborted = Box::new(|Range { start, end }| {
            let mut aborted = AbortedRanges::default();
            aborted.insert(AbortedRange {
                producer: ABORTING,
                first_offset: start,
                marker_offset: end,
            });
            Ok(aborted)
        });
        let task = Task {
            plan,
            done: *lock(&self.done),
            secret: [3; 16],
            keys_max,
            may_merge: true,
            read_aborted,
        };
        let done = Arc::clone(&self.done);
        let save = Box::new(move |now| {
            *lock(&done) = now;
            Ok(())
        });
        let Some(mut round) = CompactionRound::begin(Arc::clone(&self.log), task, save)? else {
            return Ok(false);
        };
        while !round.step()?.is_last {}
        Ok(true)
    }

    fn restart(&mut self, random: &Arc<dyn Random>, mode: CrashMode) {
        if !self.sim.is_down() {
            self.sim.crash(mode);
        }
        self.sim.cancel_crash();
        self.sim.reopen();
        let (disk, options): (Arc<dyn Disk>, _) = (Arc::new(self.sim.clone()), self.log.options());
        self.log = Log::open(&disk, random, Path::new(DIR), IDENTITY, options).unwrap().0;
    }
}

struct World {
    random: Arc<dyn Random>,
    /// The first one leads.
    members: [Member; 3],
    /// All frames as they were appended.
    originals: Vec<Frame>,
    /// Each plan, with the end of the log when it was committed.
    plans: Vec<(LogIndex, CompactionPlan)>,
    sequence: Sequence,
}

impl World {
    fn new(seed: u64) -> Self {
        let random: Arc<dyn Random> = Arc::new(SeededRandom::new(seed));
        let members = [(); 3].map(|()| Member::new(&random));
        let plans = vec![Default::default()];
        Self { random, members, originals: Vec::new(), plans, sequence: Sequence::ZERO }
    }

    fn draw(&self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).unwrap()
    }

    fn batch(&mut self) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::ALL[self.draw(8).saturating_sub(3)]);
        if self.draw(6) == 0 {
            let key = vec![b'k'; self.draw(25)];
            let record =
                RecordRef { key: Some(&key), value: Some(ABORTED), ..RecordRef::default() };
            builder.append(record, [].into_iter()).unwrap();
            let (epoch, base_sequence) = (ProducerEpoch::new(0), Sequence::ZERO);
            return builder
                .finish_transactional(ProducerStamp { id: ABORTING, epoch, base_sequence })
                .unwrap();
        }
        for _ in 0..=self.draw(5) {
            // The empty key is a key, too.
            let key = vec![b'k'; self.draw(25)];
            let key = (self.draw(30) > 0).then_some(key);
            let value = Some(self.random.next_u64().to_le_bytes().repeat(self.draw(9)));
            let value = value.filter(|_| self.draw(4) > 0);
            let (key, value) = (key.as_deref(), value.as_deref());
            builder
                .append(RecordRef { key, value, ..RecordRef::default() }, [].into_iter())
                .unwrap();
        }
        let (id, epoch, base_sequence) = (ProducerId::new(1), ProducerEpoch::new(0), self.sequence);
        self.sequence = base_sequence.advance(builder.record_count());
        builder.finish_transactional(ProducerStamp { id, epoch, base_sequence }).unwrap()
    }

    fn produce(&mut self) {
        let batches: Vec<_> = (0..=self.draw(3)).map(|_| self.batch()).collect();
        self.append(&batches);
    }

    fn append(&mut self, batches: &[Bytes]) {
        let batches = Batches::parse(batches.concat().into()).unwrap();
        let (log, term) = (&self.members[0].log, Term::new(1));
        let frame = NewFrame {
            kind: FrameKind::Data,
            term,
            leader: NodeId::new(1),
            index: log.end_index(),
            records: batches.records,
            append_time: Timestamp::EPOCH,
            max_timestamp: batches.max_timestamp,
            payload: batches.stamped(log.end_offset(), term, None).unwrap(),
        };
        let header = log.append(std::slice::from_ref(&frame)).unwrap()[0];
        log.sync().unwrap();
        self.originals.push(Frame { header, payload: frame.payload });
    }

    /// The last plan in a replica's log.
    fn plan_of(&self, member: &Member) -> CompactionPlan {
        self.plans.iter().rfind(|(end, _)| *end <= member.log.end_index()).unwrap().1
    }

    /// Commits a plan. The leader asks this many members how far they have compacted.
    fn plan(&mut self, asked: usize) {
        let leader = &self.members[0];
        let last = self.plan_of(leader);
        let clean = self.members[..asked].iter().map(|it| lock(&it.done).clean).min().unwrap();
        let end = leader.log.end_offset().saturating_sub(self.random.below(20));
        let limit = ReplayStart { index: leader.log.end_index(), offset: clean };
        let replay = last.replay.advance(&leader.log.segments(), limit).unwrap_or_default();
        let expired = last.expire_tombstones(0, Timestamp::EPOCH, clean);
        let next = CompactionPlan { end, clean, replay, ..expired };
        self.plans.push((leader.log.end_index(), last.followed_by(next)));
    }

    fn step(&mut self, asked: usize) {
        let (one, other, mode) = (self.draw(3), self.draw(3), CrashMode::ALL[self.draw(4)]);
        let (plan, keys_max) = (self.plan_of(&self.members[one]), 3 + self.draw(40));
        match self.draw(30) {
            0..6 => self.produce(),
            6..14 => self.members[one].copy(&self.members[other], self.random.below(8)),
            14..18 => self.plan(asked),
            18..25 => drop(self.members[one].compact(plan, keys_max).unwrap()),
            25..28 => {
                self.members[one].sim.crash_after(self.random.below(40), mode);
                drop(self.members[one].compact(plan, keys_max));
                self.members[one].restart(&self.random, mode);
            }
            28 if self.members[one].log.end_index() == self.members[0].log.end_index() => {
                self.members.swap(0, one);
            }
            29 if one > 0 && other == 0 => self.members[one] = Member::new(&self.random),
            _ => {}
        }
    }

    /// Lets all replicas catch up and execute the last plan. Returns it.
    fn settle(&self) -> CompactionPlan {
        let plan = self.plan_of(&self.members[0]);
        for member in &self.members {
            member.copy(&self.members[0], u64::MAX);
            while member.compact(plan, 7).unwrap() {}
        }
        plan
    }
}

fn records(frames: &[Frame]) -> Records {
    let mut records = Records::new();
    for batch in frames.iter().flat_map(|frame| split_batches(frame.payload.clone())) {
        let batch = batch.unwrap();
        batch.view().validate().unwrap();
        for record in batch.records(&batch.payload(usize::MAX).unwrap()) {
            let record = record.unwrap();
            let owned = (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec));
            records.insert(record.offset.get(), owned);
        }
    }
    records
}

/// The value of each key for a consumer that has read these records.
fn table(records: Records) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let last: BTreeMap<_, _> =
        records.into_values().filter(|(_, value)| value.as_deref() != Some(ABORTED)).collect();
    last.into_iter().filter_map(|(key, value)| key.zip(value)).collect()
}

/// The records that a plan leaves, computed without hashes and rounds.
fn expected(mut all: Records, plan: CompactionPlan) -> Records {
    all.retain(|offset, (_, value)| *offset >= plan.end.get() || value.as_deref() != Some(ABORTED));
    let before_end = all.range(..plan.end.get());
    let last: BTreeMap<_, _> =
        before_end.map(|(offset, (key, _))| (key.clone(), *offset)).collect();
    all.retain(|offset, (key, value)| {
        let is_expired = value.is_none() && offset + 1 < plan.tombstones.get();
        key.is_none() || *offset >= plan.end.get() || (last[key] == *offset && !is_expired)
    });
    all
}

fn tracked(mut tracker: PartitionState, frames: &[Frame]) -> PartitionState {
    frames.iter().for_each(|frame| tracker.appended(frame).unwrap());
    tracker
}

#[test]
fn replicas_end_with_the_same_frames_and_never_lose_a_last_value() {
    let (mut tombstones, mut removed) = (Offset::ZERO, 0);
    for seed in 0..30 {
        let mut world = World::new(seed);
        for step in 0..300 {
            world.step(3);
            if step % 25 == 0 {
                let leader = records(&world.members[0].frames());
                assert_eq!(table(leader), table(records(&world.originals)), "seed {seed}");
            }
        }
        let plan = world.settle();
        tombstones = tombstones.max(plan.tombstones);
        let frames = world.members[0].entries();
        assert!(world.members.iter().all(|member| member.entries() == frames), "seed {seed}");
        assert_eq!(records(&frames), expected(records(&world.originals), plan), "seed {seed}");
        let mut early = frames.iter().filter(|frame| frame.header.index < plan.replay.index);
        assert!(early.all(|frame| !records(std::slice::from_ref(frame)).is_empty()), "seed {seed}");
        removed += world.originals.len() - frames.len();
        for member in &world.members {
            let tracker = member.tracker_before(member.log.end_index()).unwrap();
            assert_eq!(
                tracker,
                tracked(PartitionState::default(), &world.originals),
                "seed {seed}"
            );
        }
    }
    assert!(removed > 300, "few entries were removed: {removed}");
    assert!(tombstones > Offset::new(100), "few tombstones were removed: {tombstones}");
}

/// Shows that the model finds the defect against which the leader asks all members.
#[test]
fn deleted_keys_return_if_the_leader_ignores_lagging_replicas() {
    let has_wrong_table = |seed| {
        let mut world = World::new(seed);
        (0..300).for_each(|_| world.step(1));
        world.settle();
        let plan = world.plan_of(&world.members[0]);
        let expected = expected(records(&world.originals), plan);
        world.members.iter().any(|member| records(&member.frames()) != expected)
    };
    assert!((0..100).any(has_wrong_table));
}

#[test]
fn private_record_replaces_no_value() {
    let builder = || {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = RecordRef { key: Some(b"k"), value: Some(b"v"), ..RecordRef::default() };
        builder.append(record, [].into_iter()).unwrap();
        builder
    };
    let (id, epoch) = (ProducerId::new(1), ProducerEpoch::ZERO);
    let stamp = ProducerStamp { id, epoch, base_sequence: Sequence::ZERO };
    let mut world = World::new(1);
    world.append(&[builder().finish(None).unwrap()]);
    world.append(&[builder().finish(None).unwrap()]);
    world.append(&[builder().finish_private(stamp).unwrap()]);
    let member = &world.members[0];
    member.log.roll().unwrap();
    let plan = CompactionPlan { end: member.log.end_offset(), ..CompactionPlan::default() };
    assert!(member.compact(plan, 100).unwrap());
    assert_eq!(records(&member.frames()).into_keys().collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn small_segments_are_merged() {
    let mut world = World::new(1);
    for _ in 0..20 {
        world.produce();
        world.members[0].log.roll().unwrap();
    }
    let Member { log, .. } = &world.members[0];
    log.set_options(LogOptions { segment_bytes: 1 << 20, ..log.options() });
    let plan = CompactionPlan { end: log.end_offset(), ..CompactionPlan::default() };
    assert!(world.members[0].compact(plan, 100).unwrap());
    assert_eq!(log.segments().len(), 1);
}
