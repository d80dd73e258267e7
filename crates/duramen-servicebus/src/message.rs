//! A message, and its sections on the wire. The body stays encoded.

pub(crate) mod recipients;
mod record;

use bytes::{BufMut as _, Bytes};
use fe2o3_amqp_types::messaging::{Header, Properties};
use serde_amqp::Value;
use serde_amqp::primitives::OrderedMap;

pub(crate) use self::record::property_changes;
use crate::error::{Condition, Failure};
use crate::format::{self, BATCH_FORMAT, Budget, as_text, decode};
use crate::limits::{BATCH_MESSAGES_MAX, PROPERTIES_BYTES_MAX};

pub(crate) const SCHEDULED: &str = "x-opt-scheduled-enqueue-time";
pub(crate) const PARTITION_KEY: &str = "x-opt-partition-key";

const HEADER: u8 = 0x70;
const DELIVERY_ANNOTATIONS: u8 = 0x71;
const ANNOTATIONS: u8 = 0x72;
const PROPERTIES: u8 = 0x73;
const APPLICATION: u8 = 0x74;
const DATA: u8 = 0x75;
const VALUE: u8 = 0x77;
const FOOTER: u8 = 0x78;

/// The names of the sections from [`HEADER`] on, after `amqp:`.
const NAMES: [&str; 9] = [
    "header:list",
    "delivery-annotations:map",
    "message-annotations:map",
    "properties:list",
    "application-properties:map",
    "data:binary",
    "amqp-sequence:list",
    "amqp-value:*",
    "footer:map",
];

/// The content of a transfer.
#[derive(Clone, Debug)]
pub(crate) struct Payload {
    pub(crate) format: u32,
    pub(crate) bytes: Bytes,
}

impl Payload {
    pub(crate) fn messages(&self, budget: &mut Budget) -> Result<Vec<Bytes>, Failure> {
        let (mut rest, mut all) = (self.bytes.clone(), Vec::new());
        match self.format {
            0 => return Ok(vec![rest]),
            BATCH_FORMAT => {}
            other => {
                return Err(Condition::NotImplemented
                    .because(format!("the message format {other:#x} is not supported")));
            }
        }
        while let Some(section) = Section::split(&mut rest, budget)? {
            match (section.code, section.as_body()) {
                (_, Some(Body::Data(message))) => all.push(message),
                (..DATA | FOOTER, _) => {}
                _ => return Err(malformed()),
            }
            if all.len() > BATCH_MESSAGES_MAX {
                return Err(Condition::Limit
                    .because(format!("a batch may have {BATCH_MESSAGES_MAX} messages")));
            }
        }
        Ok(all)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    pub(crate) header: Header,
    pub(crate) delivery_annotations: OrderedMap<Value, Value>,
    /// The keys are symbols or numbers.
    pub(crate) annotations: OrderedMap<Value, Value>,
    pub(crate) properties: Properties,
    pub(crate) application: OrderedMap<String, Value>,
    pub(crate) body: Body,
    /// The rules that have made this copy. The duplicate window tells copies apart by them.
    pub(crate) copy_of: String,
    /// The memory of its decoded sections.
    pub(crate) memory_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// The content of the only data section.
    Data(Bytes),
    /// The content of a value that is a string.
    Text(Bytes),
    /// All other bodies and the footer, as they were sent. It is empty if the message has no body.
    Sections(Bytes),
}

impl Default for Body {
    fn default() -> Self {
        Self::Data(Bytes::new())
    }
}

impl Body {
    pub(crate) fn of_value(value: &Value) -> Self {
        Self::Sections([&[0, 0x53, VALUE], &*format::encode(value)].concat().into())
    }

    fn parse(all: Bytes, budget: &mut Budget) -> Result<Self, Failure> {
        let mut rest = all.clone();
        while let Some(section) = Section::split(&mut rest, budget)? {
            if section.code < DATA {
                return Err(malformed());
            }
            if let Some(only) = section.as_body().filter(|_| section.whole.len() == all.len()) {
                return Ok(only);
            }
        }
        Ok(Self::Sections(all))
    }

    /// Returns the encoded value in the body of a request.
    pub(crate) fn value(&self) -> Result<Bytes, Failure> {
        let section = match self {
            Self::Sections(all) => Section::split(&mut all.clone(), &mut Budget::new(1))?,
            _ => None,
        };
        section
            .filter(|it| it.code == VALUE)
            .map(|it| it.value)
            .ok_or_else(|| Condition::Argument.because("the body must be an AMQP value"))
    }

