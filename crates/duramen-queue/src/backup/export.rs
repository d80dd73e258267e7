//! Writes the pages of a backup.

use std::num::NonZeroU64;
use std::ops::Bound;

use bytes::Bytes;
use duramen_types::{LedgerEntry, LedgerId, Offset, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use super::PageError;
use super::format::{Item, encode_record};
use crate::error::ReadError;
use crate::format::{Attachment, AttachmentKind, Message, State};
use crate::ledgers::Ledgers;
use crate::limits::{PAGE_BYTES, PAGE_READ_BYTES};
use crate::records::EntryContents;
use crate::sessions::{Sessions, slot};

/// Reads the payload of a ledger entry, unless it was trimmed.
pub type ExportSource<'a> = &'a dyn Fn(LedgerEntry) -> Result<Option<Bytes>, ReadError>;

/// A part of a ledger or of the unsent outputs.
#[derive(Debug, Default)]
pub struct ExportedPage {
    /// The page. It may be empty.
    pub page: Vec<u8>,
    /// The cursor for the next page; empty after the last one.
    pub cursor: Vec<u8>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct LedgerCursor {
    ledger: LedgerId,
    resets: u32,
    next: Offset,
    frontier: Offset,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct OutboxCursor {
    /// The destination and the last entry of the previous page.
    after: (TopicPartition, LedgerEntry),
    /// The number of the previous page among those of its destination.
    number: usize,
    /// The newest entry with outputs at the time of the first page.
    last: LedgerEntry,
}

impl Ledgers {
    /// Returns the page of a ledger at a cursor, which is empty for the first page. Leased messages
    /// are exported as ready, because their workers do not know the restored queue.
    ///
    /// # Errors
    /// [`PageError`].
    pub fn export_ledger(
        &self,
        id: LedgerId,
        cursor: &[u8],
        source: ExportSource<'_>,
    ) -> Result<ExportedPage, PageError> {
        let Some(ledger) = self.ledgers.get(&id) else {
            return cursor.is_empty().then(ExportedPage::default).ok_or(PageError::Reset);
        };
        let (origin, frontier, mut page) = (ledger.origin, ledger.frontier, Vec::new());
        let mut rest: &[u8] = &[];
        let cursor = if cursor.is_empty() {
            Item::Begin { origin, frontier, totals: ledger.totals }.write(&mut page)?;
            if let Some(routing) = ledger.stored_routing() {
                Item::Routing(routing).write(&mut page)?;
            }
            ledger.marks.blocks().try_for_each(|block| Item::Mark(block).write(&mut page))?;
            LedgerCursor { ledger: id, resets: origin.resets, next: Offset::ZERO, frontier }
        } else {
            let given;
            (given, rest) = postcard::take_from_bytes(cursor)?;
            given
        };
        if (cursor.ledger, cursor.resets) != (id, origin.resets) {
            return Err(PageError::Reset);
        }
        // The entry that was read last, for each kind of attachment.
        let mut opened: [Option<(LedgerEntry, EntryContents)>; 2] = [None, None];
        let (mut read_bytes, mut memory) = (0, 0);
        let messages = ledger.messages.starting_at(cursor.next);
        for (offset, message) in messages.take_while(|(offset, _)| *offset < cursor.frontier) {
            if page.len().max(memory) >= PAGE_BYTES || read_bytes >= PAGE_READ_BYTES {
                let cursor = postcard::to_vec(&LedgerCursor { next: offset, ..cursor })?;
                return Ok(ExportedPage { page, cursor });
            }
            let is_leased = matches!(message.state, State::Leased { .. });
            let unleased = ledger.deferred.get(offset).map_or(State::Ready, |()| State::Deferred);
            let state = if is_leased { unleased } else { message.state };
            Item::Message(offset, Message { state, ..*message }).write(&mut page)?;
            let kinds = [AttachmentKind::Record, AttachmentKind::Error];
            for (kind, opened) in kinds.into_iter().zip(&mut opened) {
                let Some(entry) = ledger.attachments.entry(offset, kind) else { continue };
                if opened.as_ref().is_none_or(|(last, _)| *last != entry) {
                    let payload = source(entry)?.unwrap_or_default();
                    read_bytes += payload.len();
                    *opened = Some((entry, EntryContents::decode(&payload)?));
                }
                match opened.as_ref().and_then(|(_, it)| it.attachments.get(&(id, offset, kind))) {
                    Some(Attachment::Record(it)) => {
                        memory += it.record.memory_bytes();
                        Item::Record(it.append_time, &encode_record(&it.record)?)
                            .write(&mut page)?;
                    }
                    Some(Attachment::Error(text)) => Item::Error(text).write(&mut page)?,
                    Some(Attachment::State(_)) | None => {}
                }
            }
        }
        export_states(&ledger.sessions, (cursor, rest), page, source)
    }

    /// The topics for which there are unsent outputs.
    pub fn destinations(&self) -> impl Iterator<Item = TopicId> {
        self.outbox.routes.iter().filter(|(_, it)| !it.unsent.is_empty()).map(|(to, _)| to.topic)
    }

    /// Returns the page of the unsent outputs at a cursor. Omits destinations without a name.
    ///
    /// # Errors
    /// [`PageError`].
    pub fn export_outputs(
        &self,
        cursor: &[u8],
        name_of: impl Fn(TopicId) -> Option<String>,
        source: ExportSource<'_>,
    ) -> Result<ExportedPage, PageError> {
        let routes = &self.outbox.routes;
        let previous: Option<OutboxCursor> =
            (!cursor.is_empty()).then(|| postcard::from_bytes(cursor)).transpose()?;
        let newest = routes.values().filter_map(|route| Some(route.unsent.back()?.entry)).max();
        let last = previous.map(|it| it.last).or(newest).unwrap_or_default();
        let start = previous.map_or(Bound::Unbounded, |it| Bound::Included(it.after.0));
        for (&to, route) in routes.range((start, Bound::Unbounded)) {
            let previous = previous.filter(|it| it.after.0 == to);
            let is_due = |entry| entry <= last && previous.is_none_or(|it| entry > it.after.1);
            let mut places = route.unsent.iter().filter(|place| is_due(place.entry)).peekable();
            let Some(topic) = places.peek().and_then(|_| name_of(to.topic)) else { continue };
            let number = previous.map_or(0, |it| it.number.saturating_add(1));
            let (mut page, mut after, mut memory, mut read_bytes) = (Vec::new(), (to, last), 0, 0);
            Item::Destination { topic: &topic, partition: to.partition, number }
                .write(&mut page)?;
            for place in places {
                let is_full = memory + place.bytes as usize > PAGE_BYTES;
                if memory > 0 && (is_full || read_bytes >= PAGE_READ_BYTES) {
                    break;
                }
                let payload = source(place.entry)?.unwrap_or_default();
                for output in
                    EntryContents::decode(&payload)?.outputs.get(&to).into_iter().flatten()
                {
                    let record = encode_record(&output.record)?;
                    if output.is_private {
                        Item::PrivateOutput(&record).write(&mut page)?;
                    } else {
                        Item::Output(&record).write(&mut page)?;
                    }
                }
                memory += place.bytes as usize;
                read_bytes += payload.len();
                after = (to, place.entry);
            }
            let cursor = postcard::to_vec(&OutboxCursor { after, number, last })?;
            return Ok(ExportedPage { page, cursor });
        }
        Ok(ExportedPage::default())
    }
}

/// Continues a page with the states of sessions. Their cursor is that of the ledger, and the next key.
fn export_states(
    sessions: &Sessions,
    (cursor, rest): (LedgerCursor, &[u8]),
    mut page: Vec<u8>,
    source: ExportSource<'_>,
) -> Result<ExportedPage, PageError> {
    let first = if rest.is_empty() { NonZeroU64::MIN } else { postcard::from_bytes(rest)? };
    let (mut read_bytes, mut opened, mut contents) = (0, None, EntryContents::default());
    for (key, session) in sessions.all.range(first..) {
        let Some((time, entry)) = session.state_at.zip(sessions.entry(*key)) else { continue };
        if page.len() >= PAGE_BYTES || read_bytes >= PAGE_READ_BYTES {
            let cursor =
                postcard::to_vec(&(LedgerCursor { next: cursor.frontier, ..cursor }, key))?;
            return Ok(ExportedPage { page, cursor });
        }
        if opened.replace(entry) != Some(entry) {
            let payload = source(entry)?.unwrap_or_default();
            read_bytes += payload.len();
            contents = EntryContents::decode(&payload)?;
        }
        let Some(Attachment::State(state)) =
            contents.attachments.get(&(cursor.ledger, slot(*key), AttachmentKind::State))
        else {
            return Err(PageError::Impossible(
                "retention has moved the state of a session: run the backup again",
            ));
        };
        Item::State(&session.name, time, state).write(&mut page)?;
    }
    Ok(ExportedPage { page, cursor: Vec::new() })
}
