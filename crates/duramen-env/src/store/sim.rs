//! A store in memory that injects faults, reproducibly from a seed.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{Page, Sink, Store, StoreError};
use crate::{Boxed, Random, SeededRandom};

/// Small, so that tests need several pages.
const PAGE_OBJECTS: usize = 16;

/// Up to this many requests overtake a late write. Simulated hosts share no clock for a delay.
const OVERTAKING_REQUESTS: u64 = 16;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreCall {
    /// [`Store::put`]
    Put,
    /// [`Store::get`]
    Get,
    /// [`Store::size`]
    Size,
    /// [`Store::delete`]
    Delete,
    /// [`Store::list`]
    List,
}

/// A fault of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// The request fails without an effect.
    Fail,
    /// The request is denied.
    Deny,
    /// The request has no effect, and times out after [`StoreFaults::hang`].
    Hang,
    /// The request takes effect, and then fails.
    LoseAnswer,
    /// The request fails. A put or a deletion takes effect after some later requests.
    Late,
}

/// The random faults of a store. By default, there are none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreFaults {
    /// The shortest duration of a request.
    pub delay: Duration,
    /// The longest random addition to `delay`.
    pub jitter: Duration,
    /// The time after which a hanging request fails.
    pub hang: Duration,
    /// The share of requests that get a random [`StoreFault`].
    pub percent: u64,
}

impl Default for StoreFaults {
    fn default() -> Self {
        let hang = Duration::from_secs(30);
        Self { delay: Duration::ZERO, jitter: Duration::ZERO, hang, percent: 0 }
    }
}

/// Counts the requests to a store, including failed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    /// Requests of all kinds.
    pub requests: u64,
    /// Calls of [`Store::put`].
    pub puts: u64,
    /// Calls of [`Store::get`].
    pub gets: u64,
    /// Calls of [`Store::size`].
    pub sizes: u64,
    /// Calls of [`Store::delete`].
    pub deletes: u64,
    /// Calls of [`Store::list`].
    pub lists: u64,
    /// Requests that got a fault.
    pub faults: u64,
    /// Bytes that were sent to the store.
    pub bytes_written: u64,
    /// Bytes that the store returned.
    pub bytes_read: u64,
}

/// An object's name and its new content; `None` deletes the object.
type Change = (String, Option<Bytes>);
type Objects = BTreeMap<String, Bytes>;

#[derive(Default)]
struct State {
    objects: Objects,
    faults: StoreFaults,
    planned: BTreeMap<StoreCall, VecDeque<StoreFault>>,
    /// Late writes, each with the number of the last request that overtakes it.
    late: Vec<(u64, Change)>,
    is_down: bool,
    /// No object is created whose name contains this.
    denied: Option<&'static str>,
    breaks_stream: bool,
    counts: StoreCounts,
}

impl State {
    fn apply(&mut self, (name, content): Change) {
        match content {
            Some(content) => self.objects.insert(name, content),
            None => self.objects.remove(&name),
        };
    }

    fn apply_late(&mut self, request: u64) {
        let due: Vec<_> = self.late.extract_if(.., |(last, _)| *last < request).collect();
        for (_, change) in due {
            self.apply(change);
        }
    }
}

/// A simulated store. Clones share their objects, faults and counts.
#[derive(Clone)]
pub struct SimStore {
    state: Arc<Mutex<State>>,
    random: Arc<SeededRandom>,
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimStore").finish_non_exhaustive()
    }
}

