//! Applies quotas as in KIP-219: a response contains the client's delay, and the connection is not
//! read for this time.
//!
//! A client could avoid this by opening new connections. Therefore, each request also waits for the
//! earlier usage of its client, and a fetch gets no records while its client exceeds the quota.

use std::time::Duration;

use duramen_auth::limits::DELAY_MAX;
use duramen_broker::Meter;
use tokio::time::sleep;

use crate::api::Api;
use crate::context::Context;

/// Returns how long the client must pause after a request.
pub(crate) fn delay(context: &Context, api: Api) -> Duration {
    match api {
        Api::Fetch | Api::ShareFetch => debt(context, api).max(context.session.reads().debt()),
        _ => debt(context, api),
    }
}

/// Returns the `throttle_time_ms` of a response.
pub(crate) fn delay_ms(context: &Context, api: Api) -> i32 {
    i32::try_from(delay(context, api).as_micros().div_ceil(1_000)).unwrap_or(i32::MAX)
}

/// Returns how long a request must wait before it is handled.
pub(crate) fn debt(context: &Context, api: Api) -> Duration {
    meters(context, api, 0).map(|(meter, _)| meter.debt()).max().unwrap_or_default()
}

/// Counts a request and waits for its turn. It is counted first, so that the connections of a
/// client are served in order.
pub(crate) async fn wait_for_turn(context: &Context, api: Api, bytes: usize) {
    take_turn(|| debt(context, api), || count_request(context, api, bytes)).await;
}

/// Like [`wait_for_turn`], for further bytes of a produce request.
pub(crate) async fn wait_to_write(context: &Context, bytes: usize) {
    take_turn(|| context.session.writes().debt(), || context.session.writes().count(bytes)).await;
}

async fn take_turn(debt: impl Fn() -> Duration, count: impl FnOnce()) {
    let mut wait = debt();
    // The broker reports only a part of a long delay.
    while wait >= DELAY_MAX {
        sleep(wait).await;
        wait = debt();
    }
    count();
    if !wait.is_zero() {
        sleep(wait).await;
    }
}

pub(crate) fn count_request(context: &Context, api: Api, bytes: usize) {
    meters(context, api, bytes).for_each(|(meter, amount)| meter.count(amount));
}

pub(crate) fn may_fetch(context: &Context) -> bool {
    context.session.reads().debt().is_zero()
}

/// Counts the records of a response. Returns `false` if they must not be sent, because other
/// connections have used up the quota while this one waited.
pub(crate) fn admit_fetched(context: &Context, bytes: usize) -> bool {
    let is_admitted = bytes == 0 || may_fetch(context);
    if is_admitted {
        context.session.reads().count(bytes);
    }
    is_admitted
}

/// Returns the meters that count a request of this size, each with the amount.
fn meters(context: &Context, api: Api, bytes: usize) -> impl Iterator<Item = (Meter<'_>, usize)> {
    let session = &context.session;
    // Anonymous clients share a quota, so one of them could delay all logins.
    let is_login = matches!(api, Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate);
    let requests = (!is_login || !session.is_anonymous()).then(|| (session.requests(), 1));
    requests.into_iter().chain((api == Api::Produce).then(|| (session.writes(), bytes)))
}
