//! Reads the records that only the tier has.
//!
//! Every request runs in a task of the cache. A caller may therefore poll a read once and drop it:
//! the load continues, and a later read finds the result.

mod cache;
mod deadlines;
mod error;
mod failures;
pub(crate) mod requests;
mod trail;
mod verify;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Tasks;
use duramen_env::panics::lock;
use duramen_raft::tier::{Entry, Footer, Item, List, Span};
use duramen_transaction::AbortedRanges;
use duramen_types::{Offset, Term};
use futures::FutureExt as _;

use self::cache::Cache;
pub(crate) use self::deadlines::WithDeadlines;
pub use self::error::TierError;
use self::failures::FailedRead;
use self::requests::Part;
use self::trail::Trail;
pub use self::verify::{VerifiedTier, verify_tier};
use crate::limits;
use crate::options::TierOptions;

/// In a search, it must hold for a page, object or block if it holds for any record in it.
pub(crate) type Predicate<'a, T> = &'a (dyn Fn(&T) -> bool + Sync);

/// The reads of a node. They fail if it has no store.
#[derive(Clone, Debug)]
pub(crate) struct Cold(Option<Arc<Cache>>);

/// A verified block.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) span: Span,
    entries: Arc<[Entry]>,
    footer: Arc<Footer>,
}

impl Loaded {
    /// The entries from the one that contains an offset.
    pub(crate) fn starting_at(&self, offset: Offset) -> &[Entry] {
        &self.entries[self.entries.partition_point(|it| it.span.end <= offset)..]
    }

    /// Returns the entry with an offset, the following ones that fit, and their aborted transactions.
    pub(crate) fn read(&self, offset: Offset, bytes_max: u64) -> (Vec<Entry>, AbortedRanges) {
        let (mut entries, mut bytes) = (Vec::<Entry>::new(), 0);
        for entry in self.starting_at(offset) {
            if !entries.is_empty() && (bytes + entry.batches.len()) as u64 > bytes_max {
                break;
            }
            bytes += entry.batches.len();
            entries.push(entry.clone());
        }
        // A small response must not keep a whole block alive after its eviction.
        if 2 * bytes < self.entries.iter().map(|it| it.batches.len()).sum::<usize>() {
            entries.iter_mut().for_each(|it| it.batches = Bytes::copy_from_slice(&it.batches));
        }
        let start = entries.first().map_or(offset, |it| it.span.start);
        let end = entries.last().map_or(offset, |it| it.span.end);
        (entries, self.footer.aborted(&(start..end)))
    }
}

impl Cold {
    pub(crate) fn new(tasks: &Tasks, options: Option<&TierOptions>) -> Self {
        Self(options.map(|it| {
            let store = Arc::new(WithDeadlines(Arc::clone(&it.store)));
            Cache::new(tasks.clone(), store, it.cache_bytes)
        }))
    }

    /// Returns the last failed read, if it is recent and has not succeeded since.
    pub(crate) fn failed_read(&self) -> Option<FailedRead> {
        lock(&self.0.as_ref()?.failures).recent()
    }

    /// Checks that the store serves an object, even if it is damaged.
    pub(crate) async fn check_served(&self, object: &Item) -> Result<(), TierError> {
        let key = object.key();
        requests::named(&key, self.cache()?.store.get(&key, 0..1)).await.map(drop)
    }

    fn cache(&self) -> Result<&Arc<Cache>, TierError> {
        self.0.as_ref().ok_or(TierError::NoStore)
    }

    /// Finds the first object that ends after an offset and passes a test.
    pub(crate) async fn find_object(
        &self,
        list: &List,
        from: Offset,
        test: Predicate<'_, Item>,
    ) -> Result<Option<Item>, TierError> {
        self.descend(list, from, test, &mut Trail::default()).await
    }

    /// Like [`Self::find_object`], and notes the pages above the object.
    async fn descend(
        &self,
        list: &List,
        from: Offset,
        test: Predicate<'_, Item>,
        trail: &mut Trail,
    ) -> Result<Option<Item>, TierError> {
        let (mut from, mut page) = (from.max(list.offsets().start), None::<Arc<[Item]>>);
        loop {
            let items: &[Item] = page.as_deref().unwrap_or(&list.items);
            let end = items.last().map_or(list.end, |it| it.span.end);
            let found = items.iter().find(|it| it.span.end > from && test(it)).copied();
            match found {
                Some(item) if !item.is_page() => return Ok(found),
                Some(item) => {
                    let Part::Page(items) = self.cache()?.index(&item, trail).await? else {
                        return Err(TierError::damaged(&item));
                    };
                    page = Some(items);
                }
                None if page.is_some() => (from, page) = (end, None),
                None => return Ok(None),
            }
        }
    }

    async fn object_at(
        &self,
        list: &List,
        offset: Offset,
        trail: &mut Trail,
    ) -> Result<Item, TierError> {
        let found = self.descend(list, offset, &|_| true, trail).await?;
        found.filter(|it| it.span.start <= offset).ok_or(TierError::NotListed(offset))
    }

    async fn footer(&self, object: &Item, trail: &mut Trail) -> Result<Arc<Footer>, TierError> {
        match self.cache()?.index(object, trail).await? {
            Part::Footer(footer) => Ok(footer),
            _ => Err(TierError::damaged(object)),
        }
    }