impl SimStore {
    /// Creates an empty store without faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { state: Arc::default(), random: Arc::new(SeededRandom::new(seed)) }
    }

    /// Sets the delays and random faults of later requests.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.state().faults = faults;
    }

    /// Queues a fault for the next request of a kind.
    pub fn fail_next(&self, call: StoreCall, fault: StoreFault) {
        self.state().planned.entry(call).or_default().push_back(fault);
    }

    /// Lets the next [`Store::stream`] fail after half of its bytes.
    pub fn break_next_stream(&self) {
        self.state().breaks_stream = true;
    }

    /// Starts or ends an outage, during which all new requests fail.
    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    /// Denies [`Store::create`] for names that contain a text, as a wrong policy would.
    pub fn deny_creation(&self, part: Option<&'static str>) {
        self.state().denied = part;
    }

    /// Applies all pending late writes.
    pub fn apply_late_writes(&self) {
        self.state().apply_late(u64::MAX);
    }

    /// Returns all objects, without a request.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.state().objects.clone()
    }

    /// Damages, repairs or creates an object, without a request. `None` removes the object.
    pub fn set_object(&self, name: &str, content: Option<Bytes>) {
        self.state().apply((name.to_owned(), content));
    }

    /// Returns the counts since the store was created.
    #[must_use]
    pub fn counts(&self) -> StoreCounts {
        self.state().counts
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a request. Returns its fault and its duration.
    fn begin(&self, call: StoreCall) -> (Option<StoreFault>, Duration) {
        let mut state = self.state();
        state.counts.requests += 1;
        match call {
            StoreCall::Put => state.counts.puts += 1,
            StoreCall::Get => state.counts.gets += 1,
            StoreCall::Size => state.counts.sizes += 1,
            StoreCall::Delete => state.counts.deletes += 1,
            StoreCall::List => state.counts.lists += 1,
        }
        let (request, faults) = (state.counts.requests, state.faults);
        state.apply_late(request);
        let drawn = (self.random.below(100) < faults.percent).then(|| match self.random.below(5) {
            0 => StoreFault::Fail,
            1 => StoreFault::Deny,
            2 => StoreFault::Hang,
            3 => StoreFault::LoseAnswer,
            _ => StoreFault::Late,
        });
        let fault = if state.is_down {
            Some(StoreFault::Fail)
        } else {
            state.planned.get_mut(&call).and_then(VecDeque::pop_front).or(drawn)
        };
        state.counts.faults += u64::from(fault.is_some());
        let jitter =
            self.random.below(u64::try_from(faults.jitter.as_micros()).unwrap_or(u64::MAX));
        let delay = faults.delay.saturating_add(Duration::from_micros(jitter));
        (fault, if fault == Some(StoreFault::Hang) { faults.hang } else { delay })
    }

    /// Runs a request. It takes effect after half of its duration, so its response can be stale.
    async fn request<T>(
        &self,
        call: StoreCall,
        change: Option<Change>,
        read: impl FnOnce(&Objects) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let (fault, duration) = self.begin(call);
        pause(duration / 2).await;
        let response = {
            let mut state = self.state();
            match (change, fault) {
                (Some(change), None | Some(StoreFault::LoseAnswer)) => state.apply(change),
                (Some(change), Some(StoreFault::Late)) => {
                    let last = state.counts.requests + 1 + self.random.below(OVERTAKING_REQUESTS);
                    state.late.push((last, change));
                }
                _ => {}
            }
            read(&state.objects)
        };
        pause(duration / 2).await;
        match fault {
            None => response,
            Some(StoreFault::Fail) => Err(StoreError::Other("the simulated store failed".into())),
            Some(StoreFault::Deny) => Err(StoreError::Denied("the credentials expired".into())),
            Some(_) => Err(StoreError::TimedOut),
        }
    }
}

async fn pause(duration: Duration) {
    if !duration.is_zero() {
        sleep(duration).await;
    }
}

fn slice(content: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let (start, end) = (usize::try_from(range.start).ok()?, usize::try_from(range.end).ok()?);
    (start < end && end <= content.len()).then(|| content.slice(start..end))
}

