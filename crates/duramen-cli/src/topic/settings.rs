//! Says what the settings of a topic mean, and asks before they delete records.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Admin, Start, TopicDescription};
use duramen_command::confirm::{ConfirmArgs, would_ask};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::HINT_TIMEOUT;
use duramen_command::{output, values};
use duramen_metadata::{ConfigKey, InertKey};
use duramen_proto::v1;
use duramen_report::numbers::{count, grouped};
use duramen_types::describe_duration;
use indicatif::DecimalBytes;

use super::{AlterArgs, units};
use crate::survey::Surveyor;

pub(super) fn echo(settings: &[(String, String)]) {
    for (key, value) in settings {
        match key.rsplit('.').next() {
            Some("ms") => values::echo_duration(key, value),
            Some("bytes") => values::echo_size(key, value),
            _ => {}
        }
    }
}

/// Says if a local retention that was just set does less than it seems to.
pub(super) fn note_local_retention(settings: &[(String, String)], topic: &TopicDescription) {
    let value = |key: ConfigKey| {
        topic.config.iter().find(|it| it.name == key.name()).map(|it| it.value.as_str())
    };
    let number = |key: ConfigKey| value(key).and_then(|it| it.parse::<u64>().ok());
    for key in [ConfigKey::LocalRetentionMs, ConfigKey::LocalRetentionBytes] {
        let name = key.name();
        let Some(limit) = number(key).filter(|_| settings.iter().any(|it| it.0 == name)) else {
            continue;
        };
        if value(ConfigKey::RemoteStorageEnable) == Some("false") {
            output::note(&format!("{name} has no effect without remote.storage.enable=true"));
        } else if key == ConfigKey::LocalRetentionBytes
            && let Some(segment) = number(ConfigKey::SegmentBytes).filter(|it| *it > limit)
        {
            let segment = units::show(ConfigKey::SegmentBytes.name(), &segment.to_string());
            output::note(&format!(
                "{name}: the disks keep whole segments of up to {segment}; to keep less, lower \
                 segment.bytes"
            ));
        }
    }
}

/// Replaces `unlimited` with the largest number, which `topic describe` prints as this word, if the
/// nodes accept only the number.
pub(super) fn resolve_unlimited((key, value): (String, String)) -> (String, String) {
    let accepts = |text: &str| {
        ConfigKey::parse(&key).is_ok_and(|it| it.canonical(text).is_ok())
            || InertKey::find(&key).is_some_and(|it| it.canonical(text).is_ok())
    };
    let largest = i64::MAX.to_string();
    if value.trim().eq_ignore_ascii_case("unlimited") && !accepts(&value) && accepts(&largest) {
        return (key, largest);
    }
    (key, value)
}

/// Asks on a terminal if a change switches the tier off.
pub(super) async fn confirm_tier(admin: &Admin, args: &AlterArgs) -> Result<(), CliError> {
    if !would_ask(args.growth.yes) || new_value(args, ConfigKey::RemoteStorageEnable).is_none() {
        return Ok(());
    }
    let config = admin.describe_topic(&args.name).await?.config;
    let old =
        |key: ConfigKey| config.iter().find(|it| it.name == key.name()).map(|it| it.value.as_str());
    if !deletes_tier(old, |key| new_value(args, key)) {
        return Ok(());
    }
    output::note("all records that are only in the object store will be deleted");
    args.client
        .confirm(&format!("Switch off the tier of {}", args.name), ConfirmArgs { yes: false })
}

/// Whether the nodes may accept a change and delete the tier. Old values are `None` if hidden.
fn deletes_tier<'a>(
    old: impl Fn(ConfigKey) -> Option<&'a str>,
    new: impl Fn(ConfigKey) -> Option<&'a str>,
) -> bool {
    let is_off =
        |value: Option<&str>| value.is_some_and(|it| it.trim().eq_ignore_ascii_case("false"));
    let (enable, consent) = (ConfigKey::RemoteStorageEnable, ConfigKey::RemoteLogDeleteOnDisable);
    !is_off(old(enable)) && is_off(new(enable)) && !is_off(new(consent).or_else(|| old(consent)))
}

