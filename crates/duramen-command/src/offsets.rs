//! The offsets at which a command starts and stops reading.

use std::collections::BTreeMap;

use duramen_client::{
    Admin, ClientError, Offset, OffsetLimit, OffsetSelection, PartitionId, PartitionOffsets,
    SelectedOffsets,
};

use crate::error::CliError;

/// The partitions that an error lists.
const LISTED_PARTITIONS: usize = 8;

/// Parses the value of an option such as `--from-offset`: `10`, `0:10,2:35`, or both as `10,2:35`.
pub fn parse(text: &str) -> Result<OffsetLimit, String> {
    let invalid = |_| "must be an offset, or PARTITION:OFFSET as in 0:10,2:35".to_owned();
    let offset = |text: &str| text.parse().map(Offset::new).map_err(invalid);
    let mut limit = OffsetLimit::default();
    for part in text.split(',').map(str::trim) {
        let Some((partition, own)) = part.split_once(':') else {
            if limit.others.replace(offset(part)?).is_some() {
                return Err("has two offsets without a partition; write 0:10,1:35".to_owned());
            }
            continue;
        };
        let partition = PartitionId::new(partition.parse().map_err(invalid)?);
        if limit.named.insert(partition, offset(own)?).is_some() {
            return Err(format!("names partition {partition} twice"));
        }
    }
    Ok(limit)
}

/// Checks the range of a replay, whose end must also be retained. An error names the valid offsets.
pub async fn select(
    admin: &Admin,
    topic: &str,
    selection: &OffsetSelection,
) -> Result<SelectedOffsets, CliError> {
    let selected = match admin.select_offsets(topic, selection).await {
        Err(ClientError::InvalidOption { rule, .. }) => {
            let found = admin.list_offsets(topic, &BTreeMap::new()).await?;
            let stored = describe(&found);
            return Err(CliError::Usage(format!("{rule}; {topic} has offsets {stored}")));
        }
        selected => selected?,
    };
    selected.check_end_retained()?;
    Ok(selected)
}

fn describe(found: &BTreeMap<PartitionId, PartitionOffsets>) -> String {
    let mut parts = Vec::new();
    for (partition, offsets) in found.iter().take(LISTED_PARTITIONS) {
        let PartitionOffsets { log_start_offset: first, high_watermark: end, .. } = offsets;
        parts.push(format!("from {first} to before {end} in partition {partition}"));
    }
    let omitted = found.len() - parts.len();
    if omitted > 0 {
        parts.push(format!("and `duramen topic describe` shows {omitted} more"));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_for_all_partitions_or_for_named_ones() {
        let of = |text, id| parse(text).unwrap().of(PartitionId::new(id)).map(Offset::get);
        assert_eq!([of("2:35, 10", 0), of("2:35, 10", 2)], [Some(10), Some(35)]);
        assert_eq!(of("2:35", 0), None);
        for text in ["", "1,000", "0:1,0:2", "-1", "0:", "a:1", "4294967296:1", "0:1:2"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
