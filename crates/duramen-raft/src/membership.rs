//! The members and the leader of a group, and changes of both.
//!
//! There is only one change at a time. A new replica starts as a learner, catches up, and then
//! becomes a voter. A voter without the log would only weaken the majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_env::panics::poisoned;
use duramen_types::{LogIndex, NodeId, ReplicaId};
use openraft::ChangeMembers;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};

use crate::group::RaftGroup;
use crate::limits;
use crate::types::{LogId, TypeConfig};

/// Why a change of members failed, or may have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Nothing was changed: this replica does not lead.
    #[error("could not change the members: this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<ReplicaId>,
    },
    /// Nothing was changed: an earlier change is under way.
    #[error("could not change the members: an earlier change is under way")]
    InProgress,
    /// Nothing was changed: this leader has not committed an entry of its term yet.
    #[error("could not change the members: this leader is not confirmed yet")]
    NotReady,
    /// Nothing was changed: a replica must be a learner before it can become a voter.
    #[error("could not make replica {replica} a voter: it is not a member")]
    NotMember {
        /// The replica.
        replica: ReplicaId,
    },
    /// Nothing was changed: the change is invalid, for example because no voter would be left.
    #[error("could not change the members: the change is invalid")]
    Invalid,
    /// Nothing was changed: the current members are not the expected ones.
    #[error("could not change the members: they have changed since")]
    Outdated,
    /// The leader changed in the meantime. The change may be complete, incomplete or not started.
    /// While it is incomplete, both the old and the new voters decide. Repeating the change
    /// completes it.
    #[error("could not learn whether the members changed")]
    Unknown,
    /// The replica has stopped.
    #[error("could not change the members: the replica has stopped")]
    Stopped,
}

/// Why leadership was not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("could not hand over leadership: this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<ReplicaId>,
    },
    /// The target is not a voter.
    #[error("could not hand over leadership: replica {to} is not a voter")]
    NotVoter {
        /// The target.
        to: ReplicaId,
    },
    /// The target lacks too many entries. Nothing was tried.
    #[error("could not hand over leadership: replica {to} lacks {entries} entries")]
    Behind {
        /// The target.
        to: ReplicaId,
        /// How many entries it lacks.
        entries: u64,
    },
    /// The target has not responded to its leader recently. Nothing was tried.
    #[error("could not hand over leadership: replica {to} does not answer")]
    Silent {
        /// The target.
        to: ReplicaId,
    },
    /// The target's node is about to stop. Nothing was tried.
    #[error("could not hand over leadership: the node of replica {to} is stopping")]
    Stopping {
        /// The target.
        to: ReplicaId,
    },
    /// The target did not become the leader in time. The group accepts no writes until the next
    /// election, which has been started.
    #[error("could not hand over leadership: replica {to} did not take over in time")]
    TimedOut {
        /// The target.
        to: ReplicaId,
    },
    /// The replica has stopped.
    #[error("could not hand over leadership: the replica has stopped")]
    Stopped,
}

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// Replicas that receive the log and vote.
    pub voters: BTreeSet<ReplicaId>,
    /// Replicas that receive the log but do not vote.
    pub learners: BTreeSet<ReplicaId>,
}

/// The replication progress of one replica, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLag {
    /// The last index that the replica is known to have; `None` if there is none.
    pub matched: Option<LogIndex>,
    /// Entries of the leader's log that the replica is not known to have.
    pub entries: u64,
    /// Time since the last request was sent that the replica answered; `None` if it has never
    /// answered this leader.
    pub silent_for: Option<Duration>,
}

type Answer =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

impl RaftGroup {
    /// Returns how many voters are certain to have a committed entry on disk, and how many voters
    /// there are.
    #[must_use]
    pub fn quorum(&self) -> (u32, u32) {
        let metrics = self.server().borrow_watched();
        let voters = metrics.membership_config.membership().voter_ids().count();
        let voters = u32::try_from(voters).unwrap_or(u32::MAX);
        (voters / 2 + 1, voters)
    }

    /// The voters and learners after the last appended entry.
    #[must_use]
    pub fn appended_members(&self) -> BTreeSet<ReplicaId> {
        self.replica.lock_tracker(|tracker| {
            tracker.membership.membership().nodes().map(|(id, ())| ReplicaId::new(*id)).collect()
        })
    }

    /// The members according to the last membership entry in this replica's log, committed or not.
    /// While the voters change, contains both the old and the new voters.
    #[must_use]
    pub fn membership(&self) -> GroupMembers {
        let metrics = self.server().borrow_watched();
        let membership = metrics.membership_config.membership();
        GroupMembers {
            voters: membership.voter_ids().map(ReplicaId::new).collect(),
            learners: membership.non_write_voter_ids().map(ReplicaId::new).collect(),
        }
    }

