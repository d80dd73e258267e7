//! Share sessions. Clients acknowledge offsets, so a session keeps the receipt of each offset that
//! its member holds. As in Kafka, a session ends with the connection that opened it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_broker::Receipt;
use duramen_group::GroupName;
use duramen_types::{Offset, TopicPartition};
use tokio::time::Instant;

use super::MemberKey;
use crate::error::code;
use crate::limits;
use crate::messages::AcknowledgementBatch;

/// The approximate memory of a session without its entries, of a partition, and of a receipt.
const SESSION_BYTES: usize = 2_048;
const PARTITION_BYTES: usize = 48;
const RECEIPT_BYTES: usize = 192;

/// The sessions of a node. Errors are Kafka's codes.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_member: BTreeMap<MemberKey, Session>,
    by_connection: BTreeMap<u64, BTreeSet<MemberKey>>,
    /// The sum of [`Session::bytes`].
    bytes: usize,
    swept_at: Option<Instant>,
}

/// A member's answer to a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgement {
    Accept,
    Release,
    Reject,
    Renew,
}

#[derive(Debug)]
struct Session {
    user: String,
    connection: u64,
    next_epoch: i32,
    used_at: Instant,
    partitions: BTreeSet<TopicPartition>,
    /// The receipts, each with the time at which it is discarded.
    held: BTreeMap<(TopicPartition, Offset), (Receipt, Instant)>,
}

impl Sessions {
    /// Opens a session without partitions. It keeps the receipts of the member's previous session.
    pub(crate) fn open(&mut self, key: &MemberKey, user: &str, connection: u64) -> Result<(), i16> {
        self.sweep();
        self.check_user(key, user)?;
        let others = self.by_connection.get(&connection).into_iter().flatten();
        if others.filter(|other| *other != key).count() >= limits::SHARE_SESSIONS_MAX
            || (!self.by_member.contains_key(key) && self.free_bytes() < SESSION_BYTES)
        {
            return Err(code::SHARE_SESSION_LIMIT_REACHED);
        }
        let held = self.remove(key).map(|previous| previous.held).unwrap_or_default();
        let (used_at, partitions) = (Instant::now(), BTreeSet::new());
        let session =
            Session { user: user.to_owned(), connection, next_epoch: 1, used_at, partitions, held };
        self.bytes += session.bytes();
        self.by_member.insert(key.clone(), session);
        self.by_connection.entry(connection).or_default().insert(key.clone());
        Ok(())
    }

    /// Checks the epoch of a request, and advances it. The last request has no epoch.
    pub(crate) fn advance(
        &mut self,
        key: &MemberKey,
        user: &str,
        epoch: Option<i32>,
    ) -> Result<(), i16> {
        self.sweep();
        self.check_user(key, user)?;
        let session = self.by_member.get_mut(key).ok_or(code::SHARE_SESSION_NOT_FOUND)?;
        if epoch.is_some_and(|epoch| epoch != session.next_epoch) {
            return Err(code::INVALID_SHARE_SESSION_EPOCH);
        }
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        session.used_at = Instant::now();
        Ok(())
    }

    /// Changes the partitions of a session, and returns all of them.
    pub(crate) fn update_partitions(
        &mut self,
        key: &MemberKey,
        added: impl Iterator<Item = TopicPartition>,
        forgotten: &BTreeSet<TopicPartition>,
    ) -> Result<BTreeSet<TopicPartition>, i16> {
        let room = self.free_bytes() / PARTITION_BYTES;
        let updated = self.change(key, |session| {
            let all = session.partitions.iter().copied().chain(added);
            let all: BTreeSet<_> = all.filter(|id| !forgotten.contains(id)).collect();
            if all.len() > limits::FETCH_PARTITIONS_MAX.min(session.partitions.len() + room) {
                return Err(code::SHARE_SESSION_LIMIT_REACHED);
            }
            session.partitions.clone_from(&all);
            Ok(all)
        });
        updated.ok_or(code::SHARE_SESSION_NOT_FOUND)?
    }

    /// Returns how many more receipts a session may hold.
    pub(crate) fn room(&self, key: &MemberKey) -> usize {
        let own = self.by_member.get(key).map_or(0, |it| limits::SHARE_HELD_MAX - it.held.len());
        own.min(self.free_bytes() / RECEIPT_BYTES)
    }

