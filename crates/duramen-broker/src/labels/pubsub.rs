//! The labels of a Pub/Sub topic on which the broker acts: its full name, and its schema.
//!
//! Publishers need no permission for that schema, and the errors of their messages reveal its fields.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_metadata::{Settings, is_topic_name};
use prost::Message;

use super::{changed, is_operator};
use crate::access::authorize::{Caller, Operation, topic_of_subject};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::ids::hashed_id;
use crate::limits;

/// Of a topic: its `SchemaSettings` in Base64.
pub const SCHEMA: &str = "label.pubsub.schema";

/// The first field of Google's message.
#[derive(Message)]
struct SchemaSettings {
    #[prost(string, tag = "1")]
    schema: String,
}

/// Returns the registry's subject for a schema of a project.
#[must_use]
pub fn subject(project: &str, schema: &str) -> String {
    format!("{schema}@{project}")
}

/// Returns `None` if the label names no schema.
fn subject_in(label: &str) -> Option<String> {
    let settings = SchemaSettings::decode(&*BASE64_STANDARD.decode(label).ok()?).ok()?;
    let without_revision = settings.schema.split('@').next()?;
    let (project, schema) = without_revision.strip_prefix("projects/")?.split_once("/schemas/")?;
    Some(subject(project, schema))
}

/// Authorizes the use of the schema that a change gives to a topic.
pub(crate) fn authorize_schema(
    local: &ServingNode,
    caller: &Caller,
    before: &Settings,
    set: &Settings,
) -> Result<(), BrokerError> {
    let label = changed(before, set).find(|(key, _)| *key == SCHEMA);
    let Some(subject) = label.and_then(|(_, value)| subject_in(value)) else { return Ok(()) };
    if is_operator(local, caller) {
        return Ok(());
    }
    local.guard.authorize_quietly(caller, Operation::Describe, topic_of_subject(&subject))
}

/// Returns the names under which a resource of a project is stored if its own is taken or invalid.
pub fn qualified_names(project: &str, id: &str) -> impl Iterator<Item = String> + use<> {
    let mut qualified = format!("{id}--{project}");
    if !is_topic_name(&qualified) || qualified.len() > limits::QUALIFIED_BYTES {
        let start =
            qualified.replace(|it: char| !it.is_ascii_alphanumeric() && !".-".contains(it), "_");
        qualified = format!("{start:.0$}-{1:.8}", limits::QUALIFIED_BYTES, hashed_id(&qualified));
    }
    (1..=limits::QUALIFIED_NAMES_MAX)
        .map(move |it| if it == 1 { qualified.clone() } else { format!("{qualified}-{it}") })
}

/// Whether a topic with a full name can be stored under a name.
pub(crate) fn is_stored_as(path: &str, name: &str) -> bool {
    let Some((project, id)) =
        path.strip_prefix("projects/").and_then(|it| it.split_once("/topics/"))
    else {
        return false;
    };
    id == name || qualified_names(project, id).any(|it| it == name)
}
