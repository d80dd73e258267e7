//! Which sectors of the ring are still needed, and for which logs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};
use std::sync::Arc;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::ReplicaId;

use super::content::LogFrames;
use crate::error::LogError;
use crate::frame::Frame;
use crate::limits::JOURNAL_RIPE_BYTES;
use crate::log::{Log, Mark};

/// A log needs the sectors from `sector` on until it has synced the frames before a mark.
#[derive(Clone, Copy, Debug)]
struct Claim {
    sector: u64,
    mark: Mark,
}

/// A replica with at least one claim.
#[derive(Debug, Default)]
struct Holder {
    /// `None` until the log is opened, and after it has failed.
    log: Option<Arc<Log>>,
    /// Oldest first. Limited by the size of the ring.
    claims: VecDeque<Claim>,
    /// The frames of the first claim, if an earlier process or a failed log has written them.
    recovered: Option<LogFrames>,
    /// The length of their records.
    bytes: usize,
}

impl Holder {
    fn usable_log(&self) -> Option<&Arc<Log>> {
        self.log.as_ref().filter(|log| log.is_usable())
    }

    /// The frames that no log will sync for now.
    fn stranded(&self) -> Option<&LogFrames> {
        self.recovered.as_ref().filter(|_| self.log.is_none())
    }
}

/// The claims of all logs. Logs do not report their syncs, so a claim ends when it is next looked at.
#[derive(Debug, Default)]
pub(super) struct Claims {
    holders: BTreeMap<ReplicaId, Holder>,
    /// The sector of each holder's first claim.
    order: BTreeSet<(u64, ReplicaId)>,
    /// Holders that have collected enough frames for a sync.
    ripe: BTreeSet<ReplicaId>,
    /// The end of the durable sectors.
    end: u64,
}

impl Claims {
    /// Creates the claims of frames that an earlier process has written.
    pub(super) fn recovered(end: u64, logs: BTreeMap<ReplicaId, LogFrames>) -> Self {
        let mut all = Self { end, ..Self::default() };
        logs.into_iter().for_each(|(replica, recovered)| all.strand(replica, recovered));
        all
    }

    /// Replaces the claims of a replica by one for frames that no open log has.
    fn strand(&mut self, replica: ReplicaId, recovered: LogFrames) {
        self.forget(replica);
        if let Some((sector, mark)) = recovered.first_sector().zip(recovered.mark()) {
            let claims = VecDeque::from([Claim { sector, mark }]);
            let (bytes, recovered) = (recovered.bytes(), Some(recovered));
            self.holders.insert(replica, Holder { log: None, claims, recovered, bytes });
            self.order.insert((sector, replica));
        }
    }

    /// Adds a claim for the next batch, which starts at `sector`.
    pub(super) fn add(&mut self, log: &Arc<Log>, sector: u64, mark: Mark) {
        let replica = log.identity().replica;
        self.refresh(replica);
        let holder = self.holders.entry(replica).or_default();
        if holder.claims.is_empty() {
            holder.log = Some(Arc::clone(log));
            self.order.insert((sector, replica));
        }
        holder.claims.push_back(Claim { sector, mark });
        if is_ripe(log) {
            self.ripe.insert(replica);
        }
    }

    /// Ends the claims of a replica that its log has met, or takes the frames of a log that will
    /// never sync them. Returns whether anything has changed.
    fn refresh(&mut self, replica: ReplicaId) -> bool {
        let Some(holder) = self.holders.get_mut(&replica) else { return false };
        let (Some(log), Some(first)) = (&holder.log, holder.claims.front()) else { return false };
        let (before, synced) = (first.sector, log.synced_mark());
        if !log.is_usable()
            && let Some((synced, frames)) = log.journaled_frames()
        {
            self.strand(replica, LogFrames::new(before, synced, frames));
            return true;
        }
        let met = match is_planted(Planted::ReuseJournalEarly) {
            true => holder.claims.len() - 1,
            false => holder.claims.partition_point(|claim| claim.mark <= synced),
        };
        if met == 0 {
            return false;
        }
        self.order.remove(&(before, replica));
        holder.claims.drain(..met);
        holder.recovered = None;
        match holder.claims.front() {
            Some(first) => drop(self.order.insert((first.sector, replica))),
            None => self.forget(replica),
        }
        true
    }

    pub(super) fn forget(&mut self, replica: ReplicaId) {
        let holder = self.holders.remove(&replica);
        if let Some(first) = holder.as_ref().and_then(|holder| holder.claims.front()) {
            self.order.remove(&(first.sector, replica));
        }
        self.ripe.remove(&replica);
    }

