//! Records what every replica has committed itself to, and immediately detects violations:
//!
//! - Entries that a replica has acknowledged still exist after every crash, with the same term,
//!   unless Raft truncated them. The same applies to all entries that a replica opened with,
//!   because Raft relies on them.
//! - A durable vote never returns to an earlier term, and there is only one vote per term.
//! - A group has only one leader per term.
//! - All replicas have the same ledgers of queues after the same entry (rule q8).

use std::collections::{BTreeMap, BTreeSet};

use duramen_env::witness::ReplicaEvent;
use duramen_types::{LogIndex, NodeId, PartitionId, ReplicaId, Term, TopicId};

/// What an append of one entry needs on the wire besides its payload. It can exceed a small payload.
const APPEND_HEADER_BYTES: u64 = 150;

/// Number of acknowledged entries per replica whose terms are remembered.
const POINTS_KEPT: usize = 64;

/// The name of the metadata group.
pub(super) const METADATA: &str = "metadata";

/// Returns the name of a partition's Raft group.
pub(super) fn group_name(topic: TopicId, partition: PartitionId) -> String {
    format!("{topic}-{partition}")
}

/// The commitments of all replicas.
#[derive(Debug, Default)]
pub(super) struct Witness {
    groups: BTreeMap<String, GroupBook>,
    /// Number of truncations requested by Raft.
    pub(super) truncations: u64,
    /// Number of leader elections.
    pub(super) leaders: u64,
    /// The leader of a partition that has synced entries since the last call of
    /// [`Witness::take_synced_leader`].
    leader_synced: Option<NodeId>,
    openings: u64,
    /// The bytes of entries that each node has appended as a follower, with the headers of the appends.
    pub(super) received: BTreeMap<NodeId, u64>,
    /// The nodes that have opened a replica of a partition since their last start.
    pub(super) with_open_partitions: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct GroupBook {
    replicas: BTreeMap<ReplicaId, ReplicaBook>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// The first digest of the ledgers that was reported for each entry.
    ledgers: BTreeMap<(LogIndex, Term), u64>,
}

#[derive(Debug, Default)]
struct ReplicaBook {
    node: Option<NodeId>,
    /// The number of its last opening, counted over all replicas; 0 if its disk is lost.
    opened: u64,
    /// The index after the last acknowledged entry.
    end: LogIndex,
    /// The terms of some acknowledged entries.
    points: BTreeMap<LogIndex, Term>,
    /// The index and the term of the last truncation, until an entry of this term is acknowledged.
    cut: Option<(LogIndex, Term)>,
    /// The end of the snapshot that replaced the log, until the log is opened again. The replica
    /// has this state, but has not committed itself to it yet.
    reset_to: Option<LogIndex>,
    vote: Term,
    /// The candidate it voted for in this term.
    voted_for: Option<ReplicaId>,
    follows: Option<ReplicaId>,
}

impl Witness {
    /// Returns the node that has opened a replica.
    pub(super) fn node_of(&self, group: &str, replica: ReplicaId) -> Option<NodeId> {
        self.groups.get(group)?.replicas.get(&replica)?.node
    }

