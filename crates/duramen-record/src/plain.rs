//! A record that owns its data.

use bytes::Bytes;
use duramen_types::{Offset, Timestamp};

use crate::{BatchBuilder, BuildError, HeaderRef, RecordRef, RecordView};

/// A record. `None` means null, which differs from an empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PlainRecord {
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Its time.
    pub timestamp: Timestamp,
    /// Its offset. Only set in records that were read.
    pub offset: Offset,
}

impl PlainRecord {
    /// Converts a record. Its parts are slices of the payload that it was read from.
    #[must_use]
    pub fn from_view(record: RecordView<'_>, payload: &Bytes) -> Self {
        let slice = |bytes| payload.slice_ref(bytes);
        let headers = record.headers.map(|header| {
            (String::from_utf8_lossy(header.key).into_owned(), header.value.map(slice))
        });
        Self {
            key: record.key.map(slice),
            value: record.value.map(slice),
            headers: headers.collect(),
            timestamp: record.timestamp,
            offset: record.offset,
        }
    }

    /// Copies the parts, so that they do not reference the batch's payload.
    pub fn copy_out(&mut self) {
        let headers = self.headers.iter_mut().filter_map(|(_, value)| value.as_mut());
        for bytes in self.key.iter_mut().chain(&mut self.value).chain(headers) {
            *bytes = Bytes::copy_from_slice(bytes);
        }
    }

    /// Returns the value of the last header with this name, unless it is null.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.headers.iter().rfind(|(key, _)| key == name)?.1.as_ref()
    }

    /// Replaces all headers with this name by one.
    pub fn set_header(&mut self, name: &str, value: impl Into<Bytes>) {
        self.headers.retain(|(key, _)| key != name);
        self.headers.push((name.to_owned(), Some(value.into())));
    }

    /// The approximate size in memory. The record is smaller than this in every wire format.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        content_bytes(key, value, self.header_refs()) + overhead_bytes(self.headers.len())
    }

    /// Appends the record to a batch.
    ///
    /// # Errors
    /// The errors of [`BatchBuilder::append`].
    pub fn append_to(&self, builder: &mut BatchBuilder) -> Result<u32, BuildError> {
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        builder.append(RecordRef { key, value, timestamp: self.timestamp }, self.header_refs())
    }

    fn header_refs(&self) -> impl ExactSizeIterator<Item = HeaderRef<'_>> + Clone {
        let headers = self.headers.iter();
        headers.map(|(key, value)| HeaderRef { key: key.as_bytes(), value: value.as_deref() })
    }
}

impl RecordView<'_> {
    /// The size of the key, the value and the headers.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        content_bytes(self.key, self.value, self.headers.clone())
    }

    /// At least [`PlainRecord::memory_bytes`] of the converted record.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        // Each invalid byte of a header's name becomes three.
        let invalid = self.headers.clone().filter(|header| str::from_utf8(header.key).is_err());
        let growth: usize = invalid.map(|header| 2 * header.key.len()).sum();
        self.content_bytes() + growth + overhead_bytes(self.headers.len())
    }
}

fn content_bytes<'h>(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = HeaderRef<'h>>,
) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    len(key)
        + len(value)
        + headers.map(|header| header.key.len() + len(header.value)).sum::<usize>()
}

/// What [`PlainRecord::memory_bytes`] counts besides the content of a record with some headers.
#[must_use]
pub const fn overhead_bytes(headers: usize) -> usize {
    128 + 64 * headers
}
