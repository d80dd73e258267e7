//! Applies quotas as in KIP-219: a response contains the client's delay, and the connection is not
//! read for this time.
//!
//! A client could avoid this by opening new connections. Therefore, each request also waits for the
//! earlier usage of its client, and a fetch gets no records while its client exceeds the quota.

use std::time::Duration;

use duramen_auth::QuotaKind::{self, FetchBytes, ProduceBytes, Requests};
use duramen_auth::limits::DELAY_MAX;
use tokio::time::sleep;

use crate::api::Api;
use crate::context::Context;

/// Returns how long the client must pause after a request.
pub(crate) fn delay(context: &Context, api: Api) -> Duration {
    match api {
        Api::Fetch | Api::ShareFetch => {
            debt(context, api).max(context.broker.gate().quota_delay(&context.caller, FetchBytes))
        }
        _ => debt(context, api),
    }
}

/// Returns the `throttle_time_ms` of a response.
pub(crate) fn delay_ms(context: &Context, api: Api) -> i32 {
    i32::try_from(delay(context, api).as_micros().div_ceil(1_000)).unwrap_or(i32::MAX)
}

/// Returns how long a request must wait before it is handled.
pub(crate) fn debt(context: &Context, api: Api) -> Duration {
    charge_request(context, api, 0, 0)
}

/// Counts a request and waits for its turn. It is counted first, so that the connections of a
/// client are served in order.
pub(crate) async fn wait_for_turn(context: &Context, api: Api, bytes: usize) {
    let mut wait = debt(context, api);
    // The broker reports only a part of a long delay.
    while wait >= DELAY_MAX {
        sleep(wait).await;
        wait = debt(context, api);
    }
    count_request(context, api, bytes);
    sleep(wait).await;
}

pub(crate) fn count_request(context: &Context, api: Api, bytes: usize) {
    charge_request(context, api, 1, bytes);
}

pub(crate) fn may_fetch(context: &Context) -> bool {
    context.broker.gate().quota_delay(&context.caller, FetchBytes).is_zero()
}

/// Counts the records of a response. Returns `false` if they must not be sent, because other
/// connections have used up the quota while this one waited.
pub(crate) fn admit_fetched(context: &Context, bytes: usize) -> bool {
    let is_admitted = bytes == 0 || may_fetch(context);
    if is_admitted {
        charge(context, FetchBytes, bytes);
    }
    is_admitted
}

fn charge_request(context: &Context, api: Api, requests: usize, bytes: usize) -> Duration {
    match api {
        // Anonymous clients share a quota, so one of them could delay all logins.
        Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate
            if context.caller.is_anonymous() =>
        {
            Duration::ZERO
        }
        Api::Produce => {
            charge(context, Requests, requests).max(charge(context, ProduceBytes, bytes))
        }
        _ => charge(context, Requests, requests),
    }
}

fn charge(context: &Context, kind: QuotaKind, amount: usize) -> Duration {
    context.broker.gate().charge_quota(&context.caller, kind, amount as u64)
}
