//! Deliberate bugs, which prove that the tests detect such bugs.
//!
//! Only `cargo xtask mutants` enables the feature `planted`. In all other builds, [`is_planted`] is
//! `false` at compile time and the bugs do not exist.

/// A bug that breaks one of Duramen's guarantees. Each is implemented in one place of the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// Syncing a log returns without syncing.
    SkipFsync,
    /// A failed sync is retried, and its success is trusted.
    RetryFailedSync,
    /// Recovery truncates the log at the first frame with a bad checksum, even below the synced
    /// length.
    TruncateOnBadChecksum,
    /// A follower appends entries without checking that they continue its log.
    SkipChainCheck,
    /// Trimming moves the log start to the end of the log, whatever the requested offset.
    TrimAboveCommit,
    /// An entry counts as durable as soon as it is written.
    AcknowledgeBeforeSync,
    /// Fetches return uncommitted entries.
    ServeAboveHighWatermark,
    /// A new leader ignores producer sequences.
    ForgetProducers,
    /// A wiped or damaged replica restarts empty under its old id.
    ReuseReplicaId,
    /// A damaged replica keeps voting and acknowledging.
    VoteWhenDamaged,
    /// Votes are granted without being made durable.
    ForgetVote,
    /// A leader acknowledges a produce request after its own sync, without a majority.
    AcknowledgeWithoutMajority,
    /// A trim does not copy the open messages of queues forward.
    TrimWithoutCarry,
    /// A replica that starts from a checkpoint has no open messages in its ledgers.
    CheckpointWithoutLedger,
    /// A queue answers workers before its ledger entry is committed.
    SendBeforeCommit,
    /// A new leader forgets the failed deliveries of messages.
    ForgetDeliveries,
    /// The receipt of an earlier delivery settles a message that was leased again.
    AcceptOldReceipt,
    /// A new leader ends all leases at once.
    ExpireAtTakeover,
    /// A new leader treats all waiting messages as due.
    ForgetDue,
    /// A message that waits for a retry does not block later messages of its key.
    UnlockKeyOnRetry,
    /// A new leader sends unconfirmed outputs as a new producer.
    NewSequenceAtTakeover,
    /// A replica uses its own clock when it applies a ledger entry.
    ClockInApply,
    /// A message that becomes due does not wake waiting workers.
    LoseWakeup,
    /// The last stable offset does not stop at open transactions.
    IgnoreOpenTransactions,
    /// A checkpoint lacks the open and the aborted transactions.
    CheckpointWithoutTransactions,
    /// A coordinator forgets a transaction although a participant lacks its verdict.
    FinishWithoutMarkers,
    /// A member's offsets are staged although others may be committed in their place.
    StageWithoutCheck,
    /// A rollback reports an abort although the transaction has committed.
    RollbackHidesCommit,
    /// A step stores its state although its lease is lost.
    StateWithoutLease,
    /// Compaction does not stop at open transactions.
    CompactOpenTransactions,
    /// Aborted records supersede earlier records of their keys.
    CompactByAbortedRecords,
    /// Tombstones are removed without waiting for the other replicas.
    RemoveTombstonesEarly,
    /// Compaction keeps old ledger entries with their outputs.
    KeepLedgerEntries,
    /// A deletion is confirmed by the node's own copy of the metadata, however old that is.
    TrustStaleMetadata,
    /// A replica whose removal is appended but not committed starts no election.
    CampaignOnlyAsEffectiveVoter,
    /// A backup omits records that its groups and queues need, and its check does not notice.
    BackupIgnoresNeededRecords,
    /// The journal acknowledges a batch without syncing it.
    SkipJournalSync,
    /// The journal keeps only the latest frames of each log, although the others are not synced.
    ReuseJournalEarly,
    /// A truncation does not sync the frames that remain and are only in the journal.
    TruncateJournaledFrames,
    /// The AMQP listener confirms a message before it has stored it.
    ConfirmBeforeStore,
    /// It removes an expired message before it has stored the dead letter.
    DiscardBeforeCopy,
    /// It answers `queue.unbind` without removing the binding.
    KeepBinding,
    /// It keeps the exclusive queues of a node that has died.
    KeepExclusiveQueues,
    /// A new leader forgets the locks of sessions.
    ForgetSessionLocks,
    /// The token of an earlier owner is valid for a session that was locked again.
    AcceptOldSessionToken,
    /// The local retention trims records whose upload is not committed.
    TrimBeforeUpload,
    /// An object enters the tier's list although its upload has failed.
    CommitUnverifiedUpload,
    /// A read from the tier that fails continues at the local log.
    SkipFailedColdRead,
    /// Queues copy cold messages into the log, and the copies count against the retention by size.
    CountCopiesAsRecords,
    /// A link has no window, and an append is repeated after two seconds.
    RepeatSlowAppends,
    /// A cold fetch continues after an abort whose marker a restore has dropped.
    FetchPastLostMarker,
    /// A node whose disk hangs finds itself healthy.
    IgnoreHungDisk,
    /// Queues copy cold messages into the log without a limit.
    CopyColdBacklog,
    /// A follower may delay a trim for ever.
    WaitForSlowFollower,
    /// A restore needs all objects that its catalog names.
    RequireOldestObjects,
    /// A node that others cannot reach, or that gets no metadata, finds itself healthy.
    IgnoreIsolation,
    /// A node uploads to a store that lacks the earlier objects.
    TrustEmptyStore,
    /// A subscriber's rule stores a changed copy in a topic that the subscriber may only read.
    CopyWithSendersRights,
    /// A crowded node forgets the elections for which it has no room.
    DropWaitingElections,
    /// The owner of a file that the pool has closed continues with the file that took its place.
    UseClosedFile,
    /// A node assumes that all others support its own feature level.
    FinalizeDespiteOldNodes,
}