/// Asks on a terminal if a change lowers the retention.
pub(super) async fn confirm_retention(
    admin: &Admin,
    args: &AlterArgs,
    context: &Context,
) -> Result<(), CliError> {
    let keys = [ConfigKey::RetentionMs, ConfigKey::RetentionBytes];
    if !would_ask(args.growth.yes) || keys.iter().all(|key| new_limit(args, *key).is_none()) {
        return Ok(());
    }
    let topic = admin.describe_topic(&args.name).await?;
    let current =
        |name: &str| topic.config.iter().find(|it| it.name == name).map(|it| it.value.as_str());
    let old_limit =
        |key: ConfigKey| current(key.name()).and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
    let [age, size] = keys.map(|key| new_limit(args, key).filter(|new| *new < old_limit(key)));
    let policy = new_value(args, ConfigKey::CleanupPolicy).or_else(|| current("cleanup.policy"));
    if age.or(size).is_none() || policy == Some("compact") {
        return Ok(());
    }
    let oldest =
        context.now().saturating_add_millis(-i64::try_from(age.unwrap_or(0)).unwrap_or(i64::MAX));
    let positions: BTreeMap<_, _> =
        topic.partitions.iter().map(|it| (it.id, Start::Timestamp(oldest))).collect();
    let ask = || {
        args.client
            .confirm(&format!("Lower the retention of {}", args.name), ConfirmArgs { yes: false })
    };
    let Ok(Ok(offsets)) =
        tokio::time::timeout(HINT_TIMEOUT, admin.list_offsets(&args.name, &positions)).await
    else {
        output::note(
            "this may delete records; they could not be counted, because a partition does not answer",
        );
        return ask();
    };
    let all = count(
        offsets
            .values()
            .map(|it| it.high_watermark.distance_from(it.log_start_offset))
            .fold(0, u64::saturating_add),
        "record",
    );
    if let Some(millis) = age {
        let older = offsets
            .values()
            .map(|it| it.offset.distance_from(it.log_start_offset))
            .fold(0, u64::saturating_add);
        let age = describe_duration(Duration::from_millis(millis));
        output::note(&format!(
            "records older than {age} will be deleted: by their timestamps, {} of {all}",
            grouped(older)
        ));
    }
    if let Some(bytes) = size {
        output::note(&format!(
            "of {all}, only about the newest {} in each partition will remain",
            count(bytes, "byte")
        ));
        let sizes = Box::pin(partition_sizes(args, context)).await;
        output::note(&match sizes.filter(|it| it.len() == topic.partitions.len()) {
            Some(sizes) => describe_excess(&sizes, bytes),
            None => "the amount to delete is unknown, because a size is hidden or a node is down"
                .to_owned(),
        });
    }
    ask()
}

/// Returns the size of the largest replica of each partition that a node reports.
async fn partition_sizes(args: &AlterArgs, context: &Context) -> Option<Vec<u64>> {
    let mut surveyor = Surveyor::new(context, &args.client).ok()?;
    let nodes = surveyor.nodes(v1::DescribeNodeRequest::default()).await.ok()?;
    let mut sizes = BTreeMap::<u32, u64>::new();
    for node in &nodes {
        for (topic, partition) in node.partitions() {
            if topic == args.name && partition.replicas.contains(&node.id) {
                let size = sizes.entry(partition.id).or_default();
                *size = partition.bytes.max(*size);
            }
        }
    }
    Some(sizes.into_values().collect())
}

/// Says by how much the partitions exceed a limit.
fn describe_excess(sizes: &[u64], limit: u64) -> String {
    let above = |kept: u64| {
        DecimalBytes(sizes.iter().map(|it| it.saturating_sub(kept)).fold(0, u64::saturating_add))
    };
    format!("up to {} of {} will be deleted, in whole segments", above(limit), above(0))
}

/// Returns `None` if a setting stays, or becomes unlimited or invalid.
fn new_limit(args: &AlterArgs, key: ConfigKey) -> Option<u64> {
    key.canonical(new_value(args, key)?).ok()?.parse().ok()
}

fn new_value(args: &AlterArgs, key: ConfigKey) -> Option<&str> {
    let set =
        args.config.iter().rfind(|(name, _)| name == key.name()).map(|(_, value)| value.as_str());
    let reset = args.reset.iter().any(|it| it == key.name()).then(|| key.default_value());
    set.or(reset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_switching_off_with_consent_deletes_the_tier() {
        let off = |key: ConfigKey| (key == ConfigKey::RemoteStorageEnable).then_some("False");
        assert!(deletes_tier(|_| Some("true"), off));
        assert!(deletes_tier(|_| None, off));
        assert!(!deletes_tier(|_| Some("false"), off));
        assert!(!deletes_tier(|_| Some("true"), |_| Some("false")));
        assert!(!deletes_tier(|_| Some("true"), |_| None));
    }
}
