//! What a node knows about its own store, and about those of the other nodes.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_env::panics::lock;
use duramen_types::{NodeId, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cold::TierError;
use crate::forward::format::{StoreCheck, StoreState};
use crate::limits;

/// The result of the last check of this node's store.
#[derive(Clone, Debug, Default)]
pub(super) enum Verdict {
    #[default]
    Pending,
    Passed {
        started: Instant,
    },
    Failed(TierError),
}

#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) verdict: watch::Sender<Verdict>,
    /// The last append time of the newest object of this node's replicas. The keys are those of
    /// that object and of its partition's oldest.
    pub(super) newest_object: Mutex<Option<(Timestamp, [String; 2])>>,
    /// Whether the node has looked for that object since its replicas caught up.
    pub(super) has_looked: AtomicBool,
    /// The other nodes that were asked, and have not passed their check.
    pub(super) unfit_nodes: Mutex<BTreeSet<NodeId>>,
    /// Whether a request has failed since the last check.
    pub(super) is_in_doubt: AtomicBool,
}

impl Health {
    /// Asks for an early check.
    pub(super) fn doubt(&self) {
        self.is_in_doubt.store(true, Ordering::Relaxed);
    }

    pub(super) fn error(&self) -> Option<TierError> {
        match &*self.verdict.borrow() {
            Verdict::Failed(error) => Some(error.clone()),
            Verdict::Pending | Verdict::Passed { .. } => None,
        }
    }

    /// Returns the result of the last check. Waits for the first one.
    pub(super) async fn checked(&self) -> Result<(), TierError> {
        let mut verdict = self.verdict.subscribe();
        let decided = verdict.wait_for(|it| !matches!(it, Verdict::Pending));
        drop(timeout(limits::TIER_REQUEST_TIMEOUT, decided).await);
        match &*self.verdict.borrow() {
            Verdict::Pending => Err(TierError::Unchecked),
            Verdict::Passed { .. } => Ok(()),
            Verdict::Failed(error) => Err(error.clone()),
        }
    }

    /// Whether this node can use the store, and another one cannot.
    pub(super) fn is_better_than(&self, node: NodeId) -> bool {
        self.error().is_none() && lock(&self.unfit_nodes).contains(&node)
    }

    pub(super) fn state(&self) -> StoreState {
        let check = match &*self.verdict.borrow() {
            Verdict::Pending => StoreCheck::Pending,
            Verdict::Passed { started } => StoreCheck::Passed(started.elapsed()),
            Verdict::Failed(_) => StoreCheck::Failed,
        };
        StoreState {
            check,
            has_looked: self.has_looked.load(Ordering::Acquire),
            newest_object: lock(&self.newest_object).clone(),
        }
    }
}
