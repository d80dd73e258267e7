//! Checks the uploads of tiered topics.

use indicatif::DecimalBytes;

use super::findings::{Findings, Subject};
use super::{SurveyedNode, checks};
use crate::tier::{PartitionTierJson, rough_time};

pub(super) fn check(nodes: &[SurveyedNode], findings: &mut Findings) {
    let reports =
        || nodes.iter().filter_map(|it| Some((it.listed.node, it.report.as_ref()?.tier.as_ref()?)));
    let mut fullest = reports().filter_map(|(id, it)| Some((it.disk_full_in_ms?, id))).min();
    for (id, _) in reports().filter(|(_, it)| !it.has_store) {
        findings.add_for(checks::TIER_MISSING, Subject::node(id), format!("node {id}"));
    }
    let all = reports().flat_map(|(_, it)| &it.partitions);
    let mut waiting: Vec<_> = all.filter(|it| it.stalled || it.paused).collect();
    waiting.sort_by_key(|it| std::cmp::Reverse((it.stalled, it.pending_age_ms)));
    for it in waiting {
        let check = if it.stalled { checks::TIER_STALLED } else { checks::TIER_PAUSED };
        // Only the first lines of a finding are shown.
        if let Some((ms, id)) = fullest.take() {
            let text = format!("node {id}: without uploads, full in about {}", rough_time(ms));
            findings.add_for(check, Subject::node(id), text);
        }
        findings.add_for(check, Subject::topic(&it.topic, Some(it.partition)), describe(it));
    }
}

fn describe(tier: &PartitionTierJson) -> String {
    let mut parts = Vec::new();
    parts.extend(tier.local_bytes.map(|it| format!("{} on disk", DecimalBytes(it))));
    parts.extend(tier.tier_bytes.map(|it| format!("{} in the tier", DecimalBytes(it))));
    parts.extend(tier.pending_age_ms.map(|ms| format!("a record has waited {}", rough_time(ms))));
    parts.extend(tier.last_error.clone());
    format!("{}/{}: {}", tier.topic, tier.partition, parts.join(", "))
}
