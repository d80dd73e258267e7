//! The classification of errors that all layers of a node share.

/// How a caller should react to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operation may succeed later or on another node.
    Retry,
    /// The caller's information is stale. The caller must refresh it or stop.
    Fenced,
    /// The request is invalid; a retry does not help.
    Invalid,
    /// Stored data is damaged and must be repaired from another replica.
    Corrupt,
    /// The log or node that returned the error cannot be used any longer.
    Fatal,
}
