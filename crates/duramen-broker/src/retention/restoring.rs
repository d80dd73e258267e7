//! Trims a tiered partition while a restore fills it. Uploaded records leave the disks at once:
//! their append times are new, so the local retention could keep the whole history.

use std::sync::Arc;

use duramen_log::SegmentInfo;
use duramen_metadata::Topic;
use duramen_node::OpenReplica;
use duramen_types::{LogIndex, Offset, TopicPartition};

use crate::access::serving_node::ServingNode;
use crate::deletion::Trim;

/// Returns the topic of a partition, if it is being restored and may upload meanwhile.
pub(super) fn topic(local: &ServingNode, id: TopicPartition) -> Option<Arc<Topic>> {
    local
        .metadata()
        .state()
        .topic_by_id(id.topic)
        .filter(|it| it.is_restoring_with_uploads())
        .cloned()
}

/// Returns the trim of the uploaded segments, if this replica leads.
pub(super) fn plan(topic: &Topic, id: TopicPartition, handle: Arc<OpenReplica>) -> Option<Trim> {
    let group = &handle.group;
    let tier = Some(topic.tier()?);
    let term = Some(group.serving_term()?);
    let uploaded_end = group.uploaded_end();
    let applied_end = group.progress().borrow().applied_end;
    let segments = group.segments();
    // No queue runs yet that could copy the contents of restored ledgers forward.
    let needed = group.with_ledgers(|it| it.needed(Offset::ZERO));
    let entries = needed.attachment.into_iter().chain(needed.output);
    let kept = entries.map(|it| it.get()).fold(applied_end.get(), u64::min);
    let is_free = |it: &&SegmentInfo| {
        it.sealed && it.end_offset <= uploaded_end && it.last_index.get() < kept
    };
    let bound = segments.iter().take_while(is_free).last()?.last_index.next();
    let config = topic.config();
    Some(Trim { id, handle, config, tier, term, uploaded_end, bound, total_bound: LogIndex::ZERO })
}
