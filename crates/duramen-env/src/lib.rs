//! Interfaces to the outside world: clock, randomness, disk, network and tasks. Each has a real
//! implementation and one for tests that can inject faults.
//!
//! A node receives an [`Env`] for time, randomness, files, sockets and spawning. A whole cluster can
//! therefore run in one thread, reproducible from one seed. Timers are `tokio::time`, which the
//! simulation pauses and advances. This is the only crate with `unsafe` code: memory maps,
//! read-ahead, the allocator, the hook for forks, and the buffer that sends payloads without copying them.

mod allocator;
mod clock;
mod disk;
mod forks;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod net;
pub mod panics;
pub mod planted;
mod random;
pub mod rare;
mod resolver;
mod rope;
mod scale;
pub mod store;
mod tasks;
pub mod witness;

pub use allocator::SplitAllocator;
pub use clock::{Clock, RealClock, SimClock, TokioClock};
pub use disk::{
    BufferedDisk, Corruption, CrashMode, DIRECT_BYTES, DirLock, Disk, DiskCall, DiskFaults,
    DiskFile, DiskImage, Entry, Fault, FaultyDisk, FilePool, OpenMode, PooledFile, RealDisk,
    SimDisk, open_files_max, raise_open_files, read_ahead,
};
pub use forks::{count_forks, forks};
#[cfg(feature = "sim")]
pub use net::SimNet;
pub use net::{Connection, Listener, Net, NoNet, RealNet};
pub use random::{Random, RealRandom, SeededRandom};
pub use resolver::use_built_in_resolver;
pub use rope::{Rope, UNCOPIED_BYTES_MIN};
pub use scale::Scale;
pub use tasks::{Boxed, SimDelays, TaskHandle, Tasks};

use std::sync::Arc;

/// A component's access to the outside world. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Env {
    /// Wall clock and monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// Files and directories.
    pub disk: Arc<dyn Disk>,
    /// Sockets.
    pub net: Arc<dyn Net>,
    /// Spawns named tasks and blocking work.
    pub tasks: Tasks,
}

impl Env {
    /// Creates an environment with the machine's clocks, randomness, files and network.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(RealClock::new()),
            random: Arc::new(RealRandom),
            disk: Arc::new(RealDisk),
            net: Arc::new(RealNet::default()),
            tasks: Tasks::real(),
        }
    }

    /// Creates a simulated environment with the given disk and clock, and randomness derived from
    /// `seed`. Blocking work runs inline. With the feature `sim`, the network is that of the
    /// turmoil host that the caller runs on; without it, there is no network.
    #[must_use]
    pub fn sim(seed: u64, disk: &SimDisk, clock: Arc<dyn Clock>) -> Self {
        #[cfg(feature = "sim")]
        let net: Arc<dyn Net> = Arc::new(SimNet);
        #[cfg(not(feature = "sim"))]
        let net: Arc<dyn Net> = Arc::new(NoNet);
        Self {
            clock,
            random: Arc::new(SeededRandom::new(seed)),
            disk: Arc::new(disk.clone()),
            net,
            tasks: Tasks::inline(),
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::Timestamp;

    use super::*;

    #[test]
    fn same_seed_gives_same_randomness_and_shared_disk() {
        let disk = SimDisk::new(1);
        let world = || Env::sim(7, &disk, Arc::new(SimClock::new(Timestamp::EPOCH)));
        let (one, other) = (world(), world());
        assert_eq!(one.random.next_u64(), other.random.next_u64());
        assert_eq!(one.clock.now(), other.clock.now());
        one.disk.create_dir_all("data".as_ref()).unwrap();
        assert!(other.disk.exists("data".as_ref()).unwrap());
        assert!(one.tasks.is_inline());
    }
}
