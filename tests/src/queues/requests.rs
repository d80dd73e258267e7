//! Request and reply: a timeout, a crashed responder, a leader change, and calls at every node.

use std::path::Path;
use std::time::Duration;

use duramen_client::{ErrorCode, Message, Queue, ReceiveOptions, Settled};
use duramen_proto::v1;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::steps::{
    create, ended, fail_over, leader, number_of, numbered, settle, start, take, until, until_done,
};
use super::traced::TracedWorker;
use super::{JOBS, Report, percentile};
use crate::processes::{Cluster, DEADLINE, Outcome, Wire};

/// Tests the failures, then sends this many requests with one caller at each node.
pub async fn requests(program: &Path, requests: u64) -> Outcome<Report> {
    let (mut cluster, client) = start(program).await?;
    let unserved = create(&client, "unserved", &[]).await?;
    let (timeout, began) = (Duration::from_secs(1), Instant::now());
    let error = client.request("unserved", numbered(0), timeout).await.err();
    assert_eq!(error.as_ref().and_then(|it| it.code()), Some(ErrorCode::NoReply), "{error:?}");
    assert!(began.elapsed() >= timeout);

    let queue = create(&client, JOBS, &[("retry", "none")]).await?;
    let asking = async { Ok(client.request(JOBS, numbered(1), DEADLINE).await?) };
    let (reply, ()) = tokio::try_join!(asking, Box::pin(respond_after_crash(&queue)))?;
    assert_eq!(reply.value, numbered(!1).value);
    let failover_us = Box::pin(change_leader(&mut cluster, &queue)).await?;

    let _responder = TracedWorker::start(&queue, 1, respond)?;
    let callers = cluster.nodes.iter().map(async |node| {
        let (mut wire, mut times) = (node.wire(), Vec::new());
        for number in (node.id - 1..requests).step_by(3) {
            times.push(ask(&mut wire, number).await?);
        }
        Outcome::Ok(times)
    });
    let mut times = try_join_all(callers).await?.concat();
    until_done(&queue, requests + 2).await?;
    assert!(unserved.receive(ReceiveOptions::default()).await?.is_empty());
    until(&unserved, "the request expires", |it| ended(it, "expired") == 1).await?;
    cluster.passed();
    Ok(Report::default()
        .with("requests", requests)
        .with("reply_p50_us", percentile(&mut times, 50))
        .with("reply_p99_us", percentile(&mut times, 99))
        .with("reply_across_failover_ms", failover_us / 1_000))
}

fn respond(request: &Message) -> Settled {
    Settled::done().reply(numbered(!number_of(request)))
}

/// Sends a request to one node and checks the reply. Returns the duration in microseconds.
async fn ask(wire: &mut Wire, number: u64) -> Outcome<u64> {
    let record = Some(v1::Record { value: numbered(number).value, ..v1::Record::default() });
    let timeout_ms = DEADLINE.as_millis().try_into()?;
    let (request, began) =
        (v1::RequestRequest { topic: JOBS.into(), record, timeout_ms }, Instant::now());
    let reply = wire.queues.request(request).await?.into_inner().reply;
    assert_eq!(reply.and_then(|reply| reply.value), numbered(!number).value);
    Ok(began.elapsed().as_micros().try_into()?)
}

/// Abandons the first delivery of a request and answers the second one.
async fn respond_after_crash(queue: &Queue) -> Outcome {
    let options = ReceiveOptions::default().max_wait(DEADLINE).lease(Duration::from_secs(1));
    assert_eq!(queue.receive(options).await?.len(), 1);
    let request = take(queue, 1).await?.remove(0);
    assert_eq!(request.attempt, 2);
    settle(queue, [request.settled(respond(&request))]).await
}

/// Asks at a follower, and kills the leader while the responder holds the request.
async fn change_leader(cluster: &mut Cluster, queue: &Queue) -> Outcome<u64> {
    cluster.wait_in_sync(JOBS, 3).await?;
    let node = leader(cluster, JOBS).await?;
    let mut follower = cluster.node(node % 3 + 1).wire();
    let responding = async {
        let request = take(queue, 1).await?.remove(0);
        fail_over(cluster, JOBS, node).await?;
        settle(queue, [request.settled(respond(&request))]).await
    };
    Ok(tokio::try_join!(ask(&mut follower, 2), Box::pin(responding))?.0)
}
