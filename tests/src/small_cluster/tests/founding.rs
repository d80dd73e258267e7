//! A new partition gets a leader, at whatever step it loses the node that founds its group.

use duramen_env::witness::{ReplicaEvent, set_witness};
use duramen_types::ReplicaId;

use super::*;

fn hosts_besides(node: u64) -> impl Iterator<Item = String> {
    (1..=NODES).filter(move |it| *it != node).map(name).chain(["client".to_owned()])
}

/// Cuts off the founder of the next group after this many votes. Returns where its node is noted.
fn cut_founder_after(mut votes: i32) -> Rc<Cell<Option<u64>>> {
    let founder = Rc::new(Cell::new(None));
    let noted = Rc::clone(&founder);
    let mut nodes = BTreeMap::new();
    set_witness(Some(Box::new(move |_: &str, replica: ReplicaId, event| match event {
        ReplicaEvent::Opened { node, .. } => drop(nodes.insert(replica, node.get())),
        ReplicaEvent::Voted { candidate, .. } if nodes.contains_key(&replica) => {
            votes -= 1;
            if votes == 0 {
                let node = nodes[&candidate];
                hosts_besides(node).for_each(|host| turmoil::hold(name(node), host));
                noted.set(Some(node));
            }
        }
        _ => {}
    })));
    founder
}

#[test]
fn new_partition_works_without_its_founder() {
    // Each of the three replicas saves its vote, and then the result of the election.
    for votes in 1..=6 {
        let (mut sim, _machines) = build(1, Duration::from_millis(1), Duration::from_secs(60), 0);
        sim.client("client", async move {
            let (_, client) = Box::pin(set_up(1)).await.unwrap();
            let founder = cut_founder_after(votes);
            client.admin().create_topic(NewTopic::new("new").replication_factor(3)).await?;
            let producer = client.producer("new", ProducerOptions::default()).await?;
            assert_eq!(producer.send_now(ProducerRecord::new("first")).await?.offset.get(), 0);
            assert!(founder.get().is_some(), "no node was cut off");
            Ok(())
        });
        let result = sim.run();
        set_witness(None);
        result.unwrap_or_else(|error| panic!("after {votes} votes: {error}"));
    }
}
