//! Finds the topic or queue that a resource name stands for.
//!
//! What Pub/Sub has created has its full name in a label, and answers only to that. It is stored under
//! the last part of the name if that was free, and else under a qualified name. Everything without the
//! label answers in every project.

use std::sync::Arc;

use duramen_broker::labels::pubsub::qualified_names;
use duramen_broker::{Operation, Resource};
use duramen_group::GroupName;
use duramen_metadata::{Queue, Settings, State, Topic, dead_topic, is_topic_name};
use duramen_types::FeatureLevel;
use duramen_types::label::{PUBSUB_NAME, RETIRED, is_set};
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::labels::DEAD_TOPIC_PATH;
use crate::names::{self, Project, SUBSCRIPTIONS, TOPICS};

/// A topic or a queue.
pub(crate) trait Stored: Sized {
    const COLLECTION: &str;
    fn get<'a>(state: &'a State, name: &str) -> Option<&'a Arc<Self>>;
    fn name(&self) -> &str;
    fn settings(&self) -> &Settings;
    fn is_name(name: &str) -> bool;
    fn resource(name: &str) -> Resource<'_>;
}

impl Stored for Topic {
    const COLLECTION: &str = TOPICS;

    fn get<'a>(state: &'a State, name: &str) -> Option<&'a Arc<Self>> {
        state.topic(name).filter(|it| !it.is_reserved())
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn is_name(name: &str) -> bool {
        is_topic_name(name)
    }

    fn resource(name: &str) -> Resource<'_> {
        Resource::Topic(name)
    }
}

impl Stored for Queue {
    const COLLECTION: &str = SUBSCRIPTIONS;

    fn get<'a>(state: &'a State, name: &str) -> Option<&'a Arc<Self>> {
        state.queues().get(name)
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn is_name(name: &str) -> bool {
        GroupName::new(name).is_some()
    }

    fn resource(name: &str) -> Resource<'_> {
        Resource::Queue(name)
    }
}

/// Returns the names under which a resource can be stored, the preferred one first.
fn candidate_names<T: Stored>(project: Project<'_>, id: &str) -> impl Iterator<Item = String> {
    T::is_name(id).then(|| id.to_owned()).into_iter().chain(qualified_names(project.0, id))
}

/// Returns the full name that a topic or a queue has as its own. A copy under another name, such as a
/// restore can make, has none.
fn own_path<T: Stored>(stored: &T) -> Option<&str> {
    let path = stored.settings().get(PUBSUB_NAME)?;
    let (project, id) = names::parse(T::COLLECTION, path).ok()?;
    candidate_names::<T>(project, id).any(|it| it == stored.name()).then_some(path)
}

/// Whether Pub/Sub has created a topic or a queue in a project.
pub(crate) fn has_project(stored: &impl Stored) -> bool {
    own_path(stored).is_some()
}

pub(crate) fn is_retired(stored: &impl Stored) -> bool {
    is_set(stored.settings(), RETIRED) && has_project(stored)
}

/// Returns the full name of a topic or a queue for a client in a project.
pub(crate) fn path<T: Stored>(project: Project<'_>, stored: &T) -> String {
    match own_path(stored) {
        Some(_) if is_retired(stored) => names::DELETED_TOPIC.to_owned(),
        Some(path) => path.to_owned(),
        None => project.path(T::COLLECTION, stored.name()),
    }
}

/// Returns the topics or queues that were created with a name, including deleted topics.
pub(crate) fn created_as<'a, T: Stored + 'a>(
    state: &'a State,
    project: Project<'a>,
    id: &'a str,
) -> impl Iterator<Item = &'a Arc<T>> {
    let path = project.path(T::COLLECTION, id);
    candidate_names::<T>(project, id)
        .filter_map(|it| T::get(state, &it))
        .filter(move |it| it.settings().get(PUBSUB_NAME) == Some(&path))
}

pub(crate) fn lookup<T: Stored>(state: &State, project: Project<'_>, id: &str) -> Option<Arc<T>> {
    let own = created_as::<T>(state, project, id).find(|it| !is_retired(it.as_ref()));
    own.or_else(|| T::get(state, id).filter(|it| !has_project(it.as_ref()))).cloned()
}

