//! Queues the batches of a produce request while it arrives, one partition at a time.
//!
//! Some clients send all that they have for a node in one request, up to Kafka's limit of 100 MiB.
//! If such a request breaks off, its first partitions are stored without an acknowledgement.

use duramen_broker::BrokerError;
use duramen_broker::limits::PRODUCE_BYTES_MAX;
use futures::future::BoxFuture;
use tokio::io::AsyncRead;
use tokio::time::Instant;

use super::{Failure, Outcome, Storing};
use crate::calls::Answer;
use crate::context::Context;
use crate::format::{DecodeError, Reader, RequestHeader, Wire};
use crate::frames::{Frame, FrameError, Parts};
use crate::messages::{PartitionProduceData, ProduceRequest, TopicProduceData};
use crate::{limits, throttle};

/// The first version that names topics by their ids.
const WITH_TOPIC_IDS: i16 = 13;

/// Like [`super::start`], for a request whose header has been read.
pub(crate) async fn start<R: AsyncRead + Unpin>(
    context: &Context,
    header: RequestHeader,
    mut parts: Parts<'_, R>,
) -> Result<BoxFuture<'static, Answer>, FrameError> {
    let mut storing = Storing::new(context, header, &parts.field(request_without_topics).await?);
    let (mut memory, mut charge) = (0, context.account.empty());
    // The outcomes stay in memory until the end. An error may repeat the topic's name.
    let mut remember = |topic: &TopicProduceData| {
        memory += size_of::<Outcome>() + topic.name.len();
        let has_room = memory <= limits::ELEMENT_BYTES_MAX && charge.cover(memory);
        has_room.then_some(()).ok_or(DecodeError::TooManyElements)
    };
    for _ in 0..parts.field(Reader::announced).await? {
        let topic = parts.field(topic_without_partitions).await?;
        remember(&topic)?;
        for _ in 0..parts.field(Reader::announced).await? {
            remember(&topic)?;
            queue_partition(&mut storing, &mut parts, topic.clone()).await?;
        }
        parts.field(Reader::skip_tags).await?;
    }
    parts.close().await?;
    Ok(storing.answer())
}

async fn queue_partition<R: AsyncRead + Unpin>(
    storing: &mut Storing<'_>,
    parts: &mut Parts<'_, R>,
    mut topic: TopicProduceData,
) -> Result<(), FrameError> {
    let (index, bytes) = (parts.field(i32::read).await?, parts.field(Reader::announced).await?);
    let begun = Instant::now();
    throttle::wait_to_write(storing.context, bytes.min(PRODUCE_BYTES_MAX)).await;
    if bytes > PRODUCE_BYTES_MAX {
        parts.skip(bytes).await?;
        tracing::warn!(client = %storing.context.host, bytes, "rejected a batch that is too large");
        let error = BrokerError::TooLargeForAnyTopic { bytes };
        storing.add_outcomes(
            topic.name,
            topic.topic_id,
            vec![(index, Err(Failure::Broker(error)))],
        );
    } else {
        let Frame { bytes, charge: _charge } = parts.bytes(bytes).await?;
        storing.room_until += begun.elapsed();
        topic.partition_data.push(PartitionProduceData { index, records: Some(bytes) });
        storing.queue_all(vec![topic]).await;
    }
    parts.field(Reader::skip_tags).await
}

fn request_without_topics(from: &mut Reader) -> Result<ProduceRequest, DecodeError> {
    Ok(ProduceRequest {
        transactional_id: Wire::read(from)?,
        acks: Wire::read(from)?,
        timeout_ms: Wire::read(from)?,
        topic_data: Vec::new(),
    })
}

fn topic_without_partitions(from: &mut Reader) -> Result<TopicProduceData, DecodeError> {
    Ok(match from.version() {
        WITH_TOPIC_IDS.. => TopicProduceData { topic_id: Wire::read(from)?, ..Default::default() },
        _ => TopicProduceData { name: Wire::read(from)?, ..Default::default() },
    })
}
