//! Decodes messages from untrusted bytes.

use bytes::{Buf as _, Bytes};

use super::Wire;
use crate::limits;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// A field, or a list of the given length, exceeds the end of the message.
    #[error("the message ends too early")]
    Truncated,
    /// A length or count is negative or has too many digits.
    #[error("a length is invalid")]
    Length,
    /// A string is not UTF-8.
    #[error("a string is not UTF-8")]
    Text,
    /// A field that must have a value is null.
    #[error("a required field is null")]
    Null,
    /// The lists would take more memory than the size of the message justifies.
    #[error("the message has too many list elements for its size")]
    TooManyElements,
    /// The answers to the elements exceed their limit or the free memory.
    #[error("the answers to the request's list elements need too much memory")]
    TooCostly,
    /// A response belongs to another request.
    #[error("the response belongs to another request")]
    Mismatch,
}

/// The remaining bytes of a message.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    rest: Bytes,
    version: i16,
    is_flexible: bool,
    /// Memory that is left for list elements.
    room: usize,
    /// The length of the last string. The error of each element in the next list may repeat it.
    name_bytes: usize,
    /// The memory for answering the elements that were read.
    answer_bytes: usize,
}

impl Reader {
    /// Creates a reader for a message of this version.
    pub(crate) fn new(bytes: Bytes, version: i16, is_flexible: bool) -> Self {
        let room = bytes.len().saturating_mul(limits::ELEMENT_BYTES_PER_BYTE);
        let room = (room + limits::ELEMENT_BYTES_MIN).min(limits::ELEMENT_BYTES_MAX);
        Self { rest: bytes, version, is_flexible, room, name_bytes: 0, answer_bytes: 0 }
    }

    /// The maximum memory of the decoded message in bytes, without a small constant part.
    pub(crate) const fn memory(&self) -> usize {
        self.rest.len() + self.room.saturating_sub(limits::ELEMENT_BYTES_MIN)
    }

    /// Returns the memory to charge for answering a request that was read, unless it is little.
    pub(crate) const fn answer_bytes(&self) -> Result<Option<usize>, DecodeError> {
        if self.answer_bytes > limits::ANSWER_BYTES_MAX {
            return Err(DecodeError::TooCostly);
        }
        Ok(if self.answer_bytes > limits::UNCOUNTED_ANSWER_BYTES {
            Some(self.answer_bytes)
        } else {
            None
        })
    }

    /// Continues with another version.
    pub(crate) fn of_version(self, version: i16, is_flexible: bool) -> Self {
        Self { version, is_flexible, name_bytes: 0, ..self }
    }

    /// The version of the message.
    pub(crate) const fn version(&self) -> i16 {
        self.version
    }

    /// Reads a fixed number of bytes.
    pub(crate) fn number<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let number = *self.rest.first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest.advance(N);
        Ok(number)
    }

    fn take(&mut self, bytes: usize) -> Result<Bytes, DecodeError> {
        if bytes > self.rest.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(self.rest.split_to(bytes))
    }

    /// Reads an unsigned varint of up to 32 bits.
    fn varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u32;
        for shift in (0..32).step_by(7) {
            let [byte] = self.number()?;
            let bits = u32::from(byte & 0x7f);
            if (bits << shift) >> shift != bits {
                return Err(DecodeError::Length);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Length)
    }

    /// Reads the length of bytes or of a list. Null is `None`. Every element has at least one byte,
    /// so a length beyond the end is an error.
    fn length(&mut self, ordinary: impl FnOnce(&mut Self) -> LengthResult) -> LengthResult {
        let length = if self.is_flexible {
            self.varint()?.checked_sub(1).map(i64::from)
        } else {
            ordinary(self)?.filter(|length| *length != -1)
        };
        match length {
            Some(length) => match usize::try_from(length) {
                Ok(bytes) if bytes > self.rest.len() => Err(DecodeError::Truncated),
                Ok(_) => Ok(Some(length)),
                Err(_) => Err(DecodeError::Length),
            },
            None => Ok(None),
        }
    }

    /// Reads a string.
    pub(super) fn text(&mut self) -> Result<Option<String>, DecodeError> {
        let length = self.length(|from| i16::read(from).map(|length| Some(length.into())))?;
        let Some(length) = length else { return Ok(None) };
        let text = self.take(usize::try_from(length).map_err(|_| DecodeError::Length)?)?;
        let text = std::str::from_utf8(&text).map_err(|_| DecodeError::Text)?;
        self.name_bytes = text.len();
        Ok(Some(text.to_owned()))
    }

    /// Reads bytes without a copy.
    pub(super) fn bytes(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let length = self.length(|from| i32::read(from).map(|length| Some(length.into())))?;
        let Some(length) = length else { return Ok(None) };
        self.take(usize::try_from(length).map_err(|_| DecodeError::Length)?).map(Some)
    }

    /// Reads a list.
    pub(super) fn list<T: Wire>(&mut self) -> Result<Option<Vec<T>>, DecodeError> {
        let count = self.length(|from| i32::read(from).map(|count| Some(count.into())))?;
        let Some(count) = count else { return Ok(None) };
        let count = usize::try_from(count).map_err(|_| DecodeError::Length)?;
        let bytes = count.saturating_mul(size_of::<T>());
        self.room = self.room.checked_sub(bytes).ok_or(DecodeError::TooManyElements)?;
        let each = limits::ANSWER_BYTES_PER_ELEMENT + std::mem::take(&mut self.name_bytes);
        self.answer_bytes = self.answer_bytes.saturating_add(count.saturating_mul(each));
        let mut list = Vec::with_capacity(count);
        for _ in 0..count {
            list.push(T::read(self)?);
        }
        Ok(Some(list))
    }

    /// Reads the number of tagged fields at the end of a message.
    pub(crate) fn tag_count(&mut self) -> Result<u32, DecodeError> {
        if self.is_flexible { self.varint() } else { Ok(0) }
    }

    /// Reads a tagged field: its tag and a reader for its content.
    pub(crate) fn tag(&mut self) -> Result<(u32, Self), DecodeError> {
        let tag = self.varint()?;
        let bytes = usize::try_from(self.varint()?).map_err(|_| DecodeError::Length)?;
        let rest = self.take(bytes)?;
        // Lists in tagged fields count towards the same memory limit; see `end_tag`.
        Ok((tag, Self { rest, ..self.clone() }))
    }

    /// Deducts the memory that the lists in a tagged field have used.
    pub(crate) fn end_tag(&mut self, content: &Self) {
        self.room = content.room;
    }

    /// The number of bytes that are not read yet.
    pub(crate) const fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    /// Reads the length of a list or of bytes whose content need not have arrived. Null is 0.
    pub(crate) fn announced(&mut self) -> Result<usize, DecodeError> {
        let length =
            if self.is_flexible { i64::from(self.varint()?) - 1 } else { i32::read(self)?.into() };
        if length == -1 { Ok(0) } else { usize::try_from(length).map_err(|_| DecodeError::Length) }
    }

    /// Skips the tagged fields at the end of a structure.
    pub(crate) fn skip_tags(&mut self) -> Result<(), DecodeError> {
        (0..self.tag_count()?).try_for_each(|_| self.tag().map(drop))
    }
}

type LengthResult = Result<Option<i64>, DecodeError>;
