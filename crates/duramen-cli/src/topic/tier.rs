//! Shows the tier of a topic.

use duramen_command::error::CliError;
use duramen_command::{output, table};

use duramen_report::tier::{TierJson, rough_time};
use indicatif::DecimalBytes;

pub(super) fn print(tier: &TierJson) -> Result<(), CliError> {
    let rows = tier.partitions.iter().map(|it| {
        vec![
            it.partition.to_string(),
            it.local_start_offset.to_string(),
            table::or_dash(it.local_bytes.map(DecimalBytes)),
            it.tier_end_offset.to_string(),
            table::or_dash(it.tier_bytes.map(DecimalBytes)),
            table::or_dash(it.pending_bytes.map(DecimalBytes)),
            table::or_dash(it.pending_age_ms.map(rough_time)),
        ]
    });
    let header =
        ["PARTITION", "DISK START", "ON DISK", "TIER END", "IN TIER", "NOT UPLOADED", "OLDEST"];
    table::print(&header, rows.collect())?;
    for it in tier.partitions.iter().filter(|it| it.stalled) {
        let reason = it.last_error.as_deref().unwrap_or("the upload is overdue");
        output::line(&format!("partition {}: {reason}", it.partition))?;
    }
    if tier.partitions.iter().any(|it| it.paused) {
        output::line("uploads are paused by remote.log.copy.disable")?;
    }
    if let Some(time) = tier.disk_full_in_ms.map(rough_time) {
        output::line(&format!("without uploads, a disk would be full in about {time}"))?;
    }
    output::line("")
}
