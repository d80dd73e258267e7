//! Finds what a store still has of the list in a catalog, without a node.
//!
//! Only the first and the last object are read. If the first is gone, a listing shows the next one
//! that exists. A binary search could stop behind a hole, and hide the objects before it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use duramen_boxed::boxed;
use duramen_env::store::{Store, StoreError};
use duramen_raft::tier::{Item, List, Name};
use duramen_types::Offset;

use crate::cold::TierError;
use crate::cold::requests::{Part, keys, named, read};

/// The result of [`remaining_tier`].
#[derive(Debug)]
pub struct RemainingTier {
    /// The list without those of its oldest objects that are gone.
    pub list: List,
    /// Offsets that stay in the list although they cannot be read. There may be others.
    pub holes: Vec<(Range<Offset>, TierError)>,
}

/// Drops the oldest objects of a list, as far as none of them exists. Ignores those before `from`.
///
/// # Errors
/// [`TierError`] if the store does not tell whether an object exists.
#[boxed]
pub async fn remaining_tier(
    store: &dyn Store,
    list: &List,
    from: Offset,
) -> Result<RemainingTier, TierError> {
    let mut search = Search { store, from, folders: BTreeMap::new(), holes: Vec::new() };
    let mut list = list.clone();
    let first = search.first(&list).await?;
    match first {
        None => list = List { oldest: None, items: Vec::new(), ..list },
        // A list must start with an object, and those of an unreadable page are unknown.
        Some(item) if item.is_page() || item.span.start <= from => {}
        Some(object) => {
            list.items.retain(|it| it.span.end > object.span.start);
            list.oldest = Some(object);
        }
    }
    if let Some(last) = list.items.last().filter(|it| Some(**it) != first)
        && let Err(error) = read_index(store, last).await
    {
        search.add_hole(last.span.offsets(), error)?;
    }
    Ok(RemainingTier { list, holes: search.holes })
}

/// Reads a footer or a page. A truncated one counts as damaged, and not as a failure of the store.
async fn read_index(store: &dyn Store, item: &Item) -> Result<Part, TierError> {
    let result = read(store, item, None).await;
    if let Err(TierError::Store { key, error: StoreError::Other(_) }) = &result
        && named(key, store.size(key)).await? < item.index_range().end
    {
        return Err(TierError::damaged(item));
    }
    result
}

/// Whether the store has answered, and an object is missing or damaged.
const fn is_hole(error: &TierError) -> bool {
    is_missing(error) || matches!(error, TierError::Damaged { .. })
}

const fn is_missing(error: &TierError) -> bool {
    matches!(error, TierError::Store { error: StoreError::Missing, .. })
}

struct Search<'a> {
    store: &'a dyn Store,
    from: Offset,
    /// The names in each folder in which an item was missing.
    folders: BTreeMap<String, BTreeSet<Name>>,
    holes: Vec<(Range<Offset>, TierError)>,
}

impl Search<'_> {
    /// Returns the first object that exists, or an unreadable page that may list it.
    async fn first(&mut self, list: &List) -> Result<Option<Item>, TierError> {
        let mut waiting: Vec<Item> = list.items.iter().rev().copied().collect();
        while let Some(item) = waiting.pop() {
            let names = self.folders.get(&item.owner.prefix());
            let is_gone = !item.is_page() && names.is_some_and(|it| !it.contains(&item.name));
            if is_gone || item.span.end <= self.from {
                continue;
            }
            let error = match read_index(self.store, &item).await {
                Ok(Part::Page(items)) => {
                    waiting.extend(items.iter().rev());
                    continue;
                }
                Ok(_) => return Ok(Some(item)),
                Err(error) => error,
            };
            if is_missing(&error) {
                self.list_folder(&item).await?;
                // The page of a restored cluster also lists objects of the earlier one.
                self.list_folder(list.oldest.as_ref().unwrap_or(&item)).await?;
                if !item.is_page() || !self.has_object_below(&item) {
                    continue;
                }
            }
            let start = if item.is_page() { self.from } else { self.from.max(item.span.start) };
            self.add_hole(start..item.span.end, error)?;
            return Ok(Some(item));
        }
        Ok(None)
    }

    async fn list_folder(&mut self, item: &Item) -> Result<(), TierError> {
        if let Entry::Vacant(folder) = self.folders.entry(item.owner.prefix()) {
            let found = keys(self.store, folder.key(), &|_| true).await?;
            folder.insert(found.iter().filter_map(|key| Name::parse(key)).collect());
        }
        Ok(())
    }

    fn has_object_below(&self, page: &Item) -> bool {
        // The name of a page has the base of a later object.
        let mut objects = self.folders.values().flatten().filter(|it| it.base < it.end);
        objects.any(|it| it.end > self.from && page.span.offsets().contains(&it.base))
    }

    fn add_hole(&mut self, offsets: Range<Offset>, error: TierError) -> Result<(), TierError> {
        if !is_hole(&error) {
            return Err(error);
        }
        self.holes.push((offsets, error));
        Ok(())
    }
}
