//! Authorizes the label that gives a Pub/Sub topic its schema.
//!
//! Publishers need no permission for that schema, and the errors of their messages reveal its fields.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_metadata::Settings;
use prost::Message;

use super::{changed, is_operator};
use crate::access::authorize::{Caller, Operation, topic_of_subject};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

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
