//! Converts settings to the form that Kafka's tools expect, with a type, a default and a source.

use duramen_broker::TopicDescription;
use duramen_metadata::{ConfigKey, INERT_KEYS, InertValues, Queue, Settings};
use duramen_queue::Policy;
use duramen_queue::keys::{self, Retry};

use crate::error::{Failure, code};
use crate::limits;

/// The type of a value in `DescribeConfigs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// A setting with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) default_value: String,
    /// Whether the value was set for this topic or group.
    pub(crate) is_explicit: bool,
    /// Whether the setting is read-only.
    pub(crate) is_fixed: bool,
    pub(crate) kind: Kind,
    pub(crate) documentation: &'static str,
}

/// Returns the settings of a topic, sorted by name.
pub(crate) fn of_topic(topic: &TopicDescription) -> Vec<Setting> {
    let known = topic.config.iter().map(|config| {
        let key = ConfigKey::parse(config.name).ok();
        Setting {
            name: config.name,
            value: config.value.clone(),
            default_value: key.map_or("", ConfigKey::default_value).to_owned(),
            is_explicit: config.explicit,
            is_fixed: false,
            kind: match key {
                Some(ConfigKey::CleanupPolicy) => Kind::List,
                Some(ConfigKey::MinCleanableDirtyRatio) => Kind::Double,
                Some(ConfigKey::CompressionType | ConfigKey::MessageTimestampType) => Kind::String,
                Some(ConfigKey::MaxMessageBytes | ConfigKey::SegmentBytes) => Kind::Int,
                Some(
                    ConfigKey::RemoteLogCopyDisable
                    | ConfigKey::RemoteLogDeleteOnDisable
                    | ConfigKey::RemoteStorageEnable,
                ) => Kind::Boolean,
                _ => Kind::Long,
            },
            documentation: config.documentation,
        }
    });
    let inert = INERT_KEYS.iter().map(|key| {
        let explicit = topic.inert_settings.get(key.name);
        Setting {
            name: key.name,
            value: explicit.map_or(key.default_value, String::as_str).to_owned(),
            default_value: key.default_value.to_owned(),
            is_explicit: explicit.is_some(),
            is_fixed: false,
            kind: match key.values {
                InertValues::Number => Kind::Long,
                InertValues::Flag | InertValues::Off(_) => Kind::Boolean,
                InertValues::Text => Kind::List,
                InertValues::Int | InertValues::Count => Kind::Int,
            },
            documentation: "Has no effect.",
        }
    });
    let mut settings: Vec<Setting> = known.chain(inert).collect();
    settings.sort_by_key(|setting| setting.name);
    settings
}

/// Properties of a node that correspond to Kafka's settings.
#[derive(Clone, Debug)]
pub(crate) struct NodeFacts {
    pub(crate) id: i32,
    pub(crate) address: String,
    pub(crate) protocol: &'static str,
    pub(crate) rack: String,
    pub(crate) nodes: usize,
    pub(crate) auto_create_topics: bool,
    pub(crate) partitions: u32,
    pub(crate) initial_delay_ms: u128,
    pub(crate) group_retention_minutes: i32,
}

/// Returns the settings of a node, sorted by name. Clients cannot change them.
pub(crate) fn of_node(facts: &NodeFacts) -> Vec<Setting> {
    let replicas = facts.nodes.clamp(1, 3).to_string();
    let listener = format!("{}://{}", facts.protocol, facts.address);
    let topic = |key: ConfigKey| key.default_value().to_owned();
    let flag = |flag: bool| flag.to_string();
    let settings = [
        ("advertised.listeners", listener.clone(), Kind::String),
        ("auto.create.topics.enable", flag(facts.auto_create_topics), Kind::Boolean),
        ("broker.id", facts.id.to_string(), Kind::Int),
        ("broker.rack", facts.rack.clone(), Kind::String),
        ("compression.type", topic(ConfigKey::CompressionType), Kind::String),
        ("default.replication.factor", replicas.clone(), Kind::Int),
        ("delete.topic.enable", flag(true), Kind::Boolean),
        ("group.initial.rebalance.delay.ms", facts.initial_delay_ms.to_string(), Kind::Int),
        ("group.max.session.timeout.ms", duramen_group::SESSION_MS_MAX.to_string(), Kind::Int),
        ("group.min.session.timeout.ms", duramen_group::SESSION_MS_MIN.to_string(), Kind::Int),
        ("listeners", listener, Kind::String),
        ("log.cleanup.policy", "delete".into(), Kind::List),
        ("log.message.timestamp.type", "CreateTime".into(), Kind::String),
        ("log.retention.bytes", topic(ConfigKey::RetentionBytes), Kind::Long),
        ("log.retention.ms", topic(ConfigKey::RetentionMs), Kind::Long),
        ("log.segment.bytes", topic(ConfigKey::SegmentBytes), Kind::Int),
        ("message.max.bytes", topic(ConfigKey::MaxMessageBytes), Kind::Int),
        ("min.insync.replicas", "1".into(), Kind::Int),
        ("node.id", facts.id.to_string(), Kind::Int),
        ("num.partitions", facts.partitions.to_string(), Kind::Int),
        ("offsets.retention.minutes", facts.group_retention_minutes.to_string(), Kind::Int),
        ("offsets.topic.replication.factor", replicas, Kind::Int),
        ("socket.request.max.bytes", i32::MAX.to_string(), Kind::Int),
        (
            "transaction.max.timeout.ms",
            duramen_transaction::limits::TIMEOUT_MS_MAX.to_string(),
            Kind::Int,
        ),
        ("unclean.leader.election.enable", flag(false), Kind::Boolean),
    ];
    settings.into_iter().map(fixed).collect()
}