    pub(super) const fn set_end(&mut self, end: u64) {
        self.end = end;
    }

    /// The durable sectors that are needed.
    pub(super) fn needed(&mut self) -> Range<u64> {
        while let Some(&(sector, replica)) = self.order.first() {
            if !self.refresh(replica) {
                return sector.min(self.end)..self.end;
            }
        }
        self.end..self.end
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.needed();
        self.holders.is_empty()
    }

    /// Returns up to `count` open logs with a claim before a sector, oldest first.
    pub(super) fn before(&mut self, end: u64, count: usize) -> Vec<Arc<Log>> {
        let (mut logs, mut after) = (Vec::new(), Bound::Unbounded);
        while logs.len() < count
            && let Some(&(sector, replica)) = self.order.range((after, Bound::Unbounded)).next()
            && sector < end
        {
            if !self.refresh(replica) {
                after = Bound::Excluded((sector, replica));
                logs.extend(self.holders.get(&replica).and_then(Holder::usable_log).cloned());
            }
        }
        logs
    }

    /// Takes up to `count` logs that have collected enough frames for a sync.
    pub(super) fn ripe(&mut self, count: usize) -> Vec<Arc<Log>> {
        let replicas = std::iter::from_fn(|| self.ripe.pop_first());
        let logs = replicas.filter_map(|replica| self.holders.get(&replica)?.usable_log());
        logs.filter(|log| is_ripe(log)).take(count).cloned().collect()
    }

    /// Whether [`Self::before`] or [`Self::ripe`] may return a log.
    pub(super) fn has_due(&mut self, before: u64) -> bool {
        !self.ripe.is_empty() || self.needed().start < before
    }

    pub(super) fn log_of(&self, replica: ReplicaId) -> Option<Arc<Log>> {
        self.holders.get(&replica)?.usable_log().cloned()
    }

    /// The generation and the frames of a replica whose log is being opened.
    pub(super) fn frames_of(&mut self, replica: ReplicaId) -> Option<(u64, Vec<Frame>)> {
        self.refresh(replica);
        let recovered = self.holders.get(&replica)?.recovered.as_ref()?;
        Some((recovered.generation, recovered.frames().cloned().collect()))
    }

    /// Gives the claims of a replica to its log, which must have all their frames.
    pub(super) fn hand_to(&mut self, log: &Arc<Log>) -> Result<(), LogError> {
        let Some(holder) = self.holders.get_mut(&log.identity().replica) else { return Ok(()) };
        if holder.claims.back().is_some_and(|last| last.mark > log.end_mark()) {
            return Err(LogError::Poisoned);
        }
        holder.log = Some(Arc::clone(log));
        Ok(())
    }

    /// The replicas with a claim before a sector whose logs are not open, oldest first, with their
    /// frames. Returns none while an open log has the oldest claim, or if the frames of all such
    /// replicas exceed `bytes_max`.
    pub(super) fn stranded(&self, before: u64, bytes_max: usize) -> Vec<(ReplicaId, &LogFrames)> {
        let frames = |replica| self.holders.get(replica).and_then(Holder::stranded);
        let oldest = self.order.iter().take_while(|(sector, _)| *sector < before);
        let oldest: Vec<_> = oldest.map_while(|(_, it)| Some((*it, frames(it)?))).collect();
        let all = self.holders.values().filter(|holder| holder.stranded().is_some());
        let is_wanted = !oldest.is_empty() && all.map(|it| it.bytes).sum::<usize>() <= bytes_max;
        if is_wanted { oldest } else { Vec::new() }
    }

    /// Records that the frames of a stranded replica were copied to a later batch.
    pub(super) fn moved(&mut self, replica: ReplicaId, sector: u64) {
        let holder = self.holders.get_mut(&replica).filter(|holder| holder.recovered.is_some());
        let Some(first) = holder.and_then(|holder| holder.claims.front_mut()) else { return };
        self.order.remove(&(first.sector, replica));
        first.sector = sector;
        self.order.insert((sector, replica));
    }
}

/// Each replica has its own threshold, so that logs with equal loads do not all sync at once.
fn is_ripe(log: &Log) -> bool {
    log.unsynced_bytes()
        >= JOURNAL_RIPE_BYTES + log.identity().replica.get() % 128 * (JOURNAL_RIPE_BYTES / 256)
}
