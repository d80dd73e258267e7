//! Tokio as openraft's runtime, with seedable randomness, small channels, and yields instead of
//! very short sleeps.

mod mpsc;
mod watch;

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use duramen_env::{Boxed, panics};
use futures::future::Either;
use openraft::{AsyncRuntime, Instant as _, OptionalSend};
use openraft_rt_tokio::{TokioMutex, TokioOneshot, TokioRuntime};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use self::mpsc::SmallMpsc;
use self::watch::SmallWatch;

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds openraft's randomness in this thread. For simulations, which run a whole cluster in
/// one thread.
pub fn seed_elections(seed: u64) {
    SEEDED.with_borrow_mut(|rng| *rng = Some(SmallRng::seed_from_u64(seed)));
}

/// A sleep of at most this length only yields once, because tokio's timers have a resolution of one
/// millisecond. openraft waits for a microsecond to gather completed syncs, and acknowledgements
/// wait for that.
const YIELD_MAX: Duration = Duration::from_micros(100);

/// A sleep, or a single yield if it is very short.
type Sleep = Either<<TokioRuntime as AsyncRuntime>::Sleep, YieldOnce>;

/// Yields to other tasks once.
#[derive(Debug, Default)]
pub(crate) struct YieldOnce {
    is_over: bool,
}

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.is_over, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Tokio, with seedable randomness.
pub(crate) struct EnvRuntime(TokioRuntime);

impl fmt::Debug for EnvRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EnvRuntime").field(&self.0).finish()
    }
}

impl AsyncRuntime for EnvRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = SmallMpsc;
    type Watch = SmallWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Otherwise openraft would log the panic and continue without the group's core.
        let future: Boxed<'static, T::Output> = Box::pin(panics::critical("raft", future));
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        if duration <= YIELD_MAX {
            return Either::Right(YieldOnce::default());
        }
        Either::Left(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        if deadline <= Self::Instant::now() + YIELD_MAX {
            return Either::Right(YieldOnce::default());
        }
        Either::Left(TokioRuntime::sleep_until(deadline))
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SEEDED.with_borrow_mut(|seeded| match seeded {
            Some(rng) => SmallRng::from_rng(rng),
            None => rand::make_rng(),
        })
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use futures::FutureExt as _;
    use openraft_rt_tokio::TokioInstant;

    use super::*;

    /// Set for the process in which the test panics.
    const CHILD: &str = "DURAMEN_TEST_RAFT_PANICS";

    #[tokio::test]
    async fn panic_in_a_task_of_openraft_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            panics::end_process_on_panic();
            drop(EnvRuntime::spawn(async { panic!("on purpose") }).await);
            return;
        }
        let program = std::env::current_exe().unwrap();
        let test = "runtime::tests::panic_in_a_task_of_openraft_ends_the_process";
        let ended = Command::new(program).args(["--exact", test]).env(CHILD, "1").output().unwrap();
        assert_eq!(ended.status.signal(), Some(6), "{ended:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn very_short_sleep_only_yields() {
        let begin = TokioInstant::now();
        let mut turn = Box::pin(EnvRuntime::sleep_until(begin + Duration::from_micros(1)));
        assert_eq!((&mut turn).now_or_never(), None, "other tasks run first");
        turn.await;
        EnvRuntime::sleep(Duration::from_nanos(1)).await;
        EnvRuntime::sleep_until(begin).await;
        assert_eq!(begin.elapsed(), Duration::ZERO);
        EnvRuntime::sleep(Duration::from_millis(2)).await;
        EnvRuntime::sleep_until(begin + Duration::from_millis(4)).await;
        assert!(begin.elapsed() >= Duration::from_millis(4));
    }

    #[test]
    fn runtime_passes_the_suite_of_openraft() {
        openraft::testing::runtime::Suite::<EnvRuntime>::test_all();
    }
}
