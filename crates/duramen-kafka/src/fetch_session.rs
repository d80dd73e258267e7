//! Fetch sessions (KIP-227). The node remembers the partitions that a client fetches, so that
//! requests and responses list only those that have changed.
//!
//! A session belongs to its connection. A client whose session is not found starts a new one.
//!
//! Once the client has all records of a partition, the partition *rests*: fetches do not read it
//! until it has news.

mod resting;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_env::Boxed;
use duramen_env::panics::lock;
use duramen_metadata::is_topic_name;
use duramen_types::TopicId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::resting::Resting;
use crate::error::code;
use crate::limits;
use crate::messages::*;

/// The first version of `Fetch` that names topics by their ids.
const VERSION_WITH_IDS: i16 = 13;

/// The session of a connection between two fetches.
#[derive(Debug)]
pub(crate) struct SessionSlot {
    /// The partitions that the sessions of the node may still add.
    room: Arc<Semaphore>,
    /// The id of the connection's sessions, which is positive.
    id: i32,
    session: Mutex<Option<Session>>,
}

impl SessionSlot {
    pub(crate) fn new(room: Arc<Semaphore>, connection: u64) -> Self {
        let id = i32::try_from(connection % (1 << 30)).unwrap_or(0) + 1;
        Self { room, id, session: Mutex::default() }
    }

    /// The memory that the next fetch needs for the partitions that its request does not list.
    pub(crate) fn fetch_bytes(&self) -> usize {
        let partitions = lock(&self.session).as_ref().map_or(0, |it| it.partitions.len());
        partitions * limits::FETCH_PARTITION_BYTES
    }

