//! A trace for the node's identity: a node initializes its directory and joins a cluster.

use std::path::Path;

use duramen_broker::{Founder, Identity, Phase};
use duramen_env::{Disk as _, SeededRandom, SimDisk};
use duramen_types::{ClusterId, NodeId};

use super::subject::{Expected, Recovered, Step, Trace, Violation, chain};

const DIR: &str = "/node";

/// Different seeds use different nodes.
fn node(seed: u64) -> NodeId {
    NodeId::new(4 + seed % 2)
}

struct IdentityTrace {
    sim: SimDisk,
    seed: u64,
    identity: Option<Identity>,
    turn: u64,
}

/// Starts with an empty directory.
pub(super) fn begin(seed: u64) -> Box<dyn Trace> {
    let sim = SimDisk::new(seed);
    sim.create_dir_all(Path::new(DIR)).expect("no fault was injected yet");
    sim.sync_dir(Path::new("/")).expect("no fault was injected yet");
    Box::new(IdentityTrace { sim, seed, identity: None, turn: 0 })
}

/// The identities that recovery may return.
#[derive(Clone)]
struct Known {
    node: NodeId,
    identities: Vec<Identity>,
    /// There was no identity before, so it may also be missing or new.
    may_be_new: bool,
}

impl Expected for Known {
    fn recover(&self, disk: &SimDisk) -> Result<Recovered, Violation> {
        // Use the same random numbers each time, so that repeated recoveries of an interrupted
        // first start return the same identity.
        let random = SeededRandom::new(1);
        let opened = Identity::open(disk, &random, Path::new(DIR), self.node);
        let found = opened.map_err(|error| Violation::refused(chain(&error)))?;
        let is_new = self.may_be_new && *found.phase() == Phase::Empty;
        if self.identities.contains(&found) || is_new {
            return Ok(format!("{found:?}"));
        }
        Err(Violation::lost(format!("{found:?} instead of one of {:?}", self.identities)))
    }

    fn check_usable(&self, disk: &SimDisk) -> Result<(), Violation> {
        let refused = |error| Violation::refused(chain(&error));
        let random = SeededRandom::new(1);
        let opened = || Identity::open(disk, &random, Path::new(DIR), self.node);
        let mut found = opened().map_err(refused)?;
        let phase = phase(99, 0);
        found.enter(disk, Path::new(DIR), phase.clone()).map_err(refused)?;
        disk.crash(duramen_env::CrashMode::KeepNone);
        disk.reopen();
        let found = opened().map_err(refused)?;
        if *found.phase() == phase {
            Ok(())
        } else {
            Err(Violation::lost("the last phase was lost"))
        }
    }
}

fn phase(seed: u64, turn: u64) -> Phase {
    let cluster =
        ClusterId::from_bytes([u8::try_from(seed % 250).unwrap_or(0) + 1; 16]).to_string();
    let founder = |node| Founder {
        node,
        incarnation: seed / 2 + node,
        peer_address: format!("node-{node}:{}", 9000 + turn),
    };
    let founders = (1..=1 + turn % 5).map(founder).collect();
    match turn % 3 {
        0 => Phase::Forming { cluster, founders, first: seed.is_multiple_of(2), level: 1 },
        1 => Phase::Joining { cluster, founders },
        _ => Phase::Member { cluster, founders },
    }
}

impl Trace for IdentityTrace {
    fn disk(&self) -> &SimDisk {
        &self.sim
    }

    fn step(&mut self) -> Step {
        self.turn += 1;
        let before: Vec<Identity> = self.identity.iter().cloned().collect();
        let may_be_new = before.is_empty();
        let (operation, done) = match &mut self.identity {
            None => {
                let random = SeededRandom::new(self.seed);
                let made = Identity::open(&self.sim, &random, Path::new(DIR), node(self.seed));
                ("first-use", made.map(|made| self.identity = Some(made)))
            }
            Some(identity) => {
                let phase = phase(self.seed, self.turn);
                let mut next = identity.clone();
                let entered = next.enter(&self.sim, Path::new(DIR), phase);
                // The new identity may be stored even after an error. A node would stop here.
                *identity = next;
                ("enter", entered)
            }
        };
        let after: Vec<Identity> = self.identity.iter().cloned().collect();
        let node = node(self.seed);
        let both = [before, self.intended(), after.clone()].concat();
        Step {
            operation,
            during: Box::new(Known { node, identities: both, may_be_new }),
            after: Box::new(Known { node, identities: after, may_be_new: false }),
            is_over: done.is_err(),
            violation: None,
        }
    }
}

impl IdentityTrace {
    /// Returns the intended result of the operation, computed on a separate disk.
    fn intended(&self) -> Vec<Identity> {
        let disk = SimDisk::new(0);
        let random = SeededRandom::new(self.seed);
        let Ok(mut identity) = Identity::open(&disk, &random, Path::new(DIR), node(self.seed))
        else {
            return Vec::new();
        };
        if self.turn > 1 {
            let phase = phase(self.seed, self.turn);
            if identity.enter(&disk, Path::new(DIR), phase).is_err() {
                return Vec::new();
            }
        }
        vec![identity]
    }
}
