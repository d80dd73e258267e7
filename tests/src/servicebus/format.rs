//! The client's frames and messages.

use std::collections::BTreeMap;

use fe2o3_amqp_types::definitions::{Error, Handle, ReceiverSettleMode, Role, SenderSettleMode};
use fe2o3_amqp_types::messaging::{Properties, Source, Target, TargetArchetype};
use fe2o3_amqp_types::performatives::{Attach, Begin, ChannelMax, MaxFrameSize, Open, Transfer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_amqp::Value;
use serde_amqp::primitives::Symbol;

pub(super) const HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";

pub(super) const ANNOTATIONS: u8 = 0x72;
pub(super) const APPLICATION: u8 = 0x74;
const DATA: u8 = 0x75;
pub(super) const VALUE: u8 = 0x77;

/// A received message.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(super) id: u32,
    sections: BTreeMap<u8, Value>,
}

impl Delivery {
    pub(super) fn parse(id: u32, mut bytes: &[u8]) -> Self {
        let mut sections = BTreeMap::new();
        while !bytes.is_empty() {
            let (section, rest) = bytes.split_at(length(bytes));
            sections.insert(section[2], decode(&section[3..]));
            bytes = rest;
        }
        Self { id, sections }
    }

    pub(super) fn field(&self, section: u8, name: &str) -> Option<&Value> {
        let Value::Map(map) = self.sections.get(&section)? else { return None };
        map.iter().find(|(key, _)| text(key) == name).map(|(_, value)| value)
    }

    pub(crate) fn body(&self) -> &[u8] {
        match self.sections.get(&DATA) {
            Some(Value::Binary(bytes)) => bytes.as_slice(),
            _ => &[],
        }
    }

    pub(crate) fn sequence_number(&self) -> i64 {
        let value = self.field(ANNOTATIONS, "x-opt-sequence-number");
        value.and_then(|it| i64::try_from(it.clone()).ok()).expect("a message has a number")
    }
}

pub(super) fn text(value: &Value) -> &str {
    match value {
        Value::String(text) => text,
        Value::Symbol(text) => text.as_str(),
        _ => "",
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_amqp::to_vec(value).expect("the value is valid")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    serde_amqp::from_slice(bytes).expect("the node sends valid values")
}

pub(super) fn condition(error: &Error) -> String {
    decode::<Symbol>(&encode(&error.condition)).into_inner()
}

pub(super) fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte))
}

/// Returns the length of the first value.
pub(super) fn length(bytes: &[u8]) -> usize {
    match bytes[0] >> 4 {
        0 => {
            let start = 1 + length(&bytes[1..]);
            start + length(&bytes[start..])
        }
        4 => 1,
        width @ 5..=9 => 1 + (1_usize << (width - 5)),
        0xa | 0xc | 0xe => 2 + number(&bytes[1..2]),
        _ => 5 + number(&bytes[1..5]),
    }
}

pub(super) fn frame(body: &[u8]) -> Vec<u8> {
    let size = u32::try_from(8 + body.len()).expect("a frame is small");
    [size.to_be_bytes().as_slice(), &[2, 0, 0, 0], body].concat()
}

pub(super) fn section(code: u8, value: &impl Serialize) -> Vec<u8> {
    [vec![0, 0x53, code], encode(value)].concat()
}

pub(super) fn message(session: &str, body: &[u8]) -> Vec<u8> {
    let properties = Properties { group_id: Some(session.to_owned()), ..Properties::default() };
    [encode(&properties), section(DATA, &Value::Binary(body.to_vec().into()))].concat()
}

/// Returns the protocol's header and the frames `open` and `begin`.
pub(super) fn opening(frame_bytes: u32, window: u32) -> Vec<u8> {
    let open = Open {
        container_id: "test".to_owned(),
        hostname: None,
        max_frame_size: MaxFrameSize(frame_bytes),
        channel_max: ChannelMax(0),
        idle_time_out: None,
        outgoing_locales: None,
        incoming_locales: None,
        offered_capabilities: None,
        desired_capabilities: None,
        properties: None,
    };
    let begin = Begin {
        remote_channel: None,
        next_outgoing_id: 0,
        incoming_window: window,
        outgoing_window: u32::MAX,
        handle_max: Handle(u32::MAX),
        offered_capabilities: None,
        desired_capabilities: None,
        properties: None,
    };
    [HEADER.to_vec(), frame(&encode(&open)), frame(&encode(&begin))].concat()
}

/// Returns an `attach` that still needs its name and handle.
pub(super) fn attach(role: Role, path: &str) -> Attach {
    let address = Some(path.to_owned());
    Attach {
        name: String::new(),
        handle: Handle(0),
        initial_delivery_count: (role == Role::Sender).then_some(0),
        role,
        snd_settle_mode: SenderSettleMode::Mixed,
        rcv_settle_mode: ReceiverSettleMode::Second,
        source: Some(Box::new(Source { address: address.clone(), ..Source::default() })),
        target: Some(Box::new(TargetArchetype::Target(Target { address, ..Target::default() }))),
        unsettled: None,
        incomplete_unsettled: false,
        max_message_size: None,
        offered_capabilities: None,
        desired_capabilities: None,
        properties: None,
    }
}

pub(super) fn transfer(link: u32, id: u32) -> Transfer {
    Transfer {
        handle: Handle(link),
        delivery_id: Some(id),
        delivery_tag: Some(id.to_be_bytes().to_vec().into()),
        message_format: Some(0),
        settled: Some(false),
        more: false,
        rcv_settle_mode: None,
        state: None,
        resume: false,
        aborted: false,
        batchable: false,
    }
}
