//! A trace for the vote file: replicas of several groups vote and are removed, and the file is
//! rewritten.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use duramen_env::{CrashMode, Disk, Random as _, SeededRandom, SimDisk};
use duramen_raft::{GroupId, HardStateError, SavedVote, VoteStore};
use duramen_types::{ClusterId, NodeId, PartitionId, ReplicaId, Term, TopicId, TopicPartition};

use super::subject::{Expected, Recovered, Step, Trace, Violation, chain};

const DIR: &str = "/votes";
const CLUSTER: ClusterId = ClusterId::from_bytes([5; 16]);
/// Low enough that a trace rewrites the file many times.
const COMPACT_RECORDS_MIN: u64 = 24;
const REPLICAS: u64 = 5;

type Key = (GroupId, ReplicaId);

struct VoteTrace {
    sim: SimDisk,
    random: SeededRandom,
    runtime: Arc<tokio::runtime::Runtime>,
    store: Option<VoteStore>,
    known: Known,
    term: u64,
}

/// The expected content.
#[derive(Clone)]
struct Known {
    /// Different seeds use different nodes.
    node: NodeId,
    runtime: Arc<tokio::runtime::Runtime>,
    saved: BTreeMap<Key, SavedVote>,
    /// Votes that are being saved, or whose saving failed. They may exist instead of the earlier
    /// ones.
    may_be: Vec<(Key, SavedVote)>,
    /// Votes of removed replicas, which may or may not exist.
    gone: BTreeMap<Key, SavedVote>,
}

fn open(sim: &SimDisk, known: &Known) -> Result<VoteStore, HardStateError> {
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let (owner, has_replicas) = ((CLUSTER, known.node), !known.saved.is_empty());
    VoteStore::open(&disk, Path::new(DIR), owner, has_replicas, COMPACT_RECORDS_MIN)
}

fn key(number: u64) -> Key {
    if number == 0 {
        return (GroupId::Metadata, ReplicaId::new(5));
    }
    let topic = TopicId::from_bytes([3; 16]);
    let partition = PartitionId::new(u32::try_from(number / 2).unwrap_or(0));
    (GroupId::Partition(TopicPartition { topic, partition }), ReplicaId::new(100 + number))
}

/// Starts with an empty vote file.
pub(super) fn begin(seed: u64) -> Box<dyn Trace> {
    let sim = SimDisk::new(seed);
    sim.create_dir_all(Path::new(DIR)).expect("no fault was injected yet");
    sim.sync_dir(Path::new("/")).expect("no fault was injected yet");
    // Saving a vote waits while the disk is full. With a paused clock, this takes no time.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = Arc::new(runtime.expect("a runtime without I/O needs no system resources"));
    let known = Known {
        node: NodeId::new(1 + seed % 2),
        runtime: Arc::clone(&runtime),
        saved: BTreeMap::new(),
        may_be: Vec::new(),
        gone: BTreeMap::new(),
    };
    let random = SeededRandom::new(seed);
    Box::new(VoteTrace { sim, random, runtime, store: None, known, term: 1 })
}

impl Trace for VoteTrace {
    fn disk(&self) -> &SimDisk {
        &self.sim
    }

    fn step(&mut self) -> Step {
        let draw = self.random.below(100);
        let number = self.random.below(REPLICAS);
        let Some(store) = self.store.take() else { return self.reopen("open") };
        match draw {
            0..80 => self.save(store, number),
            80..90 => self.forget(store, number),
            90..94 => {
                drop(store);
                self.sim.kill();
                self.reopen("kill")
            }
            _ => {
                drop(store);
                let mode = CrashMode::ALL[usize::try_from(draw % 4).unwrap_or(0)];
                self.sim.crash(mode);
                self.sim.reopen();
                self.reopen("power-cut")
            }
        }
    }
}

