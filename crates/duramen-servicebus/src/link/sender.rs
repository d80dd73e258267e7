//! Stores the messages of a client's sender. Those that arrive meanwhile share the next step.

use super::intake::{Arrived, Intake};
use crate::error::Failure;
use crate::limits;
use crate::routing::{Routed, Router, Targets};
use crate::work::Work;

pub(super) async fn store(mut intake: Intake) -> Result<(), Failure> {
    let link = std::sync::Arc::clone(&intake.link);
    let client = link.client();
    Box::pin(Targets::new(&client.node, &client.session(&link.path)?).check(&link.path)).await?;
    intake.run(|intake, transfers| Box::pin(step(intake, transfers))).await
}

async fn step(intake: &Intake, transfers: &mut Arrived) -> Result<(), Failure> {
    let client = intake.link.client();
    // Python's client learns the cause only from a rejection.
    let session = client.session(&intake.link.path).inspect_err(|failure| {
        intake.settle(
            &transfers
                .by_ref()
                .filter_map(|it| Some((it.id?, failure.rejected())))
                .collect::<Vec<_>>(),
        );
    })?;
    session.requests().pay(1).await;
    session.writes().wait_for_short_debt().await;
    let mut work = Work::begin(&intake.link).await;
    let mut router = Router::open(&mut work, &session, &intake.link.path).await;
    let (mut routed, mut results) = (Routed::default(), Vec::new());
    while routed.bytes < limits::STEP_BYTES
        && router.as_mut().map_or(true, Router::begin_transfer)
        && let Some(transfer) = transfers.next()
    {
        let places = match &transfer.payload {
            Ok(_) if transfer.transaction.is_some() => Ok(0..0),
            Ok(payload) => match &mut router {
                Ok(router) => router.route(payload, &mut routed).await,
                Err(failure) => Err(failure.clone()),
            },
            Err(failure) => Err(failure.clone()),
        };
        results.push((transfer, places));
    }
    drop(router);
    let is_abandoned = work.is_long() && intake.link.has_left();
    let stored = routed.store(work, &session).await;
    let (mut states, mut unheard) = (Vec::new(), Ok(()));
    for (transfer, places) in results {
        let result =
            places.and_then(|places| stored[places].iter().try_for_each(|it| it.clone().map(drop)));
        match transfer.id {
            Some(id) => {
                states.push((id, result.map_or_else(|it| it.rejected(), |()| transfer.accepted())))
            }
            // Only the end of the link can tell this client.
            None => unheard = unheard.and(result),
        }
    }
    intake.settle(&states);
    if is_abandoned {
        return Err(Failure::link_closed());
    }
    unheard
}
