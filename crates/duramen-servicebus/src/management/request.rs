//! Decodes a request, and charges the memory that it takes until its reply is charged.

use bytes::Bytes;
use duramen_net::Charge;
use duramen_queue::limits::SESSION_STATE_BYTES_MAX;
use serde_amqp::Value;

use super::{Service, operation};
use crate::client::link::Link;
use crate::error::Failure;
use crate::format::{Budget, decode};
use crate::message::Message;
use crate::{limits, memory};

pub(crate) struct Request {
    pub(crate) message: Message,
    /// The decoded body of a request to an entity. The reply reports its error.
    pub(super) body: Result<Value, Failure>,
}

impl Request {
    pub(crate) async fn decode(
        link: &Link,
        service: Service,
        bytes: &Bytes,
    ) -> Result<(Box<Self>, Charge), Failure> {
        let client = link.client();
        let _turn = client.decoding.lock().await;
        let (request, decoded_bytes) = Self::parse(service, bytes);
        let work = memory::work_of(decoded_bytes);
        let reply_bytes = request.as_ref().map_or(0, |it| it.reply_bytes());
        let needed = limits::REQUEST_BYTES + decoded_bytes + reply_bytes;
        let mut charge = client.decoded.empty();
        if work < limits::SLICE_WORK && charge.resize(needed) {
            return Ok((request?, charge));
        }
        // Only the encoded request is charged, so the decoded one is not kept during a wait.
        let checked = request.map(drop);
        if service == Service::Management {
            client.node.pay_slices(&client.session(&link.path)?, 2 * work).await;
        }
        checked?;
        client.reserve(&mut charge, needed).await?;
        Ok((Self::parse(service, bytes).0?, charge))
    }

    /// Also returns the memory of the decoded values.
    fn parse(service: Service, bytes: &Bytes) -> (Result<Box<Self>, Failure>, usize) {
        let has_body = service == Service::Management;
        let mut budget =
            Budget::new(if has_body { limits::VALUES_MAX } else { limits::CONTROL_VALUES_MAX });
        let request = Message::parse(bytes.clone(), &mut budget).map(|message| {
            let body = if has_body {
                message.body.value().and_then(|it| decode(&it, &mut budget))
            } else {
                Ok(Value::Null)
            };
            Box::new(Self { message, body })
        });
        (request, budget.memory_bytes())
    }

    /// Returns the room for a reply that can be far larger than its request.
    fn reply_bytes(&self) -> usize {
        if !matches!(self.body, Ok(Value::Map(_))) {
            return 0;
        }
        match operation(&self.message) {
            "peek-message" | "receive-by-sequence-number" => limits::CALL_BYTES,
            "get-session-state" | "get-message-sessions" | "enumerate-rules" => {
                SESSION_STATE_BYTES_MAX
            }
            _ => 0,
        }
    }
}