impl Store for SimStore {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        let content: Vec<u8> = parts.concat();
        self.state().counts.bytes_written += content.len() as u64;
        let change = (name.to_owned(), Some(Bytes::from(content)));
        Box::pin(self.request(StoreCall::Put, Some(change), |_| Ok(())))
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.request(StoreCall::Put, None, |_| Ok(())).await?;
            let mut state = self.state();
            state.counts.bytes_written += content.len() as u64;
            if state.denied.is_some_and(|part| name.contains(part)) {
                return Err(StoreError::Denied("a policy forbids this name".into()));
            }
            if state.objects.contains_key(name) {
                return Err(StoreError::Exists);
            }
            state.objects.insert(name.to_owned(), content);
            Ok(())
        })
    }

    fn read<'a>(&'a self, name: &'a str, bytes_max: u64) -> Boxed<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let find = |objects: &Objects| objects.get(name).cloned().ok_or(StoreError::Missing);
            let content = self.request(StoreCall::Get, None, find).await?;
            if content.len() as u64 > bytes_max {
                return Err(StoreError::TooLarge);
            }
            self.state().counts.bytes_read += content.len() as u64;
            Ok(content)
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        let request = self.request(StoreCall::Get, None, move |objects| {
            let content = objects.get(name).ok_or(StoreError::Missing)?;
            slice(content, &range).ok_or_else(|| StoreError::bad_range(&range))
        });
        Box::pin(async move {
            let bytes = request.await?;
            self.state().counts.bytes_read += bytes.len() as u64;
            Ok(bytes)
        })
    }

    fn stream<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
        sink: Sink<'a>,
    ) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let bytes = self.get(name, range).await?;
            let (first, rest) = bytes.split_at(bytes.len() / 2);
            sink(first);
            if std::mem::take(&mut self.state().breaks_stream) {
                self.state().counts.faults += 1;
                return Err(StoreError::TimedOut);
            }
            sink(rest);
            Ok(())
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        Box::pin(self.request(StoreCall::Size, None, move |objects| {
            objects.get(name).map(|content| content.len() as u64).ok_or(StoreError::Missing)
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(self.request(StoreCall::Delete, Some((name.to_owned(), None)), |_| Ok(())))
    }

    fn folders(&self) -> Boxed<'_, Result<Vec<String>, StoreError>> {
        Box::pin(self.request(StoreCall::List, None, |objects| {
            let names = objects.keys().filter_map(|name| name.split_once('/'));
            let mut folders: Vec<String> = names.map(|(folder, _)| folder.to_owned()).collect();
            folders.dedup();
            Ok(folders)
        }))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        Box::pin(self.request(StoreCall::List, None, move |objects| {
            let mut found = objects
                .range(page.unwrap_or(prefix).to_owned()..)
                .take_while(|(name, _)| name.starts_with(prefix))
                .map(|(name, content)| (name.clone(), content.len() as u64));
            let objects = found.by_ref().take(PAGE_OBJECTS).collect();
            Ok(Page { objects, next: found.next().map(|(name, _)| name) })
        }))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn ranges_are_exact_and_requests_are_counted() {
        let store = SimStore::new(1);
        store.put("a", vec!["ab".into(), "cd".into()]).await.unwrap();
        assert_eq!(store.get("a", 1..3).await.unwrap(), "bc");
        store.set_object("a", Some("ab".into()));
        assert_eq!(store.get("a", 1..3).await, Err(StoreError::bad_range(&(1..3))));
        store.set_down(true);
        store.delete("a").await.unwrap_err();
        store.set_down(false);
        assert_eq!(store.size("a").await, Ok(2));
        store.delete("a").await.unwrap();
        assert_eq!(store.size("a").await, Err(StoreError::Missing));
        let StoreCounts { requests, bytes_written, bytes_read, .. } = store.counts();
        assert_eq!((requests, bytes_written, bytes_read), (7, 4, 2));
    }

    #[tokio::test]
    async fn listing_has_pages_and_stays_within_its_prefix() {
        let store = SimStore::new(1);
        for number in 0..60 {
            store.set_object(&format!("{}/{number}", number % 3), Some(Bytes::new()));
        }
        let first = store.list("1/", None).await.unwrap();
        let last = store.list("1/", first.next.as_deref()).await.unwrap();
        assert_eq!((first.objects.len(), last.objects.len(), last.next), (16, 4, None));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_put_takes_effect_never_at_once_or_late() {
        for (fault, expected) in [
            (StoreFault::Fail, (false, false)),
            (StoreFault::Deny, (false, false)),
            (StoreFault::Hang, (false, false)),
            (StoreFault::LoseAnswer, (true, true)),
            (StoreFault::Late, (false, true)),
        ] {
            let store = SimStore::new(1);
            store.fail_next(StoreCall::Put, fault);
            store.put("a", Vec::new()).await.unwrap_err();
            let exists = store.size("a").await.is_ok();
            for _ in 0..OVERTAKING_REQUESTS {
                store.delete("b").await.unwrap();
            }
            assert_eq!((exists, store.objects().contains_key("a")), expected, "{fault:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn same_seed_gives_same_faults() {
        let mut runs = Vec::new();
        for seed in [1, 1, 2] {
            let (store, start, mut run) = (SimStore::new(seed), Instant::now(), Vec::new());
            let jitter = Duration::from_secs(1);
            store.set_faults(StoreFaults { jitter, percent: 50, ..StoreFaults::default() });
            for _ in 0..30 {
                run.push((store.size("a").await, start.elapsed()));
            }
            runs.push(run);
        }
        assert_eq!(runs[0], runs[1]);
        assert_ne!(runs[0], runs[2]);
    }
}
