//! The encoding of messages: numbers, strings, lists and tagged fields.
//!
//! ```text
//!                 ordinary version            flexible version (KIP-482)
//! number          big-endian                  the same
//! string          length i16 · UTF-8          length + 1 as varint · UTF-8
//! bytes           length i32 · content        length + 1 as varint · content
//! list            count i32 · elements        count + 1 as varint · elements
//! null            length or count -1          length or count 0
//! message         fields in order             the same · number of tagged fields · tagged fields
//! tagged field    -                           tag · length · content; the first two as varints
//! optional        -1 as i8, or 1 · message    the same
//! message
//! ```
//!
//! [`Reader`] accepts untrusted bytes. It compares each length or count with the remaining bytes
//! before it allocates memory, and limits the total memory of all lists in a message.

mod frame;
mod reader;
#[cfg(any(test, feature = "fuzz"))]
mod sample;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use duramen_net::{Charge, charged};
use duramen_types::TopicId;

pub(crate) use frame::{RequestHeader, read_response, request, response};
pub(crate) use reader::{DecodeError, Reader};
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use sample::Sample;
pub(crate) use schema::messages;
pub(crate) use writer::Writer;

/// A value in a message.
pub(crate) trait Wire: Sized {
    /// Reads a value.
    fn read(from: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the value.
    fn write(&self, to: &mut Writer);

    /// Returns a value that differs from the default, for tests.
    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self;

    /// Reads a value that may be null.
    fn read_option(from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        if from.number::<1>()? == [0xff] { Ok(None) } else { Self::read(from).map(Some) }
    }

    /// Writes a value that may be null.
    fn write_option(value: Option<&Self>, to: &mut Writer) {
        to.buffer().put_i8(if value.is_some() { 1 } else { -1 });
        if let Some(value) = value {
            value.write(to);
        }
    }
}

macro_rules! numbers {
    ($($kind:ty)*) => { $(
        impl Wire for $kind {
            fn read(from: &mut Reader) -> Result<Self, DecodeError> {
                from.number().map(Self::from_be_bytes)
            }

            fn write(&self, to: &mut Writer) {
                to.buffer().put_slice(&self.to_be_bytes());
            }

            #[cfg(any(test, feature = "fuzz"))]
            fn sample(of: &mut Sample) -> Self {
                of.number().into()
            }
        }
    )* };
}

numbers!(i8 i16 i32 i64);

impl Wire for bool {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        from.number::<1>().map(|byte| byte != [0])
    }

    fn write(&self, to: &mut Writer) {
        to.buffer().put_u8(u8::from(*self));
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(_: &mut Sample) -> Self {
        true
    }
}

impl Wire for TopicId {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        from.number().map(Self::from_bytes)
    }

    fn write(&self, to: &mut Writer) {
        to.buffer().put_slice(self.as_bytes());
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        Self::from_bytes([of.number().unsigned_abs(); 16])
    }
}

impl<T: Wire> Wire for Option<T> {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        T::read_option(from)
    }

    fn write(&self, to: &mut Writer) {
        T::write_option(self.as_ref(), to);
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        Some(T::sample(of))
    }
}

impl Wire for String {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        Self::read_option(from)?.ok_or(DecodeError::Null)
    }

    fn write(&self, to: &mut Writer) {
        to.text(Some(self));
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        format!("text {}", of.number())
    }

    fn read_option(from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        from.text()
    }

    fn write_option(value: Option<&Self>, to: &mut Writer) {
        to.text(value.map(Self::as_str));
    }
}

impl Wire for Bytes {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        from.bytes()?.ok_or(DecodeError::Null)
    }

    fn write(&self, to: &mut Writer) {
        to.bytes(Some(std::slice::from_ref(self)));
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        vec![of.number().unsigned_abs(); 3].into()
    }

    fn read_option(from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        from.bytes()
    }

    fn write_option(value: Option<&Self>, to: &mut Writer) {
        to.bytes(value.map(std::slice::from_ref));
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        from.list()?.ok_or(DecodeError::Null)
    }

    fn write(&self, to: &mut Writer) {
        to.list(Some(self));
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        vec![T::sample(of), T::sample(of)]
    }

    fn read_option(from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        from.list()
    }

    fn write_option(value: Option<&Self>, to: &mut Writer) {
        to.list(value.map(Self::as_slice));
    }
}

/// Record batches of one partition in several pieces. They are sent without a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Records(Vec<Bytes>);

impl Records {
    /// Creates record batches whose memory is charged until they have been sent.
    pub(crate) fn charged(batches: Vec<Bytes>, charge: Option<Arc<Charge>>) -> Self {
        let Some(charge) = charge else { return Self(batches) };
        let pieces = batches.into_iter().map(|piece| charged(piece, Arc::clone(&charge)));
        Self(pieces.collect())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the pieces.
    pub(crate) fn into_pieces(self) -> Vec<Bytes> {
        self.0
    }
}

impl Wire for Records {
    fn read(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self(from.bytes()?.into_iter().collect()))
    }

    fn write(&self, to: &mut Writer) {
        to.bytes(Some(&self.0));
    }

    #[cfg(any(test, feature = "fuzz"))]
    fn sample(of: &mut Sample) -> Self {
        Self(vec![Bytes::sample(of)])
    }
}

/// Converts an offset or another unsigned number.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
