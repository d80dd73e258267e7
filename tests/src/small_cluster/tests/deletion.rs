//! A partition's leader has settings that were withdrawn, and must not delete by them.

use std::io::{Read as _, Seek as _};

use duramen_client::ReceiveOptions;
use duramen_env::Disk as _;
use tokio::time::{sleep, timeout};

use super::*;

/// Time for the leader to learn the time, and for some ticks of retention and compaction.
const TICKS: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(50);
const RESERVE_BYTES: u64 = 256 << 10;

type Pairs = &'static [(&'static str, &'static str)];

/// Settings that delete records, and a change that keeps them.
#[derive(Clone, Copy)]
struct Change {
    deleting: Pairs,
    keeping: Pairs,
    /// The number of different keys.
    keys: usize,
}

const SIZE: Change = Change {
    deleting: &[("retention.bytes", "64KiB")],
    keeping: &[("retention.bytes", "-1")],
    keys: 1,
};
const AGE: Change =
    Change { deleting: &[("retention.ms", "1s")], keeping: &[("retention.ms", "7d")], keys: 1 };
const TO_COMPACT: Change = Change {
    deleting: &[("cleanup.policy", "delete"), ("retention.ms", "1s")],
    keeping: &[("cleanup.policy", "compact")],
    keys: usize::MAX,
};
const TO_DELETE: Change = Change {
    deleting: &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1")],
    keeping: &[("cleanup.policy", "delete")],
    keys: 1,
};

/// Nodes that the simulation starts (`true`) or kills after its current step.
type Switches = Rc<RefCell<Vec<(u64, bool)>>>;

/// A cluster in which the partition and the metadata have different leaders.
struct Scene {
    env: Env,
    client: Client,
    producer: Producer,
    machines: Machines,
    switches: Switches,
    replicas: Vec<u64>,
    controller: u64,
}

fn play(replicas: u32, script: impl AsyncFnOnce(Scene) + 'static) {
    let (mut sim, machines) =
        build(2, Duration::from_millis(5), Duration::from_secs(60), RESERVE_BYTES);
    let switches = Switches::default();
    let scene = Box::pin(Scene::new(replicas, machines.clone(), Rc::clone(&switches)));
    sim.client("client", async move {
        Box::pin(script(scene.await)).await;
        Ok(())
    });
    while !sim.step().unwrap() {
        for (node, is_on) in switches.take() {
            if is_on {
                sim.bounce(name(node));
            } else {
                sim.crash(name(node));
                machines[&node].disk.kill();
            }
        }
    }
}

impl Scene {
    async fn new(count: u32, machines: Machines, switches: Switches) -> Self {
        let (env, client) = set_up_replicas(1, count).await.unwrap();
        let admin = client.admin();
        admin.set_balance_paused(true).await.unwrap();
        let controller = admin.describe_cluster().await.unwrap().controller.unwrap().get();
        let held = replicas(&env).await;
        if held[0] == controller {
            let spare = (1..=NODES).find(|node| !held.contains(node)).unwrap();
            move_replica(&client, controller, spare).await;
        }
        // The allocation of the producer's id must not be the last change of the metadata.
        let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
        producer.send_now(ProducerRecord::new("first").key("first")).await.unwrap();
        let replicas = replicas(&env).await;
        Self { env, client, producer, machines, switches, replicas, controller }
    }

    fn leader(&self) -> u64 {
        self.replicas[0]
    }

