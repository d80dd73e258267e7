//! Applies changes of settings, within the limits for labels.

use duramen_types::label;

use super::State;
use crate::config::Settings;
use crate::limits::LABELS_BYTES_MAX;
use crate::outcome::Refusal;

impl State {
    /// Returns the settings of a topic or a queue after a change. A change that does not enlarge
    /// the labels always succeeds.
    pub(super) fn changed_settings(
        &self,
        before: &Settings,
        set: &Settings,
        unset: &[String],
    ) -> Result<Settings, Refusal> {
        let mut after = before.clone();
        for key in unset {
            after.remove(key);
        }
        after.extend(set.clone());
        let bytes = label::bytes(&after);
        let growth = bytes.saturating_sub(label::bytes(before));
        if growth > 0
            && (bytes > label::BYTES_MAX || self.label_bytes() + growth > LABELS_BYTES_MAX)
        {
            return Err(Refusal::LabelLimit);
        }
        Ok(after)
    }

    fn label_bytes(&self) -> usize {
        self.topic_label_bytes + self.queues.label_bytes
    }
}
