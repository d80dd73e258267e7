//! Tiered storage in simulated time. Each test ends with a check of the whole bucket.
//!
//! | case of the design | test |
//! |---|---|
//! | 1 | `hanging_upload_times_out_while_others_continue` |
//! | 2 | `leader_changes_around_an_upload` |
//! | 3 | `retention_by_size_deletes_nothing_early_after_an_election` |
//! | 4 | `followers_trim_and_then_stay_idle` |
//! | 5 | `total_retention_frees_the_disk_during_an_outage` |
//! | 6 | `tier_continues_after_all_objects_have_expired` |
//! | 7 | `deletion_fails_halfway` |
//! | 8 | `cold_partitions_do_not_delay_hot_ones` |
//! | 9 | `consumer_advances_with_a_store_slower_than_its_wait` |
//! | 10 | `hundreds_of_readers_share_a_bounded_cache` |
//! | 11 | `block_is_evicted_and_object_expires_during_a_read` |
//! | 12 | `search_by_time_outlasts_its_leader` |
//! | 13 | `huge_retention_keeps_everything`; large offsets are in `test_tier.py` |
//! | 14 | `tier_is_switched_on_paused_resumed_and_switched_off` |
//! | 15 | `lost_answer_and_truncated_commit_leave_nothing` |
//! | 16 | `bad_object_is_reported_and_never_skipped` |
//! | 17 | `aborted_transaction_spans_objects_and_the_disk` |
//! | 18 | `read_crosses_to_the_disk_while_it_is_trimmed` |
//! | 19 | `queue_with_a_cold_backlog_settles_during_an_outage` |
//! | 20 | `topic_is_deleted_during_an_upload_and_created_again` |
//! | 22, without credentials | `followers_trim_and_then_stay_idle` |

mod deletions;
mod epochs;
mod exhausted;
pub(crate) mod harness;
mod kafka;
mod leaders;
mod queues;
mod reads;
mod restores;
mod uploads;