    /// Changes the topic at the leader of the metadata.
    async fn alter(&self, settings: Pairs) {
        let address = format!("{}:7650", name(self.controller));
        let set = settings.iter().map(|(key, it)| ((*key).to_owned(), (*it).to_owned())).collect();
        let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), set, ..Default::default() };
        let mut admin = AdminServiceClient::new(Channel::new(&self.env, &address));
        admin.alter_topic(request).await.unwrap();
        // The other nodes learn that the change is committed.
        sleep(4 * POLL).await;
    }

    /// Fills more than two segments.
    async fn fill(&self, keys: usize) -> Records {
        let mut acknowledged = Records::new();
        for number in 0..15 {
            let value = format!("{number:012000}");
            let record = ProducerRecord::new(value.clone()).key((number % keys).to_string());
            acknowledged.insert(self.producer.send_now(record).await.unwrap().offset.get(), value);
        }
        acknowledged
    }

    async fn metadata_index(&self, node: u64) -> u64 {
        loop {
            if let Some((index, _)) = partitions_on(&self.env, node).await {
                return index;
            }
            sleep(POLL).await;
        }
    }

    async fn switch(&self, nodes: &[u64], is_on: bool) {
        self.switches.borrow_mut().extend(nodes.iter().map(|node| (*node, is_on)));
        sleep(POLL).await;
    }

    /// Separates the two leaders. Both still reach a majority, so they stay and know the time.
    fn cut_off(&self) {
        turmoil::hold(name(self.leader()), name(self.controller));
    }

    fn reconnect(&self) {
        turmoil::release(name(self.leader()), name(self.controller));
    }

    /// Kills the partition's leader. It returns without the last change of the metadata.
    async fn crash_leader(&self) {
        let known = self.metadata_index(self.leader()).await;
        self.switch(&[self.leader()], false).await;
        self.cut_off();
        self.switch(&[self.leader()], true).await;
        assert_eq!(self.metadata_index(self.leader()).await, known - 1);
    }

    async fn count_lost(&self, acknowledged: &Records) -> usize {
        let read = read_all(&self.client).await.unwrap();
        acknowledged.iter().filter(|(offset, value)| read.get(offset) != Some(value)).count()
    }

    /// Checks that no record is lost, and that the same settings delete records once they are current.
    async fn check(&self, change: Change, acknowledged: &Records) {
        let newest = self.metadata_index(self.controller).await;
        while self.metadata_index(self.leader()).await < newest {
            sleep(POLL).await;
        }
        sleep(TICKS / 2).await;
        assert_eq!(self.count_lost(acknowledged).await, 0);
        self.alter(change.deleting).await;
        while self.count_lost(acknowledged).await == 0 {
            sleep(10 * POLL).await;
        }
    }
}

/// With a second replica, the leader would step aside.
fn with_cut_off_leader(change: Change) {
    play(1, async move |scene| {
        scene.alter(change.deleting).await;
        scene.cut_off();
        scene.alter(change.keeping).await;
        let acknowledged = scene.fill(change.keys).await;
        sleep(TICKS).await;
        scene.reconnect();
        scene.check(change, &acknowledged).await;
    });
}

fn with_crashed_leader(change: Change) {
    play(1, async move |scene| {
        scene.alter(change.deleting).await;
        scene.alter(change.keeping).await;
        let acknowledged = scene.fill(change.keys).await;
        scene.crash_leader().await;
        sleep(TICKS).await;
        scene.reconnect();
        scene.check(change, &acknowledged).await;
    });
}

#[test]
fn cut_off_leader_keeps_records_after_retention_was_raised() {
    with_cut_off_leader(SIZE);
}

#[test]
fn cut_off_leader_keeps_records_after_a_change_to_compact() {
    with_cut_off_leader(TO_COMPACT);
}

#[test]
fn cut_off_leader_keeps_records_after_a_change_to_delete() {
    with_cut_off_leader(TO_DELETE);
}

#[test]
fn crashed_leader_keeps_records_after_retention_was_raised() {
    with_crashed_leader(AGE);
}

#[test]
fn crashed_leader_keeps_records_after_a_change_to_compact() {
    with_crashed_leader(TO_COMPACT);
}

#[test]
fn crashed_leader_keeps_records_after_a_change_to_delete() {
    with_crashed_leader(TO_DELETE);
}

#[test]
fn partition_that_starts_before_the_metadata_keeps_its_records() {
    play(3, async |scene| {
        scene.alter(SIZE.deleting).await;
        scene.alter(SIZE.keeping).await;
        let acknowledged = scene.fill(1).await;
        // The leader of the metadata would return with all changes.
        let early = scene.replicas.iter().copied().filter(|node| *node != scene.controller);
        let early: Vec<_> = early.take(2).collect();
        let late: Vec<_> = (1..=NODES).filter(|node| !early.contains(node)).collect();
        let known = scene.metadata_index(early[0]).await;
        scene.switch(&[&early[..], &late[..]].concat(), false).await;
        scene.switch(&early, true).await;
        sleep(TICKS).await;
        assert_eq!(scene.metadata_index(early[0]).await, known - 1);
        scene.switch(&late, true).await;
        while scene.metadata_index(early[0]).await < known {
            sleep(POLL).await;
        }
        scene.check(SIZE, &acknowledged).await;
    });
}

