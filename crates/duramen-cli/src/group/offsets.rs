//! Committed offsets in a file, for `duramen group export` and resets.

use std::path::Path;

use duramen_client::ExportedOffset;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::TEXT_FILE_BYTES;
use duramen_command::{input, output};
use serde::{Deserialize, Serialize};

use super::NameArgs;

/// The contents of an exported file.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileJson {
    /// For information only: the offsets can be imported into another group.
    group: String,
    offsets: Vec<OffsetJson>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OffsetJson {
    topic: String,
    partition: u32,
    offset: u64,
    #[serde(default)]
    leader_epoch: u64,
    #[serde(default)]
    metadata: String,
}

/// Runs `export`.
pub(super) async fn export(args: &NameArgs, context: &Context) -> Result<(), CliError> {
    let offsets = args.client.connect(context).await?.groups().export(&args.group).await?;
    let offsets = offsets.into_iter().map(OffsetJson::new).collect();
    output::json(&FileJson { group: args.group.clone(), offsets })
}

/// Reads an exported file, or stdin for `-`.
pub(super) fn read(path: &Path) -> Result<Vec<ExportedOffset>, CliError> {
    let text = if path == Path::new("-") {
        input::text(std::io::stdin(), TEXT_FILE_BYTES)
            .map_err(|source| CliError::System { action: "read stdin", source })?
    } else {
        input::file_text(path).map_err(CliError::file("read", path))?
    };
    parse(&text).map_err(|error| {
        CliError::Failed(format!(
            "{} is not a file written by `duramen group export`: {error}",
            path.display()
        ))
    })
}

fn parse(text: &str) -> Result<Vec<ExportedOffset>, serde_json::Error> {
    let file: FileJson = serde_json::from_str(text)?;
    Ok(file.offsets.into_iter().map(OffsetJson::exported).collect())
}

impl OffsetJson {
    fn new(exported: ExportedOffset) -> Self {
        let ExportedOffset { topic, partition, offset, leader_epoch, metadata } = exported;
        Self { topic, partition, offset, leader_epoch, metadata }
    }

    fn exported(self) -> ExportedOffset {
        let Self { topic, partition, offset, leader_epoch, metadata } = self;
        ExportedOffset { topic, partition, offset, leader_epoch, metadata }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_offsets_can_be_imported() {
        let exported = ExportedOffset {
            topic: "quakes".into(),
            partition: 3,
            offset: 42,
            leader_epoch: 2,
            metadata: "m".into(),
        };
        let offsets = vec![OffsetJson::new(exported.clone())];
        let text = serde_json::to_string(&FileJson { group: "g".into(), offsets }).unwrap();
        assert_eq!(
            text,
            "{\"group\":\"g\",\"offsets\":[{\"topic\":\"quakes\",\"partition\":3,\"offset\":42,\
             \"leader_epoch\":2,\"metadata\":\"m\"}]}"
        );
        assert_eq!(parse(&text).unwrap(), [exported]);
    }

    #[test]
    fn handwritten_file_needs_only_partitions_and_offsets() {
        let text = "{\"group\":\"g\",\"offsets\":[{\"topic\":\"t\",\"partition\":0,\"offset\":1}]}";
        let read = parse(text).unwrap();
        assert_eq!((read[0].offset, read[0].leader_epoch), (1, 0));
        assert!(parse("[]").is_err());
        assert!(parse("{\"group\":\"g\",\"offsets\":[{\"topic\":\"t\",\"offset\":-1}]}").is_err());
    }
}
