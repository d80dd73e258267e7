//! Creates the topics of an import.

use duramen_client::{Client, ClientError, ErrorCode, NewTopic};
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_kafka::KafkaSource;
use duramen_types::plural;

/// Creates a topic with the settings that it has in Kafka, or names those in which it differs.
pub(super) async fn create(
    client: &Client,
    source: &mut KafkaSource,
    name: &str,
    partitions: usize,
) -> Result<(), CliError> {
    let admin = client.admin();
    let mut settings = source.settings(name).await.map_err(CliError::failed)?;
    let existing = admin.list_topics().await?.into_iter().find(|topic| topic.name == name);
    if let Some(topic) = existing {
        if topic
            .config
            .iter()
            .any(|it| it.name == "message.timestamp.type" && it.value == "LogAppendTime")
        {
            return Err(CliError::Failed(format!(
                "topic {name:?} would replace the timestamps: reset message.timestamp.type"
            )));
        }
        let present = topic.partitions.len();
        if present == partitions {
            for ours in &topic.config {
                if let Some(theirs) = settings.get(&ours.name).filter(|it| **it != ours.value) {
                    output::note(&format!(
                        "{name}: {} is {theirs} in Kafka, but {} here",
                        ours.name, ours.value
                    ));
                }
            }
            return Ok(());
        }
        return Err(CliError::Failed(format!(
            "topic {name:?} has {} in Kafka, but {present} in this cluster",
            plural(partitions, "partition")
        )));
    }
    let is_compacted = settings.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
    if is_compacted {
        // An import needs the stored records to resume, and Kafka may have some without keys.
        output::note(&format!(
            "{name} is compacted in Kafka. It keeps all records here until you set \
             cleanup.policy=compact after the last import"
        ));
        settings.remove("cleanup.policy");
        settings.remove("retention.bytes");
        settings.insert("retention.ms".into(), "-1".into());
    }
    let topic = || NewTopic::new(name).partitions(u32::try_from(partitions).unwrap_or(u32::MAX));
    let mut new = topic();
    for (key, value) in settings {
        // These would replace or reject the timestamps of old records.
        if key.starts_with("message.timestamp.") && value != "CreateTime" {
            output::note(&format!("{name}: set {key}={value} after the last import"));
            continue;
        }
        let alone = topic().config(&key, &value).validate_only();
        match admin.create_topic(alone).await {
            Ok(_) => new = new.config(key, value),
            Err(ClientError::Refused {
                code: ErrorCode::InvalidConfig | ErrorCode::InvalidRequest,
                ..
            }) => {
                output::note(&format!("{name}: skipped the unsupported setting {key}={value}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    admin.create_topic(new).await?;
    Ok(())
}
