//! Creates the entities in the `Config.json` of Microsoft's Service Bus emulator.
//!
//! The file uses the names of the administration API, so it is only rewritten as XML. A node checks it.

mod keys;

use std::path::Path;

use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpClient;
use duramen_command::output;
use duramen_servicebus::EntityKind;
use http::{Method, StatusCode};
use jsonc_parser::{ParseOptions, parse_to_serde_value};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::escape::{escape, unescape};
use serde_json::Value;

use self::keys::IgnoredKeys;
use super::ClusterPlan;
use crate::limits;

#[derive(Debug)]
struct Entity {
    path: String,
    /// The Atom entry.
    entry: String,
    /// Only a new subscription gets these, so that deleted rules do not return.
    rules: Vec<Self>,
}

impl Entity {
    fn new(path: &str, kind: &str, content: &str) -> Self {
        let description = element(&format!("{kind}Description"), content);
        let entry = format!("<entry><content>{description}</content></entry>");
        Self { path: path.to_owned(), entry, rules: Vec::new() }
    }
}

/// The entities that remain to be created.
#[derive(Debug, Default)]
pub(crate) struct Entities(Vec<Entity>);

impl Entities {
    pub(crate) fn read(path: &Path) -> Result<Self, CliError> {
        let text = duramen_command::input::file_text(path).map_err(CliError::file("read", path))?;
        let invalid = |error| CliError::Usage(format!("{}: {error}", path.display()));
        let namespace = parse_namespace(&text).map_err(invalid)?;
        let mut ignored = IgnoredKeys::default();
        let entities = Self::of(&namespace, &mut ignored);
        // Released versions accept such a file, so this is no error.
        for problem in ignored.0 {
            output::note(&format!("warning: {}: {problem}", path.display()));
        }
        entities.map_err(invalid)
    }

    fn of(namespace: &Value, ignored: &mut IgnoredKeys) -> Result<Self, String> {
        ignored.check_namespace(namespace);
        let mut all = Self::default();
        for (name, queue) in named(namespace, "Queues")? {
            ignored.check_entity(name, queue, EntityKind::Queue);
            all.0.push(Entity::new(name, "Queue", &elements(&queue["Properties"])));
        }
        for (parent, topic) in named(namespace, "Topics")? {
            ignored.check_entity(parent, topic, EntityKind::Topic);
            all.0.push(Entity::new(parent, "Topic", &elements(&topic["Properties"])));
            for (name, subscription) in named(topic, "Subscriptions")? {
                let (path, rules) =
                    (format!("{parent}/Subscriptions/{name}"), named(subscription, "Rules")?);
                ignored.check_entity(&path, subscription, EntityKind::Subscription);
                // The first rule replaces `$Default`, which would accept all messages.
                let first = rules
                    .first()
                    .map(|(name, it)| element("DefaultRuleDescription", &rule(name, it)));
                let content = [elements(&subscription["Properties"]), first.unwrap_or_default()];
                let mut entity = Entity::new(&path, "Subscription", &content.concat());
                for (name, it) in rules {
                    let path = format!("{path}/Rules/{name}");
                    ignored.check_rule(&path, it);
                    entity.rules.push(Entity::new(&path, "Rule", &rule(name, it)));
                }
                all.0.push(entity);
            }
        }
        Ok(all)
    }

