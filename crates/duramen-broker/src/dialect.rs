//! Lets the broker act on what a listener has stored, without knowing its labels.

use duramen_metadata::{Settings, State};
use duramen_record::PlainRecord;

/// The labels of one protocol. Every node needs them all, even without the listeners.
pub trait Dialect: std::fmt::Debug + Send + Sync {
    /// Returns the labels of topics and queues that are not enforced, and what their users call them.
    fn unenforced_labels(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// Names a setting of the cluster that is stored but not enforced.
    fn unenforced_in_cluster(&self, _state: &State) -> Option<&'static str> {
        None
    }

    /// Adds headers to the copy of a dead letter, given the settings of its queue and its failures.
    fn annotate(&self, _queue: &Settings, _copy: &mut PlainRecord, _failures: u16) {}
}

pub(crate) type Dialects = &'static [&'static dyn Dialect];