    /// Takes the session that a request opens or continues. Returns `None` if the client wants no
    /// session or cannot get one. An error ends the session.
    pub(crate) fn take(
        &self,
        request: &FetchRequest,
        version: i16,
    ) -> Result<Option<Session>, i16> {
        let has_ids = version >= VERSION_WITH_IDS;
        // With the epochs -1 and 0, a request lists all its partitions, whatever its id is.
        if request.session_id == 0 || request.session_epoch <= 0 {
            drop(lock(&self.session).take());
            return Ok(self.open(request, has_ids));
        }
        let session = lock(&self.session).take().filter(|it| it.id == request.session_id);
        let mut session = session.ok_or(code::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != request.session_epoch {
            return Err(code::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.has_ids != has_ids {
            return Err(code::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        session.update(request).ok_or(code::FETCH_SESSION_ID_NOT_FOUND)?;
        Ok(Some(session))
    }

    fn open(&self, request: &FetchRequest, has_ids: bool) -> Option<Session> {
        if request.session_epoch != 0 {
            return None;
        }
        let room = Arc::clone(&self.room).try_acquire_many_owned(0).ok()?;
        let (id, partitions, resting) = (self.id, BTreeMap::new(), Resting::new());
        let mut session = Session { id, epoch: 0, has_ids, partitions, resting, turn: 0, room };
        session.add(&request.topics)?;
        Some(session)
    }

    /// Keeps a session for the next request, and removes what the client knows from its response.
    pub(crate) fn put_back(&self, mut session: Session, response: &mut FetchResponse) {
        // A first response without partitions, as for a throttled client, opens no session.
        if session.epoch == 0 && response.responses.is_empty() {
            return;
        }
        response.responses.retain_mut(|topic| session.keep_news(topic));
        response.session_id = session.id;
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        *lock(&self.session) = Some(session);
    }
}

/// The id and the name of a topic. Requests contain only one of them.
pub(crate) type Topic = (TopicId, Arc<str>);

/// A topic and the number of a partition.
type Key = (Topic, i32);

/// The partitions that a client fetches.
#[derive(Debug)]
pub(crate) struct Session {
    id: i32,
    /// The epoch of the request that is expected or being answered.
    epoch: i32,
    has_ids: bool,
    partitions: BTreeMap<Key, Partition>,
    resting: Resting,
    /// The last turn that was given to a partition.
    turn: u64,
    /// One permit for each partition.
    room: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct Partition {
    asked: FetchPartition,
    /// The high watermark, last stable offset and log start that the client knows.
    told: Option<[i64; 3]>,
    /// Partitions are read in this order. One that has returned records goes to the end, so that it
    /// cannot fill every response.
    turn: u64,
    is_resting: bool,
}

impl Session {
    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Returns the partitions to read. The others rest until the future from `watch` completes. It
    /// gets a partition whose end the client has reached, and the log start that the client knows.
    pub(crate) fn partitions_to_read(
        &mut self,
        watch: impl Fn(&Topic, &FetchPartition, i64) -> Option<Boxed<'static>>,
    ) -> Vec<FetchTopic> {
        if self.resting.is_over() {
            return self.all_partitions();
        }
        while let Some(key) = self.resting.take_woken() {
            self.wake(&key);
        }
        for (key, partition) in self.partitions.iter_mut().filter(|(_, it)| !it.is_resting) {
            if let Some([high_watermark, stable, log_start]) = partition.told
                && [high_watermark, stable] == [partition.asked.fetch_offset; 2]
                && let Some(news) = watch(&key.0, &partition.asked, log_start)
            {
                partition.is_resting = true;
                self.resting.add(key.clone(), news);
            }
        }
        self.topics()
    }

    /// Returns all partitions, and ends their rest.
    pub(crate) fn all_partitions(&mut self) -> Vec<FetchTopic> {
        self.wake_all();
        self.topics()
    }

    /// Waits until a resting partition must be read.
    pub(crate) async fn wait_for_news(&mut self) {
        if let Some(key) = self.resting.woken().await {
            self.wake(&key);
        }
    }

    fn wake(&mut self, key: &Key) {
        if let Some(partition) = self.partitions.get_mut(key) {
            partition.is_resting = false;
        }
    }

    fn wake_all(&mut self) {
        self.resting = Resting::new();
        self.partitions.values_mut().for_each(|partition| partition.is_resting = false);
    }

    fn update(&mut self, request: &FetchRequest) -> Option<()> {
        for forgotten in &request.forgotten_topics_data {
            let topic = self.topic(forgotten.topic_id, &forgotten.topic)?;
            for number in &forgotten.partitions {
                if let Some(removed) = self.partitions.remove(&(topic.clone(), *number)) {
                    drop(self.room.split(1));
                    // Otherwise, the wait for its news would remain.
                    if removed.is_resting {
                        self.wake_all();
                    }
                }
            }
        }
        self.add(&request.topics)
    }

    /// Fails for an invalid name, which can be long.
    fn topic(&self, id: TopicId, name: &str) -> Option<Topic> {
        (self.has_ids || is_topic_name(name)).then(|| (id, name.into()))
    }

    /// Adds or changes partitions. Fails if there is no room for them.
    fn add(&mut self, topics: &[FetchTopic]) -> Option<()> {
        for FetchTopic { topic, topic_id, partitions } in topics {
            let topic = self.topic(*topic_id, topic)?;
            for asked in partitions {
                let key = (topic.clone(), asked.partition);
                if let Some(known) = self.partitions.get_mut(&key) {
                    known.asked = asked.clone();
                    if known.is_resting {
                        self.wake_all();
                    }
                    continue;
                }
                if self.partitions.len() >= limits::FETCH_PARTITIONS_MAX {
                    return None;
                }
                self.room.merge(Arc::clone(self.room.semaphore()).try_acquire_owned().ok()?);
                self.turn += 1;
                let new = Partition {
                    asked: asked.clone(),
                    told: None,
                    turn: self.turn,
                    is_resting: false,
                };
                self.partitions.insert(key, new);
            }
        }
        Some(())
    }

    /// Returns the partitions that do not rest, in the order of their turns.
    fn topics(&self) -> Vec<FetchTopic> {
        let awake = self.partitions.iter().filter(|(_, it)| !it.is_resting);
        let mut all: Vec<_> = awake.map(|((topic, _), it)| (topic, it)).collect();
        all.sort_unstable_by_key(|(_, partition)| partition.turn);
        let topics = all.chunk_by(|a, b| a.0 == b.0).map(|run| {
            let (topic_id, name) = run[0].0;
            let partitions = run.iter().map(|(_, it)| it.asked.clone()).collect();
            FetchTopic { topic: name.to_string(), topic_id: *topic_id, partitions }
        });
        topics.collect()
    }

    /// Keeps the partitions with records, an error or new offsets. Returns whether there are any.
    fn keep_news(&mut self, answer: &mut FetchableTopicResponse) -> bool {
        let topic: Topic = (answer.topic_id, answer.topic.as_str().into());
        answer.partitions.retain(|data| {
            let key = (topic.clone(), data.partition_index);
            let Some(known) = self.partitions.get_mut(&key) else { return true };
            let offsets = [data.high_watermark, data.last_stable_offset, data.log_start_offset];
            let told = (!is_referral_or_error(data)).then_some(offsets);
            let is_news = std::mem::replace(&mut known.told, told) != told || told.is_none();
            if !data.records.is_empty() {
                self.turn += 1;
                known.turn = self.turn;
            }
            is_news || !data.records.is_empty()
        });
        !answer.partitions.is_empty()
    }
}

/// Whether a client must get this answer every time.
pub(crate) const fn is_referral_or_error(data: &PartitionData) -> bool {
    data.error_code != 0 || data.preferred_read_replica >= 0
}

#[cfg(test)]
mod tests;
