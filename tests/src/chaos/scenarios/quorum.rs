//! Scenarios about majorities: they must include all acknowledged records, or must not form.

use std::time::Duration;

use duramen_client::NewTopic;
use duramen_proto::v1;

use super::fixture::{ASIDE, Fixture};
use crate::processes::Outcome;

/// Timeout of a produce request that the leader must not acknowledge.
const ALONE_MS: u32 = 1_500;

/// How long a node is paused while records are written.
const STALE: Duration = Duration::from_secs(1);

/// Pauses one node, kills another one, and pauses the third. Then resumes the first and restarts
/// the second, and finally resumes the third.
pub(super) async fn stale_and_restarted(fixture: &mut Fixture) -> Outcome {
    for turn in 0..fixture.turns {
        let ids = fixture.testbed.ids();
        let place = |step: usize| ids.get((turn + step) % ids.len()).copied().unwrap_or(1);
        let (stale, restarted, rest) = (place(0), place(1), place(2));
        fixture.testbed.freeze(&[stale].into())?;
        fixture.serves().await?;
        // Continue writing for a while, so that the paused node misses more than the records in
        // flight.
        tokio::time::sleep(STALE).await;
        fixture.serves().await?;
        fixture.testbed.kill(&[restarted].into()).await?;
        fixture.testbed.freeze(&[rest].into())?;
        fixture.testbed.thaw(&[stale].into())?;
        fixture.testbed.start_nodes(&[restarted].into())?;
        fixture.serves().await?;
        fixture.testbed.thaw(&[rest].into())?;
        fixture.serves().await?;
        fixture.testbed.cluster.wait_ready().await?;
    }
    Ok(())
}

/// Repeatedly kills all nodes at the same time.
pub(super) async fn all_at_once(fixture: &mut Fixture) -> Outcome {
    for _ in 0..2 * fixture.turns {
        fixture.kill_and_start_all().await?;
        fixture.serves().await?;
    }
    Ok(())
}

/// Kills the leader's followers, so that it is the last replica. Then kills the leader and starts
/// the followers.
pub(super) async fn last_replica(fixture: &mut Fixture) -> Outcome {
    fixture.create_aside(NewTopic::new(ASIDE)).await?;
    let (last, _) = fixture.leader(ASIDE).await?;
    let mut wire = fixture.testbed.cluster.node(last).wire();
    let kept = fixture.produce(&plain("kept")).await?.base_offset;
    let followers = fixture.others(last).into_iter().collect();
    fixture.testbed.kill(&followers).await?;
    let alone = v1::ProduceRequest { timeout_ms: ALONE_MS, ..plain("alone") };
    if let Ok(Ok(ack)) = wire.send(alone).await {
        return Err(format!("a leader acknowledged without a majority: {ack:?}").into());
    }
    fixture.testbed.kill(&[last].into()).await?;
    fixture.testbed.start_nodes(&followers)?;
    let next = fixture.produce(&plain("next")).await?.base_offset;
    if next != kept + 1 {
        return Err(format!(
            "the offset after {kept} is {next}, although there are no other records"
        )
        .into());
    }
    fixture.testbed.start_nodes(&[last].into())?;
    fixture.testbed.cluster.wait_ready().await?;
    fixture.serves().await?;
    fixture.testbed.cluster.wait_in_sync(ASIDE, 3).await?;
    let values: Vec<_> =
        fixture.read_aside().await?.into_iter().filter_map(|record| record.value).collect();
    if values != ["kept", "next"] {
        return Err(format!("the topic contains {values:?}").into());
    }
    Ok(())
}

/// Creates a produce request with one record and no producer id.
pub(super) fn plain(value: &str) -> v1::ProduceRequest {
    let value = Some(bytes::Bytes::copy_from_slice(value.as_bytes()));
    let record = v1::Record { value, ..v1::Record::default() };
    let records = v1::RecordList::new(vec![record]);
    v1::ProduceRequest {
        topic: ASIDE.to_owned(),
        timeout_ms: 5_000,
        payload: Some(v1::produce_request::Payload::Records(records)),
        ..v1::ProduceRequest::default()
    }
}