impl Planted {
    /// All bugs.
    pub const ALL: [Self; 61] = [
        Self::SkipFsync,
        Self::RetryFailedSync,
        Self::TruncateOnBadChecksum,
        Self::SkipChainCheck,
        Self::TrimAboveCommit,
        Self::AcknowledgeBeforeSync,
        Self::ServeAboveHighWatermark,
        Self::ForgetProducers,
        Self::ReuseReplicaId,
        Self::VoteWhenDamaged,
        Self::ForgetVote,
        Self::AcknowledgeWithoutMajority,
        Self::TrimWithoutCarry,
        Self::CheckpointWithoutLedger,
        Self::SendBeforeCommit,
        Self::ForgetDeliveries,
        Self::AcceptOldReceipt,
        Self::ExpireAtTakeover,
        Self::ForgetDue,
        Self::UnlockKeyOnRetry,
        Self::NewSequenceAtTakeover,
        Self::ClockInApply,
        Self::LoseWakeup,
        Self::IgnoreOpenTransactions,
        Self::CheckpointWithoutTransactions,
        Self::FinishWithoutMarkers,
        Self::StageWithoutCheck,
        Self::RollbackHidesCommit,
        Self::StateWithoutLease,
        Self::CompactOpenTransactions,
        Self::CompactByAbortedRecords,
        Self::RemoveTombstonesEarly,
        Self::KeepLedgerEntries,
        Self::TrustStaleMetadata,
        Self::CampaignOnlyAsEffectiveVoter,
        Self::BackupIgnoresNeededRecords,
        Self::SkipJournalSync,
        Self::ReuseJournalEarly,
        Self::TruncateJournaledFrames,
        Self::ConfirmBeforeStore,
        Self::DiscardBeforeCopy,
        Self::KeepBinding,
        Self::KeepExclusiveQueues,
        Self::ForgetSessionLocks,
        Self::AcceptOldSessionToken,
        Self::TrimBeforeUpload,
        Self::CommitUnverifiedUpload,
        Self::SkipFailedColdRead,
        Self::CountCopiesAsRecords,
        Self::RepeatSlowAppends,
        Self::FetchPastLostMarker,
        Self::IgnoreHungDisk,
        Self::CopyColdBacklog,
        Self::WaitForSlowFollower,
        Self::RequireOldestObjects,
        Self::IgnoreIsolation,
        Self::TrustEmptyStore,
        Self::CopyWithSendersRights,
        Self::DropWaitingElections,
        Self::UseClosedFile,
        Self::FinalizeDespiteOldNodes,
    ];

