//! Data of newer versions of Duramen. It is not damaged: the node must stop, and keep it.

use std::error::Error;
use std::io;

use duramen_log::OpenError;

use crate::state_machine::RestoreError;

/// A newer version of Duramen wrote the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("written by a newer version of Duramen: {what} {found} is unknown")]
pub(crate) struct NewerVersion {
    /// What is unknown: a format version, or a kind of entry.
    pub(crate) what: &'static str,
    /// Its number.
    pub(crate) found: u8,
}

impl NewerVersion {
    /// A file with another format version. `digit` is the last character of the magic bytes.
    pub(crate) fn of_file(digit: u8) -> Option<Self> {
        let found = digit.wrapping_sub(b'0');
        (2..=9).contains(&found).then_some(Self { what: "format version", found })
    }

    /// An entry of another kind.
    pub(crate) const fn of_entry(kind: u8) -> Self {
        Self { what: "entry kind", found: kind }
    }
}

/// Whether an error or one of its causes says that a newer version of Duramen wrote the data. A
/// state whose checksum is right can only be unreadable for this reason.
pub(crate) fn is_newer(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if error.is::<NewerVersion>()
            || error.is::<RestoreError>()
            || error.downcast_ref::<OpenError>().is_some_and(OpenError::is_newer)
        {
            return true;
        }
        cause = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    false
}
