//! Translates the path, the query and the JSON of a request into a message, and a response into JSON.

use std::sync::LazyLock;

use bytes::Bytes;
use http::Uri;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, ReflectMessage as _,
    SerializeOptions, ServiceDescriptor, Value,
};
use prost_types::FieldMask;
use tonic::Code;

use super::routes::{self, CREATE_SCHEMA, Route};
use crate::error::CallError;

/// The messages of all calls.
static CALLS: LazyLock<ServiceDescriptor> = LazyLock::new(|| {
    let file = protox_parse::parse("messages.proto", include_str!("messages.proto"));
    let mut pool = DescriptorPool::global();
    pool.add_file_descriptor_proto(file.expect("a test parses it")).expect("a test links it");
    pool.get_service_by_name("rest.Calls").expect("the file has it")
});

/// The field that lists the changed fields of an update.
const MASK: &str = "update_mask";

/// Parameters of all Google APIs that change nothing here. `fields` asks for a part of the response.
const HARMLESS: [&str; 6] =
    ["$.xgafv", "$prettyPrint", "fields", "key", "prettyPrint", "quotaUser"];

/// The call that a request asks for, and the fields that its target sets.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(super) route: &'static Route,
    method: MethodDescriptor,
    /// The paths of fields, and their values. They replace those of the body.
    parameters: Vec<(String, String)>,
    has_enum_numbers: bool,
}

impl Binding {
    pub(crate) fn new(method: &str, target: &Uri) -> Result<Self, CallError> {
        let (route, name) = routes::find(method, target.path())?;
        let mut parameters = Vec::new();
        let mut has_enum_numbers = false;
        for (key, value) in form_urlencoded::parse(target.query().unwrap_or_default().as_bytes()) {
            match (&*key, &*value) {
                ("alt" | "$alt", "json") => {}
                ("alt" | "$alt", "json;enum-encoding=int") => has_enum_numbers = true,
                ("alt" | "$alt", _) => return Err(CallError::invalid(&key, "must be json")),
                (key, _) if HARMLESS.contains(&key) => {}
                _ => parameters.push((key.into_owned(), value.into_owned())),
            }
        }
        parameters.push((route.field.to_owned(), name));
        Ok(Self { route, method: describe(route), parameters, has_enum_numbers })
    }

    /// Returns the encoded request.
    pub(crate) fn request(&self, body: &[u8]) -> Result<Vec<u8>, CallError> {
        let mut request = DynamicMessage::new(self.method.input());
        let (call, field) = CREATE_SCHEMA;
        if self.route.call != call {
            request = parse(self.method.input(), body)?;
        } else if let Some(Value::Message(schema)) = request.get_field_by_name_mut(field) {
            *schema = parse(schema.descriptor(), body)?;
        }
        for (path, text) in &self.parameters {
            set(&mut request, path, text)
                .map_err(|rule| CallError::invalid(&format!("parameter {path:?}"), rule))?;
        }
        reject_unsupported(&request)?;
        Ok(encode(request))
    }

    /// Returns an encoded response as JSON.
    pub(super) fn response(&self, encoded: Bytes) -> Result<Vec<u8>, CallError> {
        let message = DynamicMessage::decode(self.method.output(), encoded)
            .map_err(|error| CallError::new(Code::Internal, error))?;
        let options = SerializeOptions::new().use_enum_numbers(self.has_enum_numbers);
        let mut json = Vec::new();
        message
            .serialize_with_options(&mut serde_json::Serializer::new(&mut json), &options)
            .map_err(|error| CallError::new(Code::Internal, error))?;
        json.shrink_to_fit();
        Ok(json)
    }
}

fn describe(route: &Route) -> MethodDescriptor {
    let name = route.call.rsplit('/').next();
    CALLS.methods().find(|it| Some(it.name()) == name).expect("a test finds the call of each route")
}

fn parse(kind: MessageDescriptor, body: &[u8]) -> Result<DynamicMessage, CallError> {
    // Google's client for Node.js sends an empty string in place of no body.
    if matches!(body.trim_ascii(), b"" | b"\"\"") {
        return Ok(DynamicMessage::new(kind));
    }
    let mut json = serde_json::Deserializer::from_slice(body);
    let malformed = |error| CallError::invalid("JSON", error);
    let message = DynamicMessage::deserialize(kind, &mut json).map_err(malformed)?;
    json.end().map_err(malformed)?;
    Ok(message)
}

