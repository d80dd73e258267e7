//! Scenarios for leaders: a leader must not serve clients before it knows what is committed, or
//! after it was isolated.

use std::time::Duration;

use duramen_client::NewTopic;
use duramen_proto::v1;
use tokio::time::Instant;

use super::fixture::{ASIDE, Fixture};
use super::quorum::plain;
use crate::chaos::Link;
use crate::processes::{Outcome, Wire};

/// How long requests are sent to the disconnected leader.
const ASKED: Duration = Duration::from_millis(1_500);

/// Timeout of a produce request to it.
const ALONE_MS: u32 = 500;

/// Timeout of a fetch from it. A node that does not serve the fetch waits for another leader.
const FETCH_PATIENCE: Duration = Duration::from_millis(200);

/// Repeatedly kills the leader and disconnects the next one as soon as it reports its leadership.
pub(super) async fn cut_off_when_elected(fixture: &mut Fixture) -> Outcome {
    fixture.create_aside(NewTopic::new(ASIDE)).await?;
    for turn in 0..2 * fixture.turns {
        let stored = fixture.produce(&plain(&format!("turn {turn}"))).await?.base_offset;
        let (old, epoch) = fixture.leader(ASIDE).await?;
        fixture.testbed.kill(&[old].into()).await?;
        let new = elected(fixture, old, epoch).await?;
        for other in fixture.others(new) {
            fixture.testbed.links.set_both(new, other, Link::Silent);
        }
        let wire = fixture.testbed.cluster.node(new).wire();
        ask(wire, stored).await?;
        fixture.testbed.links.open_all();
        fixture.testbed.start_nodes(&[old].into())?;
        fixture.testbed.cluster.wait_ready().await?;
        fixture.serves().await?;
    }
    Ok(())
}

/// How long an isolated leader may serve reads: the longest election timeout, and some time for a
/// request on a busy machine.
const SERVES_ALONE_MAX: Duration = Duration::from_millis(1_500);

/// Isolates a leader and requests records and offsets from it until long after the end of its
/// lease.
pub(super) async fn cut_off_while_serving(fixture: &mut Fixture) -> Outcome {
    fixture.create_aside(NewTopic::new(ASIDE)).await?;
    for turn in 0..2 * fixture.turns {
        let stored = fixture.produce(&plain(&format!("turn {turn}"))).await?.base_offset;
        let (old, _) = fixture.leader(ASIDE).await?;
        let others = fixture.others(old);
        for other in &others {
            fixture.testbed.links.set_both(old, *other, Link::Silent);
        }
        let cut = Instant::now();
        let mut wire = fixture.testbed.cluster.node(old).wire();
        fixture.produce_at(&others, &plain("by another leader")).await?;
        while cut.elapsed() < 2 * SERVES_ALONE_MAX {
            let asked = cut.elapsed();
            let is_late = asked > SERVES_ALONE_MAX;
            let fetched = matches!(wire.fetch_here(ASIDE, 0, stored).await, Ok(Ok(_)));
            let listed = matches!(wire.end_offset(ASIDE, 0).await, Ok(Ok(_)));
            if is_late && (fetched || listed) {
                let alone = asked.as_millis();
                return Err(format!(
                    "a leader still serves reads {alone} ms after it was isolated"
                )
                .into());
            }
        }
        fixture.testbed.links.open_all();
        fixture.serves().await?;
    }
    Ok(())
}

/// Returns the first node that reports itself as the leader of a later epoch.
async fn elected(fixture: &Fixture, old: u64, epoch: u64) -> Outcome<u64> {
    let others = fixture.others(old);
    let nodes = fixture.testbed.cluster.nodes.iter().filter(|node| others.contains(&node.id));
    let wires: Vec<_> = nodes.map(|node| (node.id, node.wire())).collect();
    let deadline = Instant::now() + crate::processes::DEADLINE;
    while Instant::now() < deadline {
        for (id, wire) in &wires {
            let topic = wire.clone().describe_topic(ASIDE).await?;
            let partition = topic.partitions.first().ok_or("a topic without partitions")?;
            if partition.leader == *id && partition.leader_epoch > epoch {
                return Ok(*id);
            }
        }
    }
    Err("no leader was elected".into())
}

/// Sends requests to a disconnected leader. Its responses must include all acknowledged records,
/// and it must not acknowledge new ones.
async fn ask(mut wire: Wire, stored: u64) -> Outcome {
    let end = Instant::now() + ASKED;
    while Instant::now() < end {
        // A stream would wait for the record instead of reporting a low high watermark.
        let fetched = tokio::time::timeout(FETCH_PATIENCE, wire.fetch(ASIDE, 0, stored)).await;
        match fetched.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(Ok(answer)) if answer.high_watermark <= stored => {
                let known = answer.high_watermark;
                return Err(format!(
                    "a leader reports high watermark {known}, but {stored} was acknowledged"
                )
                .into());
            }
            Ok(Ok(_) | Err(_)) | Err(_) => {}
        }
        let alone = v1::ProduceRequest { timeout_ms: ALONE_MS, ..plain("alone") };
        if let Ok(Ok(ack)) = wire.send(alone).await {
            return Err(format!("a leader acknowledged without a majority: {ack:?}").into());
        }
    }
    Ok(())
}
