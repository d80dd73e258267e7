//! Checks the objects of a list, without a node.

use duramen_env::Boxed;
use duramen_env::store::Store;
use duramen_raft::tier::{Item, List};
use futures::future::try_join_all;

use super::TierError;
use super::requests::{Part, named, read, walk};

/// Blocks that are read at the same time.
const BLOCKS_IN_PARALLEL: usize = 16;

/// The result of [`verify_tier`].
#[derive(Clone, Debug, Default)]
pub struct VerifiedTier {
    /// The names of all objects and pages that the list needs, except those below a bad page.
    pub keys: Vec<String>,
    /// Bytes of the records in the sound objects.
    pub bytes: u64,
    /// One error for each bad object or page.
    pub problems: Vec<TierError>,
}

/// Verifies all pages and footers of a list, and with `is_deep` also all records and trailers.
pub fn verify_tier<'a>(
    store: &'a dyn Store,
    list: &'a List,
    is_deep: bool,
) -> Boxed<'a, VerifiedTier> {
    Box::pin(async move {
        let (mut items, problems) = walk(store, list).await;
        let mut verified =
            VerifiedTier { keys: items.iter().map(Item::key).collect(), bytes: 0, problems };
        items.retain(|it| !it.is_page());
        for object in items {
            match verify_object(store, &object, is_deep).await {
                Ok(()) => verified.bytes = verified.bytes.saturating_add(object.bytes),
                Err(error) => verified.problems.push(error),
            }
        }
        verified
    })
}

async fn verify_object(store: &dyn Store, object: &Item, is_deep: bool) -> Result<(), TierError> {
    if let Part::Footer(footer) = read(store, object, None).await?
        && is_deep
    {
        for blocks in footer.blocks.chunks(BLOCKS_IN_PARALLEL) {
            let reads: Vec<_> = blocks.iter().map(|it| read(store, object, Some(*it))).collect();
            try_join_all(reads).await?;
        }
        verify_trailer(store, object).await?;
    }
    Ok(())
}

async fn verify_trailer(store: &dyn Store, object: &Item) -> Result<(), TierError> {
    let expected = object.trailer();
    let (key, start) = (object.key(), object.index_range().end);
    let range = start..start.saturating_add(expected.len() as u64);
    let found = named(&key, store.get(&key, range)).await?;
    if found == expected { Ok(()) } else { Err(TierError::damaged(object)) }
}
