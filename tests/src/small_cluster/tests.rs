//! Short scenarios on the simulated cluster.

use duramen_client::{GroupOptions, GroupSubscription, ProducerOptions};

use super::*;

/// Joins a group and reads one record without committing it.
async fn read_one(client: &Client) -> Result<(), SimError> {
    let (topics, options) =
        (GroupSubscription::topics([TOPIC]), GroupOptions::default().manual_commits());
    let mut consumer = client.group_consumer("readers", topics, options).await?;
    consumer.next().await.ok_or("the consumer has ended")??;
    Ok(consumer.close().await?)
}

fn set_peer_latency(sim: &Sim<'_>, latency: Duration) {
    for node in 1..=NODES {
        for peer in 1..node {
            sim.set_link_latency(name(node), name(peer), latency);
        }
    }
}

/// Slow links let the coordinator's lease expire without an election. The join is committed, but
/// Raft rejects the assignment that follows it.
#[test]
fn member_gets_its_partitions_after_the_coordinators_lease_has_lapsed() {
    let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(20), 0);
    let is_joining = Rc::new(Cell::new(false));
    let joining = Rc::clone(&is_joining);
    let scenario = async move {
        let (_, client) = set_up(1).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        produce(&producer, &mut Records::new()).await?;
        read_one(&client).await?;
        joining.set(true);
        read_one(&client).await
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    while !is_joining.get() {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(300));
    for _ in 0..1_500 {
        sim.step().unwrap();
    }
    set_peer_latency(&sim, Duration::from_millis(1));
    sim.run().unwrap();
}