#[test]
fn cut_off_follower_with_an_exhausted_disk_keeps_its_segments() {
    play(3, async |scene| {
        let follower = *scene.replicas[1..].iter().find(|it| **it != scene.controller).unwrap();
        let (disk, dir) = (&scene.machines[&follower].disk, PathBuf::from(DATA).join("partitions"));
        let dir = dir.join(&disk.list(&dir).unwrap()[0].name);
        let segments =
            || disk.list(&dir).unwrap().iter().filter(|it| it.name.ends_with(".log")).count();
        scene.alter(SIZE.deleting).await;
        turmoil::hold(name(follower), name(scene.controller));
        scene.alter(SIZE.keeping).await;
        scene.fill(1).await;
        sleep(4 * POLL).await;
        let stored = segments();
        crate::full_disks::limit(disk, RESERVE_BYTES / 4);
        sleep(TICKS).await;
        assert_eq!(segments(), stored);
        turmoil::release(name(follower), name(scene.controller));
        scene.alter(SIZE.deleting).await;
        while segments() == stored {
            sleep(POLL).await;
        }
    });
}

#[test]
fn crashed_leader_keeps_messages_after_their_time_to_live_was_raised() {
    play(1, async |scene| {
        let queue = scene.client.queue("jobs");
        queue.create(QueueChange::default().topic(TOPIC).set("ttl", "1s")).await.unwrap();
        queue.alter(QueueChange::default().unset("ttl")).await.unwrap();
        let mut open = scene.fill(1).await;
        scene.crash_leader().await;
        sleep(TICKS / 2).await;
        let early = timeout(TICKS / 2, queue.receive(ReceiveOptions::default())).await;
        assert!(!matches!(early, Ok(Ok(messages)) if !messages.is_empty()));
        scene.reconnect();
        while !open.is_empty() {
            for message in queue.receive(ReceiveOptions::default()).await.unwrap() {
                open.remove(&message.offset.get());
                queue.settle(vec![message.done()]).await.unwrap();
            }
        }
    });
}

/// The cut-off leader does not have the ledger that holds the old segments.
#[test]
fn trim_that_a_deposed_leader_began_skips_no_messages_in_its_next_term() {
    play(3, async |scene| {
        let (admin, leader) = (scene.client.admin(), scene.leader());
        let spare = (1..=NODES).find(|node| !scene.replicas.contains(node)).unwrap();
        if spare != scene.controller {
            move_replica(&scene.client, scene.controller, spare).await;
        }
        let followers = || (1..=NODES).filter(|node| ![leader, scene.controller].contains(node));
        scene.fill(1).await;
        followers().for_each(|node| turmoil::hold(name(leader), name(node)));
        let queue = scene.client.queue("jobs");
        queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
        scene.alter(SIZE.deleting).await;
        sleep(TICKS).await;
        followers().for_each(|node| turmoil::release(name(leader), name(node)));
        sleep(TICKS).await;
        admin.move_leader(TOPIC, PARTITION, NodeId::new(leader)).await.unwrap();
        let received = timeout(TICKS, queue.receive(ReceiveOptions::default())).await;
        let first = received.unwrap().unwrap().first().map(|it| it.record.offset.get());
        assert_eq!(first, Some(0));
    });
}

#[test]
fn metadata_is_not_read_while_no_deletion_is_due() {
    play(3, async |scene| {
        scene.alter(&[("cleanup.policy", "compact,delete")]).await;
        let index = scene.metadata_index(scene.controller).await;
        sleep(TICKS).await;
        assert_eq!(scene.metadata_index(scene.controller).await, index);
    });
}

#[test]
fn trim_that_keeps_failing_is_logged_once_with_its_cause() {
    let file = Arc::new(tempfile::tempfile().unwrap());
    let format = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false);
    // With only one subscriber, the threads of other tests could disable an event for all.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _logging = tracing::subscriber::set_default(format.with_writer(Arc::clone(&file)).finish());
    play(1, async |scene| {
        scene.alter(SIZE.deleting).await;
        scene.cut_off();
        let acknowledged = scene.fill(1).await;
        sleep(2 * duramen_broker::limits::METADATA_WAIT + TICKS).await;
        scene.reconnect();
        while scene.count_lost(&acknowledged).await == 0 {
            sleep(10 * POLL).await;
        }
    });
    let (mut file, mut log) = (&*file, String::new());
    file.rewind().unwrap();
    file.read_to_string(&mut log).unwrap();
    let warnings: Vec<_> = log.lines().filter(|it| it.contains("retention is postponed")).collect();
    assert!(
        matches!(warnings[..], [one] if one.contains("could not confirm the settings")),
        "{log}"
    );
}
