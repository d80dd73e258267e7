//! A port for the schema registry, in place of the HTTP listener. A request is one line with a
//! Protobuf schema to register with `normalize`, and the answer is its id.

use std::io;
use std::time::Duration;

use duramen_broker::Broker;
use duramen_env::{Connection, Env};
use duramen_schema::{Change, Outcome, Schema, SchemaType};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::load::Load;
use super::plan::Plan;
use super::{SimError, security};

const PORT: u16 = 8_081;

/// After this time, both sides give up a call.
const PATIENCE: Duration = Duration::from_secs(4);

pub(super) async fn serve(plan: &Plan, env: &Env, broker: &Broker) -> io::Result<()> {
    if !plan.has(Load::Kafka) {
        return Ok(());
    }
    let listener = env.net.listen(&format!("0.0.0.0:{PORT}")).await?;
    loop {
        if let Ok((connection, _)) = listener.accept().await {
            drop(timeout(PATIENCE, answer(broker, connection)).await);
        }
    }
}

async fn answer(broker: &Broker, connection: Connection) -> Result<(), SimError> {
    let mut connection = BufReader::new(connection);
    let mut line = String::new();
    connection.read_line(&mut line).await?;
    let (subject, text) = line.split_once(' ').ok_or("no subject")?;
    let schema =
        Schema { kind: SchemaType::Protobuf, text: text.to_owned(), references: Vec::new() };
    let change = Change::RegisterForm { subject: subject.to_owned(), schema, normalize: true };
    let session = security::operator(broker)?;
    let Outcome::Registered(id) = broker.schemas().change_schemas(&session, change).await? else {
        return Err("no id".into());
    };
    Ok(connection.write_u32(id.0).await?)
}

/// Returns the id of a schema.
pub(super) async fn register(
    env: &Env,
    node: &str,
    subject: &str,
    text: &str,
) -> Result<u32, SimError> {
    let calling = async {
        let mut connection = env.net.connect(&format!("{node}:{PORT}")).await?;
        connection.write_all(format!("{subject} {text}\n").as_bytes()).await?;
        connection.read_u32().await
    };
    Ok(timeout(PATIENCE, calling).await??)
}
