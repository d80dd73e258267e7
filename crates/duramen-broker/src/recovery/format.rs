//! The surveys of the survivors, and the file that carries them between machines.
//!
//! ```text
//! "duramen-recovery-1 " | base64( CRC-32 of the rest, little-endian | Surveys in postcard )
//! ```

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_env::Random;
use duramen_types::{
    ClusterId, LogIndex, NodeId, Offset, ReplicaId, Term, Timestamp, TopicPartition,
};
use serde::{Deserialize, Serialize};

use super::error::RecoveryError;

const MAGIC: &str = "duramen-recovery-1 ";

/// What is known about all survivors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surveys {
    /// The id of the recovered cluster. Different surveys never have the same one.
    pub(super) cluster: ClusterId,
    pub(super) nodes: BTreeMap<NodeId, Survey>,
}

/// The contents of one data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub(super) node: NodeId,
    pub(super) incarnation: ReplicaId,
    pub(super) cluster: ClusterId,
    /// The replica of the metadata and its encoded state; `None` if it is damaged.
    pub(super) metadata: Option<(SurveyedReplica, Vec<u8>)>,
    pub(super) replicas: Vec<(TopicPartition, SurveyedReplica)>,
    /// Includes all partitions of `replicas` if the node has lost its journal.
    pub(super) damaged: BTreeSet<TopicPartition>,
}

impl Survey {
    /// Whether any replica may lack its last entries.
    pub(super) fn has_lost_journal(&self) -> bool {
        self.replicas.iter().all(|(id, _)| self.damaged.contains(id))
    }
}

/// An undamaged replica after its last entry, committed or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedReplica {
    /// The replica's node.
    pub node: NodeId,
    /// The log end offset.
    pub end_offset: Offset,
    /// The append time of the last entry.
    pub append_time: Timestamp,
    pub(super) id: ReplicaId,
    pub(super) last: Option<(Term, LogIndex)>,
    /// There are two sets while the voters change.
    pub(super) voters: Vec<BTreeSet<ReplicaId>>,
    pub(super) has_learners: bool,
}

impl Default for Surveys {
    fn default() -> Self {
        Self { cluster: ClusterId::NIL, nodes: BTreeMap::new() }
    }
}

impl Surveys {
    /// Adds a survey, or replaces an earlier one of the same node.
    pub fn add(&mut self, survey: Survey, random: &dyn Random) {
        if !self.contains(&survey) {
            let mut bytes = [0; 16];
            random.fill(&mut bytes);
            self.cluster = ClusterId::from_random(bytes);
            self.nodes.insert(survey.node, survey);
        }
    }

    /// Whether exactly this survey was added.
    #[must_use]
    pub fn contains(&self, survey: &Survey) -> bool {
        self.nodes.get(&survey.node) == Some(survey)
    }

    /// Encodes the surveys as one line of text. It contains the hashes of passwords.
    #[must_use]
    pub fn encode(&self) -> String {
        let body = postcard::to_vec(self).expect("all lengths are known");
        let bytes = [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat();
        format!("{MAGIC}{}\n", STANDARD.encode(bytes))
    }

    /// Decodes the surveys.
    ///
    /// # Errors
    /// [`RecoveryError::Unreadable`].
    pub fn decode(text: &[u8]) -> Result<Self, RecoveryError> {
        let decode = || {
            let bytes = STANDARD.decode(text.trim_ascii().strip_prefix(MAGIC.as_bytes())?).ok()?;
            let (checksum, body) = bytes.split_first_chunk()?;
            let is_sound = crc32fast::hash(body).to_le_bytes() == *checksum;
            is_sound.then(|| postcard::from_bytes(body).ok())?
        };
        decode().ok_or(RecoveryError::Unreadable)
    }
}
