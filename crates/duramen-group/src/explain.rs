//! Explains why a group or partition makes no progress, as far as its state and the sessions tell.

mod code;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use duramen_types::{Offset, Timestamp, TopicId, TopicPartition, plural};

use crate::assign::partitions;
use crate::group::Group;
use crate::holdings::Holding;
use crate::limits::STALLED_AFTER_MS;
use crate::name::{GroupName, MemberId};
use crate::outcome::Bound;
use crate::sessions::Sessions;
use crate::state::State;

/// The readable range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionBounds {
    /// The first retained offset.
    pub log_start: Offset,
    /// The offset after the last readable record.
    pub high_watermark: Offset,
    /// The append time of the first uncommitted record, if it is known.
    pub appended_at: Option<Timestamp>,
}

/// The reason why there is no progress, or that there is no problem. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// There is no group of this name.
    UnknownGroup,
    /// The group has no members.
    NoMembers {
        /// The time since it last had members or commits.
        for_ms: u64,
    },
    /// A subscription has not been resolved yet.
    NotResolved,
    /// A member does not get all of its topics, because the group would exceed a limit.
    OverLimit {
        /// The member.
        member: MemberId,
        /// The limit.
        bound: Bound,
    },
    /// No existing topic matches a subscription.
    NothingMatches,
    /// No member has subscribed to the topic.
    NotSubscribed {
        /// The topic.
        topic: TopicId,
    },
    /// The topic has fewer partitions, according to the group's state.
    UnknownPartition {
        /// The number of partitions.
        count: u32,
    },
    /// Members, subscriptions or topics have changed, and the coordinator has not assigned the
    /// partitions yet.
    TargetDue,
    /// A partition has not been released by its previous owner yet.
    WaitsForRevocation {
        /// The partition.
        partition: TopicPartition,
        /// The previous owner.
        holder: MemberId,
        /// The next owner, if any.
        next: Option<MemberId>,
        /// How long the owner has had revoked partitions, as observed by this coordinator.
        waiting_ms: Option<u64>,
        /// When the owner is removed if it does not release them.
        removed_in_ms: Option<u64>,
    },
    /// A member was silent for more than half of its session timeout.
    Silent {
        /// The member.
        member: MemberId,
        /// The time since its last heartbeat.
        silent_ms: u64,
        /// When its session expires and its partitions are reassigned.
        expires_in_ms: u64,
    },
    /// A static member has left temporarily and has not returned yet.
    Away {
        /// The member.
        member: MemberId,
        /// When its partitions are reassigned, if known.
        expires_in_ms: Option<u64>,
    },
    /// A consumer sends requests although it is no longer a member.
    Fenced {
        /// The consumer's member id.
        member: MemberId,
        /// The time since its last request.
        ago_ms: u64,
    },
    /// Some members have no partitions, because there are more members than partitions.
    Idle {
        /// The number of these members.
        members: usize,
    },
    /// A member reads the partition but has never committed an offset.
    NeverCommitted {
        /// The partition.
        partition: TopicPartition,
        /// The member.
        holder: MemberId,
    },
    /// A live member has not committed for a long time although records are waiting.
    Stalled {
        /// The partition.
        partition: TopicPartition,
        /// The member.
        holder: MemberId,
        /// The committed offset.
        committed: Offset,
        /// The number of uncommitted records.
        lag: u64,
        /// How long records have waited without a commit.
        for_ms: u64,
    },
    /// The next record to read was deleted.
    BelowLogStart {
        /// The partition.
        partition: TopicPartition,
        /// The committed offset.
        committed: Offset,
        /// The first retained offset.
        log_start: Offset,
    },
    /// The committed offset is beyond the end: the topic has lost records or was re-created.
    PastEnd {
        /// The partition.
        partition: TopicPartition,
        /// The committed offset.
        committed: Offset,
        /// The offset after the last record.
        high_watermark: Offset,
    },
    /// All records were read.
    AtEnd {
        /// The partition.
        partition: TopicPartition,
        /// The committed offset.
        committed: Offset,
    },
    /// A live member reads the partition, and no problem is known.
    Reading {
        /// The partition.
        partition: TopicPartition,
        /// The member.
        holder: MemberId,
        /// The number of uncommitted records, if the bounds are known.
        lag: Option<u64>,
        /// The time since the last commit.
        committed_ago_ms: u64,
    },
}