/// Sets a field by a path such as `options.requestedPolicyVersion`. An error is the broken rule.
fn set(message: &mut DynamicMessage, path: &str, text: &str) -> Result<(), &'static str> {
    const UNKNOWN: &str = "the request has no such field";
    let (name, below) = path.split_once('.').map_or((path, None), |it| (it.0, Some(it.1)));
    let kind = message.descriptor();
    let field = kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name));
    let field = field.ok_or(UNKNOWN)?;
    match (message.get_field_mut(&field), below) {
        (Value::Message(inner), Some(below)) => set(inner, below, text)?,
        (_, Some(_)) => return Err(UNKNOWN),
        (Value::String(paths), None) if field.name() == MASK => paths.extend([",", text]),
        (Value::List(list), None) => list.push(scalar(&field.kind(), text)?),
        (value, None) => *value = scalar(&field.kind(), text)?,
    }
    Ok(())
}

fn scalar(kind: &Kind, text: &str) -> Result<Value, &'static str> {
    match kind {
        Kind::String => Ok(Value::String(text.to_owned())),
        Kind::Int32 => text.parse().map(Value::I32).map_err(|_| "must be a number of 32 bits"),
        Kind::Bool => text.parse().map(Value::Bool).map_err(|_| "must be true or false"),
        Kind::Enum(values) => {
            let value =
                values.get_value_by_name(text).or_else(|| values.get_value(text.parse().ok()?));
            value.map(|it| Value::EnumNumber(it.number())).ok_or("the field has no such value")
        }
        _ => Err("belongs in the body"),
    }
}

/// Encodes a request. Its mask changes from a string to a message.
fn encode(mut request: DynamicMessage) -> Vec<u8> {
    let mut mask = Vec::new();
    if let Some(field) = request.descriptor().get_field_by_name(MASK)
        && let Some(Value::String(text)) = request.take_field(&field)
    {
        let paths = text.split(',').filter(|it| !it.is_empty()).map(to_snake_case).collect();
        prost::encoding::message::encode(field.number(), &FieldMask { paths }, &mut mask);
    }
    let mut encoded = request.encode_to_vec();
    encoded.append(&mut mask);
    encoded
}

fn to_snake_case(path: &str) -> String {
    let mut snake = String::new();
    for letter in path.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// Rejects the use of a field that `messages.proto` describes only as a `Struct`.
fn reject_unsupported(message: &DynamicMessage) -> Result<(), CallError> {
    for (field, value) in message.fields() {
        let is_opaque = field.kind().as_message().is_some_and(|it| it.name() == "Struct");
        match value {
            Value::Message(inner) if !is_opaque => reject_unsupported(inner)?,
            Value::Message(inner) if inner.fields().next().is_none() => {}
            _ if is_opaque => return Err(CallError::unsupported(field.name())),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn request(method: &str, path: &str, body: &str) -> Result<Vec<u8>, String> {
        let target = format!("/v1/projects/p/{path}").parse().unwrap();
        let encoded = Binding::new(method, &target).and_then(|it| it.request(body.as_bytes()));
        encoded.map_err(|error| error.0.message().to_owned())
    }

    #[test]
    fn every_call_has_a_route_that_sets_its_name() {
        assert_eq!(CALLS.methods().len(), routes::ROUTES.len());
        for route in routes::ROUTES {
            let (method, path) = route.pattern.split_once(' ').unwrap();
            let encoded = request(method, path, "").unwrap();
            assert!(encoded.windows(10).any(|it| it == b"projects/p"), "{route:?}");
        }
    }

    #[test]
    fn path_and_query_complete_the_body() {
        let body = r#"{"topic": {"name": "other", "labels": {"a": "b"}}, "updateMask": "labels"}"#;
        let path = "topics/t?alt=json&updateMask=schemaSettings.lastRevisionId,kms_key_name";
        let encoded = request("PATCH", path, body).unwrap();
        let update = v1::UpdateTopicRequest::decode(encoded.as_slice()).unwrap();
        let topic = update.topic.unwrap();
        assert_eq!((&*topic.name, &*topic.labels["a"]), ("projects/p/topics/t", "b"));
        let paths = ["labels", "schema_settings.last_revision_id", "kms_key_name"];
        assert_eq!(update.update_mask.unwrap().paths, paths);
    }

    #[test]
    fn deep_nesting_is_an_error() {
        for depth in [30, 120, 4_000] {
            let body = format!(
                r#"{{"bigqueryConfig":{{"a":{}{}}}}}"#,
                "[".repeat(depth),
                "]".repeat(depth)
            );
            assert!(request("PUT", "subscriptions/s", &body).is_err());
        }
    }
}
