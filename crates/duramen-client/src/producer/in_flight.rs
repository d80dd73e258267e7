//! A produce request that waits for its response.

use std::collections::VecDeque;

use duramen_proto::v1;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::sealed::Sealed;
use super::settle::Failed;
use crate::cluster::Answer;
use crate::failure::Failure;
use crate::{ClientError, limits};

#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) batches: Vec<Sealed>,
    pub(super) answer: oneshot::Receiver<Answer>,
    /// When to stop waiting for the response.
    pub(super) until: Instant,
}

impl InFlight {
    /// Creates a request that has already failed.
    pub(super) fn failed(batches: Vec<Sealed>, failure: Failure) -> Self {
        let (sender, answer) = oneshot::channel();
        drop(sender.send(Err(failure)));
        Self { until: Instant::now() + limits::ANSWER_GRACE, batches, answer }
    }

    /// Completes all batches successfully. They were stored consecutively.
    pub(super) fn succeed(self, ack: &v1::ProduceAck) {
        let mut records_before = 0;
        for batch in self.batches {
            let records = u64::from(batch.records);
            batch.succeed(ack, records_before);
            records_before += records;
        }
    }

    pub(super) fn fail(self, failure: &Failure, failed: &mut Vec<Failed>) {
        let each = self.batches.into_iter();
        failed.extend(each.map(|batch| Failed { batch, failure: failure.clone() }));
    }
}

/// Waits for the response to the first request in the window. Never completes if the window is
/// empty. Cancel safe.
pub(super) async fn front_answer(window: &mut VecDeque<InFlight>) -> Answer {
    let Some(front) = window.front_mut() else { return std::future::pending().await };
    let lost = |reason: &str| {
        Err(Failure::Lost(ClientError::Connection {
            address: "the leader".into(),
            reason: reason.into(),
        }))
    };
    match tokio::time::timeout_at(front.until, &mut front.answer).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_dropped)) => lost("the stream was dropped"),
        Err(_elapsed) => lost("no answer in time"),
    }
}
