//! Nodes change between this version and the previous one until the upgrade is finalized.

use super::*;

const OLD: FeatureLevel = FeatureLevel::THREE;
const NEW: FeatureLevel = FeatureLevel::FOUR;

/// Restarts nodes with other versions, and produces records in between.
struct Operator {
    client: Client,
    producer: Producer,
    acknowledged: Records,
    /// The restart that the simulation makes after its current step.
    restart: Rc<Cell<Option<(u64, FeatureLevel)>>>,
}

impl Operator {
    async fn install(&mut self, nodes: &[u64], level: FeatureLevel) {
        for &node in nodes {
            self.restart.set(Some((node, level)));
            loop {
                produce(&self.producer, &mut self.acknowledged).await.unwrap();
                let all = self.client.admin().describe_cluster().await.unwrap().nodes;
                let runs =
                    all.iter().any(|it| it.id.get() == node && it.level == Some(level.get()));
                if runs && all.iter().all(|it| it.alive) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn scenario(machines: Machines, restart: Rc<Cell<Option<(u64, FeatureLevel)>>>) {
    let (env, client) = set_up(1).await.unwrap();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    let admin = client.admin();
    let mut operator = Operator { client, producer, acknowledged: Records::new(), restart };
    operator.install(&[3, 1, 4, 2], NEW).await;
    let follower = NodeId::new(replicas(&env).await[1]);
    let error = admin.move_leader(TOPIC, PARTITION, follower).await.unwrap_err();
    assert!(error.to_string().contains("needs feature level 4"), "{error}");
    admin.add_partitions(TOPIC, 2).await.unwrap();

    operator.install(&[2, 3], OLD).await;
    let error = admin.finalize_cluster().await.unwrap_err();
    assert!(error.to_string().contains("finalize again"), "{error}");
    assert_eq!(read_all(&operator.client).await.unwrap(), operator.acknowledged);

    operator.install(&[3, 2], NEW).await;
    assert_eq!(admin.finalize_cluster().await.unwrap().level, NEW.get());
    admin.move_leader(TOPIC, PARTITION, follower).await.unwrap();
    let compact = [("cleanup.policy".to_owned(), "compact".to_owned())];
    let error = admin.alter_topic(TOPIC, compact.into(), Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("needs feature level 5"), "{error}");
    assert_eq!(replicas(&env).await[0], follower.get());

    machines[&4].may_stop.set(true);
    operator.restart.set(Some((4, OLD)));
    let failure = loop {
        match machines[&4].failure.take() {
            Some(failure) => break failure,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert!(failure.contains("feature level 4 and this node supports 3"), "{failure}");
    operator.install(&[4], NEW).await;
    assert_eq!(read_all(&operator.client).await.unwrap(), operator.acknowledged);
}

#[test]
fn nodes_are_upgraded_and_downgraded_until_the_cluster_is_finalized() {
    let (mut sim, machines) = build(1, Duration::from_millis(2), Duration::from_secs(120), 0);
    machines.values().for_each(|machine| machine.level.set(OLD));
    let restart = Rc::default();
    let scenario = Box::pin(scenario(machines.clone(), Rc::clone(&restart)));
    sim.client("client", async {
        scenario.await;
        Ok(())
    });
    while !sim.step().unwrap() {
        if let Some((node, level)) = restart.take() {
            machines[&node].level.set(level);
            sim.crash(name(node));
            machines[&node].disk.kill();
            sim.bounce(name(node));
        }
    }
}
