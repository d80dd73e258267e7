//! Locks a session for a receiver, and releases it.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_broker::Session;
use duramen_env::panics::lock;
use duramen_queue::{Accept, SessionLock};
use serde_amqp::Value;
use tokio::time::Instant;

use crate::client::Held;
use crate::client::link::Link;
use crate::error::{Condition, Failure, persist};
use crate::format::{as_text, encode};
use crate::limits;
use crate::shown::after;

pub(super) const FILTER: &str = "com.microsoft:session-filter";
const LOCKED_UNTIL: &str = "com.microsoft:locked-until-utc";

/// The time from the year 1 to 1970.
const DOTNET_EPOCH_MS: i64 = 62_135_596_800_000;

/// Returns the filter of a receiver in a form that is small enough to keep while the link waits.
pub(super) fn checked(mut filter: Value) -> Result<Value, Failure> {
    let name = name_in(&mut filter);
    if as_text(name).is_none() {
        *name = Value::Null;
    }
    if encode(&filter).len() > limits::ADDRESS_BYTES_MAX {
        return Err(Condition::NotAllowed.because("the session filter is too long"));
    }
    Ok(filter)
}

fn name_in(filter: &mut Value) -> &mut Value {
    match filter {
        Value::Described(it) => &mut it.value,
        plain => plain,
    }
}

/// Locks a session, and accepts the link with its name. Even a named session is awaited for a moment,
/// because some clients do not wait until their last receiver is closed.
pub(super) async fn accept(
    link: &Link,
    queue: &str,
    mut filter: Value,
    wait: Duration,
) -> Result<SessionLock, Failure> {
    let (client, deadline) = (link.client(), Instant::now() + wait);
    // Each client expects the name in the form of its own filter.
    let name = name_in(&mut filter);
    let token = client.node.env.random.next_u64();
    loop {
        let (session, started) = (client.session(&link.path)?, client.now());
        let wait = limits::WAIT_SLICE.min(deadline.saturating_duration_since(Instant::now()));
        let wanted = Accept { name: as_text(name).map(Vec::from), token, lease: None, wait };
        if let Some(granted) =
            persist(|| client.node.broker.queues().accept_session(&session, queue, wanted.clone()))
                .await?
        {
            *name = String::from_utf8_lossy(&granted.lock.name).into_owned().into();
            let held = Held { lock: granted.lock.clone(), open: BTreeSet::new() };
            lock(&client.sessions).insert((queue.to_owned(), granted.lock.name.clone()), held);
            let ticks = (after(started, granted.waited + granted.lease).as_millis()
                + DOTNET_EPOCH_MS)
                * 10_000;
            let one = |key: &str, value: Value| Some([(key.into(), value)].into_iter().collect());
            link.accept_with(one(FILTER, filter), one(LOCKED_UNTIL, ticks.into()));
            return Ok(granted.lock);
        }
        if link.has_left() || Instant::now() >= deadline {
            return Err(Condition::Timeout.because("no session with messages was free in time"));
        }
    }
}

/// If this fails, the lock expires.
pub(super) async fn release(link: &Link, session: &Session, queue: &str, held: &SessionLock) {
    let (client, key) = (link.client(), (queue.to_owned(), held.name.clone()));
    lock(&client.sessions).extract_if(key.clone()..=key, |_, it| it.lock == *held).for_each(drop);
    drop(client.node.broker.queues().held(session, queue, held).release().await);
}
