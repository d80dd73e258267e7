//! A port in place of the HTTP listener. A request is one line, and the answer is a number.

use std::io;
use std::time::Duration;

use duramen_env::{Connection, Env};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::load::Load;
use super::plan::Plan;
use super::{SimError, security};

/// After this time, both sides give up a call. It may have had an effect by then.
const PATIENCE: Duration = Duration::from_secs(4);

/// Answers one call after another.
pub(super) async fn serve(
    plan: &Plan,
    env: &Env,
    port: u16,
    answer: impl AsyncFn(&str) -> Result<u32, SimError>,
) -> io::Result<()> {
    let listener = env.net.listen(&format!("0.0.0.0:{port}")).await?;
    let serve_call = async |mut connection: Connection| {
        if plan.has(Load::Rights) {
            security::read_name(&mut connection).await?;
        }
        let mut connection = BufReader::new(connection);
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        let number = answer(&line).await?;
        Ok::<_, SimError>(connection.write_u32(number).await?)
    };
    loop {
        if let Ok((connection, _)) = listener.accept().await {
            drop(timeout(PATIENCE, serve_call(connection)).await);
        }
    }
}

pub(super) async fn call(env: &Env, node: &str, port: u16, line: &str) -> Result<u32, SimError> {
    let calling = async {
        let mut connection = env.net.connect(&format!("{node}:{port}")).await?;
        connection.write_all(format!("{line}\n").as_bytes()).await?;
        connection.read_u32().await
    };
    Ok(timeout(PATIENCE, calling).await??)
}
