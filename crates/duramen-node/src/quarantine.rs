//! Recovers a node with damaged files. The files are moved aside but not deleted, and the node
//! rejoins its cluster with a new incarnation.
//!
//! - If the replica of the metadata is damaged or lost, only this replica is moved aside. Partition
//!   replicas have their own votes and ids and continue.
//! - If a vote is damaged or lost, all votes in the directory are unreliable. Therefore all
//!   replicas are moved aside and replaced. The same applies to the journal, because any replica
//!   may have had frames in it.
//!
//! The files are moved first, and the identity is written last, so that after a crash the node
//! detects the damage again. Such a node never founds a cluster. It waits for a majority of its
//! cluster's members, and without one for the operator.

use std::io;
use std::path::{Path, PathBuf};

use duramen_env::{Disk, Env};
use duramen_log::Journal;
use duramen_raft::{GroupOpenError, HardStateError, HostError};

use crate::error::NodeError;
use crate::identity::shared::SharedIdentity;
use crate::identity::{Identity, IdentityError, Phase};

/// Files and directories that contain votes and replicas.
const ALL: [&str; 7] = [
    "partitions",
    Journal::FILE,
    Journal::HINT_FILE,
    "metadata",
    "metadata.lost",
    "hardstate.lost",
    "hardstate",
];

/// The node's replica of the metadata.
const METADATA: [&str; 2] = ["metadata", "metadata.lost"];

/// The damage, and the files to move aside.
struct Damage {
    what: &'static str,
    names: &'static [&'static str],
}

fn damage(error: &NodeError) -> Option<Damage> {
    match error {
        NodeError::Host(HostError::HardState(
            HardStateError::LostVote { .. } | HardStateError::Missing { .. },
        ))
        | NodeError::Metadata(GroupOpenError::VoteLost { .. }) => {
            Some(Damage { what: "votes", names: &ALL })
        }
        NodeError::Host(HostError::Journal(error)) if error.is_loss() => {
            Some(Damage { what: "journal", names: &ALL })
        }
        NodeError::Metadata(error) if error.is_loss() => {
            Some(Damage { what: "replica of the metadata", names: &METADATA })
        }
        _ => None,
    }
}

/// Moves damaged files aside and creates a new incarnation, if the error requires this and the
/// other nodes can accept the node. Returns whether it did.
///
/// # Errors
/// [`IdentityError`]. Files that were already moved are not moved back.
pub(crate) fn rejoin_as_new(
    env: &Env,
    (dir, own_address): (&Path, &str),
    identity: &SharedIdentity,
    error: &NodeError,
) -> Result<bool, IdentityError> {
    let Some(Damage { what, names }) = damage(error) else { return Ok(false) };
    let before = identity.get();
    let is_of_cluster = matches!(before.phase(), Phase::Joining { .. } | Phase::Member { .. });
    let has_others = before.founders().iter().any(|other| other.peer_address != own_address);
    if !is_of_cluster || !has_others {
        return Ok(false);
    }
    let io = |source| IdentityError::Io { action: "move aside files of", path: dir.into(), source };
    let aside = put_aside(&*env.disk, dir, &before, names).map_err(io)?;
    before.copy_to(&*env.disk, &aside)?;
    identity.rejoin_as_new(&*env.random)?;
    let now = identity.get();
    tracing::error!(
        reason = crate::error::with_causes(error),
        aside = %aside.display(),
        before = %before.incarnation(),
        now = %now.incarnation(),
        "damaged or lost: {what}. The files were moved aside, nothing was deleted. The node \
         rejoins its cluster and serves again when a majority of the cluster accepts it"
    );
    Ok(true)
}

/// Moves files to a new directory.
fn put_aside(
    disk: &dyn Disk,
    dir: &Path,
    identity: &Identity,
    names: &[&str],
) -> io::Result<PathBuf> {
    let base = format!("quarantine-{:016x}", identity.incarnation().get());
    let mut aside = dir.join(&base);
    // Files that an interrupted attempt has moved stay where they are.
    for number in 2_u32.. {
        if !disk.exists(&aside)? {
            break;
        }
        aside = dir.join(format!("{base}-{number}"));
    }
    disk.create_dir_all(&aside)?;
    disk.sync_dir(dir)?;
    for name in names {
        if disk.exists(&dir.join(name))? {
            disk.rename(&dir.join(name), &aside.join(name))?;
        }
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(dir)?;
    Ok(aside)
}
