//! Maps a method and a path to a gRPC call.

use percent_encoding::percent_decode_str;
use tonic::Code;

use crate::error::CallError;

/// A call, and the requests that ask for it.
#[derive(Debug)]
pub(crate) struct Route {
    /// The method, and the path after `/v1/projects/PROJECT/`. A `*` stands for a resource's id.
    pub(super) pattern: &'static str,
    /// The method in gRPC.
    pub(super) call: &'static str,
    /// The field of the request that gets the name of the resource, or else of the project.
    pub(super) field: &'static str,
}

/// The only call whose body is one field of its request, and that field.
pub(super) const CREATE_SCHEMA: (&str, &str) = ("SchemaService/CreateSchema", "schema");

const GET_POLICY: &str = "/google.iam.v1.IAMPolicy/GetIamPolicy";
const SET_POLICY: &str = "/google.iam.v1.IAMPolicy/SetIamPolicy";
const TEST_PERMISSIONS: &str = "/google.iam.v1.IAMPolicy/TestIamPermissions";

pub(super) const ROUTES: &[Route] = &[
    route("POST topics/*:publish", "Publisher/Publish", "topic"),
    route("POST subscriptions/*:pull", "Subscriber/Pull", "subscription"),
    route("POST subscriptions/*:acknowledge", "Subscriber/Acknowledge", "subscription"),
    route("POST subscriptions/*:modifyAckDeadline", "Subscriber/ModifyAckDeadline", "subscription"),
    route("PUT topics/*", "Publisher/CreateTopic", "name"),
    route("GET topics/*", "Publisher/GetTopic", "topic"),
    route("PATCH topics/*", "Publisher/UpdateTopic", "topic.name"),
    route("DELETE topics/*", "Publisher/DeleteTopic", "topic"),
    route("GET topics", "Publisher/ListTopics", "project"),
    route("GET topics/*/subscriptions", "Publisher/ListTopicSubscriptions", "topic"),
    route("GET topics/*/snapshots", "Publisher/ListTopicSnapshots", "topic"),
    route("PUT subscriptions/*", "Subscriber/CreateSubscription", "name"),
    route("GET subscriptions/*", "Subscriber/GetSubscription", "subscription"),
    route("PATCH subscriptions/*", "Subscriber/UpdateSubscription", "subscription.name"),
    route("DELETE subscriptions/*", "Subscriber/DeleteSubscription", "subscription"),
    route("GET subscriptions", "Subscriber/ListSubscriptions", "project"),
    route("POST subscriptions/*:modifyPushConfig", "Subscriber/ModifyPushConfig", "subscription"),
    route("POST subscriptions/*:seek", "Subscriber/Seek", "subscription"),
    route("POST subscriptions/*:detach", "Publisher/DetachSubscription", "subscription"),
    route("PUT snapshots/*", "Subscriber/CreateSnapshot", "name"),
    route("GET snapshots/*", "Subscriber/GetSnapshot", "snapshot"),
    route("PATCH snapshots/*", "Subscriber/UpdateSnapshot", "snapshot.name"),
    route("DELETE snapshots/*", "Subscriber/DeleteSnapshot", "snapshot"),
    route("GET snapshots", "Subscriber/ListSnapshots", "project"),
    route("POST schemas", CREATE_SCHEMA.0, "parent"),
    route("GET schemas/*", "SchemaService/GetSchema", "name"),
    route("DELETE schemas/*", "SchemaService/DeleteSchema", "name"),
    route("GET schemas", "SchemaService/ListSchemas", "parent"),
    route("GET schemas/*:listRevisions", "SchemaService/ListSchemaRevisions", "name"),
    route("POST schemas/*:commit", "SchemaService/CommitSchema", "name"),
    route("POST schemas/*:rollback", "SchemaService/RollbackSchema", "name"),
    route("DELETE schemas/*:deleteRevision", "SchemaService/DeleteSchemaRevision", "name"),
    route("POST schemas:validate", "SchemaService/ValidateSchema", "parent"),
    route("POST schemas:validateMessage", "SchemaService/ValidateMessage", "parent"),
    route("GET */*:getIamPolicy", GET_POLICY, "resource"),
    route("POST */*:setIamPolicy", SET_POLICY, "resource"),
    route("POST */*:testIamPermissions", TEST_PERMISSIONS, "resource"),
];

const fn route(pattern: &'static str, call: &'static str, field: &'static str) -> Route {
    Route { pattern, call, field }
}

/// Returns the route of a request, and the name for its field.
pub(super) fn find(method: &str, path: &str) -> Result<(&'static Route, String), CallError> {
    let unknown = || {
        let hint = "its paths are like /v1/projects/PROJECT/topics/TOPIC:publish";
        CallError::new(Code::NotFound, format_args!("Pub/Sub has no call {method} {path}: {hint}"))
    };
    let below = path.strip_prefix("/v1/projects/").ok_or_else(unknown)?;
    let (project, below) = below.split_once('/').ok_or_else(unknown)?;
    let (below, verb) = split_verb(below);
    let segments: Vec<_> = below.split('/').collect();
    let route = ROUTES.iter().find(|it| it.matches(method, &segments, verb)).ok_or_else(unknown)?;
    let name = match segments[..] {
        [collection, id, ..] => format!("projects/{project}/{collection}/{id}"),
        _ => format!("projects/{project}"),
    };
    let name = percent_decode_str(&name).decode_utf8();
    Ok((route, name.map_err(|error| CallError::invalid("path", error))?.into_owned()))
}

fn split_verb(path: &str) -> (&str, Option<&str>) {
    path.rsplit_once(':').map_or((path, None), |(path, verb)| (path, Some(verb)))
}

impl Route {
    fn matches(&self, method: &str, segments: &[&str], verb: Option<&str>) -> bool {
        let (own_method, own_path) = self.pattern.split_once(' ').unwrap_or_default();
        let (own_path, own_verb) = split_verb(own_path);
        own_method == method
            && own_verb == verb
            && own_path.split('/').count() == segments.len()
            && own_path.split('/').zip(segments).all(|(own, given)| own == "*" || own == *given)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_names_a_call_and_its_resource() {
        let found =
            |method, path| find(method, path).ok().map(|(it, name)| format!("{} {name}", it.call));
        let cases = [
            ("GET", "/v1/projects/a.com:p/topics", "Publisher/ListTopics projects/a.com:p"),
            ("PUT", "/v1/projects/p/topics/a+b%25", "Publisher/CreateTopic projects/p/topics/a+b%"),
            ("POST", "/v1/projects/p/schemas:validate", "SchemaService/ValidateSchema projects/p"),
            (
                "GET",
                "/v1/projects/p/topics/t/snapshots",
                "Publisher/ListTopicSnapshots projects/p/topics/t",
            ),
        ];
        for (method, path, expected) in cases {
            assert_eq!(found(method, path).as_deref(), Some(expected));
        }
        for path in [
            "/",
            "/v1/projects/p",
            "/v1/projects/p/topics/t:publish",
            "/v1/projects/p/topics/t:",
            "/v1/projects/p/topics/%ff",
        ] {
            assert_eq!(found("GET", path), None);
        }
    }
}