    fn put(&self, out: &mut Vec<u8>) {
        let (Self::Data(bytes) | Self::Text(bytes) | Self::Sections(bytes)) = self;
        let start = match self {
            Self::Data(_) => [0, 0x53, DATA, 0xb0],
            Self::Text(_) => [0, 0x53, VALUE, 0xb1],
            Self::Sections(_) => return out.extend_from_slice(bytes),
        };
        out.extend(start);
        out.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        out.extend_from_slice(bytes);
    }
}

impl Message {
    pub(crate) fn parse(bytes: Bytes, budget: &mut Budget) -> Result<Self, Failure> {
        let (mut message, mut body, mut rest) = (Self::default(), 0..0, bytes.clone());
        // Python's client puts some annotations after the body.
        while let Some(section) = Section::split(&mut rest, budget)? {
            let end = bytes.len() - rest.len();
            if section.code >= DATA {
                if !body.is_empty() && body.end + section.whole.len() != end {
                    return Err(malformed());
                }
                body = end - section.whole.len() - body.len()..end;
                continue;
            }
            if end - body.len() > PROPERTIES_BYTES_MAX {
                return Err(Condition::TooLarge.because(format!(
                    "the properties of a message may have {PROPERTIES_BYTES_MAX} bytes"
                )));
            }
            match section.code {
                HEADER => message.header = decode(&section.whole, budget)?,
                DELIVERY_ANNOTATIONS => message.delivery_annotations = section.map(budget)?,
                ANNOTATIONS => message.annotations = section.map(budget)?,
                PROPERTIES => message.properties = decode(&section.whole, budget)?,
                _ => {
                    message.application = section
                        .map(budget)?
                        .into_iter()
                        .map(|(key, value)| Some((as_text(&key)?.to_owned(), value)))
                        .collect::<Option<_>>()
                        .ok_or_else(malformed)?
                }
            }
        }
        let body = Body::parse(bytes.slice(body), budget)?;
        Ok(Self { body, memory_bytes: budget.memory_bytes(), ..message })
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&Value> {
        self.annotations.iter().find(|(key, _)| as_text(key) == Some(name)).map(|(_, value)| value)
    }

    pub(crate) fn annotate(&mut self, name: &str, value: impl Into<Value>) {
        self.annotations.insert(Value::Symbol(name.into()), value.into());
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(512);
        self.put_header(&mut out);
        self.put_maps(&mut out);
        self.body.put(&mut out);
        out
    }

    /// The codec would omit a delivery count of 0, which clients need.
    fn put_header(&self, out: &mut Vec<u8>) {
        let Header { durable, priority, ttl, first_acquirer, delivery_count } = &self.header;
        out.extend([0, 0x53, HEADER]);
        format::put(out, &(durable, priority.0, ttl, first_acquirer, delivery_count));
    }

    /// Writes the sections between the header and the body, unless they are empty.
    fn put_maps(&self, out: &mut Vec<u8>) {
        for (code, map) in
            [(DELIVERY_ANNOTATIONS, &self.delivery_annotations), (ANNOTATIONS, &self.annotations)]
        {
            if !map.is_empty() {
                out.extend([0, 0x53, code]);
                format::put(out, map);
            }
        }
        if self.properties != Properties::default() {
            format::put(out, &self.properties);
        }
        if !self.application.is_empty() {
            out.extend([0, 0x53, APPLICATION]);
            format::put(out, &self.application);
        }
    }
}

fn malformed() -> Failure {
    Condition::Decode.because("the sections of a message are malformed")
}

struct Section {
    code: u8,
    whole: Bytes,
    value: Bytes,
}

impl Section {
    fn split(rest: &mut Bytes, budget: &mut Budget) -> Result<Option<Self>, Failure> {
        if rest.is_empty() {
            return Ok(None);
        }
        budget.count(1)?;
        let whole = rest.split_to(format::length(rest)?);
        let described = whole.strip_prefix(&[0]).ok_or_else(malformed)?;
        let code = match format::content(described) {
            Some((0x53, &[code]) | (0x80, &[0, 0, 0, 0, 0, 0, 0, code])) => Some(code),
            Some((0xa3 | 0xb3, name)) => (HEADER..)
                .zip(NAMES)
                .find(|(_, it)| name.strip_prefix(b"amqp:") == Some(it.as_bytes()))
                .map(|it| it.0),
            _ => None,
        };
        let code = code.filter(|it| (HEADER..=FOOTER).contains(it)).ok_or_else(malformed)?;
        Ok(Some(Self { code, value: whole.slice(1 + format::length(described)?..), whole }))
    }

    fn map(&self, budget: &mut Budget) -> Result<OrderedMap<Value, Value>, Failure> {
        Ok(decode::<Option<_>>(&self.value, budget)?.unwrap_or_default())
    }

    fn as_body(&self) -> Option<Body> {
        match (self.code, format::content(&self.value)?) {
            (DATA, (0xa0 | 0xb0, bytes)) => Some(Body::Data(self.value.slice_ref(bytes))),
            (VALUE, (0xa1 | 0xb1, bytes)) => Some(Body::Text(self.value.slice_ref(bytes))),
            _ => None,
        }
    }
}
