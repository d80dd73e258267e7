//! Scenarios with damaged files on one of three nodes. The other nodes must not lose or delete
//! anything.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use duramen_client::NewTopic;

use super::fixture::{Fixture, TOPIC};
use super::metadata::{are_there, names};
use crate::processes::{Outcome, eventually, flip_bit, segments};

/// Number of sealed segments that a replica must have before it is damaged.
const SEALED_MIN: usize = 2;

/// Flips two bits in every sealed segment of a node while the node is stopped.
pub(super) async fn bit_errors(fixture: &mut Fixture) -> Outcome {
    let (leader, _) = fixture.leader(TOPIC).await?;
    let victim = *fixture.others(leader).first().ok_or("one node")?;
    eventually("all replicas have sealed segments", async || {
        let node = fixture.testbed.cluster.nodes.iter().find(|node| node.id == victim);
        for replica in node.ok_or("no such node")?.replica_dirs()? {
            let count = segments(&replica)?.len();
            if count <= SEALED_MIN {
                return Err(format!("{count} segments in {}", replica.display()).into());
            }
        }
        Ok(())
    })
    .await?;
    fixture.testbed.distrust(victim);
    fixture.testbed.terminate(victim).await?;
    let mut flipped = 0;
    for replica in fixture.testbed.cluster.node(victim).replica_dirs()? {
        let mut sealed = segments(&replica)?;
        sealed.pop();
        for segment in sealed {
            let bytes = std::fs::metadata(&segment)?.len();
            flip_bit(&segment, bytes / 3)?;
            flip_bit(&segment, bytes / 2)?;
            flipped += 2;
        }
        fixture.testbed.damaged(victim, replica);
    }
    if flipped == 0 {
        return Err("no bit was flipped".into());
    }
    fixture.testbed.start_nodes(&[victim].into())?;
    fixture.testbed.cluster.node(victim).wait_ready().await?;
    fixture.serves().await?;
    // The damaged replicas are replaced first. Then the other nodes can restart, one after the
    // other.
    fixture.testbed.wait_repaired().await?;
    fixture.testbed.cluster.wait_in_sync(TOPIC, 3).await?;
    for other in fixture.others(victim) {
        fixture.testbed.terminate(other).await?;
        fixture.testbed.start_nodes(&[other].into())?;
        fixture.testbed.cluster.node(other).wait_ready().await?;
        fixture.serves().await?;
    }
    Ok(())
}

/// Damages the metadata of a stopped node, then restarts all nodes.
pub(super) async fn metadata(fixture: &mut Fixture) -> Outcome {
    for number in 0..3 {
        let topic = NewTopic::new(format!("kept-{number}")).replication_factor(3);
        fixture.client.admin().create_topic(topic).await?;
    }
    let expected = names(fixture).await?;
    let victim = 3;
    fixture.testbed.cluster.wait_in_sync(TOPIC, 3).await?;
    fixture.testbed.distrust(victim);
    fixture.testbed.terminate(victim).await?;
    let before = replicas(fixture)?;
    let metadata = fixture.testbed.cluster.node(victim).dir.join("metadata");
    if damage_all(&metadata)? == 0 {
        return Err(format!("nothing was damaged in {}", metadata.display()).into());
    }
    fixture.testbed.start_nodes(&[victim].into())?;
    fixture.testbed.cluster.node(victim).wait_ready().await?;
    fixture.serves().await?;
    fixture.testbed.wait_voters().await?;
    are_there(fixture, &expected).await?;
    for other in fixture.others(victim) {
        fixture.testbed.terminate(other).await?;
        fixture.testbed.start_nodes(&[other].into())?;
        fixture.testbed.cluster.node(other).wait_ready().await?;
        fixture.serves().await?;
    }
    are_there(fixture, &expected).await?;
    let after = replicas(fixture)?;
    if before != after {
        return Err(format!("the replicas on disk changed from {before:?} to {after:?}").into());
    }
    Ok(())
}

/// Returns the directories of all partition replicas on all nodes.
fn replicas(fixture: &Fixture) -> Outcome<BTreeSet<PathBuf>> {
    let mut all = BTreeSet::new();
    for node in &fixture.testbed.cluster.nodes {
        all.extend(node.replica_dirs()?);
    }
    Ok(all)
}

/// Flips a bit in the middle of the written part of each file in a directory. Returns the number of
/// damaged files.
fn damage_all(dir: &Path) -> Outcome<usize> {
    let mut damaged = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let bytes = std::fs::read(&path)?;
        // Files are preallocated, so they are longer than their content.
        let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        if written > 0 {
            flip_bit(&path, u64::try_from(written / 2)?)?;
            damaged += 1;
        }
    }
    Ok(damaged)
}
