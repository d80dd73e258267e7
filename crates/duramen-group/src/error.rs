//! Decoding errors.

/// Why bytes are not a valid command, outcome or snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The data ends too early.
    #[error("the data ends too early")]
    Truncated,
    /// There is additional data at the end.
    #[error("there are {bytes} additional bytes")]
    LeftOver {
        /// The number of additional bytes.
        bytes: usize,
    },
    /// The data was written by a newer version of Duramen.
    #[error("written by a newer version of Duramen, in format version {found}")]
    UnknownVersion {
        /// The version.
        found: u8,
    },
    /// A command, outcome or code of a newer version of Duramen.
    #[error("written by a newer version of Duramen: {what} {found} is unknown")]
    Unknown {
        /// The kind of code.
        what: &'static str,
        /// Its number.
        found: u8,
    },
    /// A field has an invalid value.
    #[error("{field} is missing or out of range")]
    Field {
        /// The field.
        field: &'static str,
    },
}
