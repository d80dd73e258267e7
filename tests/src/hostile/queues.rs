//! Creates queues with leased messages, because random requests would rarely get that far.

use bytes::Bytes;
use duramen_client::{Client, NewTopic, ProducerOptions, ProducerRecord, QueueChange};
use duramen_env::Env;
use duramen_net::Channel;
use duramen_proto::v1;
use duramen_proto::v1::queue_service_client::QueueServiceClient;

use crate::processes::Outcome;

/// The topic of the queues. Hostile clients never delete it.
pub(super) const QUEUE_TOPIC: &str = "hostile-messages";

/// Hostile clients delete only the last queue, and never reset the first one.
pub(super) const QUEUES: [&str; 3] = ["hostile-kept", "hostile-reset", "hostile-deleted"];

/// Number of leased messages. As many again remain ready.
const LEASED: u32 = 200;

/// Creates the queues. Returns receipts of the first one.
pub(super) async fn create(client: &Client, address: &str) -> Outcome<Vec<Bytes>> {
    client.admin().create_topic(NewTopic::new(QUEUE_TOPIC).partitions(1)).await?;
    for name in QUEUES {
        client.queue(name).create(QueueChange::default().topic(QUEUE_TOPIC)).await?;
    }
    let producer = client.producer(QUEUE_TOPIC, ProducerOptions::default()).await?;
    for _ in 0..2 * LEASED {
        drop(producer.send(ProducerRecord::new("message")).await?);
    }
    producer.flush().await;
    let request = v1::ReceiveRequest {
        queue: QUEUES[0].to_owned(),
        max_messages: LEASED,
        max_wait_ms: 5_000,
        lease_ms: 3_600_000,
        ..v1::ReceiveRequest::default()
    };
    let mut queues = QueueServiceClient::new(Channel::new(&Env::real(), address));
    let messages = queues.receive(request).await?.into_inner().messages;
    Ok(messages.into_iter().map(|message| message.receipt).collect())
}
