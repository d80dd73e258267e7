//! A port for RabbitMQ's management calls, in place of the HTTP listener. A request is one line with
//! a method, a path and a body, and the answer is its status.

use std::io;
use std::time::Duration;

use duramen_broker::{Broker, ManagementRequest};
use duramen_env::{Connection, Env};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::load::Load;
use super::plan::Plan;
use super::{SimError, security};

const PORT: u16 = 15_672;

/// After this time, both sides give up a call. It may have changed some queues by then.
const PATIENCE: Duration = Duration::from_secs(4);

pub(super) async fn serve(plan: &Plan, env: &Env, broker: &Broker) -> io::Result<()> {
    if !plan.has(Load::Amqp) {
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
    let (method, rest) = line.split_once(' ').ok_or("no method")?;
    let (path, body) = rest.split_once(' ').ok_or("no path")?;
    let request = ManagementRequest {
        session: security::operator(broker)?,
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        body: body.to_owned().into(),
    };
    let listener = broker.peers().amqp_listener().ok_or("no listener")?;
    let (status, _) = listener.manage(request).await;
    Ok(connection.write_u16(status).await?)
}

/// Returns the status of a call.
pub(super) async fn call(env: &Env, node: &str, line: &str) -> Result<u16, SimError> {
    let calling = async {
        let mut connection = env.net.connect(&format!("{node}:{PORT}")).await?;
        connection.write_all(format!("{line}\n").as_bytes()).await?;
        connection.read_u16().await
    };
    Ok(timeout(PATIENCE, calling).await??)
}
