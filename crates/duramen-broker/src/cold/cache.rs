//! Keeps pages, footers and blocks in bounded memory. Readers of one part share one request.
//!
//! A load reserves its memory first, in the order of arrival. Its result cannot be evicted until it
//! was read or its reader seems to have left, so every reader advances. Loads ahead start only while
//! less than three quarters of the memory is protected in this way. They give way if they alone keep out
//! a part that a reader needs.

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
use super::failures::Failures;
use super::requests::{Part, range_of, read, read_blocks};
use super::trail::Trail;
use crate::limits;

/// Each part counts at least this much, which keeps the table short.
const PART_BYTES_MIN: u64 = 64 << 10;

/// How often the first waiting load looks for memory.
const ROOM_INTERVAL: Duration = Duration::from_millis(5);

/// An object, whether it is adopted (which removes its epochs), and a position in it.
pub(super) type Key = (ClusterId, TopicPartition, Name, bool, u64);

type Outcome = watch::Receiver<Option<Result<Part, TierError>>>;

#[derive(Debug)]
pub(super) struct Cache {
    tasks: Tasks,
    pub(super) store: Arc<dyn Store>,
    bytes_max: u64,
    slots: Mutex<BTreeMap<Key, Slot>>,
    pub(super) failures: Mutex<Failures>,
    /// Held by the load that gets the next free memory.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Slot {
    outcome: Outcome,
    bytes: u64,
    stage: Stage,
    is_ahead: bool,
    /// Whether a reader has asked for this very part.
    is_needed: bool,
    trail: Trail,
    /// When a reader last asked for the part. Those ahead of a slow reader outlast those behind it.
    wanted_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Loading,
    Unread(Instant),
    Read(Instant),
}

/// A part that a request must deliver.
struct Load {
    key: Key,
    bytes: u64,
    done: watch::Sender<Option<Result<Part, TierError>>>,
}

impl Slot {
    /// The trail counts only after the load, which has not reserved room for it.
    const fn held_bytes(&self) -> u64 {
        match self.stage {
            Stage::Waiting => 0,
            Stage::Loading => self.bytes,
            Stage::Unread(_) | Stage::Read(_) => self.bytes + self.trail.bytes(),
        }
    }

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
            failures: Mutex::default(),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    /// Returns a page or a footer, and adds it to the trail.
    pub(super) async fn index(
        self: &Arc<Self>,
        item: &Item,
        trail: &mut Trail,
    ) -> Result<Part, TierError> {
        let key = key_of(item, None);
        let index = match self.evicted_index(&key) {
            Some(index) => index,
            None => self.get(item, None, trail).await?.0,
        };
        trail.push(key, index.clone(), item.index_bytes);
        Ok(index)
    }

    /// Returns a page or a footer that only the trail of another part still has.
    fn evicted_index(&self, key: &Key) -> Option<Part> {
        let slots = lock(&self.slots);
        if slots.get(key).is_some_and(|it| matches!(it.stage, Stage::Unread(_) | Stage::Read(_))) {
            return None;
        }
        slots.values().find_map(|it| it.trail.get(key)).cloned()
    }