    /// Also returns whether this is the first use of a block that was loaded ahead.
    async fn block(
        &self,
        object: &Item,
        footer: Arc<Footer>,
        offset: Offset,
        trail: &Trail,
    ) -> Result<(Loaded, bool), TierError> {
        let at = footer.blocks.partition_point(|it| it.span.end <= offset);
        let block = *footer.blocks.get(at).ok_or(TierError::NotListed(offset))?;
        match self.cache()?.get(object, Some(block), trail).await? {
            (Part::Block(entries), was_ahead) => {
                Ok((Loaded { span: block.span, entries, footer }, was_ahead))
            }
            _ => Err(TierError::damaged(object)),
        }
    }

    /// Returns the block with an offset, and starts to load the following ones before `until`.
    pub(crate) async fn load(
        &self,
        list: &List,
        offset: Offset,
        until: Offset,
    ) -> Result<Loaded, TierError> {
        let trail = &mut Trail::default();
        let object = self.object_at(list, offset, trail).await?;
        let footer = self.footer(&object, trail).await?;
        let (loaded, is_sequential) = self.block(&object, footer, offset, trail).await?;
        let rest = loaded.span.end..until;
        if is_sequential {
            self.load_ahead(
                list,
                rest.clone(),
                self.cache()?.ahead_bytes(),
                limits::TIER_REQUEST_BYTES,
            );
        }
        // Always load the next block: reading it marks the reader as sequential, and it may fit when a
        // large request does not.
        self.load_ahead(list, rest, 1, 1);
        Ok(loaded)
    }

    /// Starts to load about `bytes`. Requests end at multiples of `request_bytes` in their object.
    fn load_ahead(
        &self,
        list: &List,
        mut offsets: Range<Offset>,
        mut bytes: u64,
        request_bytes: u64,
    ) {
        let Some(cache) = &self.0 else { return };
        for _ in 0..limits::TIER_AHEAD_OBJECTS {
            if offsets.is_empty() {
                return;
            }
            let Some(Ok(object)) =
                self.object_at(list, offsets.start, &mut Trail::default()).now_or_never()
            else {
                return;
            };
            // The footer after the last block is loaded too, so that requests do not pause there.
            let footer = cache.load_footer_ahead(&object);
            if bytes == 0 {
                return;
            }
            if let Some(Part::Footer(footer)) = footer {
                let at = |offset| footer.blocks.partition_point(|it| it.span.start < offset);
                let blocks = &footer.blocks[at(offsets.start)..at(offsets.end)];
                for blocks in
                    blocks.chunk_by(|a, b| a.position / request_bytes == b.position / request_bytes)
                {
                    let is_started = cache.load_ahead(&object, blocks);
                    let rest = blocks.iter().map(|it| it.bytes).fold(bytes, u64::saturating_sub);
                    bytes = if is_started { rest } else { 0 };
                    if bytes == 0 {
                        break;
                    }
                }
            } else {
                bytes = bytes.saturating_sub(object.bytes);
            }
            offsets.start = object.span.end;
        }
    }

    /// Finds the first entry that overlaps some offsets and passes a test.
    pub(crate) async fn find_entry(
        &self,
        list: &List,
        Range { start: mut from, end: until }: Range<Offset>,
        test: Predicate<'_, Span>,
    ) -> Result<Option<Entry>, TierError> {
        let passes = |span: &Span| span.start < until && test(span);
        let item_passes = |item: &Item| passes(&item.span);
        while from < until {
            let trail = &mut Trail::default();
            let Some(object) = self.descend(list, from, &item_passes, trail).await? else { break };
            let footer = self.footer(&object, trail).await?;
            let block = footer.blocks.iter().find(|it| it.span.end > from && passes(&it.span));
            let Some(block) = block.copied() else {
                from = object.span.end;
                continue;
            };
            let (loaded, _) = self.block(&object, footer, block.span.start, trail).await?;
            if let Some(entry) = loaded.starting_at(from).iter().find(|it| passes(&it.span)) {
                return Ok(Some(entry.clone()));
            }
            from = loaded.span.end;
        }
        Ok(None)
    }

    /// Returns the leader epoch of a record. Reads only as deep as the epochs differ.
    pub(crate) async fn term_at(&self, list: &List, offset: Offset) -> Result<Term, TierError> {
        let known = |span: Span| {
            let is_first = span.first_term == span.last_term || span.start == offset;
            let last = (offset.saturating_add(1) == span.end).then_some(span.last_term);
            is_first.then_some(span.first_term).or(last)
        };
        if let Some(term) = list.span_at(offset).and_then(known) {
            return Ok(term);
        }
        let trail = &mut Trail::default();
        let object = self.object_at(list, offset, trail).await?;
        if let Some(term) = known(object.span) {
            return Ok(term);
        }
        let footer = self.footer(&object, trail).await?;
        let block = footer.blocks.iter().find(|it| it.span.end > offset);
        if let Some(term) = block.and_then(|it| known(it.span)) {
            return Ok(term);
        }
        let (loaded, _) = self.block(&object, footer, offset, trail).await?;
        loaded
            .starting_at(offset)
            .first()
            .map(|it| it.span.first_term)
            .ok_or(TierError::NotListed(offset))
    }
}
