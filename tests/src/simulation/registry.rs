//! The calls of the schema registry. A request has a subject and a Protobuf schema to register with
//! `normalize`, and the answer is its id.

use std::io;

use duramen_broker::Broker;
use duramen_env::Env;
use duramen_schema::{Change, Outcome, Schema, SchemaType};

use super::load::Load;
use super::plan::Plan;
use super::{SimError, line_port, security};

const PORT: u16 = 8_081;

pub(super) async fn serve(plan: &Plan, env: &Env, broker: &Broker) -> io::Result<()> {
    if !plan.has(Load::Kafka) {
        return Ok(());
    }
    line_port::serve(plan, env, PORT, async |line| answer(broker, line).await).await
}

async fn answer(broker: &Broker, line: &str) -> Result<u32, SimError> {
    let (subject, text) = line.split_once(' ').ok_or("no subject")?;
    let schema =
        Schema { kind: SchemaType::Protobuf, text: text.to_owned(), references: Vec::new() };
    let change = Change::RegisterForm { subject: subject.to_owned(), schema, normalize: true };
    let session = security::operator(broker)?;
    let Outcome::Registered(id) = broker.schemas().change_schemas(&session, change).await? else {
        return Err("no id".into());
    };
    Ok(id.0)
}

/// Returns the id of a schema.
pub(super) async fn register(
    env: &Env,
    node: &str,
    subject: &str,
    text: &str,
) -> Result<u32, SimError> {
    line_port::call(env, node, PORT, &format!("{subject} {text}")).await
}
