//! The members of the share groups that this node coordinates.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_group::{GroupName, MemberId};
use duramen_types::TopicId;
use tokio::time::Instant;

use super::MemberKey;
use crate::limits;

/// The members of all groups.
#[derive(Debug, Default)]
pub(crate) struct Members {
    groups: BTreeMap<GroupName, BTreeMap<MemberId, Member>>,
    /// The sum of [`Member::bytes`].
    bytes: usize,
    swept_at: Option<Instant>,
}

/// A member as of its last heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) epoch: i32,
    pub(crate) client: String,
    pub(crate) host: Arc<str>,
    pub(crate) rack: Option<String>,
    pub(crate) subscribed: Vec<String>,
    /// The assigned topics, each with its number of partitions.
    pub(crate) assigned: Vec<(TopicId, usize)>,
    pub(crate) seen_at: Instant,
}

impl Member {
    /// The approximate size in memory, with the names of the member and its group.
    fn bytes(&self) -> usize {
        let texts = self.subscribed.iter().chain(&self.rack);
        2_048 + texts.map(|text| text.len() + 64).sum::<usize>()
    }

    fn is_alive(&self) -> bool {
        self.seen_at.elapsed().as_millis() < limits::CONSUMER_SESSION_MS.into()
    }
}

impl Members {
    pub(crate) fn get(&self, (group, id): &MemberKey) -> Option<&Member> {
        self.groups.get(group)?.get(id).filter(|member| member.is_alive())
    }

    pub(crate) fn of_group(&self, group: &GroupName) -> impl Iterator<Item = (&MemberId, &Member)> {
        self.groups.get(group).into_iter().flatten().filter(|(_, member)| member.is_alive())
    }

    /// Adds or replaces a member. Returns `false` if there is no memory for it.
    pub(crate) fn insert(&mut self, key: MemberKey, member: Member) -> bool {
        self.sweep();
        self.remove(&key);
        if self.bytes + member.bytes() > limits::SHARE_MEMBERS_BYTES_MAX {
            return false;
        }
        self.bytes += member.bytes();
        self.groups.entry(key.0).or_default().insert(key.1, member);
        true
    }

    pub(crate) fn remove(&mut self, (group, id): &MemberKey) {
        let Some(members) = self.groups.get_mut(group) else { return };
        self.bytes -= members.remove(id).map_or(0, |member| member.bytes());
        if members.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Frees the memory of expired members.
    fn sweep(&mut self) {
        if self.swept_at.is_some_and(|at| at.elapsed() < limits::SHARE_SWEEP_INTERVAL) {
            return;
        }
        self.swept_at = Some(Instant::now());
        self.groups.retain(|_, members| {
            members.retain(|_, member| member.is_alive());
            !members.is_empty()
        });
        self.bytes = self.groups.values().flat_map(BTreeMap::values).map(Member::bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::share::test_key;

    #[tokio::test(start_paused = true)]
    async fn new_share_members_are_rejected_until_others_expire() {
        let member = || Member {
            epoch: 1,
            client: String::new(),
            host: "".into(),
            rack: Some("x".repeat(limits::SHARE_MEMBERS_BYTES_MAX / 3)),
            subscribed: Vec::new(),
            assigned: Vec::new(),
            seen_at: Instant::now(),
        };
        let mut members = Members::default();
        let inserted = [0, 1, 2, 1].map(|id| members.insert(test_key(id), member()));
        assert_eq!(inserted, [true, true, false, true]);
        tokio::time::advance(Duration::from_millis(limits::CONSUMER_SESSION_MS.into())).await;
        assert!(members.get(&test_key(0)).is_none());
        assert!(members.insert(test_key(2), member()));
    }
}