    /// Returns a part, and whether this is its first use after it was loaded ahead.
    pub(super) async fn get(
        self: &Arc<Self>,
        item: &Item,
        block: Option<Block>,
        trail: &Trail,
    ) -> Result<(Part, bool), TierError> {
        let key = key_of(item, block);
        let mut outcome = self.start(item, &[block], false).ok_or(TierError::Loading)?;
        if let Some(slot) = lock(&self.slots).get_mut(&key) {
            slot.trail = trail.clone();
            slot.is_needed = true;
        }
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

    /// How far one reader may load ahead.
    pub(super) fn ahead_bytes(&self) -> u64 {
        limits::TIER_AHEAD_BYTES.min(self.bytes_max / 5 * 3)
    }

    /// Starts to load a footer if there is much room. Returns it if it is already there.
    pub(super) fn load_footer_ahead(self: &Arc<Self>, item: &Item) -> Option<Part> {
        if let Some(footer) = self.evicted_index(&key_of(item, None)) {
            return Some(footer);
        }
        self.start(item, &[None], true)?.borrow().clone()?.ok()
    }

    /// Starts one request for consecutive blocks. Returns `false` if the cache has no room to load ahead.
    pub(super) fn load_ahead(self: &Arc<Self>, item: &Item, blocks: &[Block]) -> bool {
        self.start(item, &blocks.iter().copied().map(Some).collect::<Vec<_>>(), true).is_some()
    }

    /// Starts one request for the first consecutive parts that are absent. Returns the outcome of the
    /// first part, or `None` if the cache is too busy.
    fn start(
        self: &Arc<Self>,
        item: &Item,
        parts: &[Option<Block>],
        is_ahead: bool,
    ) -> Option<Outcome> {
        let mut slots = lock(&self.slots);
        for part in parts {
            slots.entry(key_of(item, *part)).and_modify(|it| it.wanted_at = Instant::now());
        }
        let has = |part: &Option<Block>| slots.contains_key(&key_of(item, *part));
        let absent: Vec<_> =
            parts.iter().copied().skip_while(has).take_while(|it| !has(it)).collect();
        let bytes = absent.iter().map(|it| bytes_of(item, *it)).fold(0, u64::saturating_add);
        if !absent.is_empty() && !self.admits(&slots, bytes, is_ahead) {
            return None;
        }
        let mut loads = Vec::new();
        for part in &absent {
            let (key, bytes) = (key_of(item, *part), bytes_of(item, *part));
            let (done, outcome) = watch::channel(None);
            slots.insert(
                key,
                Slot {
                    outcome,
                    bytes,
                    stage: Stage::Waiting,
                    is_ahead,
                    is_needed: !is_ahead,
                    trail: Trail::default(),
                    wanted_at: Instant::now(),
                },
            );
            loads.push(Load { key, bytes, done });
        }
        let outcome = slots.get(&key_of(item, *parts.first()?))?.outcome.clone();
        drop(slots);
        if !loads.is_empty() {
            let blocks = absent.into_iter().flatten().collect();
            self.tasks.critical("tier-load", Arc::clone(self).load(*item, blocks, loads)).detach();
        }
        Some(outcome)
    }

    fn admits(&self, slots: &BTreeMap<Key, Slot>, bytes: u64, is_ahead: bool) -> bool {
        let loads =
            slots.values().filter(|it| matches!(it.stage, Stage::Waiting | Stage::Loading)).count();
        if !is_ahead {
            return loads < limits::TIER_LOADS_MAX;
        }
        let now = Instant::now();
        let protected: u64 =
            slots.values().filter(|it| it.idle_since(now).is_none()).map(|it| it.bytes).sum();
        loads < limits::TIER_LOADS_MAX / 2
            && protected.saturating_add(bytes) <= self.bytes_max / 4 * 3
    }

    /// Runs the request for some blocks, or without blocks for a footer or a page.
    async fn load(self: Arc<Self>, item: Item, blocks: Vec<Block>, loads: Vec<Load>) {
        let turn = self.turn.lock().await;
        for load in &loads {
            while !self.reserve(load.key, load.bytes) {
                sleep(ROOM_INTERVAL).await;
            }
        }
        drop(turn);
        let (mut waiting, mut failed) = (loads.into_iter(), Vec::new());
        let mut finish_next = |result: Result<Part, TierError>| {
            if let Some(load) = waiting.next() {
                failed.extend(result.is_err().then_some(load.key));
                self.finish(&load, result);
            }
        };
        if blocks.len() <= 1 {
            finish_next(read(&*self.store, &item, blocks.first().copied()).await);
        } else if let Err(error) = read_blocks(&*self.store, &item, &blocks, &mut finish_next).await
        {
            std::iter::repeat_n(Err(error), blocks.len()).for_each(finish_next);
        }
        if !failed.is_empty() {
            sleep(limits::TIER_RETRY).await;
            lock(&self.slots).retain(|key, _| !failed.contains(key));
        }
    }

    fn finish(&self, load: &Load, result: Result<Part, TierError>) {
        lock(&self.failures).note(load.key, result.as_ref().err());
        if let Some(slot) = lock(&self.slots).get_mut(&load.key) {
            slot.stage =
                if result.is_ok() { Stage::Unread(Instant::now()) } else { Stage::Loading };
            slot.bytes = match &result {
                Ok(Part::Block(entries)) => {
                    load.bytes + (entries.len() * size_of::<Entry>()) as u64
                }
                Ok(_) => load.bytes,
                Err(_) => 0,
            };
        }
        load.done.send_replace(Some(result));
    }

    fn reserve(&self, key: Key, bytes: u64) -> bool {
        let mut slots = lock(&self.slots);
        let is_ahead = slots.get(&key).is_some_and(|it| !it.is_needed);
        let has_room = make_room(&mut slots, self.bytes_max, bytes, is_ahead);
        if let Some(slot) = slots.get_mut(&key).filter(|_| has_room) {
            slot.stage = Stage::Loading;
        }
        has_room
    }
}

fn key_of(item: &Item, block: Option<Block>) -> Key {
    (
        item.owner.cluster,
        item.owner.partition,
        item.name,
        item.is_adopted,
        range_of(item, block).start,
    )
}

fn bytes_of(item: &Item, block: Option<Block>) -> u64 {
    let range = range_of(item, block);
    (range.end - range.start).max(PART_BYTES_MIN)
}

/// Evicts parts for a load. Returns whether it fits.
fn make_room<K: Copy + Ord>(
    slots: &mut BTreeMap<K, Slot>,
    bytes_max: u64,
    bytes: u64,
    is_ahead: bool,
) -> bool {
    let now = Instant::now();
    // A block that fills the cache must not wait for the footers that were loaded ahead.
    let room = bytes_max.saturating_sub(bytes).max(8 * PART_BYTES_MIN);
    let fits = shrink(slots, room, now);
    if fits || is_ahead {
        return fits;
    }
    // The reader of the unread parts may be the one that waits here. All others become free by themselves.
    let mut unread = Vec::new();
    for (key, slot) in slots.iter().filter(|(_, it)| !it.is_needed) {
        if let Stage::Unread(at) = slot.stage {
            unread.push((at, *key, slot.held_bytes()));
        }
    }
    unread.sort_unstable();
    let mut kept = 0;
    for (_, key, bytes) in unread {
        kept += bytes;
        if kept > room {
            slots.remove(&key);
        }
    }
    shrink(slots, room, now)
}

/// Evicts the parts that were not used for the longest time. Returns whether the rest fits.
fn shrink<K: Copy + Ord>(slots: &mut BTreeMap<K, Slot>, bytes_max: u64, now: Instant) -> bool {
    let mut bytes: u64 = slots.values().map(Slot::held_bytes).sum();
    while bytes > bytes_max {
        let idle = slots
            .iter()
            .filter_map(|(key, it)| Some((it.idle_since(now)?.max(it.wanted_at), *key)));
        let oldest = idle.min();
        let Some(slot) = oldest.and_then(|(_, key)| slots.remove(&key)) else { return false };
        bytes -= slot.held_bytes();
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(stage: Stage) -> Slot {
        Slot {
            outcome: watch::channel(None).1,
            bytes: 1,
            stage,
            is_ahead: false,
            is_needed: false,
            trail: Trail::default(),
            wanted_at: Instant::now(),
        }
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

    #[test]
    fn large_block_for_a_reader_replaces_only_what_was_loaded_ahead() {
        for [was_ahead, is_ahead, fits] in
            [[true, false, true], [true, true, false], [false, false, false]]
        {
            let unread = Slot {
                bytes: 12 << 20,
                is_needed: !was_ahead,
                ..slot(Stage::Unread(Instant::now()))
            };
            let mut slots = BTreeMap::from([(0_u8, unread)]);
            assert_eq!(make_room(&mut slots, 16 << 20, 8 << 20, is_ahead), fits);
            assert_eq!(slots.is_empty(), fits);
        }
    }

    #[test]
    fn block_of_any_size_replaces_only_the_last_parts_ahead() {
        let unread =
            |key| (key, Slot { bytes: (4 << 20) + 100, ..slot(Stage::Unread(Instant::now())) });
        let mut slots = BTreeMap::from([0_u8, 1, 2].map(unread));
        assert!(make_room(&mut slots, 16 << 20, (4 << 20) - 1, false));
        assert_eq!(slots.into_keys().collect::<Vec<_>>(), [0, 1]);
    }

    #[test]
    fn block_ahead_of_a_slow_reader_outlasts_the_one_behind_it() {
        let [loaded, read, now] = [0, 10, 11].map(|it| Instant::now() + Duration::from_secs(it));
        let ahead = Slot { wanted_at: now, ..slot(Stage::Unread(loaded)) };
        let mut slots = BTreeMap::from([(0_u8, slot(Stage::Read(read))), (1, ahead)]);
        assert!(shrink(&mut slots, 1, now));
        assert_eq!(slots.into_keys().collect::<Vec<_>>(), [1]);
    }
}
