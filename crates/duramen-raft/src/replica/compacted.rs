//! The file with the progress of compaction. If it is lost, the replica repeats its work.

use std::io;

use duramen_env::panics::lock;
use duramen_partition::Compacted;

use super::Replica;
use crate::checkpoint;

const FILE: &str = "compacted";

impl Replica {
    /// Reads the progress from the disk.
    pub(super) fn load_compacted(&self) -> Compacted {
        let (path, log) = (self.dir.join(FILE), &self.log);
        match checkpoint::read(&*self.env.disk, &path, log.identity()) {
            Ok(payload) => payload
                .and_then(|payload| Compacted::decode(&payload))
                .filter(|done| done.clean <= log.end_offset())
                .filter(|done| done.replay <= log.replay_start().first_index)
                .unwrap_or_default(),
            Err(error) => {
                tracing::warn!(group = %self.group, %error, "compaction starts from the beginning");
                Compacted::default()
            }
        }
    }

    /// Writes the progress durably, and then publishes it.
    pub(crate) fn save_compacted(&self, done: Compacted) -> io::Result<()> {
        let owner = self.log.identity();
        checkpoint::write(&*self.env.disk, &self.dir, owner, FILE, &done.encode())?;
        *lock(&self.compacted) = done;
        Ok(())
    }
}
