//! The metrics of a failing object store. `duramen-store` counts the requests.

use duramen_proto::v1::CatalogReport;

const DAMAGED: &str = "duramen_store_damaged_reads_total";
const FAILED_READS: &str = "duramen_tier_read_failures_total";
const STORE_FAILING: &str = "duramen_tier_store_failing";
const CATALOG_FAILING: &str = "duramen_tier_catalog_failing";
const CATALOG_OVERDUE: &str = "duramen_tier_catalog_overdue";
const CATALOG_STALE: &str = "duramen_tier_catalog_stale_partitions";

/// Counts a failed read. A damaged one has found wrong bytes, or no object.
pub(crate) fn count_failed_read(is_damaged: bool) {
    metrics::counter!(FAILED_READS).increment(1);
    metrics::counter!(DAMAGED).increment(u64::from(is_damaged));
}

pub(crate) fn health(is_failing: bool, catalog: &CatalogReport) {
    metrics::gauge!(STORE_FAILING).set(f64::from(is_failing));
    metrics::gauge!(CATALOG_FAILING).set(f64::from(catalog.last_error.is_some()));
    metrics::gauge!(CATALOG_OVERDUE).set(f64::from(catalog.overdue));
    metrics::gauge!(CATALOG_STALE).set(catalog.stale_partitions);
    // An alert can only see the increase of a series that exists.
    metrics::counter!(FAILED_READS).increment(0);
    metrics::counter!(DAMAGED).increment(0);
}
