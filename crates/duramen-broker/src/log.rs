//! The records of partitions: writing them, reading them, and deleting the oldest.

mod anywhere;
pub(crate) mod calls;
mod delete_records;
pub(crate) mod fetch;
pub(crate) mod fetch_many;
pub(crate) mod latencies;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod producer_ids;
pub(crate) mod publish;
pub(crate) mod record;
mod room;
pub(crate) mod traffic;