    /// Returns the bug's name on command lines, such as `forget-vote`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::SkipFsync => "skip-fsync",
            Self::RetryFailedSync => "retry-failed-sync",
            Self::TruncateOnBadChecksum => "truncate-on-bad-checksum",
            Self::SkipChainCheck => "skip-chain-check",
            Self::TrimAboveCommit => "trim-above-commit",
            Self::AcknowledgeBeforeSync => "acknowledge-before-sync",
            Self::ServeAboveHighWatermark => "serve-above-high-watermark",
            Self::ForgetProducers => "forget-producers",
            Self::ReuseReplicaId => "reuse-replica-id",
            Self::VoteWhenDamaged => "vote-when-damaged",
            Self::ForgetVote => "forget-vote",
            Self::AcknowledgeWithoutMajority => "acknowledge-without-majority",
            Self::TrimWithoutCarry => "trim-without-carry",
            Self::CheckpointWithoutLedger => "checkpoint-without-ledger",
            Self::SendBeforeCommit => "send-before-commit",
            Self::ForgetDeliveries => "forget-deliveries",
            Self::AcceptOldReceipt => "accept-old-receipt",
            Self::ExpireAtTakeover => "expire-at-takeover",
            Self::ForgetDue => "forget-due",
            Self::UnlockKeyOnRetry => "unlock-key-on-retry",
            Self::NewSequenceAtTakeover => "new-sequence-at-takeover",
            Self::ClockInApply => "clock-in-apply",
            Self::LoseWakeup => "lose-wakeup",
            Self::IgnoreOpenTransactions => "ignore-open-transactions",
            Self::CheckpointWithoutTransactions => "checkpoint-without-transactions",
            Self::FinishWithoutMarkers => "finish-without-markers",
            Self::StageWithoutCheck => "stage-without-check",
            Self::RollbackHidesCommit => "rollback-hides-commit",
            Self::StateWithoutLease => "state-without-lease",
            Self::CompactOpenTransactions => "compact-open-transactions",
            Self::CompactByAbortedRecords => "compact-by-aborted-records",
            Self::RemoveTombstonesEarly => "remove-tombstones-early",
            Self::KeepLedgerEntries => "keep-ledger-entries",
            Self::TrustStaleMetadata => "trust-stale-metadata",
            Self::CampaignOnlyAsEffectiveVoter => "campaign-only-as-effective-voter",
            Self::BackupIgnoresNeededRecords => "backup-ignores-needed-records",
            Self::SkipJournalSync => "skip-journal-sync",
            Self::ReuseJournalEarly => "reuse-journal-early",
            Self::TruncateJournaledFrames => "truncate-journaled-frames",
            Self::ConfirmBeforeStore => "confirm-before-store",
            Self::DiscardBeforeCopy => "discard-before-copy",
            Self::KeepBinding => "keep-binding",
            Self::KeepExclusiveQueues => "keep-exclusive-queues",
            Self::ForgetSessionLocks => "forget-session-locks",
            Self::AcceptOldSessionToken => "accept-old-session-token",
            Self::TrimBeforeUpload => "trim-before-upload",
            Self::CommitUnverifiedUpload => "commit-unverified-upload",
            Self::SkipFailedColdRead => "skip-failed-cold-read",
            Self::CountCopiesAsRecords => "count-copies-as-records",
            Self::RepeatSlowAppends => "repeat-slow-appends",
            Self::FetchPastLostMarker => "fetch-past-lost-marker",
            Self::IgnoreHungDisk => "ignore-hung-disk",
            Self::CopyColdBacklog => "copy-cold-backlog",
            Self::WaitForSlowFollower => "wait-for-slow-follower",
            Self::RequireOldestObjects => "require-oldest-objects",
            Self::IgnoreIsolation => "ignore-isolation",
            Self::TrustEmptyStore => "trust-empty-store",
            Self::CopyWithSendersRights => "copy-with-senders-rights",
            Self::DropWaitingElections => "drop-waiting-elections",
            Self::UseClosedFile => "use-closed-file",
            Self::FinalizeDespiteOldNodes => "finalize-despite-old-nodes",
        }
    }

    /// Returns the bug with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

/// Returns whether this process has the bug.
#[cfg(not(feature = "planted"))]
#[inline]
#[must_use]
pub const fn is_planted(_bug: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use on::{is_planted, plant};

#[cfg(feature = "planted")]
mod on {
    use std::sync::OnceLock;

    use super::Planted;

    static BUG: OnceLock<Planted> = OnceLock::new();

    /// Returns whether this process has the bug.
    #[must_use]
    pub fn is_planted(bug: Planted) -> bool {
        BUG.get() == Some(&bug)
    }

    /// Enables a bug for the lifetime of the process. Later calls have no effect.
    pub fn plant(bug: Planted) {
        BUG.get_or_init(|| bug);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_parses_to_its_bug() {
        for bug in Planted::ALL {
            assert_eq!(Planted::parse(bug.name()), Some(bug));
        }
        assert_eq!(Planted::parse("none"), None);
    }
}
