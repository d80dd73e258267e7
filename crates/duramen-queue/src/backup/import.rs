//! Converts the pages of a backup into ledger entries. A page comes from a client, so this checks
//! everything that replicas and the dispatcher rely on. Importing a page again changes nothing.

use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, LedgerId, Offset, Timestamp, TopicPartition};

use super::PageError;
use super::format::{Item, decode_record, next_item};
use crate::format::{
    Attachment, Change, DeadCause, Encoder, LedgerChange, Origin, RouteChange, Routing, Run,
    Session, State, StoredRecord,
};
use crate::ledgers::Ledgers;
use crate::limits;
use crate::partition::Destination;
use crate::policy::key_hash;
use crate::sessions::slot;

/// The ledger that receives a page.
#[derive(Clone, Copy, Debug)]
pub struct ImportTarget {
    /// The ledger's id in the new cluster.
    pub ledger: LedgerId,
    /// The high watermark of the partition.
    pub end_offset: Offset,
    /// The cluster's feature level.
    pub level: FeatureLevel,
}

impl Ledgers {
    /// Returns the entry that adds a page of [`Self::export_ledger`] to this state.
    ///
    /// # Errors
    /// [`PageError`].
    pub fn import_ledger(
        &self,
        target: ImportTarget,
        mut page: &[u8],
    ) -> Result<Vec<u8>, PageError> {
        let mut entry = Encoder::default();
        let mut write = |change| entry.push(Change::Ledger(target.ledger, change));
        let ledger = self.ledgers.get(&target.ledger);
        let mut examined = ledger.map(|it| it.origin.offset..it.frontier);
        let (mut open, mut memory, mut last) = (self.open_messages(), 0, None);
        let is_new = |offset| ledger.is_none_or(|it| it.messages.get(offset).is_none());
        while let Some(item) = next_item(&mut page)? {
            match (item, last) {
                (Item::Begin { .. } | Item::Mark(_) | Item::Routing(_), None)
                    if ledger.is_some() => {}
                (Item::Begin { origin, frontier, totals }, None) if examined.is_none() => {
                    let is_inside = origin.offset <= frontier && frontier <= target.end_offset;
                    require(is_inside, "the frontier is outside the log")?;
                    let most = limits::RESTORED_COUNT_MAX;
                    require(totals.iter().all(|(_, count)| count <= most), "a total is too high")?;
                    write(LedgerChange::Begin(Origin { request: 0, removed: 0, ..origin }));
                    write(LedgerChange::Frontier(frontier));
                    totals.iter().for_each(|(end, count)| write(LedgerChange::Count(end, count)));
                    examined = Some(origin.offset..frontier);
                }
                (Item::Routing(routing), None) if examined.is_some() => {
                    write(restore_routing(routing, target, &mut open)?);
                }
                (Item::Mark(block), None) => {
                    let is_examined = examined.as_ref().is_some_and(|it| block.is_before(it.end));
                    require(is_examined, "a duplicate is outside its ledger")?;
                    if target.level >= FeatureLevel::FOURTEEN && open < limits::ROOM_FOR_MARKS {
                        open += 1;
                        write(LedgerChange::Mark(block));
                    }
                }
                (Item::Message(offset, message), _) if last < Some(offset) => {
                    let is_examined = examined.as_ref().is_some_and(|it| it.contains(&offset));
                    require(is_examined, "a message is outside its ledger")?;
                    check_state(message.state, target.level)?;
                    last = Some(offset);
                    if is_new(offset) {
                        open += 1;
                        require(
                            open <= limits::RESTORED_MESSAGES_MAX,
                            "too many messages are open",
                        )?;
                        write(LedgerChange::Set(Run::one(offset), message));
                    }
                }
                (Item::Record(..) | Item::Error(_), Some(offset)) if !is_new(offset) => {}
                (Item::Record(append_time, bytes), Some(offset)) => {
                    let record = PlainRecord { offset, ..decode_record(bytes, &mut memory)? };
                    write(restore_copy(record, append_time, target.level)?);
                }
                (Item::Error(text), Some(offset)) => {
                    let text = &text[..text.floor_char_boundary(limits::ERROR_TEXT_BYTES_MAX)];
                    write(LedgerChange::Attach(offset, Box::new(Attachment::Error(text.into()))));
                }
                (Item::State(name, ..), _)
                    if ledger.is_some_and(|it| it.sessions.all.contains_key(&key_hash(name))) => {}
                (Item::State(name, time, state), _) if examined.is_some() => {
                    open += limits::SESSION_WEIGHT;
                    require(
                        open <= limits::RESTORED_MESSAGES_MAX,
                        "too many sessions have a state",
                    )?;
                    restore_state(name, time, state, target.level)?
                        .into_iter()
                        .for_each(&mut write);
                }
                _ => return Err(MISPLACED),
            }
        }
        Ok(entry.finish())
    }

