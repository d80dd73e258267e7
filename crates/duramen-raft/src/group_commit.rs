//! Group commit: all requests that arrive during a sync are covered by the next one.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use duramen_env::Tasks;
use duramen_env::panics::poisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::health::{RunningSync, SyncWatch};
use crate::limits;

/// Called with the outcome of the sync that covered the request.
pub(crate) type OnSynced = Box<dyn FnOnce(Result<(), Arc<io::Error>>) + Send>;

/// The result of a sync that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Synced {
    Done,
    /// The disk has no room for the data. Nothing was synced.
    NoRoom,
}

/// A file or log that can be synced.
pub(crate) trait Syncable: Send + Sync + 'static {
    /// Makes everything durable that was written before the call.
    fn sync(&self) -> io::Result<Synced>;

    /// Work after a sync that no request has to wait for.
    fn after_sync(&self) {}

    /// Offers to make the data durable together with that of other files. Returns the turn if the
    /// file has to be synced itself.
    fn share(&self, turn: Turn) -> Option<Turn> {
        Some(turn)
    }
}

/// The right to do the next sync of a [`GroupCommit`]. So its requests are answered in order, in
/// whichever way their data becomes durable.
pub(crate) struct Turn {
    shared: Arc<Shared>,
    covered: Vec<OnSynced>,
}

impl Turn {
    /// Takes the requests so far. Returns `false` if one of them needs a sync of the file itself.
    pub(crate) fn gather(&mut self) -> bool {
        let mut state = self.shared.lock();
        self.covered.append(&mut state.waiting);
        !state.needs_file
    }

    /// Answers the requests that were gathered, and starts the next sync if there are more.
    pub(crate) fn finish(mut self, outcome: &Result<(), Arc<io::Error>>) {
        if outcome.is_err() {
            self.gather();
        }
        for done in self.covered {
            done(outcome.clone());
        }
        if self.shared.is_wanted() {
            self.shared.start(Synced::Done);
        }
    }

    /// Syncs the file itself after all.
    pub(crate) fn sync_alone(self) {
        self.shared.put_back(self.covered);
        self.shared.start_alone(Synced::Done);
    }
}

impl<S> Syncable for S
where
    S: Fn() -> io::Result<Synced> + Send + Sync + 'static,
{
    fn sync(&self) -> io::Result<Synced> {
        self()
    }
}

/// Syncs one file or log on a blocking thread. There is at most one sync at a time.
#[derive(Clone)]
pub(crate) struct GroupCommit {
    shared: Arc<Shared>,
}

struct Shared {
    name: &'static str,
    tasks: Tasks,
    /// Limits the number of concurrent syncs of all logs in a data directory.
    permits: Arc<Semaphore>,
    file: Box<dyn Syncable>,
    watch: OnceLock<Arc<SyncWatch>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: bool,
    /// Limited by Raft's in-flight entries: each element is an append that Raft waits for.
    waiting: Vec<OnSynced>,
    /// Whether a request cannot be met by a shared sync.
    needs_file: bool,
}

impl fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupCommit").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

impl GroupCommit {
    /// Creates a group commit for a file or log. While the disk has no room for the data, the sync
    /// is retried and all requests wait.
    pub(crate) fn new(
        name: &'static str,
        tasks: Tasks,
        permits: Arc<Semaphore>,
        file: impl Syncable,
    ) -> Self {
        let state = Mutex::new(State::default());
        let shared =
            Shared { name, tasks, permits, file: Box::new(file), watch: OnceLock::new(), state };
        Self { shared: Arc::new(shared) }
    }

    /// Lets a watch see the syncs from now on.
    pub(crate) fn report_to(&self, watch: &Arc<SyncWatch>) {
        self.shared.watch.get_or_init(|| Arc::clone(watch));
    }

    /// Makes all data so far durable, maybe by a shared sync. `done` receives the outcome.
    pub(crate) fn request(&self, done: OnSynced) {
        self.add(done, false);
    }

    fn add(&self, done: OnSynced, needs_file: bool) {
        let start = {
            let mut state = self.shared.lock();
            state.waiting.push(done);
            state.needs_file |= needs_file;
            !std::mem::replace(&mut state.running, true)
        };
        if start {
            self.shared.start(Synced::Done);
        }
    }

    /// Waits until all data so far is durable, maybe by a shared sync.
    pub(crate) async fn durable(&self) -> io::Result<()> {
        self.wait(false).await
    }

    /// Waits for a sync of the file itself that starts after this call.
    pub(crate) async fn synced(&self) -> io::Result<()> {
        self.wait(true).await
    }

