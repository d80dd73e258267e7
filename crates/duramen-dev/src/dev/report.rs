//! The output of `duramen dev`: text, or one JSON object per event.
//!
//! Write errors are ignored, because the cluster keeps running even if nobody reads the output.

use std::collections::BTreeMap;
use std::process::ExitStatus;
use std::time::Duration;

use duramen_command::limits::DEFAULT_SERVER;
use duramen_command::output;
use duramen_command::profiles::Profiles;
use duramen_server::faults::Kind;
use serde_json::{Value, json};

use super::faults::FaultEvent;
use crate::nodes::{ClusterPlan, NodePlan, SecureFiles};

/// Prints the events.
#[derive(Debug)]
pub(super) struct Reporter {
    pub(super) json: bool,
    /// Whether the data is kept after the end.
    pub(super) is_kept: bool,
    /// `http` or `https`.
    pub(super) scheme: &'static str,
    /// The second address for the administration of Service Bus.
    pub(super) servicebus_admin: Option<&'static str>,
}

impl Reporter {
    /// A node was started.
    pub(super) fn started(&self, node: &NodePlan, pid: u32) {
        let NodePlan { id, grpc, http, kafka, dir, .. } = node;
        let (dir, url) = (dir.display().to_string(), self.url(node));
        if self.json {
            let mut started = json!({
                "event": "node", "node": id, "grpc": grpc, "http": http, "kafka": kafka,
                "console": format!("{url}/"), "schema_registry": url, "pid": pid, "dir": dir,
            });
            for (protocol, address) in node.protocols() {
                started[protocol.name()] = json!(address);
            }
            started["servicebus"] = json!(self.service_bus(node));
            event(started);
        } else {
            line(&format!(
                "node {id}  clients {grpc}  Kafka clients {kafka}  {url}  pid {pid}  {dir}"
            ));
        }
    }

    fn url(&self, node: &NodePlan) -> String {
        format!("{}://{}", self.scheme, node.http)
    }

    /// A node exited.
    pub(super) fn exited(&self, node: u64, status: Option<&ExitStatus>) {
        let status = status.map_or_else(|| "unknown".into(), ToString::to_string);
        if self.json {
            event(json!({ "event": "exit", "node": node, "status": status }));
        } else {
            output::note(&format!("node {node} exited: {status}"));
        }
    }

    /// A node will be restarted.
    pub(super) fn restarting(&self, node: u64, wait: Duration) {
        let millis = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        if self.json {
            event(json!({ "event": "restart", "node": node, "in_ms": millis }));
        } else {
            output::note(&format!("restarting node {node} in {millis} ms"));
        }
    }

    /// Faults will be injected once the cluster is ready.
    pub(super) fn faults_begin(&self, seed: u64) {
        if !self.json {
            output::note(&format!("injecting faults with --seed {seed}"));
        }
    }

    /// An event of a fault.
    pub(super) fn fault(&self, said: &FaultEvent) {
        let FaultEvent { fault, kind, what, at, node, count, detail } = said;
        if self.json {
            let at_ms = u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
            return event(json!({
                "event": "fault", "at_ms": at_ms, "fault": fault, "kind": kind, "what": what,
                "node": node, "count": count, "detail": detail,
            }));
        }
        let node = node.map_or_else(|| "all nodes".to_owned(), |node| format!("node {node}"));
        let times = if *count > 1 { format!(", {count} times") } else { String::new() };
        let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
        let at = at.as_secs_f64();
        output::note(&format!("{at:9.3} s  fault {fault} {kind} {what}, {node}{times}{detail}"));
    }

    /// The total number of hits for each kind of fault.
    pub(super) fn faults(&self, seed: u64, counts: &BTreeMap<Kind, u64>) {
        if self.json {
            return event(json!({ "event": "faults", "seed": seed, "counts": counts }));
        }
        let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        output::note(&format!("faults with --seed {seed}: {}", counts.join(", ")));
    }

    /// Returns a connection string. With security, the user adds a signing key.
    fn service_bus(&self, node: &NodePlan) -> String {
        let [_, _, amqp, _] = &node.protocols;
        let rest = match self.scheme {
            "https" => "KEY_ID;SharedAccessKey=SIGNING_KEY",
            _ => "dev;SharedAccessKey=dev;UseDevelopmentEmulator=true",
        };
        format!("Endpoint=sb://{amqp};SharedAccessKeyName={rest}")
    }

    /// The cluster is ready.
    pub(super) fn ready(&self, plan: &ClusterPlan) {
        if self.json {
            let Some(files) = &plan.secure else { return event(json!({ "event": "ready" })) };
            return event(json!({
                "event": "ready", "ca": files.ca.to_string_lossy(), "user": SecureFiles::USER,
                "password_file": files.password.to_string_lossy(),
                "token_file": files.token.to_string_lossy(),
            }));
        }
        let replicas = plan.nodes.len().min(3);
        let servers = plan.servers();
        line("\nready; try in another terminal:");
        // With a selected profile, the commands below would reach another cluster.
        let has_profile = !Profiles::load().is_ok_and(|all| all.selected().is_none());
        if has_profile || servers.first().is_none_or(|server| server != DEFAULT_SERVER) {
            line(&format!("  export DURAMEN_SERVERS={}", servers.join(",")));
        }
        if let Some(files) = &plan.secure {
            line(&format!("  {}", files.exports()));
        }
        line(&format!("  duramen topic create first --partitions 6 --replicas {replicas}"));
        line("  seq 100 | duramen produce first");
        line("  duramen consume first --print-partition --print-offset");
        line("  duramen cluster describe");
        plan.nodes.iter().take(1).for_each(|node| line(&format!("\nConsole: {}/", self.url(node))));
        let kafka = plan.kafka_servers().join(",");
        line(&format!("\nKafka clients: bootstrap.servers={kafka}"));
        let urls: Vec<_> = plan.nodes.iter().map(|node| self.url(node)).collect();
        line(&format!("Schema registry: schema.registry.url={}", urls.join(",")));
        if let Some([pubsub, sqs, amqp, azure]) = plan.nodes.first().map(|node| &node.protocols) {
            let scheme = self.scheme;
            let amqp_scheme = if plan.secure.is_some() { "amqps" } else { "amqp" };
            line(&format!("RabbitMQ clients: {amqp_scheme}://{amqp}"));
            let url = format!("{scheme}://{sqs}");
            line(&format!(
                "SQS and SNS clients: AWS_ENDPOINT_URL_SQS={url} AWS_ENDPOINT_URL_SNS={url}"
            ));
            // The variable turns TLS off.
            let variable = if plan.secure.is_some() { "" } else { "PUBSUB_EMULATOR_HOST=" };
            line(&format!("Pub/Sub clients: {variable}{pubsub}"));
            line(&format!("Azure Storage Queue clients: {scheme}://{azure}/devstoreaccount1"));
        }
        for node in plan.nodes.iter().take(1) {
            line(&format!("Azure Service Bus clients: {}", self.service_bus(node)));
        }
        if let Some(address) = self.servicebus_admin {
            line(&format!("Azure Service Bus administration, also at: http://{address}"));
        }
        if let (Some(files), Some(node)) = (&plan.secure, plan.nodes.first()) {
            line(&format!("\n{}", files.examples(node)));
        }
        let data = if self.is_kept { "is kept" } else { "is removed" };
        line(&format!("\nCtrl-C stops all nodes; their data {data}."));
    }
}

fn line(text: &str) {
    drop(output::multiline(text));
}

fn event(event: Value) {
    drop(output::json(&event));
}
