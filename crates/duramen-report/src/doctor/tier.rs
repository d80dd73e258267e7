//! Checks the stores, uploads, reads and catalogs of tiered topics.

use indicatif::DecimalBytes;

use super::findings::{Findings, Subject};
use super::{SurveyedNode, checks};
use crate::numbers::count;
use crate::tier::{PartitionTierJson, TierReport, rough_time};

pub(super) fn check(nodes: &[SurveyedNode], findings: &mut Findings) {
    let reports =
        || nodes.iter().filter_map(|it| Some((it.listed.node, it.report.as_ref()?.tier.as_ref()?)));
    let mut fullest = reports().filter_map(|(id, it)| Some((it.disk_full_in_ms?, id))).min();
    reports().for_each(|(id, report)| check_node(id, report, findings));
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

fn check_node(id: u64, report: &TierReport, findings: &mut Findings) {
    if !report.has_store {
        findings.add_for(checks::TIER_MISSING, Subject::node(id), format!("node {id}"));
    }
    let mut add = |check, text: &str| {
        findings.add_for(check, Subject::node(id), format!("node {id}: {text}"))
    };
    if let Some(error) = &report.store_error {
        add(checks::TIER_STORE, error);
    } else if let Some(error) = &report.read_error {
        add(checks::TIER_READS, error);
    }
    let Some(catalog) = &report.catalog else { return };
    let age = match catalog.age_ms {
        Some(ms) => format!("the newest catalog is {} old", rough_time(ms)),
        None => "this node has completed no catalog".to_owned(),
    };
    if let Some(error) = &catalog.last_error {
        add(checks::CATALOG_BEHIND, &format!("{error}; {age}"));
    } else if catalog.overdue {
        add(checks::CATALOG_BEHIND, &age);
    }
    if catalog.stale_partitions > 0 {
        add(checks::CATALOG_STALE, &count(u64::from(catalog.stale_partitions), "partition"));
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
