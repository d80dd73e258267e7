//! For tests: compares what a leader has kept up to date with what a new one would build.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_types::Offset;

use super::Queue;
use super::index::Index;
use super::locks::Locks;
use crate::offset_map::OffsetMap;

impl Queue {
    pub(crate) fn assert_index_matches_ledger(&self) {
        let kept = &self.messages.index;
        let mut rebuilt = Index::of(&self.messages.ledger, &self.messages.policy, Duration::ZERO);
        rebuilt.forward(&self.messages.ledger, &self.messages.policy, kept.forward_from);
        for (key, offset) in kept.keys.passing() {
            rebuilt.let_pass(key, offset);
        }
        let Index {
            outgoing,
            ready,
            suspects,
            leases,
            waiting,
            dead,
            claimable,
            uncopied,
            keys,
            deferred,
            keyless,
            // These depend on what the leader has seen.
            unread: _,
            unmultiplied: _,
            forward_from: _,
            suspect_holders: _,
            lease_check: _,
            front: _,
            behind_since: _,
            duplicates: _,
        } = rebuilt;
        assert_eq!(kept.outgoing, outgoing);
        let by_offset: BTreeSet<_> = kept.ready.iter().map(|(offset, _)| offset).collect();
        assert!(ready.iter().map(|(it, _)| it).eq(by_offset), "{:?} is not {ready:?}", kept.ready);
        assert_eq!(kept.ready.len(), ready.len());
        assert_eq!(kept.ready.length().bytes, kept.ready.iter().map(|(_, it)| it).sum::<u64>());
        assert_eq!(kept.suspects, suspects);
        assert_eq!(offsets(&kept.leases), offsets(&leases));
        assert_eq!(kept.waiting, waiting);
        assert_eq!(kept.dead, dead);
        assert_eq!(kept.claimable, claimable);
        assert_eq!(kept.uncopied, uncopied);
        assert_eq!(kept.keys, keys);
        assert_eq!(kept.deferred, deferred);
        assert_eq!(kept.keyless, keyless);
        assert!(leases.is_empty() || kept.lease_check.is_some(), "leases would never expire");
        for offset in [offsets(&self.messages.series), offsets(&self.messages.first_times)].concat()
        {
            assert!(
                self.messages.message(offset).is_some(),
                "{offset} has ended, but is remembered"
            );
        }
        let locks = Locks::of(&self.messages.ledger, Duration::ZERO);
        assert_eq!(self.sessions.locks.due().is_some(), locks.due().is_some());
        for key in self.messages.ledger.sessions.all.keys() {
            assert_eq!(self.sessions.locks.contains(*key), locks.contains(*key));
        }
    }
}

fn offsets<T: Clone>(map: &OffsetMap<T>) -> Vec<Offset> {
    map.iter().map(|(offset, _)| offset).collect()
}
