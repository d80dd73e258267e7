//! The faults of a mixed run. Each scene aims a fault at a change, heals the cluster, and reads the
//! affected topics before later settings could excuse a loss.

use std::time::Duration;

use duramen_client::{NodeId, ReplicaMove};
use duramen_env::CrashMode;
use futures::future::join;
use tokio::time::timeout;

use super::history::{BALANCES, DRAFTS, EVENTS, JOBS, Settings, Source, TOPICS, Topic};
use super::machines::Action;
use super::operator::Operator;
use super::stage::{Failure, PARTITION, pause};
use crate::simulation::fault::FaultKind;

/// How long a fault waits for its step of a move. An earlier fault may have delayed the step.
const AIM_WITHIN: Duration = Duration::from_secs(3);

/// How long an isolation waits for a change of settings.
const CHANGE_WITHIN: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
enum Scene {
    /// Settings are withdrawn, and then all nodes lose their power.
    Blackout,
    /// Settings are withdrawn while a partition's majority cannot reach that of the metadata.
    Isolation,
    /// A replica of a topic moves, and a fault interrupts one of the steps.
    Move(Topic),
    /// A node loses its disk, so that its replicas are replaced.
    Wipe,
    /// Settings change and records are deleted while nodes restart.
    Churn,
    /// The store is down while old records are read.
    Outage,
}

/// Plays the scenes of a seed.
pub(super) async fn play(operator: &Operator<'_>) -> Result<(), Failure> {
    let rng = &operator.rng;
    let mut scenes = vec![
        Scene::Blackout,
        Scene::Move(DRAFTS),
        Scene::Move(DRAFTS),
        Scene::Move(rng.pick(&[BALANCES, EVENTS, JOBS])),
        Scene::Churn,
        if rng.percent(60) { Scene::Isolation } else { Scene::Wipe },
    ];
    if operator.stage.world.has_tier() {
        scenes.push(Scene::Outage);
    }
    rng.shuffle(&mut scenes);
    for scene in scenes {
        pause(rng, 500..=1_500).await;
        operator.stage.world.note(format_args!("scene {scene:?}"));
        match scene {
            Scene::Blackout => Box::pin(operator.blackout()).await?,
            Scene::Isolation => Box::pin(operator.isolation()).await?,
            Scene::Move(topic) => Box::pin(operator.interrupted_move(topic)).await?,
            Scene::Wipe => Box::pin(operator.wipe()).await?,
            Scene::Outage => Box::pin(operator.outage()).await?,
            Scene::Churn => Box::pin(operator.churn()).await?,
        }
    }
    Ok(())
}

