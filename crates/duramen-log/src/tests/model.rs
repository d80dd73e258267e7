//! Compares the log with its model, with random operations.

use std::sync::Arc;

use duramen_env::CrashMode;
use duramen_env::Disk as _;
use duramen_types::{Offset, Term, Timestamp};
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::test_runner::Config;

use super::{World, all, at, data_of, internal, start_at};
use crate::model::{Model, Operation};
use crate::{Frame, Log, LogStart, NewFrame};

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<(u16, bool, i16)>, bool),
    Sync,
    Commit(u8),
    Truncate(u8),
    Trim(u8),
    Roll,
    Shed,
    Close,
    Kill,
    Crash(CrashMode),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let frame = (0..700u16, any::<bool>(), any::<i16>());
    let frames = proptest::collection::vec(frame, 1..6);
    let crash = proptest::sample::select(CrashMode::ALL.to_vec());
    let step = prop_oneof![
        8 => (frames, proptest::bool::weighted(0.2)).prop_map(|(a, b)| Step::Append(a, b)),
        4 => Just(Step::Sync),
        2 => any::<u8>().prop_map(Step::Commit),
        2 => any::<u8>().prop_map(Step::Truncate),
        1 => any::<u8>().prop_map(Step::Trim),
        1 => Just(Step::Roll),
        1 => Just(Step::Shed),
        1 => Just(Step::Close),
        1 => Just(Step::Kill),
        1 => crash.prop_map(Step::Crash),
    ];
    proptest::collection::vec(step, 1..40)
}

/// A log with its model.
struct Run {
    world: World,
    log: Arc<Log>,
    model: Model,
    /// The offset after the last trimmed record.
    start_offset: Offset,
    term: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let world = World::new(seed);
        world.sim.file_pool().set_limit([0, 2, usize::MAX][usize::try_from(seed % 3).unwrap()]);
        let (log, model) = (world.create(), Model::new(LogStart::origin()));
        Self { world, log, model, start_offset: Offset::ZERO, term: 1 }
    }

    fn apply(&mut self, operation: Operation) {
        self.model.apply(&self.log, operation).unwrap();
    }

    fn step(&mut self, step: Step) {
        let (first, committed, end) =
            (self.model.first(), self.model.committed_end, self.model.end());
        match step {
            Step::Append(frames, new_term) => self.append(&frames, new_term),
            Step::Sync => self.apply(Operation::Sync),
            Step::Commit(to) => self.apply(Operation::Commit(scale(to, 0, end))),
            Step::Truncate(to) => self.apply(Operation::Truncate(scale(to, committed, end))),
            Step::Trim(to) => {
                let index = scale(to, first, committed);
                if index > first {
                    self.start_offset = self.model.frames_from(index - 1)[0].header.end_offset();
                }
                self.apply(Operation::Trim(start_at(&self.log, index)));
            }
            Step::Roll => self.log.roll().unwrap(),
            Step::Shed => self.log.shed(),
            Step::Close => {
                self.apply(Operation::Close);
                assert!(self.reopen().clean);
            }
            Step::Kill => {
                self.log.write_out().unwrap();
                self.world.sim.kill();
                self.model.durable_end = end;
                assert!(self.reopen().torn.is_none());
            }
            Step::Crash(mode) => {
                self.world.sim.crash(mode);
                self.world.sim.reopen();
                self.reopen();
            }
        }
    }

    fn append(&mut self, frames: &[(u16, bool, i16)], new_term: bool) {
        self.term += u64::from(new_term);
        let end = self.model.end();
        let frames: Vec<NewFrame> = (end..)
            .zip(frames)
            .map(|(index, (bytes, is_internal, time))| {
                if *is_internal {
                    internal(index, self.term)
                } else {
                    let max_timestamp = Timestamp::from_millis(i64::from(*time));
                    let bytes = usize::from(*bytes);
                    NewFrame { max_timestamp, ..data_of(index, self.term, bytes) }
                }
            })
            .collect();
        self.apply(Operation::Append(frames));
    }

    fn reopen(&mut self) -> crate::Recovery {
        let (log, recovery) = self.world.open();
        log.set_memory(super::memory::small_memory());
        self.log = log;
        self.model = self.model.check(&self.log, &recovery).unwrap();
        recovery
    }

    fn check(&self) {
        let kept = self.model.frames_from(self.model.first());
        assert_eq!(all(&self.log), kept);
        assert_eq!(self.log.end_index(), at(self.model.end()));
        let end_offset = kept.last().map_or(self.start_offset, |one| one.header.end_offset());
        assert_eq!(self.log.end_offset(), end_offset);
        let durable = at(self.model.durable_end).prev();
        assert!(self.log.durable_index() >= durable);
        let mut terms: Vec<(Term, _)> = Vec::new();
        for Frame { header, .. } in kept {
            if terms.last().is_none_or(|(term, _)| *term != header.term) {
                terms.push((header.term, header.index));
            }
        }
        assert_eq!(self.log.terms(), terms);
        let end = self.log.end_index();
        for Frame { header, .. } in kept.iter().step_by(3) {
            assert_eq!(self.log.header_at(header.index).unwrap(), *header);
            let found = self.log.frame_for_offset(header.base_offset).unwrap();
            let expected = kept
                .iter()
                .find(|one| one.header.is_data() && one.header.end_offset() > header.base_offset);
            assert_eq!(found, expected.map(|one| one.header));
            let time = header.max_timestamp;
            let found = self.log.find_timestamp(time, end).unwrap();
            let expected =
                kept.iter().find(|one| one.header.is_data() && one.header.max_timestamp >= time);
            assert_eq!(found, expected.map(|one| one.header));
        }
    }
}

fn scale(part: u8, from: u64, to: u64) -> u64 {
    from + (to - from) * u64::from(part) / 255
}

proptest! {
    #![proptest_config(Config { cases: 192, failure_persistence: None, ..Config::default() })]
    #[test]
    fn log_behaves_like_a_durable_vector(seed: u64, steps in steps()) {
        let mut run = Run::new(seed);
        for step in steps {
            run.step(step);
            run.check();
        }
    }
}
