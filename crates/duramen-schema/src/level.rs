//! Compatibility levels: which earlier versions a new schema must fit, and in which direction.

use serde::{Deserialize, Serialize};

/// A compatibility level. A transitive level checks all versions, the others only the latest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    /// Every change is allowed.
    None,
    /// The new schema can read data of the latest version.
    #[default]
    Backward,
    /// The new schema can read data of all versions.
    BackwardTransitive,
    /// The latest version can read data of the new schema.
    Forward,
    /// All versions can read data of the new schema.
    ForwardTransitive,
    /// Both [`Self::Backward`] and [`Self::Forward`].
    Full,
    /// Both [`Self::BackwardTransitive`] and [`Self::ForwardTransitive`].
    FullTransitive,
}

impl Level {
    pub(crate) const fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) const fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub(crate) const fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}
