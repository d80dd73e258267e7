//! Converts between the properties of an entity and the settings of its queue or topic.

use std::time::Duration;

use duramen_broker::{BrokerError, QueueEdit};
use duramen_metadata::Settings;
use duramen_queue::Policy;
use duramen_queue::keys::{self, Bury, Span};
use duramen_types::FeatureLevel;

use super::properties::{
    AUTHORIZATION, BURIES, DELIVERIES, DETECTS, FORWARD_DEAD, FORWARD_TO, IDLE, Kind, LOCK,
    PARTITIONED, Properties, SESSION, STATE, TTL, WINDOW,
};
use super::{FORWARD, STATUS, TOPIC_TTL, topic_of};
use crate::error::{Condition, Failure};
use crate::rules::scalar::duration_text;

/// Of a queue or a topic: a JSON object with the properties that other settings do not determine.
const STORED: &str = "label.servicebus.properties";
const DERIVED: [&str; 7] = [LOCK, SESSION, TTL, BURIES, DELIVERIES, STATE, FORWARD_TO];
const HOUR_MS: u64 = 3_600_000;

/// A key with its new value; `None` resets it.
pub(crate) type Change = (&'static str, Option<String>);

pub(crate) fn edit(name: &str, changes: &[Change]) -> QueueEdit {
    let mut edit = QueueEdit { name: name.to_owned(), ..QueueEdit::default() };
    for (key, value) in changes.iter().cloned() {
        match value {
            Some(value) => drop(edit.set.insert(key.to_owned(), value)),
            None => edit.unset.push(key.to_owned()),
        }
    }
    edit
}

/// Whether a queue or a topic is partitioned and detects duplicates.
pub(crate) fn has_keyed_ids(settings: &Settings) -> bool {
    let Some(text) = settings.get(STORED).filter(|it| it.contains(PARTITIONED)) else {
        return false;
    };
    let stored =
        Properties { kind: Kind::Topic, values: serde_json::from_str(text).unwrap_or_default() };
    stored.is_on(PARTITIONED)
        && (stored.is_on(DETECTS) || settings.contains_key(keys::DEDUP_WINDOW.name()))
}

/// Returns the settings that a new subscription inherits from its topic.
pub(crate) fn inherited_settings(topic: &Settings) -> Result<Settings, Failure> {
    let (key, window) = Properties::of(Kind::Topic, topic)?.window();
    Ok(window.map(|it| (key.to_owned(), it)).into_iter().collect())
}

impl Properties {
    pub(crate) fn of(kind: Kind, settings: &Settings) -> Result<Self, Failure> {
        let values = settings.get(STORED).and_then(|it| serde_json::from_str(it).ok());
        let mut all = Self { kind, values: values.unwrap_or_default() };
        all.set(STATE, settings.get(STATUS).map_or("Active", String::as_str));
        if kind == Kind::Topic {
            all.set_millis(TTL, settings.get(TOPIC_TTL).and_then(|it| it.parse().ok()));
            return Ok(all);
        }
        let policy = Policy::parse("", settings).map_err(BrokerError::from)?;
        all.set_millis(LOCK, policy.lease.as_millis().try_into().ok());
        all.set_millis(TTL, policy.ttl_ms);
        all.set_millis(
            IDLE,
            keys::IDLE_TIMEOUT.millis(settings).and_then(|it| it.max(1_000).try_into().ok()),
        );
        all.set_millis(WINDOW, policy.duplicate_window_ms);
        all.set(DETECTS, &policy.duplicate_window_ms.is_some().to_string());
        all.set(SESSION, &policy.has_sessions.to_string());
        all.set(BURIES, &keys::EXPIRED.is(settings, &Bury).to_string());
        all.set(
            DELIVERIES,
            &keys::MAX_DELIVERIES.text(settings).parse().unwrap_or(i32::MAX).to_string(),
        );
        all.set(
            FORWARD_TO,
            settings.get(FORWARD).or(policy.forward.as_ref()).map_or("", String::as_str),
        );
        let path = all.get(FORWARD_DEAD);
        let topics = [topic_of(path), topic_of(&path.to_ascii_lowercase())];
        if policy.dead_letter_topic.is_none_or(|it| !topics.contains(&it)) {
            all.set(FORWARD_DEAD, "");
        }
        Ok(all)
    }

    fn set_millis(&mut self, name: &str, millis: Option<i64>) {
        if let Some(millis) = millis {
            self.set(name, &duration_text(millis));
        }
    }

    fn span(&self, name: &str) -> Option<Span> {
        self.millis(name).map(|it| Span::Exact(Duration::from_millis(it)))
    }

    pub(crate) fn lease(&self) -> Change {
        keys::LEASE.change(self.span(LOCK))
    }

    pub(crate) fn window(&self) -> Change {
        keys::DEDUP_WINDOW.change(self.span(WINDOW).filter(|_| self.is_on(DETECTS)))
    }

    /// Moves `AutoDeleteOnIdle` into settings. For a topic or below feature level 14, it is only stored.
    pub(crate) fn take_lifetime(&mut self, level: FeatureLevel) -> Vec<Change> {
        if self.kind == Kind::Topic || level < FeatureLevel::FOURTEEN {
            return Vec::new();
        }
        let timeout = self.span(IDLE);
        self.values.remove(IDLE);
        let mut all = vec![keys::IDLE_TIMEOUT.change(timeout)];
        if self.kind == Kind::Subscription {
            all.push(keys::IDLE_SENDS.change(timeout.and(Some("ignore"))));
        }
        all
    }

    /// Below feature level 14, rejects the properties that need it.
    pub(crate) fn check_level(&self, level: FeatureLevel) -> Result<(), Failure> {
        if !self.get(AUTHORIZATION).is_empty() && level < FeatureLevel::FOURTEEN {
            let rule = format!("{AUTHORIZATION} need feature level 14");
            return Err(Condition::NotAllowed.because(rule));
        }
        // A topic would otherwise accept a window that none of its subscriptions can have.
        let is_long = self.millis(WINDOW).is_some_and(|it| it > HOUR_MS);
        if self.kind == Kind::Topic
            && self.is_on(DETECTS)
            && is_long
            && level < FeatureLevel::FOURTEEN
        {
            let rule = format!("{WINDOW} must be at most PT1H below feature level 14");
            return Err(Condition::OutOfRange.because(rule));
        }
        Ok(())
    }

    /// Checks the ranges of the queue engine, so that errors name the property.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        for (name, applies, hours) in [
            (LOCK, self.kind != Kind::Topic, 12),
            (WINDOW, self.kind != Kind::Subscription, 7 * 24),
        ] {
            if applies && self.millis(name).is_none_or(|it| it > hours * HOUR_MS) {
                return Err(
                    Condition::OutOfRange.because(format!("{name} must be at most PT{hours}H"))
                );
            }
        }
        if self.get(DELIVERIES) == "0" {
            return Err(Condition::OutOfRange.because("MaxDeliveryCount must be at least 1"));
        }
        Ok(())
    }

    /// Returns all settings that the properties determine, except for the topic of dead letters.
    pub(crate) fn settings(&self) -> Vec<Change> {
        let mut stored = self.values.clone();
        stored.retain(|name, _| !DERIVED.contains(&name.as_str()));
        let mut all = vec![
            (STORED, serde_json::to_string(&stored).ok()),
            (STATUS, self.values.get(STATE).cloned()),
        ];
        if self.kind == Kind::Topic {
            all.push((TOPIC_TTL, self.millis(TTL).map(|it| it.to_string())));
            return all;
        }
        let count = self.get(DELIVERIES);
        let count =
            if matches!(count.parse::<u32>(), Ok(..=1_000)) { count } else { keys::UNLIMITED };
        all.extend([
            self.lease(),
            self.window(),
            (keys::MAX_DELIVERIES.name(), Some(count.to_owned())),
            keys::SESSIONS.change(self.is_on(SESSION).then_some("on")),
            keys::TTL.change(self.span(TTL)),
            keys::EXPIRED.change(self.is_on(BURIES).then_some(Bury)),
            (FORWARD, self.values.get(FORWARD_TO).cloned()),
        ]);
        all
    }

    /// Returns only the settings that differ, so that the others stay as they are.
    pub(crate) fn changes_from(&self, old: &Self) -> Vec<Change> {
        let old = old.settings();
        self.settings().into_iter().filter(|it| it.0 == STORED || !old.contains(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_keep_their_settings_and_their_label() {
        let values = [(LOCK, "PT1M30S"), (DELIVERIES, "2147483647"), ("UserMetadata", "m")];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let given = Properties { kind: Kind::Queue, values };
        let settings = edit("q", &given.settings()).set;
        let texts: Vec<_> = settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(
            texts,
            [
                r#"label.servicebus.properties={"UserMetadata":"m"}"#,
                "lease=90s",
                "max.deliveries=unlimited"
            ]
        );
        assert_eq!(Properties::of(Kind::Queue, &settings).unwrap().values, given.values);
    }
}