    /// Records an event.
    ///
    /// # Errors
    /// A description of the violated guarantee.
    pub(super) fn hear(
        &mut self,
        group: &str,
        replica: ReplicaId,
        event: ReplicaEvent,
    ) -> Result<(), String> {
        let name = group;
        if !self.groups.contains_key(group) {
            self.groups.insert(group.to_owned(), GroupBook::default());
        }
        let Some(group) = self.groups.get_mut(group) else { return Ok(()) };
        let book = group.replicas.entry(replica).or_default();
        let broken = |what: String| Err(format!("replica {replica} of {name}: {what}"));
        match event {
            ReplicaEvent::Acknowledged { last, term } => {
                // Syncs are reported in order, so this one may concern entries that were truncated
                // in the meantime.
                if book.cut.is_some_and(|(from, vote)| last >= from && term < vote) {
                    return Ok(());
                }
                book.cut.take_if(|(_, vote)| term >= *vote);
                book.vouch(last, term);
                let leads = group.leaders.last_key_value().is_some_and(|(_, id)| *id == replica);
                if leads && name != METADATA {
                    self.leader_synced = group.replicas.get(&replica).and_then(|book| book.node);
                }
            }
            ReplicaEvent::Truncated { from } => {
                self.truncations += u64::from(from < book.end);
                book.reset_to = Some(from).filter(|from| *from > book.end);
                // A truncation beyond the end means that a snapshot is about to replace the log.
                // Until the snapshot is durable, a power failure restores the old log.
                book.end = book.end.min(from);
                drop(book.points.split_off(&from));
                book.cut = Some((from, book.vote));
            }
            ReplicaEvent::Opened { node, start, end, terms, vote } => {
                self.openings += 1;
                self.with_open_partitions.extend((name != METADATA).then_some(node));
                (book.node, book.opened) = (Some(node), self.openings);
                (book.reset_to, book.cut) = (None, None);
                if let Err(lost) = book.compare(start, end, &terms) {
                    return broken(lost);
                }
                if vote < book.vote {
                    let had = book.vote;
                    return broken(format!("its vote returned from term {had} to {vote}"));
                }
                if let (Some(last), Some((term, _))) = (end.prev(), terms.last()) {
                    book.vouch(last, *term);
                } else {
                    // A log without entries ends where its snapshot does.
                    book.reset_to = Some(end).filter(|end| *end > book.end);
                }
            }
            ReplicaEvent::Voted { term, candidate, elected } => {
                if let Err(what) = book.vote(term, candidate, elected) {
                    return broken(what);
                }
            }
            ReplicaEvent::LedgersChanged { index, term, digest } => {
                if *group.ledgers.entry((index, term)).or_insert(digest) != digest {
                    return broken(format!("q8: its ledgers differ after entry {index}"));
                }
            }
            ReplicaEvent::Received { bytes } => {
                if let Some(node) = book.node {
                    *self.received.entry(node).or_default() += bytes as u64 + APPEND_HEADER_BYTES;
                }
            }
            ReplicaEvent::Led { term } => {
                self.leaders += 1;
                let first = *group.leaders.entry(term).or_insert(replica);
                if first != replica {
                    return broken(format!("leads in term {term}, like replica {first}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the node of a group's last elected leader.
    pub(super) fn leader(&self, group: &str) -> Option<NodeId> {
        let group = self.groups.get(group)?;
        let (_, replica) = group.leaders.last_key_value()?;
        group.replicas.get(replica)?.node
    }

    /// Returns the nodes of the last elected leaders of all partitions.
    pub(super) fn leaders_of_partitions(&self) -> BTreeSet<NodeId> {
        let partitions = self.groups.keys().filter(|name| *name != METADATA);
        partitions.filter_map(|name| self.leader(name)).collect()
    }

    /// Returns the node of a partition leader that has synced entries since the last call.
    pub(super) fn take_synced_leader(&mut self) -> Option<NodeId> {
        self.leader_synced.take()
    }

    /// Removes the replicas of a node from [`Self::replicas`]. Their commitments still hold.
    pub(super) fn lose_disk(&mut self, node: NodeId) {
        let books = self.groups.values_mut().flat_map(|group| group.replicas.values_mut());
        for book in books.filter(|book| book.node == Some(node)) {
            book.opened = 0;
        }
    }

    /// Returns the replica that each node opened last, with the end of its durable log.
    pub(super) fn replicas(&self, group: &str) -> BTreeMap<NodeId, (ReplicaId, LogIndex)> {
        let replicas = self.groups.get(group).into_iter().flat_map(|group| &group.replicas);
        let mut latest: BTreeMap<NodeId, (u64, ReplicaId, LogIndex)> = BTreeMap::new();
        for (replica, book) in replicas {
            let Some(node) = book.node else { continue };
            let known = latest.get(&node).map_or(0, |(opened, _, _)| *opened);
            if book.opened > known {
                let end = book.reset_to.unwrap_or(book.end).max(book.end);
                latest.insert(node, (book.opened, *replica, end));
            }
        }
        latest.into_iter().map(|(node, (_, replica, end))| (node, (replica, end))).collect()
    }

    /// Returns how many different replicas a group has had.
    pub(super) fn replicas_ever(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, |group| group.replicas.len())
    }
}

impl ReplicaBook {
    fn vote(&mut self, term: Term, candidate: ReplicaId, elected: bool) -> Result<(), String> {
        if term < self.vote {
            return Err(format!("voted in term {term} after term {}", self.vote));
        }
        if term > self.vote {
            (self.vote, self.voted_for, self.follows) = (term, None, None);
        }
        let given = if elected { &mut self.follows } else { &mut self.voted_for };
        match given.replace(candidate) {
            Some(other) if other != candidate => {
                Err(format!("voted for {candidate} in term {term} after {other}"))
            }
            _ => Ok(()),
        }
    }

    fn vouch(&mut self, last: LogIndex, term: Term) {
        self.end = self.end.max(last.next());
        self.points.insert(last, term);
        if self.points.len() > POINTS_KEPT {
            self.points.pop_first();
        }
    }

    /// Compares the log at its opening with the earlier acknowledgements.
    fn compare(
        &self,
        start: LogIndex,
        end: LogIndex,
        terms: &[(Term, LogIndex)],
    ) -> Result<(), String> {
        if end < self.end {
            let had = self.end;
            return Err(format!("its log ends at {end}, although it had acknowledged up to {had}"));
        }
        for (index, term) in self.points.range(start..) {
            let found = terms.iter().rfind(|(_, first)| first <= index).map(|(term, _)| term);
            if found != Some(term) {
                return Err(format!(
                    "its entry {index} has term {found:?}, but was acknowledged with term {term}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: &str = "topic-0";

    fn opened(end: u64, terms: &[(u64, u64)], vote: u64) -> ReplicaEvent {
        let terms = terms.iter().map(|(term, first)| (Term::new(*term), LogIndex::new(*first)));
        ReplicaEvent::Opened {
            node: NodeId::new(1),
            start: LogIndex::ZERO,
            end: LogIndex::new(end),
            terms: terms.collect(),
            vote: Term::new(vote),
        }
    }

    fn acknowledged(last: u64, term: u64) -> ReplicaEvent {
        ReplicaEvent::Acknowledged { last: LogIndex::new(last), term: Term::new(term) }
    }

    fn hear(deeds: impl IntoIterator<Item = (u64, ReplicaEvent)>) -> Result<(), String> {
        let mut witness = Witness::default();
        for (replica, event) in deeds {
            witness.hear(GROUP, ReplicaId::new(replica), event)?;
        }
        Ok(())
    }

    #[test]
    fn replica_on_a_lost_disk_is_missing_until_its_successor_opens() {
        let mut witness = Witness::default();
        for replica in [1, 2].map(ReplicaId::new) {
            witness.hear(GROUP, replica, opened(0, &[], 0)).unwrap();
            assert_eq!(witness.replicas(GROUP)[&NodeId::new(1)].0, replica);
            witness.lose_disk(NodeId::new(1));
            assert!(witness.replicas(GROUP).is_empty());
        }
    }

    #[test]
    fn acknowledged_entries_must_survive_a_restart() {
        assert!(hear([(1, acknowledged(9, 2)), (1, opened(10, &[(1, 0), (2, 5)], 2))]).is_ok());
        assert!(hear([(1, acknowledged(9, 2)), (1, opened(9, &[(1, 0), (2, 5)], 2))]).is_err());
        assert!(hear([(1, acknowledged(9, 2)), (1, opened(12, &[(1, 0), (3, 9)], 3))]).is_err());
        assert!(hear([(1, opened(10, &[(1, 0)], 1)), (1, opened(9, &[(1, 0)], 1))]).is_err());
    }

    #[test]
    fn truncated_entries_need_not_survive() {
        let truncated = ReplicaEvent::Truncated { from: LogIndex::new(6) };
        let short = opened(6, &[(1, 0)], 2);
        assert!(hear([(1, acknowledged(9, 1)), (1, truncated.clone()), (1, short)]).is_ok());
        let shorter = opened(5, &[(1, 0)], 2);
        assert!(hear([(1, acknowledged(9, 1)), (1, truncated), (1, shorter)]).is_err());
    }

    #[test]
    fn unfinished_snapshot_does_not_replace_acknowledgements() {
        let reset = ReplicaEvent::Truncated { from: LogIndex::new(50) };
        let story = |end| [acknowledged(9, 1), reset.clone(), opened(end, &[(1, 0)], 2)];
        assert!(hear(story(10).map(|event| (1, event))).is_ok());
        assert!(hear(story(9).map(|event| (1, event))).is_err());
    }

    #[test]
    fn replica_ends_where_its_snapshot_ends() {
        let reset = ReplicaEvent::Truncated { from: LogIndex::new(50) };
        let end = |deeds: &[ReplicaEvent]| {
            let mut witness = Witness::default();
            for event in deeds {
                witness.hear("g", ReplicaId::new(1), event.clone()).unwrap();
            }
            witness.replicas("g").values().map(|(_, end)| end.get()).collect::<Vec<_>>()
        };
        let before = [opened(0, &[], 1), acknowledged(9, 1), reset];
        assert_eq!(end(&before[..2]), [10]);
        assert_eq!(end(&before), [50]);
        let empty = ReplicaEvent::Opened {
            node: NodeId::new(1),
            start: LogIndex::new(50),
            end: LogIndex::new(50),
            terms: Vec::new(),
            vote: Term::new(1),
        };
        assert_eq!(end(&[&before[..], &[empty]].concat()), [50]);
        let [first, second, third] = before;
        let back = opened(10, &[(1, 0)], 1);
        assert_eq!(end(&[first, second, third, back]), [10]);
    }

    #[test]
    fn late_sync_of_truncated_entries_is_ignored() {
        let vote =
            ReplicaEvent::Voted { term: Term::new(3), candidate: ReplicaId::new(2), elected: true };
        let truncated = ReplicaEvent::Truncated { from: LogIndex::new(6) };
        let story = |end| {
            let syncs = [acknowledged(5, 1), acknowledged(9, 2), acknowledged(7, 3)];
            let deeds = [vote.clone(), truncated.clone()].into_iter().chain(syncs);
            let opened = opened(end, &[(1, 0), (3, 6)], 3);
            deeds.chain([opened]).map(|event| (1, event))
        };
        assert!(hear(story(8)).is_ok());
        assert!(hear(story(7)).is_err());
    }

    #[test]
    fn ledgers_must_be_equal_after_the_same_entry() {
        let index = LogIndex::new(5);
        let changed =
            |term, digest| ReplicaEvent::LedgersChanged { index, term: Term::new(term), digest };
        assert!(hear([(1, changed(1, 7)), (2, changed(1, 7)), (2, changed(2, 8))]).is_ok());
        assert!(hear([(1, changed(1, 7)), (2, changed(1, 8))]).is_err());
    }

    #[test]
    fn votes_never_decrease_and_terms_have_one_leader() {
        let vote = |term, candidate, elected| ReplicaEvent::Voted {
            term: Term::new(term),
            candidate: ReplicaId::new(candidate),
            elected,
        };
        let voted = |term, candidate| vote(term, candidate, false);
        assert!(hear([(1, voted(3, 1)), (1, vote(3, 2, true))]).is_ok());
        assert!(hear([(1, vote(3, 1, true)), (1, vote(3, 2, true))]).is_err());
        assert!(hear([(1, voted(3, 1)), (1, voted(3, 1)), (1, voted(4, 2))]).is_ok());
        assert!(hear([(1, voted(3, 1)), (1, voted(3, 2))]).is_err());
        assert!(hear([(1, voted(3, 1)), (1, voted(2, 1))]).is_err());
        assert!(hear([(1, voted(3, 1)), (1, opened(0, &[], 2))]).is_err());
        let led = |term| ReplicaEvent::Led { term: Term::new(term) };
        assert!(hear([(1, led(1)), (2, led(2))]).is_ok());
        assert!(hear([(1, led(1)), (2, led(1))]).is_err());
    }
}