    /// Returns the entry that adds a page of [`Self::export_outputs`] to this state. Outputs for a
    /// topic that does not exist are discarded, as they are for a deleted topic.
    ///
    /// # Errors
    /// [`PageError`].
    pub fn import_outputs(
        &self,
        mut page: &[u8],
        level: FeatureLevel,
        find: impl Fn(&str) -> Option<Destination>,
    ) -> Result<Vec<u8>, PageError> {
        let Some(Item::Destination { topic, partition, number }) = next_item(&mut page)? else {
            return Err(MISPLACED);
        };
        let Some(found) = find(topic).filter(|it| partition.get() < it.partitions) else {
            return Ok(Vec::new());
        };
        let to = TopicPartition { topic: found.topic, partition };
        // Each page becomes one entry of its route.
        if self.outbox.routes.get(&to).is_some_and(|route| route.unsent.len() > number) {
            return Ok(Vec::new());
        }
        // The last round before the outbox is full may exceed its limit.
        require(self.outbox.bytes <= 2 * limits::OUTBOX_BYTES_MAX, "there are too many outputs")?;
        let (mut entry, mut memory) = (Encoder::default(), 0);
        while let Some(item) = next_item(&mut page)? {
            let change = match item {
                Item::Output(bytes) => {
                    RouteChange::Output(decode_record(bytes, &mut memory)?.into())
                }
                Item::PrivateOutput(bytes) => {
                    require(level >= FeatureLevel::FOURTEEN, "rules need feature level 14")?;
                    RouteChange::PrivateOutput(decode_record(bytes, &mut memory)?.into())
                }
                _ => return Err(MISPLACED),
            };
            entry.push(Change::Route(to, change));
        }
        Ok(entry.finish())
    }

    /// Returns the entry that creates those of the ledgers that no page has created. Their queues
    /// read everything from `offset`.
    pub fn begin_missing(&self, ids: impl Iterator<Item = LedgerId>, offset: Offset) -> Vec<u8> {
        let mut entry = Encoder::default();
        for id in ids.filter(|id| !self.ledgers.contains_key(id)) {
            entry.push(Change::Ledger(
                id,
                LedgerChange::Begin(Origin { offset, ..Origin::default() }),
            ));
        }
        entry.finish()
    }
}

const MISPLACED: PageError = PageError::Impossible("the items are in the wrong order");

fn require(holds: bool, problem: &'static str) -> Result<(), PageError> {
    holds.then_some(()).ok_or(PageError::Impossible(problem))
}

fn check_state(state: State, level: FeatureLevel) -> Result<(), PageError> {
    match state {
        State::Leased { .. } => Err(PageError::Impossible("a message is leased")),
        State::Dead { cause: DeadCause::Overflow, .. } => {
            require(level >= FeatureLevel::NINE, "a dead letter needs feature level 9")
        }
        State::Deferred => {
            require(level >= FeatureLevel::TWELVE, "a deferred message needs feature level 12")
        }
        _ => Ok(()),
    }
}

fn restore_copy(
    record: PlainRecord,
    append_time: Timestamp,
    level: FeatureLevel,
) -> Result<LedgerChange, PageError> {
    let copy = StoredRecord { record, append_time, is_private: false };
    require(
        copy.record.memory_bytes() <= limits::message_bytes_max(level),
        "a record is too large",
    )?;
    Ok(LedgerChange::Attach(copy.record.offset, Box::new(Attachment::Record(copy))))
}

fn restore_routing(
    mut routing: Box<Routing>,
    target: ImportTarget,
    open: &mut usize,
) -> Result<LedgerChange, PageError> {
    require(target.level >= FeatureLevel::FOURTEEN, "rules and forwarding need feature level 14")?;
    *open += routing.load();
    require(
        routing.load() <= limits::RULES_LOAD && *open <= limits::RESTORED_MESSAGES_MAX,
        "there are too many rules",
    )?;
    routing.cut_at(target.end_offset);
    Ok(LedgerChange::Routing(routing))
}

fn restore_state(
    name: &[u8],
    time: Timestamp,
    state: &[u8],
    level: FeatureLevel,
) -> Result<[LedgerChange; 2], PageError> {
    require(level >= FeatureLevel::TWELVE, "a session needs feature level 12")?;
    require(
        name.len() <= limits::SESSION_NAME_BYTES_MAX
            && state.len() <= limits::SESSION_STATE_BYTES_MAX,
        "a session is too large",
    )?;
    let (key, session) =
        (key_hash(name), Session { name: name.to_vec(), lock: None, state_at: Some(time) });
    Ok([
        LedgerChange::Session(key, Box::new(session)),
        LedgerChange::Attach(slot(key), Box::new(Attachment::State(state.to_vec().into()))),
    ])
}
