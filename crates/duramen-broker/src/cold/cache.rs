//! Keeps pages, footers and blocks in bounded memory. Readers of one part share one request.
//!
//! A load reserves its memory first, in the order of arrival. Its result cannot be evicted until it
//! was read or its reader seems to have left, so every reader advances. Loads ahead start only while
//! less than half of the memory is protected in this way.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::Tasks;
use duramen_env::panics::lock;
use duramen_env::store::Store;
use duramen_raft::tier::{Block, Entry, Item, Name};
use duramen_types::{ClusterId, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::TierError;
use super::requests::{Part, range_of, read};
use crate::limits;

/// Each part counts at least this much, which keeps the table short.
const PART_BYTES_MIN: u64 = 64 << 10;

/// How often the first waiting load looks for memory.
const ROOM_INTERVAL: Duration = Duration::from_millis(5);

/// An object, whether it is adopted (which removes its epochs), and a position in it.
type Key = (ClusterId, TopicPartition, Name, bool, u64);

type Outcome = watch::Receiver<Option<Result<Part, TierError>>>;

#[derive(Debug)]
pub(super) struct Cache {
    tasks: Tasks,
    store: Arc<dyn Store>,
    bytes_max: u64,
    slots: Mutex<BTreeMap<Key, Slot>>,
    /// Held by the load that gets the next free memory.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Slot {
    outcome: Outcome,
    bytes: u64,
    stage: Stage,
    is_ahead: bool,
    /// Whether the part is a page or a footer.
    is_index: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Loading,
    Unread(Instant),
    Read(Instant),
}

impl Slot {
    /// The time of the last use, if the part may be evicted.
    fn idle_since(&self, now: Instant) -> Option<Instant> {
        match self.stage {
            Stage::Read(at) => Some(at),
            Stage::Unread(at) if now >= at + limits::TIER_UNREAD_KEPT => Some(at),
            _ => None,
        }
    }
}

impl Cache {
    pub(super) fn new(tasks: Tasks, store: Arc<dyn Store>, bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            tasks,
            store,
            bytes_max,
            slots: Mutex::default(),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    /// Returns a part, and whether this is its first use after it was loaded ahead.
    pub(super) async fn get(
        self: &Arc<Self>,
        item: &Item,
        block: Option<Block>,
    ) -> Result<(Part, bool), TierError> {
        let (key, mut outcome) = self.start(item, block, false).ok_or(TierError::Loading)?;
        let part = loop {
            let known = outcome.borrow_and_update().clone();
            match known {
                Some(result) => break result?,
                None => outcome.changed().await.map_err(|_| TierError::Loading)?,
            }
        };
        let mut was_ahead = false;
        if let Some(slot) = lock(&self.slots).get_mut(&key)
            && matches!(slot.stage, Stage::Unread(_) | Stage::Read(_))
        {
            slot.stage = Stage::Read(Instant::now());
            was_ahead = std::mem::take(&mut slot.is_ahead);
        }
        Ok((part, was_ahead))
    }

    /// Starts a load if there is much room. Returns the part if it is already there.
    pub(super) fn load_ahead(self: &Arc<Self>, item: &Item, block: Option<Block>) -> Option<Part> {
        let (_, outcome) = self.start(item, block, true)?;
        let known = outcome.borrow().clone();
        known?.ok()
    }

    fn start(
        self: &Arc<Self>,
        item: &Item,
        block: Option<Block>,
        is_ahead: bool,
    ) -> Option<(Key, Outcome)> {
        let range = range_of(item, block);
        let key =
            (item.owner.cluster, item.owner.partition, item.name, item.is_adopted, range.start);
        let mut slots = lock(&self.slots);
        if let Some(slot) = slots.get(&key) {
            return Some((key, slot.outcome.clone()));
        }
        let (bytes, now) = ((range.end - range.start).max(PART_BYTES_MIN), Instant::now());
        let loads =
            slots.values().filter(|it| matches!(it.stage, Stage::Waiting | Stage::Loading)).count();
        let protected: u64 =
            slots.values().filter(|it| it.idle_since(now).is_none()).map(|it| it.bytes).sum();
        let is_busy = loads >= limits::TIER_LOADS_MAX / 2
            || protected.saturating_add(bytes) > self.bytes_max / 2;
        if loads >= limits::TIER_LOADS_MAX || (is_ahead && is_busy) {
            return None;
        }
        let (done, outcome) = watch::channel(None);
        let (stage, is_index) = (Stage::Waiting, block.is_none());
        slots.insert(key, Slot { outcome: outcome.clone(), bytes, stage, is_ahead, is_index });
        drop(slots);
        let (cache, item) = (Arc::clone(self), *item);
        let loading = async move {
            let result = cache.load(key, bytes, &item, block).await;
            if let Err(error @ TierError::Damaged { .. }) = &result {
                tracing::warn!(%error, "could not read from the tier");
            }
            let has_failed = result.is_err();
            done.send_replace(Some(result));
            if has_failed {
                sleep(limits::TIER_RETRY).await;
                lock(&cache.slots).remove(&key);
            }
        };
        self.tasks.critical("tier-load", loading).detach();
        Some((key, outcome))
    }

    async fn load(
        &self,
        key: Key,
        bytes: u64,
        item: &Item,
        block: Option<Block>,
    ) -> Result<Part, TierError> {
        let turn = self.turn.lock().await;
        while !self.reserve(key, bytes) {
            sleep(ROOM_INTERVAL).await;
        }
        drop(turn);
        let result = read(&*self.store, item, block).await;
        if let Some(slot) = lock(&self.slots).get_mut(&key) {
            slot.stage =
                if result.is_ok() { Stage::Unread(Instant::now()) } else { Stage::Loading };
            slot.bytes = match &result {
                Ok(Part::Block(entries)) => bytes + (entries.len() * size_of::<Entry>()) as u64,
                Ok(_) => bytes,
                Err(_) => 0,
            };
        }
        result
    }

    fn reserve(&self, key: Key, bytes: u64) -> bool {
        let mut slots = lock(&self.slots);
        // A block that is larger than the cache must not evict the footer that leads to it.
        let room = self.bytes_max.saturating_sub(bytes).max(8 * PART_BYTES_MIN);
        let has_room = shrink(&mut slots, room, Instant::now());
        if let Some(slot) = slots.get_mut(&key).filter(|_| has_room) {
            slot.stage = Stage::Loading;
        }
        has_room
    }
}

/// Evicts the parts that were not used for the longest time. Returns whether the rest fits.
fn shrink<K: Copy + Ord>(slots: &mut BTreeMap<K, Slot>, bytes_max: u64, now: Instant) -> bool {
    let mut bytes: u64 =
        slots.values().filter(|it| it.stage != Stage::Waiting).map(|it| it.bytes).sum();
    while bytes > bytes_max {
        // A reader needs its footer again to find the block that it has waited for.
        let indexes = slots.values().filter(|it| it.is_index && it.stage != Stage::Waiting);
        let spares_indexes = indexes.map(|it| it.bytes).sum::<u64>() <= bytes_max / 4;
        let idle = slots.iter().filter_map(|(key, it)| {
            let at = it.idle_since(now)?;
            let is_spared =
                spares_indexes && it.is_index && now < at + limits::TIER_REQUEST_TIMEOUT;
            (!is_spared).then_some((at, *key))
        });
        let oldest = idle.min();
        let Some(slot) = oldest.and_then(|(_, key)| slots.remove(&key)) else { return false };
        bytes -= slot.bytes;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(stage: Stage) -> Slot {
        Slot { outcome: watch::channel(None).1, bytes: 1, stage, is_ahead: false, is_index: false }
    }

    #[test]
    fn footer_stays_while_blocks_fill_the_cache() {
        let now = Instant::now();
        let footer = Slot { is_index: true, ..slot(Stage::Read(now)) };
        let block = Slot { bytes: 4, ..slot(Stage::Loading) };
        let mut slots = BTreeMap::from([(0_u8, footer), (1, block)]);
        assert!(!shrink(&mut slots, 4, now));
        assert!(shrink(&mut slots, 4, now + limits::TIER_REQUEST_TIMEOUT));
    }

    #[test]
    fn unread_parts_stay_until_their_reader_has_left() {
        let now = Instant::now();
        let stages = [Stage::Waiting, Stage::Loading, Stage::Unread(now), Stage::Read(now)];
        let mut slots: BTreeMap<u8, Slot> = (0..).zip(stages.map(slot)).collect();
        assert!(shrink(&mut slots, 2, now) && !shrink(&mut slots, 1, now));
        assert!(shrink(&mut slots, 1, now + limits::TIER_UNREAD_KEPT));
        assert_eq!(slots.into_keys().collect::<Vec<_>>(), [0, 1]);
    }
}
