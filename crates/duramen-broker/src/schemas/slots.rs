//! Runs work with schemas so that one user cannot take all threads, and ends it with its request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_env::Tasks;
use duramen_env::panics::lock;
use duramen_schema::{Budget, LargeWork, Lifeline};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::compute::ComputeSlots;

/// Slots of which one user gets all but one.
#[derive(Debug)]
pub(super) struct SharedSlots {
    all: ComputeSlots,
    per_user: usize,
    large_work: Arc<LargeWork>,
    users: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// A user's right to one slot.
pub(super) struct Share<'a> {
    slots: &'a SharedSlots,
    permit: Arc<Option<OwnedSemaphorePermit>>,
}

pub(super) struct Slot<'a> {
    thread: crate::compute::Slot<'a>,
    large_work: &'a Arc<LargeWork>,
    permit: Arc<Option<OwnedSemaphorePermit>>,
}

impl SharedSlots {
    pub(super) fn new(tasks: Tasks, per_user: usize, large_work: Arc<LargeWork>) -> Self {
        Self {
            all: ComputeSlots::new(tasks, per_user + 1),
            per_user,
            large_work,
            users: Mutex::default(),
        }
    }

    /// Waits behind the user's earlier requests.
    pub(super) async fn share(&self, user: &str) -> Share<'_> {
        // The semaphore is never closed.
        let permit = self.queue_of(user).acquire_owned().await.ok();
        Share { slots: self, permit: Arc::new(permit) }
    }

    pub(super) async fn reserve(&self, user: &str) -> Slot<'_> {
        self.share(user).await.reserve().await
    }

    fn queue_of(&self, user: &str) -> Arc<Semaphore> {
        let mut users = lock(&self.users);
        users.retain(|_, queue| Arc::strong_count(queue) > 1);
        let new = || Arc::new(Semaphore::new(self.per_user));
        Arc::clone(users.entry(user.to_owned()).or_insert_with(new))
    }
}

impl<'a> Share<'a> {
    pub(super) async fn reserve(&self) -> Slot<'a> {
        Slot {
            thread: self.slots.all.reserve().await,
            large_work: &self.slots.large_work,
            permit: Arc::clone(&self.permit),
        }
    }
}

impl Slot<'_> {
    /// Runs `work` on another thread. Its budget ends if the caller is cancelled.
    pub(super) async fn run<T: Send + 'static>(
        self,
        name: &'static str,
        work: impl FnOnce(&mut Budget) -> T + Send + 'static,
    ) -> T {
        let Self { thread, large_work, permit } = self;
        let lifeline = Lifeline::default();
        let mut budget = lifeline.budget(large_work);
        let holding_share = move || {
            let _permit = permit;
            work(&mut budget)
        };
        thread.run(name, holding_share).await
    }
}
