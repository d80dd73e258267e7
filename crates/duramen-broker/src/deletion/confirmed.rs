//! The proof that the current metadata allows a deletion. Only this module can create one.

use std::ops::Deref;

use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::State;
use duramen_node::catch_up;

use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// A planned deletion. It contains its bound, and the settings from which it was derived.
pub(crate) trait Deletion {
    /// Whether this metadata allows the deletion. Must not read the clock or the log: records that
    /// became due after the plan was made may be protected by a setting that is newer than `state`.
    fn is_allowed(&self, state: &State) -> bool;
}

/// A deletion that the cluster's metadata allowed at some time after it was planned.
#[derive(Debug)]
pub(crate) struct Confirmed<D>(D);

impl<D> Deref for Confirmed<D> {
    type Target = D;

    fn deref(&self) -> &D {
        &self.0
    }
}

/// Returns the deletions that the current metadata allows. They share one linearizable read, which
/// is omitted if there are none.
pub(crate) async fn confirm<D: Deletion>(
    local: &ServingNode,
    planned: Vec<D>,
) -> Result<Vec<Confirmed<D>>, BrokerError> {
    if !planned.is_empty() && !is_planted(Planted::TrustStaleMetadata) {
        catch_up(local).await?;
    }
    let state = local.metadata().state();
    Ok(planned.into_iter().filter(|it| it.is_allowed(&state)).map(Confirmed).collect())
}
