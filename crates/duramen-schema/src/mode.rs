//! Modes: which changes a subject accepts.

use serde::{Deserialize, Serialize};

/// The mode of a subject, or of all subjects without their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    /// The registry chooses the ids and versions of new schemas.
    #[default]
    ReadWrite,
    /// Only the mode can be changed.
    ReadOnly,
    /// New schemas bring their ids, and are not checked.
    Import,
}
