//! Permissions for subjects. A subject has the permissions of its topic, so the producers and
//! consumers of a topic need no further ACLs.

use duramen_schema::{Change, Deletion, Schema};

use crate::access::authorize::{Caller, Guard, Operation, Resource, topic_of_subject};
use crate::error::BrokerError;

/// Authorizes a change. The node that the client called must also audit it.
pub(crate) fn authorize(
    guard: &Guard,
    caller: &Caller,
    change: &Change,
) -> Result<(), BrokerError> {
    let operation = match change {
        Change::Register(_, schema)
        | Change::RegisterForm { schema, .. }
        | Change::Revise { schema, .. } => {
            authorize_references(guard, caller, schema)?;
            Operation::Write
        }
        Change::Delete(..) => Operation::Delete,
        Change::SetLevel(..) | Change::SetMode { .. } | Change::SetNormalize { .. } => {
            Operation::AlterConfigs
        }
        Change::Import(_, schema, ..) => {
            // All subjects share the ids.
            guard.authorize_quietly(caller, Operation::AlterConfigs, Resource::Cluster)?;
            authorize_references(guard, caller, schema)?;
            Operation::Write
        }
    };
    guard.authorize_quietly(
        caller,
        operation,
        change.subject().map_or(Resource::Cluster, topic_of_subject),
    )
}

/// A check of a schema reveals the types in the schemas that it refers to.
pub(super) fn authorize_references(
    guard: &Guard,
    caller: &Caller,
    schema: &Schema,
) -> Result<(), BrokerError> {
    let mut topics = schema.references.iter().map(|it| topic_of_subject(&it.subject));
    topics.try_for_each(|topic| guard.authorize(caller, Operation::Describe, topic))
}

/// Describes a change for the audit log.
pub(super) fn describe(change: &Change) -> String {
    let subject = change.subject().map_or("all subjects".into(), |it| format!("subject {it:?}"));
    match change {
        Change::Register(..) | Change::RegisterForm { .. } | Change::Revise { .. } => {
            format!("register a schema in {subject}")
        }
        Change::Import(_, _, id, _) => format!("import schema {} into {subject}", id.0),
        Change::SetMode { mode: Some(mode), .. } => format!("set mode {mode:?} for {subject}"),
        Change::SetMode { mode: None, .. } => format!("reset the mode for {subject}"),
        Change::Delete(_, version, how) => {
            let verb = if *how == Deletion::Soft { "soft-delete" } else { "permanently delete" };
            let part = version.map(|it| format!("version {it} of ")).unwrap_or_default();
            format!("{verb} {part}{subject}")
        }
        Change::SetLevel(_, Some(level)) => format!("set compatibility {level:?} for {subject}"),
        Change::SetNormalize { normalize, level, .. } => {
            let level = level.map(|it| format!(" and compatibility {it:?}")).unwrap_or_default();
            format!("set normalize {normalize}{level} for {subject}")
        }
        Change::SetLevel(_, None) => format!("reset the compatibility for {subject}"),
    }
}
