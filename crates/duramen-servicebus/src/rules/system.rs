//! The properties in the scope `sys`.

use fe2o3_amqp_types::messaging::MessageId;

use super::scalar::{MISMATCH, Outcome, Scalar};
use crate::message::{Message, PARTITION_KEY, SCHEDULED};

#[derive(Clone, Copy, Debug)]
pub(super) enum System {
    MessageId,
    CorrelationId,
    To,
    ReplyTo,
    Label,
    SessionId,
    ReplyToSessionId,
    ContentType,
    PartitionKey,
    TimeToLive,
    Scheduled,
    Enqueued,
    DeliveryCount,
}

impl System {
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "messageid" => Self::MessageId,
            "correlationid" => Self::CorrelationId,
            "to" => Self::To,
            "replyto" => Self::ReplyTo,
            "label" | "subject" => Self::Label,
            "sessionid" => Self::SessionId,
            "replytosessionid" => Self::ReplyToSessionId,
            "contenttype" => Self::ContentType,
            "partitionkey" => Self::PartitionKey,
            "timetolive" => Self::TimeToLive,
            "scheduledenqueuetimeutc" => Self::Scheduled,
            "enqueuedtimeutc" => Self::Enqueued,
            "deliverycount" => Self::DeliveryCount,
            _ => return None,
        })
    }

    pub(super) fn get(self, message: &Message, now_ms: &dyn Fn() -> i64) -> Scalar {
        let all = &message.properties;
        let value = match self {
            Self::MessageId => all.message_id.as_ref().map(id),
            Self::CorrelationId => all.correlation_id.as_ref().map(id),
            Self::To => all.to.clone().map(Scalar::Text),
            Self::ReplyTo => all.reply_to.clone().map(Scalar::Text),
            Self::Label => all.subject.clone().map(Scalar::Text),
            Self::SessionId => all.group_id.clone().map(Scalar::Text),
            Self::ReplyToSessionId => all.reply_to_group_id.clone().map(Scalar::Text),
            Self::ContentType => all.content_type.clone().map(|it| Scalar::Text(it.0)),
            Self::PartitionKey => message.annotation(PARTITION_KEY).map(Scalar::of),
            Self::TimeToLive => message.header.ttl.map(|it| Scalar::Span(it.into())),
            Self::Scheduled => message.annotation(SCHEDULED).map(Scalar::of),
            Self::Enqueued => Some(Scalar::Time(now_ms())),
            Self::DeliveryCount => Some(Scalar::Integer(0)),
        };
        value.unwrap_or(Scalar::Null)
    }

    pub(super) fn set(self, message: &mut Message, value: Scalar) -> Outcome<()> {
        let (all, text) = (&mut message.properties, value.clone().into_typed_text().map(|it| it.1));
        match self {
            Self::MessageId => all.message_id = text.map(MessageId::String),
            Self::CorrelationId => all.correlation_id = text.map(MessageId::String),
            Self::To => all.to = text,
            Self::ReplyTo => all.reply_to = text,
            Self::Label => all.subject = text,
            Self::SessionId => all.group_id = text,
            Self::ReplyToSessionId => all.reply_to_group_id = text,
            Self::ContentType => all.content_type = text.map(Into::into),
            Self::PartitionKey => message.annotate(PARTITION_KEY, text.ok_or(MISMATCH)?),
            Self::TimeToLive => {
                let Scalar::Span(millis @ 1..) = value.promoted(&Scalar::Span(0)) else {
                    return Err(MISMATCH);
                };
                message.header.ttl =
                    Some(u32::try_from(millis).map_err(|_| "the time to live exceeds 49 days")?);
            }
            Self::Scheduled | Self::Enqueued | Self::DeliveryCount => {
                return Err("a system property is read-only");
            }
        }
        Ok(())
    }
}

fn id(id: &MessageId) -> Scalar {
    match id {
        MessageId::String(it) => Scalar::Text(it.clone()),
        MessageId::Ulong(it) => Scalar::Text(it.to_string()),
        MessageId::Uuid(it) => Scalar::Guid(u128::from_be_bytes(*it.as_inner())),
        MessageId::Binary(_) => Scalar::Opaque,
    }
}