impl Operator<'_> {
    async fn blackout(&self) -> Result<(), Failure> {
        let (stage, rng) = (self.stage, &self.rng);
        let (topic, lenient) = self.restrict().await?;
        let early = self.majority(topic).await?;
        // A node forgets that its last metadata entry was committed, so no other one may follow.
        stage.is_metadata_quiet.set(true);
        pause(rng, 300..=1_500).await;
        self.change(topic, lenient).await?;
        pause(rng, 2_000..=3_000).await;
        // A disk that loses unsynced data forgets more, often the earlier change as well.
        let mode = if rng.percent(70) { Some(CrashMode::KeepAll) } else { self.draw_mode() };
        stage.act(Action::Stop(self.nodes_except(&[]), mode));
        pause(rng, 100..=1_000).await;
        stage.act(Action::Start(early.clone()));
        pause(rng, 3_000..=4_500).await;
        for node in self.nodes_except(&early) {
            pause(rng, 0..=700).await;
            stage.act(Action::Start(vec![node]));
        }
        stage.is_metadata_quiet.set(false);
        self.survey(Source::Running, &[BALANCES, EVENTS, JOBS]).await
    }

    async fn isolation(&self) -> Result<(), Failure> {
        let (topic, lenient) = self.restrict().await?;
        self.stage.act(Action::Isolate(self.majority(topic).await?));
        // The first requests may go to isolated nodes.
        let changed = timeout(CHANGE_WITHIN, Box::pin(self.change(topic, lenient))).await;
        if changed.is_ok() {
            self.stage.count("changes_during_isolation");
            pause(&self.rng, 3_000..=4_500).await;
        }
        self.stage.act(Action::Repair);
        if changed.is_err() {
            self.change(topic, lenient).await?;
        }
        self.survey(Source::Running, &[topic]).await
    }

    /// Gives a topic settings that remove records. Returns it, with settings that remove fewer.
    async fn restrict(&self) -> Result<(Topic, Settings), Failure> {
        let rng = &self.rng;
        let topic = rng.pick(&[BALANCES, EVENTS]);
        let by_size = Settings { retention_bytes: Some(rng.of(1..=4_000)), ..Settings::KEEP };
        let by_time = Settings { retention: Some(Duration::from_secs(1)), ..Settings::KEEP };
        let strict = rng.pick(&[by_size, by_size, by_size, by_time, Settings::COMPACT]);
        self.change(topic, strict).await?;
        // With the policy `compact`, the limits remain but have no effect.
        let compacts = strict != Settings::COMPACT && rng.percent(15);
        Ok((
            topic,
            if compacts { Settings { policy: "compact", ..strict } } else { Settings::KEEP },
        ))
    }

    /// Returns two of the three nodes of a topic. They are no majority of the metadata.
    async fn majority(&self, topic: Topic) -> Result<Vec<u64>, Failure> {
        let mut nodes = self.replicas(topic).await?;
        self.rng.shuffle(&mut nodes);
        nodes.truncate(2);
        Ok(nodes)
    }

    async fn interrupted_move(&self, topic: Topic) -> Result<(), Failure> {
        let (stage, rng) = (self.stage, &self.rng);
        // Without other entries, the length of the new replica's log tells the step of the move.
        stage.paused.set(Some(topic).filter(|topic| *topic == DRAFTS));
        self.end(topic).await?;
        let replicas = self.replicas(topic).await?;
        let (from, to) = (rng.pick(&replicas), rng.pick(&self.nodes_except(&replicas)));
        let request = ReplicaMove {
            topic: topic.to_owned(),
            partition: PARTITION,
            from: NodeId::new(from),
            to: NodeId::new(to),
        };
        let start = async || self.client.admin().move_replica(&request).await;
        let interrupt = Box::pin(self.interrupt(topic, from, to));
        join(stage.retry("no move starts", start), interrupt).await.0?;
        stage.world.tally.borrow_mut().count(FaultKind::Move, false);
        stage.paused.set(None);
        self.end(topic).await?;
        let finish = async || match self.replicas(topic).await? {
            nodes if nodes.contains(&to) && !nodes.contains(&from) => Ok(()),
            nodes => Err(format!("its replicas are on {nodes:?}")),
        };
        stage.retry(format!("the move of {topic} does not finish"), finish).await?;
        self.survey(Source::Running, &[topic]).await
    }

    /// Waits for a random step of a move, and then cuts a link or restarts nodes.
    async fn interrupt(&self, topic: Topic, from: u64, to: u64) {
        let (stage, rng, group) = (self.stage, &self.rng, self.group(topic));
        let replica = |node| {
            let replicas = stage.world.witness.borrow().replicas(&group);
            replicas.get(&NodeId::new(node)).map(|(id, end)| (*id, end.get()))
        };
        let (earlier, old_end) = (replica(to).map(|it| it.0), replica(from).map_or(0, |it| it.1));
        // The entries of a move add the learner, join both sets of voters, and leave the old one.
        let (step, end) = rng.pick(&[
            ("moves_cut_when_created", 0),
            ("moves_cut_as_learner", old_end + 1),
            ("moves_cut_when_joint", old_end + 2),
            ("moves_cut_when_joint", old_end + 2),
            ("moves_cut_when_joint", old_end + 2),
            ("moves_cut_as_voter", old_end + 3),
        ]);
        let is_reached = || replica(to).is_some_and(|new| Some(new.0) != earlier && new.1 >= end);
        if timeout(AIM_WITHIN, stage.until(step, is_reached)).await.is_ok() {
            stage.count(step);
        }
        // The old replica continues for a moment, while its messages or their answers are lost.
        if rng.percent(80) {
            let (a, b) = if rng.percent(75) { (from, to) } else { (to, from) };
            stage.act(Action::CutOneWay(a, b));
        }
        pause(rng, 0..=250).await;
        let victims = match rng.of(0..=9) {
            0..=4 => vec![from],
            5 | 6 => vec![to],
            7 | 8 => vec![from, to],
            _ => self.nodes_except(&[]),
        };
        self.restart(victims).await;
        stage.act(Action::Repair);
    }

    async fn wipe(&self) -> Result<(), Failure> {
        let stage = self.stage;
        // The loss of an only replica would lose records.
        let node = self.rng.pick(&self.nodes_except(&self.replicas(DRAFTS).await?));
        let replica = |topic| {
            let replicas = stage.world.witness.borrow().replicas(&self.group(topic));
            replicas.get(&NodeId::new(node)).map(|(id, _)| *id)
        };
        let mut lost = Vec::new();
        for topic in TOPICS {
            if self.replicas(topic).await?.contains(&node) {
                lost.push((topic, replica(topic)));
            }
        }
        stage.act(Action::Stop(vec![node], Some(CrashMode::KeepNone)));
        stage.act(Action::Wipe(node));
        pause(&self.rng, 100..=1_500).await;
        stage.act(Action::Start(vec![node]));
        for (topic, old) in lost {
            stage.until(format!("{topic} gets no new replica"), || replica(topic) != old).await?;
            self.replicas(topic).await?;
            stage.count("replicas_replaced");
            self.survey(Source::Running, &[topic]).await?;
        }
        Ok(())
    }

    async fn churn(&self) -> Result<(), Failure> {
        let rng = &self.rng;
        for _ in 0..2 {
            let topic = rng.pick(&[BALANCES, EVENTS, EVENTS, JOBS]);
            let before = self.end(EVENTS).await?.saturating_sub(rng.of(0..=20));
            let requests = join(
                self.try_change(topic, self.draw_settings(topic)),
                self.stage.delete_records(&self.client, EVENTS, before),
            );
            let fault = async {
                pause(rng, 0..=40).await;
                let mut victims = self.nodes_except(&[]);
                rng.shuffle(&mut victims);
                victims.truncate(rng.pick(&[1, 1, 3]));
                self.restart(victims).await;
            };
            // The operator gives up on some requests, so that their outcome is unknown.
            let patience = Duration::from_millis(rng.pick(&[20, 5_000]));
            if join(timeout(patience, Box::pin(requests)), fault).await.0.is_err() {
                self.stage.count("requests_abandoned");
            }
            pause(rng, 500..=2_000).await;
            self.survey(Source::Running, &[topic]).await?;
        }
        Ok(())
    }

    fn draw_settings(&self, topic: Topic) -> Settings {
        let rng = &self.rng;
        Settings {
            policy: rng.pick(&["delete", "compact", "compact,delete"]),
            retention: rng.percent(40).then(|| Duration::from_millis(rng.of(2_000..=15_000))),
            // The checker does not know the size of a queue's entries.
            retention_bytes: (topic != JOBS && rng.percent(40)).then(|| rng.of(10_000..=60_000)),
        }
    }

    async fn restart(&self, nodes: Vec<u64>) {
        self.stage.act(Action::Stop(nodes.clone(), self.draw_mode()));
        pause(&self.rng, 50..=1_000).await;
        self.stage.act(Action::Start(nodes));
    }

    /// Returns the mode of a power cut, or `None` for a kill.
    fn draw_mode(&self) -> Option<CrashMode> {
        self.rng.percent(60).then(|| self.rng.pick(&CrashMode::ALL))
    }

    fn nodes_except(&self, nodes: &[u64]) -> Vec<u64> {
        (1..=self.stage.world.plan.nodes).filter(|node| !nodes.contains(node)).collect()
    }
}