    /// Creates the missing entities. One may forward to a later one, so failed requests are repeated
    /// while others succeed.
    pub(crate) async fn create(
        mut self,
        context: &Context,
        plan: &ClusterPlan,
    ) -> Result<(), CliError> {
        let Some([_, _, amqp, _]) = plan.nodes.first().map(|it| &it.protocols) else {
            return Ok(());
        };
        let mut client = HttpClient {
            env: context.env.clone(),
            address: amqp.clone(),
            root: "/".to_owned(),
            credentials: None,
            timeout: limits::READY_TIMEOUT,
        };
        if let Some(files) = &plan.secure {
            let login = files.admin_login()?;
            if let Some(tls) = &login.tls {
                client.env = tls.secure(context.env.clone())?;
            }
            client.credentials = login.credentials;
        }
        while !self.0.is_empty() {
            let (tried, mut errors) = (self.0.len(), Vec::new());
            for entity in std::mem::take(&mut self.0) {
                let encoded = utf8_percent_encode(&entity.path, NON_ALPHANUMERIC).to_string();
                let (status, body) =
                    client.send(Method::PUT, &encoded, entity.entry.clone().into()).await?;
                if status == StatusCode::CREATED {
                    self.0.extend(entity.rules);
                } else if status != StatusCode::CONFLICT {
                    let reason = detail(&body).unwrap_or_else(|| status.to_string());
                    errors.push(format!("\n  {}: {reason}", entity.path));
                    self.0.push(entity);
                }
            }
            if errors.len() == tried {
                let errors = errors.concat();
                return Err(CliError::Failed(format!(
                    "could not create these Service Bus entities:{errors}"
                )));
            }
        }
        Ok(())
    }
}

fn parse_namespace(text: &str) -> Result<Value, String> {
    // The emulator's own file has comments.
    let text = text.trim_start_matches('\u{feff}');
    let file: Value =
        parse_to_serde_value(text, &ParseOptions::default()).map_err(|it| it.to_string())?;
    match file["UserConfig"]["Namespaces"].as_array().map(Vec::as_slice) {
        Some([namespace]) => Ok(namespace.clone()),
        _ => Err("UserConfig.Namespaces must have one namespace".to_owned()),
    }
}

fn detail(error: &[u8]) -> Option<String> {
    let text = str::from_utf8(error).ok()?.split_once("<Detail>")?.1.split_once('<')?.0;
    Some(unescape(text).ok()?.into_owned())
}

/// Returns the items of an optional list with their names.
fn named<'a>(parent: &'a Value, list: &str) -> Result<Vec<(&'a str, &'a Value)>, String> {
    let items: Option<Vec<_>> = match &parent[list] {
        Value::Null => Some(Vec::new()),
        Value::Array(all) => all.iter().map(|it| Some((it["Name"].as_str()?, it))).collect(),
        _ => None,
    };
    items.ok_or_else(|| {
        format!("{list} of {} must be a list of objects with a Name", parent["Name"])
    })
}

fn element(name: &str, content: &str) -> String {
    format!("<{name}>{content}</{name}>")
}

/// Writes a value as the content of an element.
fn elements(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => escape(text.as_str()).into_owned(),
        Value::Array(all) => all.iter().map(|it| element("Item", &elements(it))).collect(),
        Value::Object(all) => all
            .iter()
            .map(|(name, it)| match name.as_str() {
                "Properties" | "Parameters" => element(name, &pairs(it)),
                _ => element(name, &elements(it)),
            })
            .collect(),
        other => other.to_string(),
    }
}

fn pairs(object: &Value) -> String {
    let all = object.as_object().into_iter().flatten().map(|(name, value)| {
        let kind = match value {
            Value::Bool(_) => "boolean",
            Value::Number(it) => match it.as_i64().map(i32::try_from) {
                Some(Ok(_)) => "int",
                Some(Err(_)) => "long",
                None => "double",
            },
            _ => "string",
        };
        let (name, value) = (escape(name.as_str()), elements(value));
        element(
            "KeyValueOfstringanyType",
            &format!(r#"<Key>{name}</Key><Value type="{kind}">{value}</Value>"#),
        )
    });
    all.collect()
}

fn rule(name: &str, rule: &Value) -> String {
    let properties = &rule["Properties"];
    let kind = format!("{}Filter", elements(&properties["FilterType"]));
    let filter =
        format!(r#"<Filter type="{kind}">{}</Filter>"#, elements(&properties[kind.as_str()]));
    [filter, element("Action", &elements(&properties["Action"])), element("Name", &escape(name))]
        .concat()
}