    async fn wait(&self, needs_file: bool) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        let done = Box::new(move |result| {
            // The caller may have stopped waiting.
            drop(done.send(result));
        });
        self.add(done, needs_file);
        match outcome.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(io::Error::new(error.kind(), error)),
            Err(_) => Err(io::Error::other("the file was closed")),
        }
    }
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(poisoned)
    }

    /// Starts the next syncs, at once if possible. `last` is the result of the last attempt.
    fn start(self: &Arc<Self>, last: Synced) {
        if last == Synced::NoRoom || !self.share() {
            self.start_alone(last);
        }
    }

    /// Offers the next sync to be shared. Returns whether it is.
    fn share(self: &Arc<Self>) -> bool {
        let needs_file = self.lock().needs_file;
        let turn = Turn { shared: Arc::clone(self), covered: Vec::new() };
        !needs_file && self.file.share(turn).is_none()
    }

    /// Lets requests wait again, ahead of those that have arrived since.
    fn put_back(&self, mut requests: Vec<OnSynced>) {
        let mut state = self.lock();
        requests.append(&mut state.waiting);
        state.waiting = requests;
    }

    /// Like [`Self::start`], for syncs of the file itself.
    fn start_alone(self: &Arc<Self>, last: Synced) {
        let shared = Arc::clone(self);
        match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) if last == Synced::Done => self.spawn(permit),
            _ => self.tasks.critical(self.name, shared.wait(last)).detach(),
        }
    }

    /// Waits for a permit and, if the disk was full, for `NO_ROOM_WAIT` before that.
    async fn wait(self: Arc<Self>, last: Synced) {
        if last == Synced::NoRoom {
            tokio::time::sleep(limits::NO_ROOM_WAIT).await;
        }
        // The semaphore is never closed.
        if let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await {
            self.spawn(permit);
        }
    }

    fn spawn(self: &Arc<Self>, permit: OwnedSemaphorePermit) {
        let shared = Arc::clone(self);
        let first = self.begin_sync();
        self.tasks.blocking_detached(self.name, move || shared.run(permit, first));
    }

    fn begin_sync(&self) -> Option<RunningSync> {
        self.watch.get().map(SyncWatch::begin)
    }

    /// Runs some rounds of syncs on the current thread.
    fn run(self: Arc<Self>, permit: OwnedSemaphorePermit, first: Option<RunningSync>) {
        let last = self.sync_rounds(first);
        drop(permit);
        if let Some(last) = last
            && self.is_wanted()
        {
            self.start(last);
        }
    }

    /// Whether requests are waiting. If not, the next request starts a new task.
    fn is_wanted(&self) -> bool {
        let mut state = self.lock();
        state.running = !state.waiting.is_empty();
        state.running
    }

    /// Syncs as long as requests are waiting, but only for a few rounds, so that other logs get
    /// their turn. Requests are notified from this thread, which saves a thread switch in the
    /// latency of acknowledgements. Returns `None` if a shared sync has taken over.
    fn sync_rounds(self: &Arc<Self>, mut first: Option<RunningSync>) -> Option<Synced> {
        for round in 0..limits::SYNC_ROUNDS {
            if self.lock().waiting.is_empty() {
                break;
            }
            if round > 0 && self.share() {
                return None;
            }
            let waiting = {
                let mut state = self.lock();
                state.needs_file = false;
                std::mem::take(&mut state.waiting)
            };
            let _sync = first.take().or_else(|| self.begin_sync());
            let outcome = match self.file.sync() {
                Ok(Synced::Done) => Ok(()),
                Ok(Synced::NoRoom) => {
                    self.put_back(waiting);
                    return Some(Synced::NoRoom);
                }
                Err(error) => Err(Arc::new(error)),
            };
            for done in waiting {
                done(outcome.clone());
            }
            self.file.after_sync();
        }
        Some(Synced::Done)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn requests_made_during_a_sync_share_the_next_one() {
        let syncs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&syncs);
        let permits = Arc::new(Semaphore::new(1));
        let hold = Arc::clone(&permits).acquire_owned().await.unwrap();
        let commit = GroupCommit::new("test", Tasks::real(), permits, move || {
            counted.fetch_add(1, Ordering::SeqCst);
            Ok(Synced::Done)
        });
        let mut answers = Vec::new();
        for _ in 0..10 {
            let (done, answer) = oneshot::channel();
            commit.request(Box::new(move |outcome| {
                done.send(outcome.is_ok()).unwrap();
            }));
            answers.push(answer);
            tokio::task::yield_now().await;
        }
        drop(hold);
        for answer in answers {
            assert!(answer.await.unwrap());
        }
        assert!(syncs.load(Ordering::SeqCst) <= 2, "ten requests need at most two syncs");
    }

    /// Records its calls in order.
    struct Noted(tokio::sync::mpsc::Sender<&'static str>);

    impl Syncable for Noted {
        fn sync(&self) -> io::Result<Synced> {
            self.0.try_send("synced").unwrap();
            Ok(Synced::Done)
        }

        fn after_sync(&self) {
            self.0.try_send("after").unwrap();
        }
    }

    #[tokio::test]
    async fn waiters_are_notified_before_background_work() {
        let (note, mut notes) = tokio::sync::mpsc::channel(10);
        let permits = Arc::new(Semaphore::new(1));
        let commit = GroupCommit::new("test", Tasks::real(), permits, Noted(note.clone()));
        commit.request(Box::new(move |_| note.try_send("notified").unwrap()));
        for expected in ["synced", "notified", "after"] {
            assert_eq!(notes.recv().await, Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_notified_once_the_disk_has_room() {
        let tries = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&tries);
        let permits = Arc::new(Semaphore::new(1));
        let commit = GroupCommit::new("test", Tasks::real(), permits, move || {
            let is_full = counted.fetch_add(1, Ordering::SeqCst) < 3;
            Ok(if is_full { Synced::NoRoom } else { Synced::Done })
        });
        let (notify, mut order) = tokio::sync::mpsc::channel(5);
        for number in 0..5 {
            let notify = notify.clone();
            commit.request(Box::new(move |outcome| {
                outcome.unwrap();
                notify.try_send(number).unwrap();
            }));
            tokio::task::yield_now().await;
        }
        for number in 0..5 {
            assert_eq!(order.recv().await, Some(number));
        }
        assert!(tries.load(Ordering::SeqCst) > 3);
    }
}
