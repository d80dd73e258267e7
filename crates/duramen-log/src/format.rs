//! The layouts of all files of the log. All integers are little-endian.
//!
//! Only these modules know the positions of fields. Decoders accept any bytes and return a value or
//! a typed error. `docs/internals/format/log.md` shows the layouts and lists the assumptions
//! about disks.

pub(crate) mod frame;
pub(crate) mod index;
pub(crate) mod journal;
pub(crate) mod meta;
pub(crate) mod segment;
pub(crate) mod start;

/// Reads fields from the front of a slice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl Input<'_> {
    /// Returns the next `N` bytes, or `None` if there are fewer.
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.take().map(u8::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.take().map(i64::from_le_bytes)
    }
}

/// Writes consecutive fields to an array of known length.
#[derive(Debug)]
pub(crate) struct Output<const N: usize> {
    bytes: [u8; N],
    at: usize,
}

impl<const N: usize> Output<N> {
    /// Creates an empty output.
    pub(crate) const fn new() -> Self {
        Self { bytes: [0; N], at: 0 }
    }

    /// Writes a field. Panics if it does not fit, which the layout's golden test would reveal.
    pub(crate) fn put<const M: usize>(&mut self, field: [u8; M]) -> &mut Self {
        self.bytes[self.at..self.at + M].copy_from_slice(&field);
        self.at += M;
        self
    }

    /// The bytes written so far.
    pub(crate) fn filled(&self) -> &[u8] {
        &self.bytes[..self.at]
    }

    /// The whole array.
    pub(crate) const fn finish(self) -> [u8; N] {
        self.bytes
    }
}
