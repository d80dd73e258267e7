//! The pairs of links for requests and replies, and the link that controls transactions.

use std::sync::{Arc, Weak};

use duramen_env::panics::lock;
use duramen_net::limits::UNCOUNTED_BYTES;
use fe2o3_amqp_types::definitions::Role;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::intake::{Incoming, Intake};
use crate::client::link::Link;
use crate::error::{Condition, Failure};
use crate::management::{self, Request, Service};
use crate::message::Message;
use crate::{limits, transaction};

/// Lets requests find the link at once, because the next frame may be one.
pub(super) fn offer_replies(
    link: Arc<Link>,
    service: Service,
) -> impl Future<Output = Result<(), Failure>> {
    let admitted = service.admit(link.client(), &link.path);
    if admitted.is_ok() {
        link.accept();
        let mut all = lock(&link.client().reply_links);
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&link));
    }
    async move {
        admitted?;
        while let Some(asked) = link.unless_left(link.wait_for(|it| it.drain)).await {
            link.drain(asked);
        }
        Ok(())
    }
}

pub(super) async fn answer(mut intake: Intake, service: Service) -> Result<(), Failure> {
    let link = Arc::clone(&intake.link);
    service.admit(link.client(), &link.path)?;
    intake.accept();
    let mut running = FuturesUnordered::new();
    loop {
        let has_room = running.len() < limits::REQUEST_CREDIT as usize;
        tokio::select! {
            biased;
            Some(()) = running.next() => intake.repay(1),
            Some(transfer) = intake.transfers.recv(), if has_room => {
                running.push(Box::pin(answer_one(&link, service, transfer)));
            }
            else => return Ok(()),
        }
    }
}

async fn answer_one(link: &Link, service: Service, transfer: Option<Incoming>) {
    let Some(transfer) = transfer else { return };
    let settle =
        |state| link.channel.settle(&Role::Receiver, transfer.id.map(|id| (id, state)).as_slice());
    let decoded = match &transfer.payload {
        Ok(payload) => Request::decode(link, service, &payload.bytes).await,
        Err(failure) => Err(failure.clone()),
    };
    let (request, charge) = match decoded {
        Ok(request) => request,
        Err(failure) => return settle(failure.rejected()),
    };
    let client = link.client();
    if service == Service::Transactions {
        return settle(
            Box::pin(transaction::control(link, &request.message))
                .await
                .unwrap_or_else(|it| it.rejected()),
        );
    }
    let Some(replies) = reply_link(link, &request.message) else {
        return settle(Condition::NotAllowed.because("there is no link for the reply").rejected());
    };
    settle(transfer.accepted());
    let transaction = transfer.transaction.as_ref().map(|it| it.as_slice());
    let reply = Box::pin(management::reply(link, service, &request, transaction)).await;
    let names_address = request.message.properties.reply_to.is_some();
    drop((request, transfer));
    let _charge = match client.responses.take_now(reply.len()) {
        Some(charge) => charge,
        None => client.responses.take(reply.len(), reply.len()).await,
    };
    // Without room for the reply, the request keeps its charge, and so delays later ones.
    let mut waiting = client.replies.empty();
    if waiting.resize(limits::ENTRY_BYTES + reply.len().min(UNCOUNTED_BYTES)) {
        drop(charge);
    }
    // Python's client gives credit only once.
    if !names_address {
        replies.credit.send_modify(|it| it.left = it.left.max(1));
    }
    let tag = client.node.env.random.next_u64().to_be_bytes();
    while let Ok(Some(_)) =
        timeout(limits::PATIENCE, replies.unless_left(replies.wait_for(|it| it.left > 0))).await
        && !replies.send(&tag, &reply, None).await
    {}
}

/// Python's client names no address, and uses the same one for all its links.
fn reply_link(link: &Link, request: &Message) -> Option<Arc<Link>> {
    let all: Vec<_> = lock(&link.client().reply_links).iter().filter_map(Weak::upgrade).collect();
    let open = all.into_iter().filter(|it| !it.has_left() && it.path == link.path);
    open.max_by_key(|it| {
        (it.their_address == request.properties.reply_to, Arc::ptr_eq(&it.channel, &link.channel))
    })
}
