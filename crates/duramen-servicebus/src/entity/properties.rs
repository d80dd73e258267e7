//! The properties of entities, with their types and Azure's defaults.

use std::collections::BTreeMap;

use super::{authorization, path_of};
use crate::error::{Condition, Failure};
use crate::format::xml::{Element, leaf};
use crate::limits::{MESSAGE_BYTES_MAX, USER_METADATA_CHARS_MAX};
use crate::rules::scalar::{duration_text, parse_duration};

pub(crate) const LOCK: &str = "LockDuration";
pub(crate) const DETECTS: &str = "RequiresDuplicateDetection";
pub(crate) const WINDOW: &str = "DuplicateDetectionHistoryTimeWindow";
pub(crate) const PARTITIONED: &str = "EnablePartitioning";
pub(crate) const SESSION: &str = "RequiresSession";
pub(crate) const TTL: &str = "DefaultMessageTimeToLive";
pub(crate) const BURIES: &str = "DeadLetteringOnMessageExpiration";
pub(crate) const DELIVERIES: &str = "MaxDeliveryCount";
pub(crate) const IDLE: &str = "AutoDeleteOnIdle";
pub(crate) const STATE: &str = "Status";
pub(crate) const FORWARD_TO: &str = "ForwardTo";
pub(crate) const FORWARD_DEAD: &str = "ForwardDeadLetteredMessagesTo";
pub(crate) const AUTHORIZATION: &str = "AuthorizationRules";
pub(crate) const MESSAGE_SIZE: &str = "MaxMessageSizeInKilobytes";
pub(crate) const CREATED: &str = "CreatedAt";
pub(crate) const UPDATED: &str = "UpdatedAt";

/// Stands for a time that is not recorded.
pub(crate) const NO_TIME: &str = "1970-01-01T00:00:00Z";

/// .NET's `TimeSpan.MaxValue`. Clients round it differently, so all times above a century mean it.
const NEVER: &str = "P10675199DT2H48M5.4775807S";
const CENTURY_MS: i64 = 100 * 365 * 86_400_000;

/// The kind of an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A queue.
    Queue,
    /// A topic.
    Topic,
    /// A subscription of a topic.
    Subscription,
}

impl Kind {
    /// Returns the names of the properties that a request can set.
    #[must_use]
    pub fn property_names(self) -> Vec<&'static str> {
        self.rows().filter(|it| it.1 != Type::Output).map(|it| it.0).collect()
    }

    pub(crate) fn element(self) -> String {
        format!("{self:?}Description")
    }

    fn rows(self) -> impl Iterator<Item = (&'static str, Type, &'static str)> {
        TABLE.iter().filter(move |it| it.1.contains(&self)).map(|it| (it.0, it.2, it.3))
    }
}

/// The `api-version` of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    /// It lacks [`MESSAGE_SIZE`].
    Of2017,
    Current,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Flag,
    Count,
    MessageSize,
    Duration,
    Status,
    Path,
    Text,
    Authorization,
    /// The server sets it, and ignores the value in a request.
    Output,
}

const ALL: &[Kind] = &[Kind::Queue, Kind::Topic, Kind::Subscription];
const SOURCES: &[Kind] = &[Kind::Queue, Kind::Subscription];
const TARGETS: &[Kind] = &[Kind::Queue, Kind::Topic];

/// The name, the entities, the type and the default of each property.
const TABLE: &[(&str, &[Kind], Type, &str)] = &[
    (LOCK, SOURCES, Type::Duration, "PT1M"),
    ("MaxSizeInMegabytes", TARGETS, Type::Count, "1024"),
    (DETECTS, TARGETS, Type::Flag, "false"),
    (SESSION, SOURCES, Type::Flag, "false"),
    (TTL, ALL, Type::Duration, NEVER),
    (BURIES, SOURCES, Type::Flag, "false"),
    ("DeadLetteringOnFilterEvaluationExceptions", &[Kind::Subscription], Type::Flag, "true"),
    (WINDOW, TARGETS, Type::Duration, "PT10M"),
    (DELIVERIES, SOURCES, Type::Count, "10"),
    ("EnableBatchedOperations", ALL, Type::Flag, "true"),
    ("SizeInBytes", TARGETS, Type::Output, "0"),
    ("FilteringMessagesBeforePublishing", &[Kind::Topic], Type::Flag, "false"),
    ("IsAnonymousAccessible", TARGETS, Type::Output, "false"),
    (AUTHORIZATION, TARGETS, Type::Authorization, ""),
    (STATE, ALL, Type::Status, "Active"),
    (FORWARD_TO, SOURCES, Type::Path, ""),
    (CREATED, ALL, Type::Output, NO_TIME),
    (UPDATED, ALL, Type::Output, NO_TIME),
    ("AccessedAt", ALL, Type::Output, NO_TIME),
    ("UserMetadata", ALL, Type::Text, ""),
    ("SupportOrdering", TARGETS, Type::Flag, "true"),
    (IDLE, ALL, Type::Duration, NEVER),
    (PARTITIONED, TARGETS, Type::Flag, "false"),
    ("EntityAvailabilityStatus", ALL, Type::Output, "Available"),
    (FORWARD_DEAD, SOURCES, Type::Path, ""),
    ("EnableSubscriptionPartitioning", &[Kind::Topic], Type::Flag, "false"),
    ("EnableExpress", TARGETS, Type::Flag, "false"),
    (MESSAGE_SIZE, TARGETS, Type::MessageSize, "1024"),
];

