//! Single requests to the store. Their errors name the object.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_env::store::{Store, StoreError};
use duramen_raft::tier::{Block, Entry, Footer, Item, List, decode_page};

use super::TierError;

/// The verified result of a read.
#[derive(Clone, Debug)]
pub(crate) enum Part {
    Page(Arc<[Item]>),
    Footer(Arc<Footer>),
    Block(Arc<[Entry]>),
}

/// Adds the key to the error of a request.
pub(crate) async fn named<T>(
    key: &str,
    request: Boxed<'_, Result<T, StoreError>>,
) -> Result<T, TierError> {
    request.await.map_err(|error| TierError::Store { key: key.to_owned(), error })
}

pub(super) fn range_of(item: &Item, block: Option<Block>) -> Range<u64> {
    block.map_or_else(|| item.index_range(), |it| it.range())
}

/// Reads a block of an object, or else the footer or the page.
pub(crate) async fn read(
    store: &dyn Store,
    item: &Item,
    block: Option<Block>,
) -> Result<Part, TierError> {
    let (key, range) = (item.key(), range_of(item, block));
    let bytes = named(&key, store.get(&key, range)).await?;
    decode(item, block, &bytes)
}

fn decode(item: &Item, block: Option<Block>, bytes: &Bytes) -> Result<Part, TierError> {
    let part = match block {
        Some(block) => block.decode(item, bytes).map(|it| Part::Block(it.into())),
        None if !item.is_page() => Footer::decode(item, bytes).map(|it| Part::Footer(Arc::new(it))),
        None => decode_page(item, bytes).map(|it| Part::Page(it.into())),
    };
    part.ok_or_else(|| TierError::damaged(item))
}

/// Reads consecutive blocks with one request, and passes each one on when it is complete. Each has
/// its own memory, so that it can be evicted alone.
pub(super) async fn read_blocks(
    store: &dyn Store,
    item: &Item,
    blocks: &[Block],
    mut each: impl FnMut(Result<Part, TierError>) + Send,
) -> Result<(), TierError> {
    let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok(()) };
    let (key, range) = (item.key(), first.position..last.range().end);
    let (mut blocks, mut buffer) = (blocks, Vec::new());
    let mut sink = |mut bytes: &[u8]| {
        while let [block, later @ ..] = blocks
            && !bytes.is_empty()
        {
            let missing = usize::try_from(block.bytes).unwrap_or(usize::MAX) - buffer.len();
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            buffer.reserve_exact(missing);
            buffer.extend_from_slice(taken);
            bytes = rest;
            if taken.len() == missing {
                each(decode(item, Some(*block), &std::mem::take(&mut buffer).into()));
                blocks = later;
            }
        }
    };
    named(&key, store.stream(&key, range, &mut sink)).await
}

pub(crate) async fn write(
    store: &dyn Store,
    key: &str,
    parts: Vec<Bytes>,
) -> Result<(), TierError> {
    named(key, store.put(key, parts)).await
}

/// Returns the keys with a prefix that pass a test.
pub(crate) async fn keys(
    store: &dyn Store,
    prefix: &str,
    test: super::Predicate<'_, str>,
) -> Result<Vec<String>, TierError> {
    keys_until(store, prefix, test, &|_| false).await
}

/// Like [`keys`], but requests no further page after one whose last key is too far.
pub(crate) async fn keys_until(
    store: &dyn Store,
    prefix: &str,
    test: super::Predicate<'_, str>,
    is_too_far: super::Predicate<'_, str>,
) -> Result<Vec<String>, TierError> {
    let (mut keys, mut token) = (Vec::new(), None::<String>);
    loop {
        let page = named(prefix, store.list(prefix, token.as_deref())).await?;
        // A few stores list in no order.
        let is_done =
            page.objects.is_sorted() && page.objects.last().is_some_and(|(key, _)| is_too_far(key));
        keys.extend(page.objects.into_iter().map(|(key, _)| key).filter(|key| test(key.as_str())));
        token = page.next;
        if is_done || token.is_none() {
            return Ok(keys);
        }
    }
}

/// Returns all pages and objects that a list keeps, and the errors of unreadable pages.
pub(crate) async fn walk(store: &dyn Store, list: &List) -> (Vec<Item>, Vec<TierError>) {
    let (mut waiting, mut found, mut errors) = (list.items.clone(), Vec::new(), Vec::new());
    while let Some(item) = waiting.pop() {
        if item.span.end <= list.offsets().start {
            continue;
        }
        found.push(item);
        if item.is_page() {
            match read(store, &item, None).await {
                Ok(Part::Page(items)) => waiting.extend_from_slice(&items),
                Ok(_) => errors.push(TierError::damaged(&item)),
                Err(error) => errors.push(error),
            }
        }
    }
    found.reverse();
    (found, errors)
}