/// Whether a project's list has a topic or a queue.
pub(crate) fn is_listed<T: Stored>(call: &Call, project: Project<'_>, stored: &T) -> bool {
    let path = path(project, stored);
    let found = names::parse(T::COLLECTION, &path)
        .and_then(|(_, id)| call.metadata(|it| lookup::<T>(it, project, id)));
    found.ok().flatten().is_some_and(|it| it.name() == stored.name())
}

/// Finds a topic or a queue. The caller must still authorize its use.
pub(crate) async fn find<T: Stored>(call: &Call, path: &str) -> Result<Arc<T>, CallError> {
    let (project, id) = names::parse(T::COLLECTION, path)?;
    match call.metadata(|state| lookup(state, project, id))? {
        Some(found) => Ok(found),
        None => Ok(find_fresh(call, path).await?.1),
    }
}

/// Like [`find`], with all earlier changes. Also returns the project of the name.
pub(crate) async fn find_fresh<'a, T: Stored>(
    call: &Call,
    path: &'a str,
) -> Result<(Project<'a>, Arc<T>), CallError> {
    let (project, id) = names::parse(T::COLLECTION, path)?;
    call.refresh().await?;
    if let Some(found) = call.metadata(|state| lookup(state, project, id))? {
        return Ok((project, found));
    }
    if !candidate_names::<T>(project, id)
        .any(|it| call.session.allows(Operation::Describe, T::resource(&it)))
    {
        call.session.authorize(Operation::Describe, T::resource(id))?;
    }
    Err(CallError::not_found(path))
}

/// Returns the name that a resource has, or that it gets.
fn choose_name<T: Stored>(state: &State, path: &str) -> Result<String, CallError> {
    let (project, id) = names::parse(T::COLLECTION, path)?;
    if let Some(existing) = lookup::<T>(state, project, id) {
        return Ok(existing.name().to_owned());
    }
    if state.level() < FeatureLevel::TEN {
        return Ok(id.to_owned());
    }
    if !T::is_name(id) {
        names::check_id(id)?;
    }
    // Queues still send dead letters to a deleted topic's name. Prefer a name that they use for this topic,
    // and avoid those that they use for another.
    let queues = state.queues().iter().filter(|_| T::COLLECTION == TOPICS);
    let targets: Vec<_> = queues
        .filter_map(|it| {
            Some((dead_topic(&it.settings)?, it.settings.get(DEAD_TOPIC_PATH)? == path))
        })
        .collect();
    let is_ours = |name: &str| targets.contains(&(name, true));
    let is_foreign = |name: &str| !is_ours(name) && targets.contains(&(name, false));
    let free = candidate_names::<T>(project, id)
        .filter(|it| T::get(state, it).is_none() && !is_foreign(it));
    free.min_by_key(|it| !is_ours(it)).ok_or_else(|| {
        CallError::new(
            Code::FailedPrecondition,
            "too many deleted topics with this name have a backlog: delete their subscriptions",
        )
    })
}

/// Creates a resource. `store` gets its name and its settings.
pub(crate) async fn create<T: Stored, F>(
    call: &Call,
    path: &str,
    mut settings: Settings,
    store: impl Fn(String, Settings) -> F,
) -> Result<Arc<T>, CallError>
where
    F: Future<Output = Result<(), CallError>>,
{
    if call.level() >= FeatureLevel::TEN {
        settings.insert(PUBSUB_NAME.to_owned(), path.to_owned());
    }
    let name = call.metadata(|state| choose_name::<T>(state, path))??;
    match store(name.clone(), settings.clone()).await {
        Err(error) if error.0.code() == Code::AlreadyExists => {
            // Another project may just have taken the name.
            call.refresh().await?;
            let other = Some(call.metadata(|state| choose_name::<T>(state, path))??)
                .filter(|it| *it != name);
            store(other.ok_or(error)?, settings).await?;
        }
        stored => stored?,
    }
    find(call, path).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_are_stable_and_valid() {
        let first =
            |id: &str| Vec::from_iter(candidate_names::<Topic>(Project("shop"), id).take(3));
        assert_eq!(first("orders"), ["orders", "orders--shop", "orders--shop-2"]);
        assert_eq!(first("a+b")[0], "a_b--shop-69e6a3d4");
        let longest = "n".repeat(crate::limits::NAME_BYTES_MAX);
        assert!(candidate_names::<Topic>(Project(&longest), &longest).all(|it| is_topic_name(&it)));
    }
}
