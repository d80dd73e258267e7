//! Exports and imports the definitions of virtual hosts, policies, queues, exchanges and bindings.

use duramen_broker::labels::policy::has_effect;
use duramen_broker::{Operation, Resource};
use duramen_topology::names::{self, DEFAULT_HOST};
use duramen_topology::{Binding, Change, Declaration, Destination, Policy, PolicyId, PolicyRole};
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::bindings::bind;
use super::format::{self, Object};
use super::policies::{Body, of_policy};
use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::format::text_value;
use crate::{arguments, limits};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Definitions {
    vhosts: Vec<Object>,
    exchanges: Vec<Object>,
    queues: Vec<Object>,
    bindings: Vec<Object>,
    policies: Vec<Value>,
    users: Vec<IgnoredAny>,
    permissions: Vec<IgnoredAny>,
    topic_permissions: Vec<IgnoredAny>,
    parameters: Vec<Parameter>,
    global_parameters: Vec<IgnoredAny>,
}

/// The component of a parameter that is a policy.
const OPERATOR_POLICY: &str = "operator_policy";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Parameter {
    component: String,
    vhost: Option<String>,
    name: String,
    value: Value,
}

impl Definitions {
    /// Returns the policies of both roles, each with its JSON.
    fn all_policies(&self, host: Option<&str>) -> Vec<(PolicyId, &Value)> {
        let id = |own_host: Option<&str>, role: PolicyRole, name: &str| {
            let host = host.or(own_host).unwrap_or(DEFAULT_HOST).to_owned();
            PolicyId { host, role, name: name.to_owned() }
        };
        let mut all = Vec::new();
        for it in &self.policies {
            let name = it["name"].as_str().unwrap_or_default();
            all.push((id(it["vhost"].as_str(), PolicyRole::User, name), it));
        }
        for it in self.parameters.iter().filter(|it| it.component == OPERATOR_POLICY) {
            all.push((id(it.vhost.as_deref(), PolicyRole::Operator, &it.name), &it.value));
        }
        all
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Exchange,
    Queue,
    Binding,
}

impl Call {
    pub(super) async fn definitions(&self, method: &str, path: &[&str]) -> Answer {
        let host = self.scope(path).await?;
        match method {
            "GET" => self.export(host),
            "POST" => self.import(host).await,
            _ => Err(self.unknown()),
        }
    }