impl Reason {
    /// Returns the partition that the reason is about, if it is about only one.
    #[must_use]
    pub const fn partition(&self) -> Option<TopicPartition> {
        match self {
            Self::WaitsForRevocation { partition, .. }
            | Self::NeverCommitted { partition, .. }
            | Self::Stalled { partition, .. }
            | Self::BelowLogStart { partition, .. }
            | Self::PastEnd { partition, .. }
            | Self::AtEnd { partition, .. }
            | Self::Reading { partition, .. } => Some(*partition),
            _ => None,
        }
    }

    /// Describes the reason, with the names of known topics.
    pub fn named<'a>(&'a self, names: &'a BTreeMap<TopicId, String>) -> impl fmt::Display + 'a {
        Named { reason: self, names }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        static NONE: BTreeMap<TopicId, String> = BTreeMap::new();
        self.named(&NONE).fmt(f)
    }
}

struct Named<'a> {
    reason: &'a Reason,
    names: &'a BTreeMap<TopicId, String>,
}

impl Named<'_> {
    fn topic(&self, topic: TopicId) -> String {
        self.names.get(&topic).cloned().unwrap_or_else(|| topic.to_string())
    }

    fn partition(&self, of: TopicPartition) -> String {
        format!("{}-{}", self.topic(of.topic), of.partition)
    }
}

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Reason as R;
        match self.reason {
            R::UnknownGroup => write!(f, "there is no group of this name"),
            R::NoMembers { for_ms } => write!(f, "no member for {}", Span(*for_ms)),
            R::NotResolved => write!(f, "a subscription has not been resolved yet"),
            R::OverLimit { member, bound } => {
                write!(f, "{member} does not get all of its topics: too many {bound}")
            }
            R::NothingMatches => write!(f, "no subscription matches an existing topic"),
            R::NotSubscribed { topic } => {
                write!(f, "no member subscribes to topic {}", self.topic(*topic))
            }
            R::UnknownPartition { count } => {
                write!(f, "the topic has {}", plural(count, "partition"))
            }
            R::TargetDue => write!(f, "the coordinator has not assigned the partitions yet"),
            R::WaitsForRevocation { partition, holder, next, waiting_ms, removed_in_ms } => {
                let partition = self.partition(*partition);
                write!(f, "{partition} waits for {holder} to release it")?;
                waiting_ms.iter().try_for_each(|ms| write!(f, ", for {} now", Span(*ms)))?;
                next.iter().try_for_each(|next| write!(f, ", then {next} gets it"))?;
                let Some(ms) = removed_in_ms else { return Ok(()) };
                write!(f, "; {holder} is removed in {} otherwise", Span(*ms))
            }
            R::Silent { member, silent_ms, expires_in_ms } => {
                let (silent, left) = (Span(*silent_ms), Span(*expires_in_ms));
                write!(f, "no heartbeat from {member} for {silent}; it is removed in {left}")
            }
            R::Away { member, expires_in_ms } => {
                write!(f, "{member} has left temporarily")?;
                expires_in_ms.iter().try_for_each(|ms| {
                    write!(f, "; its partitions are reassigned in {}", Span(*ms))
                })
            }
            R::Fenced { member, ago_ms } => {
                let ago = Span(*ago_ms);
                write!(f, "{member} is no longer a member but sent a request {ago} ago")
            }
            R::Idle { members } => {
                write!(f, "too few partitions: none is left for {}", plural(members, "member"))
            }
            R::NeverCommitted { partition, holder } => {
                write!(f, "{holder} reads {} but has never committed", self.partition(*partition))
            }
            R::Stalled { partition, holder, committed, lag, for_ms } => {
                write!(f, "{holder} holds {}, which has stayed at ", self.partition(*partition))?;
                write!(f, "{committed} for {}, {} behind", Span(*for_ms), plural(lag, "record"))
            }
            R::BelowLogStart { partition, committed, log_start } => write!(
                f,
                "{} is committed up to {committed}, but starts at {log_start} now",
                self.partition(*partition)
            ),
            R::PastEnd { partition, committed, high_watermark } => write!(
                f,
                "{} is committed up to {committed}, but ends at {high_watermark}",
                self.partition(*partition)
            ),
            R::AtEnd { partition, committed } => {
                write!(f, "{} is read to its end at {committed}", self.partition(*partition))
            }
            R::Reading { partition, holder, lag, committed_ago_ms } => {
                let (partition, ago) = (self.partition(*partition), Span(*committed_ago_ms));
                write!(f, "{holder} reads {partition}, committed {ago} ago")?;
                lag.iter().try_for_each(|lag| write!(f, ", {} behind", plural(lag, "record")))
            }
        }
    }
}