impl Type {
    /// Returns the normal spelling of a value, or else what was expected.
    fn normalize(self, element: &Element) -> Result<String, String> {
        let given = element.text.as_str();
        let text = given.trim();
        let one_of = |all: &[&str]| {
            let found = all.iter().find(|it| it.eq_ignore_ascii_case(text));
            found.map(|it| (*it).to_owned()).ok_or_else(|| all.join(" or "))
        };
        let up_to = |most: usize| match text.parse::<usize>() {
            Ok(number) if number <= most => Ok(number.to_string()),
            _ => Err(format!("a number up to {most}")),
        };
        match self {
            Self::Flag => one_of(&["true", "false"]),
            Self::Status => one_of(&["Active", "Disabled", "SendDisabled", "ReceiveDisabled"]),
            Self::Count => up_to(i32::MAX.unsigned_abs() as usize),
            Self::MessageSize => up_to(MESSAGE_BYTES_MAX >> 10),
            Self::Duration => match parse_duration(text) {
                Some(millis) if millis > CENTURY_MS => Ok(NEVER.to_owned()),
                Some(millis @ 1_000..) => Ok(duration_text(millis)),
                _ => Err("a duration of at least PT1S".to_owned()),
            },
            Self::Path => Ok(path_of(text)),
            Self::Text if given.chars().count() > USER_METADATA_CHARS_MAX => {
                Err(format!("at most {USER_METADATA_CHARS_MAX} characters"))
            }
            Self::Authorization => authorization::read(element),
            Self::Text | Self::Output => Ok(given.to_owned()),
        }
    }
}

pub(crate) struct Properties {
    pub(crate) kind: Kind,
    /// The values that differ from the defaults, in their normal spelling.
    pub(crate) values: BTreeMap<String, String>,
}

impl Properties {
    pub(crate) fn read(kind: Kind, description: &Element) -> Result<Self, Failure> {
        let mut all = Self { kind, values: BTreeMap::new() };
        for (name, form, _) in kind.rows().filter(|it| it.1 != Type::Output) {
            let Some(element) = description.child(name) else { continue };
            if form != Type::Authorization && description.text_of(name).is_none() {
                continue;
            }
            let value = form.normalize(element).map_err(|expected| {
                Condition::OutOfRange.because(format!("{name} must be {expected}"))
            })?;
            all.set(name, &value);
        }
        Ok(all)
    }

    fn default_of(&self, name: &str) -> Option<&'static str> {
        self.kind.rows().find(|it| it.0 == name).map(|it| it.2)
    }

    /// Returns an empty text if this kind of entity lacks the property.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.values.get(name).map(String::as_str).or(self.default_of(name)).unwrap_or_default()
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        if self.default_of(name).is_some_and(|it| it != value) {
            self.values.insert(name.to_owned(), value.to_owned());
        } else {
            self.values.remove(name);
        }
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.get(name) == "true"
    }

    /// Returns a duration, unless it is unlimited.
    pub(crate) fn millis(&self, name: &str) -> Option<u64> {
        parse_duration(self.get(name)).filter(|it| *it <= CENTURY_MS).map(i64::unsigned_abs)
    }

    pub(crate) fn to_xml(&self, host: &str, version: Version) -> String {
        let elements = self.kind.rows().map(|(name, form, _)| match (form, self.get(name)) {
            (Type::MessageSize, _) if version == Version::Of2017 => String::new(),
            (Type::Path | Type::Text, "") => String::new(),
            (Type::Path, path) => leaf(name, &format!("sb://{host}/{path}")),
            (Type::Authorization, rules) => {
                format!("<{name}>{}</{name}>", authorization::to_xml(rules))
            }
            (_, text) => leaf(name, text),
        });
        elements.collect()
    }
}
