//! The faults of the store in a mixed run with a tier, and the final check of its bucket.

use std::time::Duration;

use duramen_env::store::StoreFaults;
use futures::future::join;

use super::history::{ANSWERS, EVENTS, JOBS, ORDERS, Reading, Source, Topic};
use super::operator::Operator;
use super::stage::{Failure, pause};

const TIERED: [Topic; 4] = [ANSWERS, EVENTS, JOBS, ORDERS];

impl Operator<'_> {
    pub(super) fn is_tiered(&self, topic: Topic) -> bool {
        self.stage.world.has_tier() && TIERED.contains(&topic)
    }

    pub(super) fn disturb_store(&self) {
        let rng = self.stage.rng(50);
        self.stage.world.store.set_faults(StoreFaults {
            delay: Duration::from_millis(rng.of(0..=10)),
            jitter: Duration::from_millis(rng.of(1..=40)),
            hang: Duration::from_millis(rng.of(500..=4_500)),
            percent: rng.of(1..=4),
        });
    }

    /// Lets the queue's backlog leave the disks. Then the store is down for longer than the local
    /// retention, while the worker and consumers want old records.
    pub(super) async fn outage(&self) -> Result<(), Failure> {
        let (stage, store) = (self.stage, &self.stage.world.store);
        stage.is_queue_paused.set(true);
        pause(&self.rng, 5_000..=6_000).await;
        store.set_down(true);
        stage.count("store_outages");
        stage.is_queue_paused.set(false);
        let repair = async {
            pause(&self.rng, 5_000..=6_000).await;
            store.set_down(false);
        };
        join(Box::pin(self.survey(Source::Running, &[ANSWERS, EVENTS, JOBS])), repair).await.0
    }

    /// Checks that old records come from the store, and that it has all listed objects.
    pub(super) async fn check_tier(&self) -> Result<(), Failure> {
        let (stage, world) = (self.stage, &self.stage.world);
        let views = world.probe.ask(&[self.partition(ANSWERS)]).await;
        let mut replicas = views.iter().flat_map(|view| view.replicas.values());
        if !replicas.any(|it| it.log_start_offset < it.local_start_offset) {
            return Err(format!("no record of {ANSWERS} is only in the tier"));
        }
        let gets = world.store.counts().gets;
        self.survey(Source::Finished, &[ANSWERS]).await?;
        if world.store.counts().gets == gets {
            return Err(format!("{ANSWERS} was read without the store"));
        }
        stage.count("cold_replays");
        self.compare_answers()?;
        let ids = TIERED.map(|topic| self.partition(topic));
        let audit = async || {
            for topic in TIERED {
                self.end(topic).await?;
            }
            world.probe.audit(&world.store, &ids).await
        };
        // Expired objects wait for their delay, and uncommitted ones for a later upload.
        for key in stage.retry("the bucket is not sound", audit).await? {
            if !ids.iter().any(|id| key.contains(&id.topic.to_string())) {
                return Err(format!("{key} belongs to no tiered topic"));
            }
            stage.count("objects_unlisted");
        }
        Ok(())
    }

    /// No answer is ever removed, so each reading must be the beginning of the last one.
    fn compare_answers(&self) -> Result<(), Failure> {
        let history = self.stage.history.borrow();
        let all = history.surveys.iter().flat_map(|survey| &survey.readings);
        let readings: Vec<&Reading> = all.filter(|it| it.topic == ANSWERS).collect();
        let Some((last, earlier)) = readings.split_last() else { return Ok(()) };
        for reading in earlier {
            let due = last.records.iter().filter(|it| it.offset < reading.end);
            let read = reading.records.iter().map(|it| (it.offset, it.id));
            if !read.eq(due.map(|it| (it.offset, it.id))) {
                return Err(format!("{ANSWERS} had other records during {:?}", reading.during));
            }
        }
        Ok(())
    }
}
