//! Applies changes of settings, within the limits for labels.

use duramen_types::{FeatureLevel, label};

use super::State;
use crate::aliases::RULE;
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
        let is_cluster_full = growth > 0 && self.label_bytes() + growth > LABELS_BYTES_MAX;
        if is_cluster_full || self.outgrows_limit(before, &after) {
            return Err(Refusal::LabelLimit);
        }
        Ok(after)
    }

    fn outgrows_limit(&self, before: &Settings, after: &Settings) -> bool {
        let has_own_room = self.level() >= FeatureLevel::FOURTEEN;
        let rules =
            |it: &Settings| if has_own_room { label::bytes_with_prefix(it, RULE) } else { 0 };
        let others = |it: &Settings| label::bytes(it) - rules(it);
        rules(after) > rules(before).max(label::RULES_BYTES_MAX)
            || others(after) > others(before).max(label::BYTES_MAX)
    }

    fn label_bytes(&self) -> usize {
        self.topic_label_bytes + self.queues.label_bytes
    }
}
