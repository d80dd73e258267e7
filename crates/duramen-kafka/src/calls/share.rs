//! The calls of share groups (KIP-932), which are translated to calls of the queue with the same
//! name. Queues and topics are looked up in this node's metadata first, because the broker's calls
//! refresh the metadata for each unknown name.

pub(super) mod admin;
pub(super) mod deliveries;
pub(super) mod members;
pub(super) mod reset;

use std::collections::BTreeMap;

use duramen_broker::{BrokerError, QueueEdit};
use duramen_group::{GroupName, MemberId};
use duramen_metadata::Refusal;
use duramen_types::{TopicId, TopicPartition};

use crate::context::Context;
use crate::error::{Failure, code, group_code};
use crate::settings;
use crate::share::MemberKey;

/// Changes the queue of a share group, or creates it.
async fn create_or_alter(context: &Context, edit: QueueEdit) -> Result<(), BrokerError> {
    let (broker, session) = (&context.broker, context.session());
    if broker.queues().known_queue(&session, &edit.name)?.is_none() {
        let set = settings::of_new_queue().into_iter().chain(edit.set.clone()).collect();
        match broker.queues().create_queue(&session, QueueEdit { set, ..edit.clone() }, 0).await {
            Err(BrokerError::Refused(Refusal::QueueExists)) => {}
            created => return created.map(drop),
        }
    }
    broker.queues().alter_queue(&session, edit).await.map(drop)
}

/// Parses a group's name, and checks that this node is its coordinator.
async fn coordinated(context: &Context, name: &str) -> Result<GroupName, Failure> {
    let invalid = || (code::INVALID_GROUP_ID, "the group's name is invalid".to_owned());
    let group = GroupName::new(name).ok_or_else(invalid)?;
    context.broker.groups().check_coordinator(&context.session(), &group).await.map_err(failure)?;
    Ok(group)
}

fn member_key(group: Option<&str>, member: Option<&str>) -> Result<MemberKey, i16> {
    group.and_then(GroupName::new).zip(member.and_then(MemberId::new)).ok_or(code::INVALID_REQUEST)
}

fn failure(error: BrokerError) -> Failure {
    (group_code(&error), error.describe())
}

/// Groups results by topic. `convert` receives the number of a partition and its result.
fn by_topic<T, U>(
    results: impl IntoIterator<Item = (TopicPartition, T)>,
    convert: impl Fn(i32, T) -> U,
) -> impl Iterator<Item = (TopicId, Vec<U>)> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for (id, result) in results {
        topics.entry(id.topic).or_default().push(convert(id.partition.get().cast_signed(), result));
    }
    topics.into_iter()
}
