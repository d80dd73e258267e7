//! The names and bytes of the tier. See `docs/internals/format/tier.md`.

use std::fmt;

use bytes::{Bytes, BytesMut};
use duramen_record::{split_batches, stamp};
use duramen_transaction::AbortedRange;
use duramen_types::{Offset, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Block, Change, Entry, Footer, Item, List, NewObject, Owner, Span};

const VERSION: u8 = 1;

/// The size of a block, unless one entry is larger. The cache has room for one for each of 100 readers.
const BLOCK_BYTES: u64 = 1 << 20;

/// Smaller batches are copied, so that an upload has few parts.
const SHARED_BYTES_MIN: usize = 32 << 10;

/// The name of an object or a page within the folder of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The generation of the list.
    pub generation: u32,
    /// The first offset of the upload that has written it.
    pub base: Offset,
    /// One past its last record.
    pub end: Offset,
    /// Differs for each attempt.
    pub random: u64,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:020}-{:020}-{:016x}", self.generation, self.base, self.end, self.random)
    }
}

impl Name {
    /// Parses the last part of a key.
    #[must_use]
    pub fn parse(key: &str) -> Option<Self> {
        let text = key.rsplit('/').next()?;
        let mut parts = text.split('-');
        let name = Self {
            generation: parts.next()?.parse().ok()?,
            base: Offset::new(parts.next()?.parse().ok()?),
            end: Offset::new(parts.next()?.parse().ok()?),
            random: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl Owner {
    /// The folder of the partition, with a final slash.
    #[must_use]
    pub fn prefix(&self) -> String {
        format!("{}/{}/{}/", self.cluster, self.partition.topic, self.partition.partition)
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(&(VERSION, value)).expect("a vector has room for every value").into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
    rest.is_empty().then_some(value)
}

impl List {
    /// Encodes the list for a saved state or a catalog.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Returns `None` if the bytes are no valid list.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes).filter(Self::is_valid)
    }
}

impl Change {
    /// Encodes the payload of an entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Returns `None` if the bytes are no change.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

/// Returns the page of consecutive items, which is committed together with an object.
#[must_use]
pub fn encode_page(items: &[Item], object: &Item) -> Option<(Item, Bytes)> {
    let (first, bytes) = (items.first()?, encode(&items));
    let span = Span::join(items.iter().map(|it| it.span))?;
    let page = Item {
        name: Name { end: span.end, ..object.name },
        span,
        height: first.height.checked_add(1)?,
        position: first.position,
        bytes: items.last()?.end_position().saturating_sub(first.position),
        index_bytes: u32::try_from(bytes.len()).ok()?,
        index_crc: crc32fast::hash(&bytes),
        ..*object
    };
    Some((page, bytes))
}

/// Returns the items of a page, or `None` if it is damaged.
#[must_use]
pub fn decode_page(page: &Item, bytes: &[u8]) -> Option<Vec<Item>> {
    let mut items: Vec<Item> = decode(page.has_index(bytes).then_some(bytes)?)?;
    if page.is_adopted {
        items.iter_mut().for_each(|it| *it = it.adopted());
    }
    let is_lower = items.iter().all(|it| it.height < page.height);
    (is_lower && Span::join(items.iter().map(|it| it.span))? == page.span).then_some(items)
}

fn trailer(footer_bytes: u32, footer_crc: u32) -> Bytes {
    [footer_bytes.to_le_bytes(), footer_crc.to_le_bytes(), *b"DTIR"].concat().into()
}

impl Item {
    /// The bytes that follow the footer of an object.
    #[must_use]
    pub fn trailer(&self) -> Bytes {
        trailer(self.index_bytes, self.index_crc)
    }
}

impl Footer {
    /// Returns the footer of an object, or `None` if it is damaged.
    #[must_use]
    pub fn decode(object: &Item, bytes: &[u8]) -> Option<Self> {
        let mut footer: Self = decode(object.has_index(bytes).then_some(bytes)?)?;
        if object.is_adopted {
            footer.blocks.iter_mut().for_each(|it| it.span = it.span.without_terms());
        }
        let follow = |end, it: &Block| (it.position == end && it.bytes > 0).then(|| it.range().end);
        (footer.blocks.iter().try_fold(0, follow)? == object.bytes
            && Span::join(footer.blocks.iter().map(|it| it.span))? == object.span)
            .then_some(footer)
    }
}

/// The header of an entry: its records, and the length and the CRC-32 of its batches.
type Header = (Span, usize, u32);

impl Block {
    /// Returns the entries of this block of an object, or `None` if any byte is wrong.
    #[must_use]
    pub fn decode(&self, object: &Item, bytes: &Bytes) -> Option<Vec<Entry>> {
        let (mut rest, mut entries, mut headers) =
            (&bytes[..], Vec::new(), crc32fast::Hasher::new());
        while !rest.is_empty() {
            let ((span, len, crc), after) = postcard::take_from_bytes::<Header>(rest).ok()?;
            headers.update(&rest[..rest.len() - after.len()]);
            let (batches, after) = after.split_at_checked(len)?;
            if crc32fast::hash(batches) != crc {
                return None;
            }
            let entry = Entry { span, batches: bytes.slice_ref(batches) };
            entries.push(if object.is_adopted { without_epochs(entry)? } else { entry });
            rest = after;
        }
        let span = Span::join(entries.iter().map(|it| it.span))?;
        (headers.finalize() == self.crc && span == self.span).then_some(entries)
    }
}

/// The leader epoch is outside the checksum of a batch.
fn without_epochs(entry: Entry) -> Option<Entry> {
    let mut batches = BytesMut::with_capacity(entry.batches.len());
    for batch in split_batches(entry.batches) {
        let (batch, at) = (batch.ok()?, batches.len());
        batches.extend_from_slice(batch.bytes());
        stamp(&mut batches[at..], batch.header().base_offset, Term::ZERO).ok()?;
    }
    Some(Entry { span: entry.span.without_terms(), batches: batches.freeze() })
}

/// Builds an object. It reuses the log's checksums.
#[derive(Default)]
pub(super) struct Writer {
    parts: Vec<Bytes>,
    copied: BytesMut,
    blocks: Vec<Block>,
    has_gap: bool,
}

impl Writer {
    pub(super) fn bytes(&self) -> u64 {
        self.blocks.last().map_or(0, |it| it.range().end)
    }

    pub(super) fn push(&mut self, Entry { span, batches }: Entry, crc: u32) {
        let (header, mut buffer): (Header, _) = ((span, batches.len(), crc), [0; 96]);
        let header: &[u8] = postcard::to_slice(&header, &mut buffer).expect("nine numbers fit");
        let (position, bytes) = (self.bytes(), (header.len() + batches.len()) as u64);
        if let Some(block) = self.blocks.last_mut().filter(|it| it.bytes + bytes <= BLOCK_BYTES) {
            let mut headers = crc32fast::Hasher::new_with_initial(block.crc);
            headers.update(header);
            self.has_gap |= block.span.end != span.start;
            (block.span, block.crc) = (block.span.followed_by(span), headers.finalize());
            block.bytes += bytes;
        } else {
            self.blocks.push(Block { span, position, bytes, crc: crc32fast::hash(header) });
            self.flush();
        }
        self.copied.extend_from_slice(header);
        if batches.len() < SHARED_BYTES_MIN {
            self.copied.extend_from_slice(&batches);
        } else {
            self.flush();
            self.parts.push(batches);
        }
    }

    fn flush(&mut self) {
        if !self.copied.is_empty() {
            self.parts.push(std::mem::take(&mut self.copied).freeze());
        }
    }

    /// Returns `None` unless there are entries, and they are consecutive.
    pub(super) fn finish(mut self, aborted: Vec<AbortedRange>) -> Option<NewObject> {
        let span = Span::join(self.blocks.iter().map(|it| it.span)).filter(|_| !self.has_gap)?;
        self.flush();
        let bytes = self.bytes();
        let footer = encode(&Footer { blocks: self.blocks, aborted });
        let (index_bytes, index_crc) =
            (u32::try_from(footer.len()).ok()?, crc32fast::hash(&footer));

        self.parts.extend([footer, trailer(index_bytes, index_crc)]);
        Some(NewObject { parts: self.parts, span, bytes, index_bytes, index_crc })
    }
}
