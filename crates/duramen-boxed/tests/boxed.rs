//! A boxed function behaves like the `async fn` that it was.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use duramen_boxed::boxed;

struct Holder(Arc<()>);

impl Holder {
    #[boxed]
    async fn count(
        self,
        seen: &Arc<()>,
        _alone: Arc<()>,
        (_part, more): (Arc<()>, usize),
    ) -> usize {
        Arc::strong_count(seen) + more
    }
}

#[test]
fn unused_arguments_live_until_the_future_ends() {
    let seen = Arc::new(());
    let holder = Holder(Arc::clone(&seen));
    assert!(Arc::ptr_eq(&holder.0, &seen));
    let mut future = holder.count(&seen, Arc::clone(&seen), (Arc::clone(&seen), 10));
    assert_eq!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(14));
    assert_eq!(Arc::strong_count(&seen), 1);
}
