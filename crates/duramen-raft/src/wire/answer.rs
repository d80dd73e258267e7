//! A follower's answer to an append or a heartbeat.

use duramen_proto::internal as pb;
use duramen_proto::internal::append_result::Result as Wire;
use openraft::raft::{AppendError, AppendResult};

use super::{
    WireError, invalid, log_id_from_wire, log_id_to_wire, missing, vote_from_wire, vote_to_wire,
};
use crate::limits;
use crate::types::{LogId, TypeConfig, Vote};

/// An answer, without what the leader knows from its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppendAnswer {
    /// The follower has synced all entries of the request.
    Success,
    /// The follower lacks the entry before those of the request. It may name some that it has.
    Conflict(Option<Vec<LogId>>),
    HigherVote(Vote),
    /// The request did not reach Raft, for this reason.
    Refused(String),
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { hint, .. }) => Self::Conflict(hint.map(|it| it.log_ids)),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendAnswer {
    pub(crate) fn into_wire(self) -> pb::AppendResult {
        let (result, hint) = match self {
            Self::Success => (Wire::Success(true), None),
            Self::Conflict(hint) => (Wire::Conflict(true), hint),
            Self::HigherVote(vote) => (Wire::HigherVote(vote_to_wire(&vote)), None),
            Self::Refused(reason) => (Wire::Refused(reason), None),
        };
        let log_ids = hint.map(|ids| ids.into_iter().map(log_id_to_wire).collect());
        pb::AppendResult {
            result: Some(result),
            hint: log_ids.map(|log_ids| pb::ConflictHint { log_ids }),
        }
    }

    pub(crate) fn from_wire(answer: Option<pb::AppendResult>) -> Result<Self, WireError> {
        let pb::AppendResult { result, hint } = answer.unwrap_or_default();
        Ok(match result.ok_or(missing("append result"))? {
            Wire::Success(_) => Self::Success,
            Wire::Conflict(_) => Self::Conflict(hint.map(hint_from_wire).transpose()?),
            Wire::HigherVote(vote) => Self::HigherVote(vote_from_wire(Some(vote))?),
            Wire::Refused(reason) => Self::Refused(reason),
            // No version accepts a part of a request.
            Wire::Partial(_) => return Err(invalid("append result")),
        })
    }
}

fn hint_from_wire(hint: pb::ConflictHint) -> Result<Vec<LogId>, WireError> {
    let ids = hint.log_ids;
    if ids.len() > limits::HINT_ENTRIES_MAX || !ids.is_sorted_by_key(|id| id.index) {
        return Err(invalid("conflict hint"));
    }
    ids.into_iter().map(log_id_from_wire).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(answer: AppendAnswer) -> Result<AppendAnswer, WireError> {
        AppendAnswer::from_wire(Some(answer.into_wire()))
    }

    fn conflict(indexes: impl IntoIterator<Item = u64>) -> AppendAnswer {
        let ids = indexes.into_iter().map(|index| LogId::new_term_index(1, index));
        AppendAnswer::Conflict(Some(ids.collect()))
    }

    #[test]
    fn missing_hint_differs_from_that_of_an_empty_log() {
        for answer in [AppendAnswer::Conflict(None), conflict([]), conflict([3, 9])] {
            assert_eq!(sent(answer.clone()), Ok(answer));
        }
    }

    #[test]
    fn impossible_hints_are_rejected() {
        assert_eq!(sent(conflict([9, 3])), Err(invalid("conflict hint")));
        assert_eq!(sent(conflict(0..1_000)), Err(invalid("conflict hint")));
        assert_eq!(sent(conflict([u64::MAX])), Err(invalid("log index")));
    }
}