    /// Stores the receipts of new deliveries. Returns `false` if the session has ended or is full.
    pub(crate) fn hold(&mut self, key: &MemberKey, receipts: &[Receipt], lease: Duration) -> bool {
        let until = discard_time(lease);
        let entries = receipts.iter().map(|receipt| (place(receipt), (*receipt, until)));
        receipts.len() <= self.room(key)
            && self.change(key, |session| session.held.extend(entries)).is_some()
    }

    /// Adds the receipts of acknowledged offsets to `found`. Returns the partition's error code.
    /// The work depends on the number of receipts, not on the length of the ranges.
    pub(crate) fn find(
        &self,
        key: &MemberKey,
        partition: TopicPartition,
        batches: &[AcknowledgementBatch],
        found: &mut Vec<(Receipt, Acknowledgement)>,
    ) -> i16 {
        let Some(session) = self.by_member.get(key) else { return code::INVALID_RECORD_STATE };
        let is_ordered = batches.is_sorted_by(|one, next| one.last_offset < next.first_offset);
        if !is_ordered || !batches.iter().all(is_valid) {
            return code::INVALID_REQUEST;
        }
        let mut result = code::NONE;
        for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches
        {
            let (first, last) = (first_offset.unsigned_abs(), last_offset.unsigned_abs());
            let range = (partition, Offset::new(first))..=(partition, Offset::new(last));
            let before = found.len();
            found.extend(session.held.range(range).filter_map(|((_, offset), (receipt, _))| {
                let own = usize::try_from(offset.get() - first).ok().and_then(|at| types.get(at));
                Some((*receipt, Acknowledgement::parse(*own.or(types.first())?)?))
            }));
            if (found.len() - before) as u64 <= last - first {
                result = code::INVALID_RECORD_STATE;
            }
        }
        result
    }

    /// Discards the receipts of settled deliveries, except those with a renewed lease.
    pub(crate) fn settled(&mut self, key: &MemberKey, receipts: &[(Receipt, Option<Duration>)]) {
        self.change(key, |session| {
            for (receipt, lease) in receipts {
                // Another connection may have fetched the message again in the meantime.
                let held = session.held.get_mut(&place(receipt)).filter(|it| it.0 == *receipt);
                match (held, lease) {
                    (Some((_, until)), Some(lease)) => *until = discard_time(*lease),
                    (Some(_), None) => drop(session.held.remove(&place(receipt))),
                    (None, _) => {}
                }
            }
        });
    }

    /// Ends a session and returns its receipts.
    pub(crate) fn close(&mut self, key: &MemberKey) -> Vec<Receipt> {
        let held = self.remove(key).map(|session| session.held).unwrap_or_default();
        held.into_values().map(|(receipt, _)| receipt).collect()
    }

    /// Ends the sessions of a connection and returns their receipts.
    pub(crate) fn disconnect(&mut self, connection: u64) -> Vec<(GroupName, Vec<Receipt>)> {
        let keys = self.by_connection.remove(&connection).unwrap_or_default();
        keys.iter().map(|key| (key.0.clone(), self.close(key))).collect()
    }

    /// Member ids are not secret, so a session belongs to the user that opened it.
    fn check_user(&self, key: &MemberKey, user: &str) -> Result<(), i16> {
        let is_own = self.by_member.get(key).is_none_or(|session| session.user == user);
        if is_own { Ok(()) } else { Err(code::GROUP_AUTHORIZATION_FAILED) }
    }

    const fn free_bytes(&self) -> usize {
        limits::SHARE_SESSIONS_BYTES_MAX.saturating_sub(self.bytes)
    }

    /// Changes a session and updates the memory count.
    fn change<T>(&mut self, key: &MemberKey, change: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let session = self.by_member.get_mut(key)?;
        self.bytes -= session.bytes();
        let result = change(session);
        self.bytes += session.bytes();
        Some(result)
    }

    fn remove(&mut self, key: &MemberKey) -> Option<Session> {
        let session = self.by_member.remove(key)?;
        self.bytes -= session.bytes();
        let keys = self.by_connection.entry(session.connection).or_default();
        keys.remove(key);
        if keys.is_empty() {
            self.by_connection.remove(&session.connection);
        }
        Some(session)
    }

    /// Discards expired receipts and idle sessions.
    fn sweep(&mut self) {
        if self.swept_at.is_some_and(|at| at.elapsed() < limits::SHARE_SWEEP_INTERVAL) {
            return;
        }
        let now = *self.swept_at.insert(Instant::now());
        for key in self.by_member.keys().cloned().collect::<Vec<_>>() {
            let is_idle = self.change(&key, |session| {
                session.held.retain(|_, (_, until)| now < *until);
                session.held.is_empty() && now - session.used_at >= limits::IDLE_TIMEOUT
            });
            if is_idle == Some(true) {
                self.remove(&key);
            }
        }
    }
}