    /// Returns the voters. While they change, returns the old ones, because the group still depends
    /// on their majority.
    #[must_use]
    pub fn established_voters(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.server().borrow_watched();
        let committed = metrics.committed_membership_config.membership().get_joint_config();
        let old = match &committed[..] {
            // A change of one voter may have no step with both sets.
            [old] => Some(old),
            _ => metrics.membership_config.membership().get_joint_config().first(),
        };
        old.into_iter().flatten().copied().map(ReplicaId::new).collect()
    }

    /// Whether the voters on the nodes that `counts` selects are a majority. While the voters
    /// change, this must be true for both the old and the new voters.
    pub(crate) fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let members = self.members().read().unwrap_or_else(poisoned);
        let is_counted =
            |voter: &&u64| members.get(&ReplicaId::new(**voter)).is_some_and(|node| counts(*node));
        let metrics = self.server().borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        configs.iter().all(|voters| voters.iter().filter(is_counted).count() > voters.len() / 2)
    }

    /// Returns the node of a member, if it is known.
    #[must_use]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.members().read().unwrap_or_else(poisoned).get(&replica).copied()
    }

    /// Whether the group has learners.
    #[must_use]
    pub fn has_learners(&self) -> bool {
        let metrics = self.server().borrow_watched();
        metrics.membership_config.membership().non_write_voter_ids().next().is_some()
    }

    /// Whether the last change of members is complete and committed. If not, repeating it completes
    /// it.
    #[must_use]
    pub fn is_membership_settled(&self) -> bool {
        let metrics = self.server().borrow_watched();
        let stored = &metrics.membership_config;
        let end = stored.log_id().map_or(0, |id| id.index + 1);
        let is_joint = stored.membership().get_joint_config().len() > 1;
        !is_joint && self.progress().borrow().applied_end.get() >= end
    }

    /// Returns the progress of each member, including this replica; `None` if this replica is not
    /// the leader.
    #[must_use]
    pub fn replication(&self) -> Option<BTreeMap<ReplicaId, ReplicaLag>> {
        let metrics = self.data().borrow_watched();
        let end = metrics.last_log.map_or(0, |last| last.index + 1);
        let heard = metrics.heartbeat.as_ref();
        let lag = |(id, matched): (&u64, &Option<LogId>)| {
            let have = matched.map_or(0, |matched| matched.index + 1);
            let matched = matched.map(|matched| LogIndex::new(matched.index));
            let silent_for = heard.and_then(|heard| Some((*heard.get(id)?)?.elapsed()));
            let confirmed =
                self.confirmed(ReplicaId::new(*id), have < end).map(|sent| sent.elapsed());
            let silent_for = silent_for.into_iter().chain(confirmed).min();
            let entries = end.saturating_sub(have);
            (ReplicaId::new(*id), ReplicaLag { matched, entries, silent_for })
        };
        metrics.replication.as_ref().map(|members| members.iter().map(lag).collect())
    }

    /// Adds a replica as a learner, which receives the log in the background. Every node that may
    /// become the leader must know the replica's node (`RaftHost::set_members`). Does nothing if it
    /// is a learner already.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn add_learner(&self, replica: ReplicaId) -> Result<(), ChangeError> {
        let _demand = self.prepare_proposal().await;
        changed(self.raft().add_learner(replica.get(), (), false).await)
    }

    /// Removes a learner from the group without notifying it.
    ///
    /// # Errors
    /// [`ChangeError`]; `Invalid` if the replica is a voter.
    pub async fn remove_learner(&self, replica: ReplicaId) -> Result<(), ChangeError> {
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([replica.get()]));
        let _demand = self.prepare_proposal().await;
        changed(self.raft().change_membership(change, false).await)
    }

    /// Makes exactly these replicas the voters; each must be a member already. Former voters leave
    /// the group and are not notified. A leader that is not among the new voters completes the
    /// change and steps down.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn change_voters(&self, voters: &BTreeSet<ReplicaId>) -> Result<(), ChangeError> {
        self.set_voters(voters, false).await
    }

    /// Like [`Self::change_voters`], but former voters stay in the group as learners.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn exchange_voters(&self, voters: &BTreeSet<ReplicaId>) -> Result<(), ChangeError> {
        self.set_voters(voters, true).await
    }

    async fn set_voters(
        &self,
        voters: &BTreeSet<ReplicaId>,
        keep_former: bool,
    ) -> Result<(), ChangeError> {
        let voters: BTreeSet<u64> = voters.iter().map(|id| id.get()).collect();
        let _demand = self.prepare_proposal().await;
        changed(self.raft().change_membership(voters, keep_former).await)
    }

    /// Changes the voters from `from` to `to`, or completes such a change. Each new voter must be a
    /// member already. A leader that is not among the new voters completes the change and steps
    /// down.
    ///
    /// # Errors
    /// [`ChangeError`]; `Outdated` if there are other voters.
    pub async fn change_voters_from(
        &self,
        from: &BTreeSet<ReplicaId>,
        to: &BTreeSet<ReplicaId>,
    ) -> Result<(), ChangeError> {
        let _demand = self.prepare_proposal().await;
        let voters: BTreeSet<u64> = to.iter().map(|id| id.get()).collect();
        let (seen, is_appended) = {
            let metrics = self.server().borrow_watched();
            let stored = &metrics.membership_config;
            let is_known = stored.membership().get_joint_config().iter().all(|config| {
                let config: BTreeSet<_> = config.iter().copied().map(ReplicaId::new).collect();
                config == *from || config == *to
            });
            if !is_known {
                return Err(ChangeError::Outdated);
            }
            let configs = stored.membership().get_joint_config();
            (*stored.log_id(), configs.iter().all(|config| *config == voters))
        };
        if is_appended {
            // A leader that has removed itself must not append another change.
            return self.is_membership_settled().then_some(()).ok_or(ChangeError::InProgress);
        }
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: seen };
        changed(self.raft().change_membership_if(voters, false, [unchanged]).await)
    }

    /// Returns the other voter on a suitable node that misses the fewest entries. If there are
    /// several, returns the one with the lowest id. `None` if there is none or this replica does
    /// not lead.
    #[must_use]
    pub fn successor(&self, is_suitable: impl Fn(NodeId) -> bool) -> Option<ReplicaId> {
        let voters = self.membership().voters;
        let replication = self.replication()?;
        let members = self.members().read().unwrap_or_else(poisoned);
        let others = replication.into_iter().filter(|(id, _)| {
            let is_other = *id != self.replica() && voters.contains(id);
            is_other
                && members
                    .get(id)
                    .is_some_and(|node| is_suitable(*node) && !self.links.is_stopping(*node))
        });
        others.min_by_key(|(id, lag)| (lag.entries, lag.silent_for, *id)).map(|(id, _)| id)
    }

    /// Hands leadership to another voter that has nearly the whole log, and waits until this
    /// replica knows it as the leader. Reads and writes are refused meanwhile.
    ///
    /// # Errors
    /// [`TransferError`].
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), TransferError> {
        let mut status = self.status();
        if status.stopped {
            return Err(TransferError::Stopped);
        }
        if !status.is_leader {
            return Err(TransferError::NotLeader { leader: status.leader });
        }
        if to == self.replica() {
            return Ok(());
        }
        if !self.membership().voters.contains(&to) {
            return Err(TransferError::NotVoter { to });
        }
        let _demand = self.prepare_proposal().await;
        let lag = self.replication().and_then(|members| members.get(&to).copied());
        let Some(lag) = lag else { return Err(TransferError::Silent { to }) };
        if lag.silent_for.is_none_or(|silent_for| silent_for >= limits::ELECTION_TIMEOUT_MIN) {
            return Err(TransferError::Silent { to });
        }
        if lag.entries > limits::TRANSFER_LAG_ENTRIES_MAX {
            return Err(TransferError::Behind { to, entries: lag.entries });
        }
        if self.node_of(to).is_some_and(|node| self.links.is_stopping(node)) {
            return Err(TransferError::Stopping { to });
        }
        self.hand_over(status.term.get());
        let triggered = self.raft().trigger().transfer_leader(to.get()).await;
        triggered.map_err(|_| TransferError::Stopped)?;
        let moved = async {
            while status.leader != Some(to) && !status.stopped {
                status = self.status_changed(status).await;
            }
        };
        if tokio::time::timeout(limits::TRANSFER_TIMEOUT, moved).await.is_ok() {
            return if status.stopped { Err(TransferError::Stopped) } else { Ok(()) };
        }
        // openraft sends no more heartbeats in this term, so the followers start an election.
        Err(TransferError::TimedOut { to })
    }
}

fn changed(answer: Answer) -> Result<(), ChangeError> {
    match answer {
        Ok(_) => Ok(()),
        Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
        Err(RaftError::APIError(error)) => Err(match error {
            ClientWriteError::ForwardToLeader(forward) => {
                ChangeError::NotLeader { leader: forward.leader_id.map(ReplicaId::new) }
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                ChangeError::InProgress
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(
                missing,
            )) => ChangeError::NotMember { replica: ReplicaId::new(missing.node_id) },
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::EmptyMembership(_)
                | ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::NodeMetadataChanged(_)
                | ChangeMembershipError::UnprovenReadWriteIntersection(_)
                | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
                | ChangeMembershipError::UserDefined(_),
            ) => ChangeError::Invalid,
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::UncommittedLeaderLog(_),
            ) => ChangeError::NotReady,
            ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
                ChangeError::Unknown
            }
        }),
    }
}