impl VoteTrace {
    fn told(&self, operation: &'static str, during: Known, is_ok: bool) -> Step {
        Step {
            operation,
            during: Box::new(during),
            after: Box::new(self.known.clone()),
            is_over: !is_ok,
            violation: None,
        }
    }

    fn save(&mut self, store: VoteStore, number: u64) -> Step {
        let key = key(number);
        self.term += self.random.below(2);
        let saved = self.known.saved.get(&key).or_else(|| self.known.gone.get(&key));
        let least = saved.map_or(0, |vote| vote.term.get());
        self.term = self.term.max(least);
        let vote = SavedVote {
            term: Term::new(self.term),
            voted_for: ReplicaId::new(100 + self.random.below(3)),
            committed: self.random.below(2) == 0,
        };
        let mut during = self.known.clone();
        during.may_be.push((key, vote));
        let done = self.runtime.block_on(store.save(key.0, key.1, vote));
        self.store = Some(store);
        if done.is_ok() {
            self.known.saved.insert(key, vote);
            self.known.gone.remove(&key);
        }
        self.told("save", during, done.is_ok())
    }

    fn forget(&mut self, store: VoteStore, number: u64) -> Step {
        let key = key(number);
        let Some(vote) = self.known.saved.remove(&key) else { return self.save(store, number) };
        self.known.gone.insert(key, vote);
        let during = self.known.clone();
        let done = self.runtime.block_on(store.forget(key.0, key.1));
        self.store = Some(store);
        self.told("forget", during, done.is_ok())
    }

    fn reopen(&mut self, operation: &'static str) -> Step {
        let during = self.known.clone();
        let opened = open(&self.sim, &self.known);
        let is_ok = opened.is_ok();
        let mut violation = None;
        if let Ok(store) = opened {
            violation = self.known.compare(&store).err();
            // A vote that exists after recovery is durable.
            for (key, vote) in std::mem::take(&mut self.known.gone) {
                if store.get(key.0, key.1).is_some() {
                    self.known.saved.insert(key, vote);
                }
            }
            self.store = Some(store);
        }
        Step { violation, ..self.told(operation, during, is_ok) }
    }
}

impl Known {
    fn compare(&self, store: &VoteStore) -> Result<String, Violation> {
        let mut text = String::new();
        for key in (0..REPLICAS).map(key) {
            let found = store.get(key.0, key.1);
            text.push_str(&format!("{found:?} "));
            let is_saved = self.saved.get(&key).copied() == found;
            let may_be = self.may_be.iter().any(|(one, vote)| *one == key && Some(*vote) == found);
            let is_gone = self.gone.get(&key).is_some_and(|vote| found.is_none_or(|f| f == *vote));
            if !is_saved && !may_be && !is_gone {
                let saved = self.saved.get(&key);
                return Err(Violation::lost(format!("{key:?}: {found:?} instead of {saved:?}")));
            }
        }
        Ok(text)
    }
}

impl Expected for Known {
    fn recover(&self, disk: &SimDisk) -> Result<Recovered, Violation> {
        let store = open(disk, self).map_err(|error| Violation::refused(chain(&error)))?;
        self.compare(&store)
    }

    fn check_usable(&self, disk: &SimDisk) -> Result<(), Violation> {
        let store = open(disk, self).map_err(|error| Violation::refused(chain(&error)))?;
        let (group, replica) = key(1);
        let (term, voted_for) = (Term::new(1 << 40), ReplicaId::new(1));
        let vote = SavedVote { term, voted_for, committed: false };
        let saved = self.runtime.block_on(store.save(group, replica, vote));
        saved.map_err(|error| Violation::refused(chain(&error)))?;
        drop(store);
        disk.crash(CrashMode::KeepNone);
        disk.reopen();
        let store = open(disk, self).map_err(|error| Violation::refused(chain(&error)))?;
        let found = store.get(group, replica);
        if found == Some(vote) { Ok(()) } else { Err(Violation::lost(format!("{found:?}"))) }
    }
}
