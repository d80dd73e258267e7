//! Describes the routes in the format of OpenAPI 3.1.

use std::sync::LazyLock;

use duramen_report::objects::ErrorJson;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::route::{Nothing, Output, Reply, Route};
use super::{Context, SESSION, routes};

static DOCUMENT: LazyLock<Value> = LazyLock::new(document);

pub(super) async fn get(_: Context, _: Nothing, _: Nothing) -> Reply<&'static Value> {
    Ok(&DOCUMENT)
}

fn document() -> Value {
    // A field that a request may omit is always present in a response, so they have their own schemas.
    let generator = |settings: SchemaSettings, path: &'static str| {
        settings.with(|it| it.definitions_path = path.into()).into_generator()
    };
    let settings = SchemaSettings::draft2020_12;
    let mut inputs = generator(settings().for_deserialize(), "/components/inputs");
    let mut outputs = generator(settings().for_serialize(), "/components/schemas");
    let mut paths = json!({});
    for route in routes() {
        paths[route.path][route.method.to_lowercase()] =
            operation(&route, &mut inputs, &mut outputs);
    }
    let error = json!({"description": "An error", "content": ErrorJson::describe(&mut outputs)});
    let mut schemas = outputs.take_definitions(true);
    let definitions = inputs.take_definitions(true).into_iter();
    schemas.extend(definitions.map(|(name, schema)| (format!("Input{name}"), schema)));
    let document = json!({
        "openapi": "3.1.0",
        "info": {"title": "Duramen", "version": "1"},
        "security": [{}, {"basic": []}, {"bearer": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
            "responses": {"Error": error},
            "schemas": schemas,
        },
    });
    let text = document.to_string().replace("/components/inputs/", "/components/schemas/Input");
    serde_json::from_str(&text).expect("only names were replaced")
}

fn operation(route: &Route, inputs: &mut SchemaGenerator, outputs: &mut SchemaGenerator) -> Value {
    let names = route.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
    let in_path = names.map(|name| {
        let kind =
            if ["node", "partition", "offset"].contains(&name) { "integer" } else { "string" };
        json!({"name": name, "in": "path", "required": true, "schema": {"type": kind}})
    });
    let query = (route.query)(inputs).to_value();
    let required = query["required"].as_array().cloned().unwrap_or_default();
    let in_query = query["properties"].as_object().into_iter().flat_map(Map::iter).map(|(name, schema)| {
        json!({"name": name, "in": "query", "required": required.contains(&json!(name)), "schema": schema})
    });
    let mut operation = json!({
        "summary": route.summary,
        "parameters": in_path.chain(in_query).collect::<Value>(),
        "responses": {
            "200": {"description": "Success", "content": (route.output)(outputs)},
            "default": {"$ref": "#/components/responses/Error"},
        },
    });
    if let content @ Value::Object(_) = (route.input)(inputs) {
        operation["requestBody"] = json!({"content": content});
    }
    if route.path == SESSION {
        operation["security"] = json!([{}]);
    }
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_file_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
        // One line for each operation and each schema keeps the file short and its changes readable.
        fn format(value: &Value, depth: usize) -> String {
            let Some(object) = value.as_object().filter(|_| depth < 3) else {
                return value.to_string();
            };
            let indent = "  ".repeat(depth);
            let line =
                |(key, value)| format!("{indent}  {}: {}", json!(key), format(value, depth + 1));
            format!("{{\n{}\n{indent}}}", object.iter().map(line).collect::<Vec<_>>().join(",\n"))
        }
        let text = format(&DOCUMENT, 0) + "\n";
        if std::env::var_os("UPDATE_OPENAPI").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        let stored = std::fs::read_to_string(path).unwrap_or_default();
        assert!(stored == text, "run: UPDATE_OPENAPI=1 cargo test -p duramen-http openapi");
    }
}
