//! Passes the conversation and the trace context of a message on to the records that follow from it.

use bytes::Bytes;
use duramen_proto::v1;

use crate::ConsumerRecord;

pub(crate) const CONVERSATION: &str = "duramen-conversation";
pub(crate) const CAUSE: &str = "duramen-cause";
pub(crate) const TRACE_PARENT: &str = "traceparent";
pub(crate) const TRACE_STATE: &str = "tracestate";

/// What the outputs and the reply of a message inherit.
#[derive(Debug)]
pub(crate) struct Lineage {
    conversation: Bytes,
    cause: Bytes,
    trace: Vec<v1::Header>,
}

impl Lineage {
    /// Returns `None` unless the record is in a conversation.
    pub(super) fn of(record: &ConsumerRecord) -> Option<Self> {
        Some(Self::within(record.header(CONVERSATION)?, record))
    }

    pub(crate) fn within(conversation: &[u8], record: &ConsumerRecord) -> Self {
        let mut trace = Vec::new();
        for name in [TRACE_PARENT, TRACE_STATE] {
            if let Some(value) = record.header(name) {
                // A slice would keep the whole response in memory.
                trace.push(wire(name, Bytes::copy_from_slice(value)));
            }
        }
        let cause = place(record);
        Self { conversation: Bytes::copy_from_slice(conversation), cause: cause.into(), trace }
    }

    /// A record keeps its own conversation and trace context. Its cause is always replaced.
    pub(super) fn pass_to(&self, settlement: &mut v1::Settlement) {
        let outputs = settlement.outputs.iter_mut().filter_map(|output| output.record.as_mut());
        for record in outputs.chain(settlement.reply.as_deref_mut()) {
            let headers = &mut record.headers;
            if !headers.iter().any(|it| it.key == CONVERSATION) {
                headers.push(wire(CONVERSATION, self.conversation.clone()));
            }
            if !headers.iter().any(|it| it.key == TRACE_PARENT) {
                headers.extend_from_slice(&self.trace);
            }
            headers.retain(|it| it.key != CAUSE);
            headers.push(wire(CAUSE, self.cause.clone()));
        }
    }
}

/// Returns `TOPIC/PARTITION/OFFSET`.
pub(crate) fn place(record: &ConsumerRecord) -> String {
    format!("{}/{}/{}", record.topic, record.partition, record.offset)
}

fn wire(name: &str, value: Bytes) -> v1::Header {
    v1::Header { key: name.to_owned(), value: Some(value) }
}
