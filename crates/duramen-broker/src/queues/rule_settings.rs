//! Lets users change and see the rules of a queue as the settings `rule.NAME`.
//!
//! Each rule is stored once, under the key that released versions have.

use duramen_metadata::Settings;
use duramen_metadata::aliases::RULE as STORED;
use duramen_queue::keys::RULE;
use duramen_types::{FeatureLevel, label};

use super::{QueueEdit, Queues};
use crate::access::serving_node::shown;
use crate::error::BrokerError;

/// The rules that one call sets. Each is checked against all others.
const RULES_IN_A_CALL: usize = 100;

impl Queues {
    /// Replaces the rules in an edit with their stored form. `before` has the queue's current settings.
    pub(super) fn store_rules(
        &self,
        edit: &mut QueueEdit,
        before: &Settings,
    ) -> Result<(), BrokerError> {
        let Some(language) = &self.rules else { return Ok(()) };
        for key in &mut edit.unset {
            if let Some(name) = key.strip_prefix(RULE) {
                *key = format!("{STORED}{name}");
            }
        }
        let rules: Vec<(String, String)> =
            edit.set.extract_if(.., |key, _| key.starts_with(RULE)).collect();
        if rules.is_empty() {
            return Ok(());
        }
        self.gate.local()?.metadata().state().require(FeatureLevel::FOURTEEN)?;
        if rules.len() > RULES_IN_A_CALL {
            let limit = format!("one call can set at most {RULES_IN_A_CALL}");
            return Err(BrokerError::invalid("rule", limit));
        }
        let mut after = before.clone();
        for key in &edit.unset {
            after.remove(key);
        }
        for (key, text) in rules {
            let name = &key[RULE.len()..];
            let invalid = |error: String| {
                BrokerError::invalid("rule", format!("{:?}: {}", shown(name), shown(&error)))
            };
            if text.len() > label::BYTES_MAX {
                return Err(invalid(format!("must have at most {} bytes", label::BYTES_MAX)));
            }
            let stored = language.store(&edit.name, &after, (name, &text)).map_err(invalid)?;
            after.insert(format!("{STORED}{name}"), stored.clone());
            edit.set.insert(format!("{STORED}{name}"), stored);
        }
        Ok(())
    }

    /// Returns the keys and values of the rules among a queue's settings, as users write them.
    pub(super) fn shown_rules(&self, settings: &Settings) -> Vec<(String, String)> {
        let Some(language) = &self.rules else { return Vec::new() };
        let mut rules = Vec::new();
        for (key, stored) in settings {
            if let Some(name) = key.strip_prefix(STORED) {
                rules.push((format!("{RULE}{name}"), language.show(stored)));
            }
        }
        rules
    }
}