    fn export(&self, host: Option<&str>) -> Answer {
        let (mut queues, mut exchanges) =
            (self.visible_queues(host)?, self.visible_exchanges(host)?);
        queues.retain(|queue| queue.owner().is_none() && !queue.local_name().starts_with("amq."));
        exchanges.retain(|it| {
            !names::local(&it.name).is_empty() && Declaration::predefined(&it.name).is_none()
        });
        let has_end = |it: &Binding| match &it.destination {
            Destination::Queue(name) => {
                queues.binary_search_by(|queue| queue.name().cmp(name)).is_ok()
            }
            Destination::Exchange(_) => true,
        };
        let bindings = self.visible_bindings(host, has_end)?;
        let policies = self.visible_policies(host, PolicyRole::User)?;
        let parameters = self.visible_policies(host, PolicyRole::Operator)?.into_iter().map(|it| {
            let value = of_policy(&it);
            json!({"component": OPERATOR_POLICY, "vhost": it.id.host, "name": it.id.name, "value": value})
        });
        let lists = [
            ("policies", format::list(policies.iter().map(of_policy))),
            ("parameters", format::list(parameters)),
            ("vhosts", format::list(self.hosts()?.into_iter().filter(|_| host.is_none()))),
            ("queues", format::list(queues.iter().map(format::of_exported_queue))),
            ("exchanges", format::list(exchanges.iter().map(format::of_exchange))),
            ("bindings", format::list(bindings.iter().map(|it| format::of_binding(it)))),
        ];
        let lists = lists.map(|(name, list)| format!(r#""{name}":{list}"#)).join(",");
        Ok(Reply::Text(format!(r#"{{"rabbit_version":"{}",{lists}}}"#, self.version())))
    }

    async fn import(&self, host: Option<&str>) -> Answer {
        self.request.session.authorize(Operation::Alter, Resource::Cluster)?;
        if is_form(&self.request.body) {
            let feature =
                "forms: send the file as the request body, as with curl --data-binary @FILE";
            return Err(Failure::unsupported(feature));
        }
        // A decoded file can exceed the memory for clients, which counts only its text.
        let is_large = self.request.body.len() > limits::METHOD_BYTES_MAX;
        let _turn = if is_large { Some(self.node.large_import.lock().await) } else { None };
        let all: Definitions = format::decode(&self.request.body)?;
        let policies = self.imported_policies(all.all_policies(host))?;
        let parts = [
            (Kind::Exchange, &all.exchanges),
            (Kind::Queue, &all.queues),
            (Kind::Binding, &all.bindings),
        ];
        for (kind, objects) in parts {
            objects
                .iter()
                .try_for_each(|it| kind.check(it).map_err(|failure| kind.name_in(it, &failure)))?;
        }
        let mut hosts = Vec::new();
        if host.is_none() {
            for it in &all.vhosts {
                hosts.push((&it.name, self.default_type(it)?));
            }
        }
        for (name, _) in &hosts {
            self.create_host(name).await?;
        }
        if !policies.is_empty() {
            self.change_policies(&Change::SetPolicies(policies.clone())).await?;
        }
        for (kind, objects) in parts {
            let add = |index: usize| async move {
                let it = &objects[index];
                Box::pin(self.add(host, kind, it))
                    .await
                    .map_err(|failure| kind.name_in(it, &failure))
            };
            futures::stream::iter(0..objects.len())
                .map(Ok)
                .try_for_each_concurrent(limits::TOPICS_IN_PARALLEL, add)
                .await?;
        }
        // An exported queue without a type is a classic one.
        for (name, kind) in hosts {
            self.set_default_type(name, kind).await?;
        }
        let imported = |role| policies.iter().filter(|it| it.id.role == role).count();
        let parameters = all.parameters.len() + all.global_parameters.len();
        Ok(Reply::Json(json!({"skipped": {
            "users": all.users.len(),
            "permissions": all.permissions.len() + all.topic_permissions.len(),
            "policies": all.policies.len() - imported(PolicyRole::User),
            "parameters": parameters - imported(PolicyRole::Operator),
        }})))
    }

    /// Checks the policies of a file, and returns those to set.
    fn imported_policies(&self, all: Vec<(PolicyId, &Value)>) -> Result<Vec<Policy>, Failure> {
        let mut policies = Vec::new();
        if self.flag("skip_policies")? {
            return Ok(policies);
        }
        for (id, json) in all {
            let mut keys = json["definition"].as_object().into_iter().flat_map(|it| it.keys());
            let is_hint = !keys.any(|key| has_effect(key));
            // A hint can still keep a policy with a lower priority from its queues.
            if is_hint && (!self.node.has_level_fourteen() || json["pattern"].is_null()) {
                continue;
            }
            if !self.node.has_level_fourteen() {
                let feature = format!("the policy '{}' below feature level 14", id.name);
                return Err(Failure::unsupported(feature));
            }
            let invalid =
                |error| Code::PreconditionFailed.because(format!("policy '{}': {error}", id.name));
            let body = Body::deserialize(json).map_err(invalid)?;
            policies.push(body.to_policy(id)?);
        }
        Ok(policies)
    }

    async fn add(&self, host: Option<&str>, kind: Kind, it: &Object) -> Result<(), Failure> {
        let host = host.or(it.vhost.as_deref()).unwrap_or(DEFAULT_HOST);
        let client = self.client(host).await?;
        // RabbitMQ exports server-named queues, and skips them and their bindings in an import.
        match kind {
            Kind::Queue | Kind::Exchange if it.name.starts_with("amq.") => Ok(()),
            Kind::Binding if it.destination.starts_with("amq.gen") => Ok(()),
            Kind::Exchange => client.declare_exchange(&it.to_exchange()?).await,
            Kind::Queue => {
                let mut queue = it.to_queue()?;
                let prefers_quorum =
                    self.node.broker.exchanges().read(|all| all.prefers_quorum(host))?;
                if prefers_quorum && it.is_implicitly_classic() {
                    queue.arguments.insert("x-queue-type".into(), text_value("classic"));
                }
                client.declare_queue(&queue).await.map(drop)
            }
            Kind::Binding => {
                bind(
                    &client,
                    &it.source,
                    format::destination(&it.destination_type, &it.destination)?,
                    it,
                )
                .await
            }
        }
    }
}

/// A multipart body begins with its boundary and the headers of its first part.
fn is_form(body: &[u8]) -> bool {
    let start = String::from_utf8_lossy(&body[..body.len().min(256)]).to_ascii_lowercase();
    start.starts_with("--") && start.contains("\r\ncontent-")
}

impl Kind {
    /// Checks what needs no state, before anything is imported.
    fn check(self, it: &Object) -> Result<(), Failure> {
        match self {
            Self::Exchange => arguments::of_exchange(DEFAULT_HOST, &it.to_exchange()?).map(drop),
            Self::Queue => arguments::of_queue(&it.to_queue()?.arguments).map(drop),
            Self::Binding => {
                format::destination(&it.destination_type, "").and(it.arguments()).map(drop)
            }
        }
    }

    /// Adds the name of an object to its error.
    fn name_in(self, it: &Object, failure: &Failure) -> Failure {
        let what = match self {
            Self::Exchange => format!("exchange '{}'", it.name),
            Self::Queue => format!("queue '{}'", it.name),
            Self::Binding => format!("binding from '{}' to '{}'", it.source, it.destination),
        };
        let code =
            if failure.code == Code::NotFound { Code::PreconditionFailed } else { failure.code };
        let host = it.vhost.as_deref().unwrap_or(DEFAULT_HOST);
        code.because(format!("{what} in '{host}': {}", failure.reason))
    }
}
