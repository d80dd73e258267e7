//! Lists the settings of a queue as the SDKs, the command and the console show them.

use duramen_metadata::Settings;
use duramen_queue::{NODE_SETTINGS, SETTINGS, Setting, keys};
use duramen_types::FeatureLevel;

use super::Queues;

/// A setting of a queue with its value.
#[derive(Clone, Debug)]
pub struct ShownSetting {
    /// The key.
    pub name: String,
    /// The value, or the default.
    pub value: String,
    /// Whether a copy of the queue should have this setting too.
    pub is_explicit: bool,
    /// The valid values.
    pub documentation: &'static str,
}

/// Whether a setting exists only from feature level 14. Below it, labels have its effect.
pub(super) fn needs_level_fourteen(key: &str) -> bool {
    [keys::FORWARD.name(), keys::FORWARD_BACKLOG.name()].contains(&key)
        || NODE_SETTINGS.iter().any(|it| it.name == key)
}

impl Queues {
    /// Returns the settings that the cluster's feature level has.
    #[must_use]
    pub fn available_settings(&self) -> Vec<Setting> {
        let local = self.gate.local();
        let is_older = local.is_ok_and(|it| it.metadata().level() < FeatureLevel::FOURTEEN);
        SETTINGS.into_iter().filter(|it| !is_older || !needs_level_fourteen(it.name)).collect()
    }

    /// Returns each available setting, followed by the rules.
    #[must_use]
    pub fn shown_settings(&self, settings: &Settings) -> Vec<ShownSetting> {
        let mut shown = Vec::new();
        for setting in self.available_settings() {
            let value = settings.get(setting.name);
            shown.push(ShownSetting {
                name: setting.name.to_owned(),
                value: value.map_or(setting.default, String::as_str).to_owned(),
                is_explicit: value.is_some(),
                documentation: setting.expected,
            });
        }
        for (name, value) in self.shown_rules(settings) {
            // A program that copies the explicit settings may give the copy a name that cannot have rules.
            let documentation = keys::RULE_VALUES;
            shown.push(ShownSetting { name, value, is_explicit: false, documentation });
        }
        shown
    }
}
