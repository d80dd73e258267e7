//! Which groups have changed, so that periodic work need not look at all of them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use duramen_env::panics::lock;

use super::RaftHost;
use crate::types::GroupId;

/// How many changes a caller of [`RaftHost::changed_groups`] has seen.
#[derive(Debug, Default)]
pub struct SeenChanges(u64);

/// Numbers the last change of each open group.
#[derive(Debug, Default)]
pub(crate) struct Changes(Mutex<Numbered>);

#[derive(Debug, Default)]
struct Numbered {
    next: u64,
    groups: BTreeMap<u64, GroupId>,
    numbers: BTreeMap<GroupId, u64>,
}

impl Changes {
    pub(crate) fn note(&self, group: GroupId) {
        let Numbered { next, groups, numbers } = &mut *lock(&self.0);
        if let Some(earlier) = numbers.insert(group, *next) {
            groups.remove(&earlier);
        }
        groups.insert(*next, group);
        *next += 1;
    }

    pub(crate) fn forget(&self, group: GroupId) {
        let Numbered { groups, numbers, .. } = &mut *lock(&self.0);
        if let Some(number) = numbers.remove(&group) {
            groups.remove(&number);
        }
    }

    fn since(&self, seen: &mut SeenChanges) -> Vec<GroupId> {
        let changes = lock(&self.0);
        let first = std::mem::replace(&mut seen.0, changes.next);
        changes.groups.range(first..).map(|(_, group)| *group).collect()
    }
}

impl RaftHost {
    /// Returns the groups that were opened or awake since the last call. That includes all whose
    /// log or leader has changed.
    pub fn changed_groups(&self, seen: &mut SeenChanges) -> Vec<GroupId> {
        self.groups.changes.since(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_sees_a_changed_group_once() {
        let (changes, group) = (Changes::default(), GroupId::Metadata);
        let (mut early, mut late) = (SeenChanges::default(), SeenChanges::default());
        changes.note(group);
        assert_eq!((changes.since(&mut early), changes.since(&mut early)), (vec![group], vec![]));
        changes.note(group);
        assert_eq!(
            (changes.since(&mut early), changes.since(&mut late)),
            (vec![group], vec![group])
        );
        changes.forget(group);
        assert_eq!(changes.since(&mut SeenChanges::default()), []);
    }
}
