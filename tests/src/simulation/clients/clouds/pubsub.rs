//! The unary calls of Google Cloud Pub/Sub.

use std::time::Duration;

use googleapis_tonic_google_pubsub_v1::google::pubsub::v1::{
    self, publisher_client::PublisherClient, subscriber_client::SubscriberClient,
};
use tonic::{Code, Request, Status};

use super::{BATCH, Call, LEASE_SECONDS, Letter, Line, Outcome, Promises, Received, Service};

pub(super) const TOPIC: &str = "projects/sim/topics/pubsub";
pub(super) const SUBSCRIPTION: &str = "projects/sim/subscriptions/pubsub";

/// A pull waits for three quarters of this.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct PubSub {
    pub(super) is_ordered: bool,
    pub(super) is_exactly_once: bool,
}

fn created<T>(result: Result<T, Status>) -> Outcome {
    match result {
        Err(status) if status.code() != Code::AlreadyExists => Err(status.into()),
        _ => Ok(()),
    }
}

fn received(message: v1::ReceivedMessage) -> Received {
    let data = message.message.unwrap_or_default().data;
    Received { text: String::from_utf8_lossy(&data).into_owned(), receipt: message.ack_id }
}

impl Service for PubSub {
    fn queue(&self) -> &'static str {
        "pubsub"
    }

    fn promises(&self) -> Promises {
        Promises {
            is_ordered: self.is_ordered,
            refuses_old_receipts: self.is_exactly_once,
            ..Promises::default()
        }
    }

    fn create<'a>(&'a self, line: &'a Line) -> Call<'a> {
        Box::pin(async move {
            let topic = v1::Topic { name: TOPIC.to_owned(), ..Default::default() };
            created(PublisherClient::new(line.channel()).create_topic(topic).await)?;
            let subscription = v1::Subscription {
                name: SUBSCRIPTION.to_owned(),
                topic: TOPIC.to_owned(),
                ack_deadline_seconds: LEASE_SECONDS.into(),
                enable_message_ordering: self.is_ordered,
                enable_exactly_once_delivery: self.is_exactly_once,
                ..Default::default()
            };
            created(SubscriberClient::new(line.channel()).create_subscription(subscription).await)
        })
    }

    fn send<'a>(&'a self, line: &'a Line, letter: &'a Letter) -> Call<'a> {
        Box::pin(async move {
            let message = v1::PubsubMessage {
                data: letter.text.clone().into(),
                ordering_key: letter.group.clone(),
                ..Default::default()
            };
            let request = v1::PublishRequest { topic: TOPIC.to_owned(), messages: vec![message] };
            PublisherClient::new(line.channel()).publish(request).await?;
            Ok(())
        })
    }

    fn receive<'a>(&'a self, line: &'a Line) -> Call<'a, Vec<Received>> {
        Box::pin(async move {
            let mut request = Request::new(v1::PullRequest {
                subscription: SUBSCRIPTION.to_owned(),
                max_messages: BATCH.into(),
                ..Default::default()
            });
            request.set_timeout(PULL_TIMEOUT);
            let response = SubscriberClient::new(line.channel()).pull(request).await?;
            Ok(response.into_inner().received_messages.into_iter().map(received).collect())
        })
    }

    fn hide<'a>(&'a self, line: &'a Line, receipt: &'a str, seconds: u8) -> Call<'a, String> {
        Box::pin(async move {
            let request = v1::ModifyAckDeadlineRequest {
                subscription: SUBSCRIPTION.to_owned(),
                ack_ids: vec![receipt.to_owned()],
                ack_deadline_seconds: seconds.into(),
            };
            SubscriberClient::new(line.channel()).modify_ack_deadline(request).await?;
            Ok(receipt.to_owned())
        })
    }

    fn delete<'a>(&'a self, line: &'a Line, receipt: &'a str) -> Call<'a> {
        Box::pin(async move {
            let request = v1::AcknowledgeRequest {
                subscription: SUBSCRIPTION.to_owned(),
                ack_ids: vec![receipt.to_owned()],
            };
            SubscriberClient::new(line.channel()).acknowledge(request).await?;
            Ok(())
        })
    }
}