/// Kafka's names for settings of queues.
const SHARE_KEYS: [(&str, &str, Kind); 4] = [
    ("share.auto.offset.reset", keys::START.name(), Kind::String),
    ("share.delivery.count.limit", keys::MAX_DELIVERIES.name(), Kind::Int),
    ("share.partition.max.record.locks", keys::MAX_IN_FLIGHT.name(), Kind::Int),
    ("share.record.lock.duration.ms", keys::LEASE.name(), Kind::Int),
];

/// Both isolation levels have the same effect, because queues read only committed records.
const ISOLATION_LEVEL: &str = "share.isolation.level";

/// Returns the explicit settings of a new share group. Kafka retries without a delay.
pub(crate) fn of_new_queue() -> Settings {
    [keys::RETRY.with(Retry::AtOnce)].into()
}

/// Returns the settings of a group, sorted by name. `queue` is the queue with the same name.
pub(crate) fn of_group(
    queue: Option<&Queue>,
    available: Vec<duramen_queue::Setting>,
) -> Vec<Setting> {
    let explicit = queue.map_or_else(of_new_queue, |queue| queue.settings.clone());
    let lease_ms = |settings: &Settings| {
        Policy::parse("", settings).map_or(0, |policy| policy.lease.as_millis()).to_string()
    };
    let mut settings = Vec::from(fixed_of_group());
    for duramen_queue::Setting { name: key, default, expected } in available {
        let own = Setting {
            name: key,
            value: explicit.get(key).map_or(default, String::as_str).to_owned(),
            default_value: default.to_owned(),
            is_explicit: queue.is_some() && explicit.contains_key(key),
            is_fixed: false,
            kind: Kind::String,
            documentation: expected,
        };
        if let Some((name, _, kind)) = SHARE_KEYS.into_iter().find(|it| it.1 == key) {
            let mut alias = Setting { name, kind, ..own.clone() };
            if alias.value == keys::UNLIMITED {
                alias.value = i32::MAX.to_string();
            }
            if key == keys::LEASE.name() {
                alias.value = lease_ms(&explicit);
                alias.default_value = lease_ms(&Settings::new());
            }
            settings.push(alias);
        }
        settings.push(own);
    }
    settings.sort_by_key(|setting| setting.name);
    settings
}

/// Returns the queue's key for a setting of a group; `None` if the change has no effect. A change
/// without a value resets the setting.
pub(crate) fn queue_key(name: &str, value: Option<&str>) -> Result<Option<String>, Failure> {
    let Some(fixed) = fixed_of_group().into_iter().find(|setting| setting.name == name) else {
        let alias = SHARE_KEYS.into_iter().find(|it| it.0 == name);
        return Ok(Some(alias.map_or(name, |it| it.1).to_owned()));
    };
    if value.is_none_or(|it| it == fixed.value || (name, it) == (ISOLATION_LEVEL, "read_committed"))
    {
        return Ok(None);
    }
    Err((code::INVALID_CONFIG, format!("{name} is always {}", fixed.value)))
}

fn fixed_of_group() -> [Setting; 5] {
    let settings = [
        ("consumer.heartbeat.interval.ms", limits::CONSUMER_HEARTBEAT_MS.to_string(), Kind::Int),
        ("consumer.session.timeout.ms", limits::CONSUMER_SESSION_MS.to_string(), Kind::Int),
        ("share.heartbeat.interval.ms", limits::CONSUMER_HEARTBEAT_MS.to_string(), Kind::Int),
        ("share.session.timeout.ms", limits::CONSUMER_SESSION_MS.to_string(), Kind::Int),
        (ISOLATION_LEVEL, "read_uncommitted".to_owned(), Kind::String),
    ];
    settings.map(fixed)
}

fn fixed((name, value, kind): (&'static str, String, Kind)) -> Setting {
    Setting {
        name,
        default_value: value.clone(),
        value,
        is_explicit: false,
        is_fixed: true,
        kind,
        documentation: "",
    }
}