/// Formats a duration in milliseconds.
struct Span(u64);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ms @ 0..1_000 => write!(f, "{ms} ms"),
            ms @ 1_000..120_000 => write!(f, "{} s", ms / 1_000),
            ms @ 120_000..7_200_000 => write!(f, "{} min", ms / 60_000),
            ms @ 7_200_000..172_800_000 => write!(f, "{} h", ms / 3_600_000),
            ms => write!(f, "{} d", ms / 86_400_000),
        }
    }
}

/// Finds the reasons. It depends only on these fields.
pub struct Explainer<'a> {
    /// The state.
    pub state: &'a State,
    /// The coordinator's sessions and monotonic clock; `None` on other nodes.
    pub sessions: Option<(&'a Sessions, Duration)>,
    /// The wall clock time.
    pub now: Timestamp,
    /// Returns the bounds of a partition, if the caller knows them.
    pub bounds: &'a dyn Fn(TopicPartition) -> Option<PartitionBounds>,
}

impl fmt::Debug for Explainer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Explainer").field("now", &self.now).finish_non_exhaustive()
    }
}

impl Explainer<'_> {
    /// Returns the reasons why a group makes no progress, starting with those for the whole group.
    /// Empty if there is no known problem.
    #[must_use]
    pub fn group(&self, name: &GroupName) -> Vec<Reason> {
        let Some(group) = self.state.group(name) else { return vec![Reason::UnknownGroup] };
        let mut reasons: Vec<Reason> = self.over_limit(name, group).collect();
        let is_limited = !reasons.is_empty();
        reasons.extend(self.whole(group).filter(|it| !is_limited || *it != Reason::NotResolved));
        reasons.extend(self.fenced(name));
        if group.members.is_empty() {
            return reasons;
        }
        let silent = group.members.keys().filter_map(|id| self.absent(name, group, id));
        reasons.extend(silent);
        let busy: BTreeSet<&MemberId> = group.target.values().collect();
        let idle = group.members.len().saturating_sub(busy.len());
        if idle > 0 && group.target_epoch == group.epoch && !busy.is_empty() {
            reasons.push(Reason::Idle { members: idle });
        }
        for (partition, holding) in group.holdings() {
            let reason = self.held(name, group, partition, holding);
            let is_fine = matches!(reason, Reason::Reading { .. } | Reason::AtEnd { .. });
            let is_said = matches!(reason, Reason::Silent { .. } | Reason::Away { .. });
            if !is_fine && !is_said {
                reasons.push(reason);
            }
        }
        reasons
    }

    /// Returns the first reason why a partition makes no progress, or that there is no problem.
    #[must_use]
    pub fn partition(&self, name: &GroupName, partition: TopicPartition) -> Reason {
        let Some(group) = self.state.group(name) else { return Reason::UnknownGroup };
        if let Some(holding) = group.holding(partition) {
            return self.held(name, group, partition, holding);
        }
        if group.members.is_empty() {
            return self.no_members(group);
        }
        let is_read = group.resolution.partitions.get(&partition.topic);
        match is_read {
            None if group.is_resolved() => Reason::NotSubscribed { topic: partition.topic },
            None => self.over_limit(name, group).next().unwrap_or(Reason::NotResolved),
            Some(count) if partition.partition.get() >= *count => {
                Reason::UnknownPartition { count: *count }
            }
            // A partition with a target and without an owner is assigned immediately, so the target
            // is outdated.
            Some(_) => Reason::TargetDue,
        }
    }

    fn no_members(&self, group: &Group) -> Reason {
        Reason::NoMembers { for_ms: self.now.millis_since(group.idle_since) }
    }

    /// Returns the reason that applies to the whole group, if any.
    fn whole(&self, group: &Group) -> Option<Reason> {
        if group.members.is_empty() {
            Some(self.no_members(group))
        } else if !group.is_resolved() {
            Some(Reason::NotResolved)
        } else if group.resolution.partitions.is_empty() && group.generation().is_none() {
            Some(Reason::NothingMatches)
        } else if group.target_epoch != group.epoch {
            Some(Reason::TargetDue)
        } else {
            None
        }
    }

    fn over_limit(&self, name: &GroupName, group: &Group) -> impl Iterator<Item = Reason> {
        let excess = self.sessions.and_then(|(sessions, _)| sessions.excess().get(name));
        let present = excess.into_iter().flatten().filter(|(id, _)| group.member(id).is_some());
        present.map(|(id, bound)| Reason::OverLimit { member: id.clone(), bound: *bound })
    }

    fn fenced(&self, name: &GroupName) -> Option<Reason> {
        let (sessions, now) = self.sessions?;
        let (member, when) = sessions.last_fenced(name)?;
        Some(Reason::Fenced { member: member.clone(), ago_ms: millis(now.saturating_sub(when)) })
    }

    /// Returns a reason if a member has left temporarily or was silent for long.
    fn absent(&self, name: &GroupName, group: &Group, id: &MemberId) -> Option<Reason> {
        let session = self.sessions.and_then(|(sessions, now)| {
            let (heard, end) = sessions.session(name, id)?;
            Some((now.saturating_sub(heard), end.saturating_sub(now)))
        });
        let member = id.clone();
        if group.member(id).is_some_and(|found| found.away) {
            let expires_in_ms = session.map(|(_, left)| millis(left));
            return Some(Reason::Away { member, expires_in_ms });
        }
        let (silent, left) = session.filter(|(silent, left)| silent > left)?;
        let (silent_ms, expires_in_ms) = (millis(silent), millis(left));
        Some(Reason::Silent { member, silent_ms, expires_in_ms })
    }

    fn held(
        &self,
        name: &GroupName,
        group: &Group,
        partition: TopicPartition,
        holding: &Holding,
    ) -> Reason {
        let holder = holding.member.clone();
        if holding.revoked.is_some() {
            let times = self.sessions.map(|(sessions, now)| {
                let until = sessions.revocation_end(name, &holder);
                let session = sessions.session(name, &holder).map(|(_, end)| end);
                let allowed = group.member(&holder).map_or(0, |member| member.revocation_ms);
                let allowed = Duration::from_millis(u64::from(allowed));
                let began = until.map(|until| until.saturating_sub(allowed));
                let end = until.into_iter().chain(session).min();
                (
                    began.map(|began| millis(now.saturating_sub(began))),
                    end.map(|end| millis(end.saturating_sub(now))),
                )
            });
            let (waiting_ms, removed_in_ms) = times.unwrap_or_default();
            let next = group.target(partition).cloned();
            return Reason::WaitsForRevocation {
                partition,
                holder,
                next,
                waiting_ms,
                removed_in_ms,
            };
        }
        if let Some(absent) = self.absent(name, group, &holder) {
            return absent;
        }
        let bounds = (self.bounds)(partition);
        let Some(found) = group.committed(partition) else {
            return Reason::NeverCommitted { partition, holder };
        };
        let committed = found.offset;
        let appended_at = bounds.and_then(|bounds| bounds.appended_at).unwrap_or(found.at);
        let for_ms = self.now.millis_since(found.at.max(appended_at));
        match bounds {
            Some(PartitionBounds { log_start, .. }) if committed < log_start => {
                Reason::BelowLogStart { partition, committed, log_start }
            }
            Some(PartitionBounds { high_watermark, .. }) if committed > high_watermark => {
                Reason::PastEnd { partition, committed, high_watermark }
            }
            Some(PartitionBounds { high_watermark, .. }) if committed == high_watermark => {
                Reason::AtEnd { partition, committed }
            }
            Some(bounds) if for_ms >= STALLED_AFTER_MS => {
                let lag = bounds.high_watermark.distance_from(committed);
                Reason::Stalled { partition, holder, committed, lag, for_ms }
            }
            _ => Reason::Reading {
                partition,
                holder,
                lag: bounds.map(|bounds| bounds.high_watermark.distance_from(committed)),
                committed_ago_ms: self.now.millis_since(found.at),
            },
        }
    }

    /// Returns the reason for each subscribed partition.
    #[must_use]
    pub fn partitions(&self, name: &GroupName) -> BTreeMap<TopicPartition, Reason> {
        let Some(group) = self.state.group(name) else { return BTreeMap::new() };
        let topics = group.resolution.partitions.iter();
        let all = topics.flat_map(|(topic, count)| partitions(*topic, *count));
        all.map(|partition| (partition, self.partition(name, partition))).collect()
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