impl Acknowledgement {
    const fn parse(number: i8) -> Option<Self> {
        match number {
            // Clients send 0 for a gap, which is an offset without a record.
            0 | 1 => Some(Self::Accept),
            2 => Some(Self::Release),
            3 => Some(Self::Reject),
            4 => Some(Self::Renew),
            _ => None,
        }
    }
}

impl Session {
    fn bytes(&self) -> usize {
        SESSION_BYTES + self.partitions.len() * PARTITION_BYTES + self.held.len() * RECEIPT_BYTES
    }
}

/// Whether a batch has a valid range, and either one type or a type for each offset.
fn is_valid(batch: &AcknowledgementBatch) -> bool {
    let AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } = batch;
    (0..=*last_offset).contains(first_offset)
        && (types.len() == 1 || types.len() as u64 == last_offset.abs_diff(*first_offset) + 1)
        && types.iter().all(|number| Acknowledgement::parse(*number).is_some())
}

const fn place(receipt: &Receipt) -> (TopicPartition, Offset) {
    (receipt.partition, receipt.delivery.offset)
}

fn discard_time(lease: Duration) -> Instant {
    Instant::now() + lease.min(duramen_queue::limits::LEASE_MAX) + limits::SHARE_RECEIPT_GRACE
}

#[cfg(test)]
mod tests {
    use duramen_queue::DeliveryId;
    use duramen_types::{LedgerId, PartitionId, TopicId};

    use super::*;
    use crate::share::test_key;

    #[tokio::test(start_paused = true)]
    async fn share_sessions_are_limited_per_connection_and_per_node() {
        let mut sessions = Sessions::default();
        let mut open =
            |member, connection| sessions.open(&test_key(member), "ada", connection).is_ok();
        assert_eq!((0..100).filter(|it| open(*it, 0)).count(), limits::SHARE_SESSIONS_MAX);
        let count_max = limits::SHARE_SESSIONS_BYTES_MAX / SESSION_BYTES;
        assert_eq!((0..=count_max).filter(|it| open(*it, *it as u64)).count(), count_max);
        assert_eq!(sessions.room(&test_key(1)), 0);
        assert_eq!(sessions.disconnect(0).len(), 1, "the others moved to new connections");
        assert!(sessions.room(&test_key(1)) > 0);
        tokio::time::advance(limits::IDLE_TIMEOUT).await;
        assert_eq!(
            sessions.advance(&test_key(1), "ada", Some(1)),
            Err(code::SHARE_SESSION_NOT_FOUND)
        );
        assert_eq!((sessions.bytes, sessions.by_connection.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn receipts_are_limited_and_expire_unless_they_are_renewed() {
        let receipt = |offset| Receipt {
            partition: TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(0) },
            ledger: LedgerId::new(1),
            delivery: DeliveryId { resets: 0, offset: Offset::new(offset), number: 1 },
        };
        let receipts: Vec<_> = (0..=limits::SHARE_HELD_MAX as u64).map(receipt).collect();
        let (mut sessions, key, lease) = (Sessions::default(), test_key(0), Duration::from_secs(9));
        sessions.open(&key, "ada", 0).unwrap();
        assert!(sessions.hold(&key, &receipts[1..], lease));
        assert!(!sessions.hold(&key, &receipts[..1], lease));
        tokio::time::advance(lease).await;
        sessions.settled(&key, &[(receipt(5), Some(lease))]);
        tokio::time::advance(limits::SHARE_RECEIPT_GRACE).await;
        sessions.advance(&key, "ada", Some(1)).unwrap();
        assert_eq!(sessions.close(&key), [receipt(5)]);
    }

    #[test]
    fn other_users_can_neither_use_nor_replace_a_session() {
        let (mut sessions, key) = (Sessions::default(), test_key(0));
        sessions.open(&key, "ada", 0).unwrap();
        let refused = [sessions.open(&key, "bob", 1), sessions.advance(&key, "bob", None)];
        assert_eq!(refused, [Err(code::GROUP_AUTHORIZATION_FAILED); 2]);
        sessions.advance(&key, "ada", Some(1)).unwrap();
    }
}
