//! The values that runs give each setting, and how the model reads them. It never uses a `Policy`.

use std::collections::BTreeMap;

use super::*;

/// One second after [`START`].
pub(super) const START_TIME: &str = "2027-01-15T08:00:01Z";
const WITHOUT_SPAM: &str = "!(header.type == 'spam')";
const KEYS_OR_SPAM: &str = "key in ('a', 'b') || header.type starts_with 'sp'";

/// Returns the values of a setting besides its default. Each must have an effect in some run.
pub(super) fn values(setting: &str) -> &'static [&'static str] {
    match setting {
        "start" => &["earliest", START_TIME],
        "lease" => &["1s", "2s"],
        "max.deliveries" => &["1", "2", "3", "unlimited"],
        "retry" => &["none", "fixed 300ms", "list 200ms,0ms", "exponential 100ms 300ms"],
        "dead.letters" => &["drop", "out", "missing"],
        "dead.retention" => &["2s", "unlimited", "until-copied"],
        "order" => &["key", "header:group"],
        "poison" => &["skip"],
        "filter" => &[WITHOUT_SPAM, KEYS_OR_SPAM],
        "ttl" => &["2s", "6s"],
        "expired" => &["bury"],
        "dedup.window" => &["1s", "5s"],
        "max.in.flight" => &["1", "4"],
        "max.priority" => &["1", "3"],
        "max.length" => &["0", "3"],
        "max.length.bytes" => &["60"],
        "overflow" => &["drop", "bury"],
        "active.workers" => &["one"],
        "worker.timeout" => &["1s", "3s"],
        "sessions" => &["on"],
        "leases" => &["strict"],
        "forward" => &["out"],
        "forward.backlog" => &["move"],
        _ => panic!("the model needs values and a rule for the setting {setting}"),
    }
}

/// The value of every setting.
#[derive(Clone)]
pub(super) struct Rules(BTreeMap<&'static str, &'static str>);

impl Default for Rules {
    fn default() -> Self {
        Self(DELIVERY_SETTINGS.iter().map(|it| (it.name, it.default)).collect())
    }
}

impl Rules {
    pub(super) fn with(&self, setting: &'static str, value: &'static str) -> Self {
        let mut rules = self.clone();
        rules.0.insert(setting, value);
        rules
    }

    /// Returns the settings that differ from their defaults.
    pub(super) fn explicit(&self) -> BTreeMap<String, String> {
        let changed = DELIVERY_SETTINGS.iter().filter(|it| !self.is(it.name, it.default));
        changed.map(|it| (it.name.to_owned(), self.text(it.name).to_owned())).collect()
    }

    pub(super) fn text(&self, setting: &str) -> &'static str {
        self.0[setting]
    }

    pub(super) fn is(&self, setting: &str, value: &str) -> bool {
        self.text(setting) == value
    }

    /// Returns a limit, which may be `unlimited`.
    pub(super) fn most(&self, setting: &str) -> usize {
        self.text(setting).parse().unwrap_or(usize::MAX)
    }

    /// Returns `None` for a word such as `off`.
    pub(super) fn millis(&self, setting: &str) -> Option<u64> {
        millis(self.text(setting))
    }

    pub(super) fn lease(&self, chosen: Option<Duration>) -> u64 {
        chosen.map(whole_millis).or(self.millis("lease")).unwrap()
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.is("sessions", "on")
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is("leases", "strict") || self.has_sessions()
    }

    pub(super) fn has_length(&self) -> bool {
        !self.is("max.length", "unlimited") || !self.is("max.length.bytes", "unlimited")
    }

    fn order(&self) -> &str {
        if self.has_sessions() { "key" } else { self.text("order") }
    }

    pub(super) fn is_valid(&self) -> bool {
        let suits_sessions = !self.is("order", "header:group")
            && self.is("max.priority", "0")
            && self.is("active.workers", "all")
            && self.is("worker.timeout", "none");
        (self.order() == "none" || !self.has_length()) && (suits_sessions || !self.has_sessions())
    }

    pub(super) fn can_become(&self, new: &Self) -> bool {
        new.has_sessions() || (!self.has_sessions() && self.order() == new.order())
    }

    /// Returns the letter that orders a record.
    pub(super) fn key(&self, stored: &Stored) -> Option<u8> {
        match self.order() {
            "none" => None,
            "key" => stored.record.key.as_ref().map(|key| key[0]),
            _ => stored.header("group").map(|group| group.as_bytes()[0]),
        }
    }

    pub(super) fn selects(&self, stored: &Stored) -> bool {
        let is_spam = stored.header("type") == Some("spam");
        match self.text("filter") {
            WITHOUT_SPAM => !is_spam,
            KEYS_OR_SPAM => is_spam || matches!(stored.record.key.as_deref(), Some(b"a" | b"b")),
            _ => true,
        }
    }

    pub(super) fn retry_delay(&self, failures: u16) -> u64 {
        let text = self.text("retry");
        let delays: Vec<_> = text.split([' ', ',']).filter_map(millis).collect();
        if text.starts_with("exponential") {
            return (delays[0] << (failures - 1).min(20)).min(delays[1]);
        }
        delays.into_iter().take(failures.into()).next_back().unwrap_or(0)
    }
}

fn millis(text: &str) -> Option<u64> {
    let units = [("ms", 1), ("s", 1_000), ("min", 60_000), ("d", 86_400_000)];
    units.iter().find_map(|(unit, size)| Some(text.strip_suffix(unit)?.parse::<u64>().ok()? * size))
}

pub(super) fn whole_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap()
}
