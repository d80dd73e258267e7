//! `duramen queue sessions`.

use clap::Args;
use duramen_client::{Queue, Timestamp};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_report::session::{SessionStateJson, text};
use duramen_report::{escape, time};
use serde_json::{Value, json};

use super::QueueArgs;

#[derive(Debug, Args)]
pub struct SessionsArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// The session to show; default: list the keys that have a state
    key: Option<String>,
}

/// Runs the command.
pub(super) async fn run(args: SessionsArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    match args.key {
        Some(key) => show(&queue, key, context).await,
        None => list(&queue, context).await,
    }
}

async fn list(queue: &Queue, context: &Context) -> Result<(), CliError> {
    let keys = queue.sessions_with_state().await?;
    if context.json {
        let texts = keys.iter().map(|key| text(key));
        let rows = texts.map(|(key, encoding)| json!({ "key": key, "key_encoding": encoding }));
        return output::json(&rows.collect::<Value>());
    }
    if keys.is_empty() {
        output::note("no session has a state");
    }
    keys.iter().try_for_each(|key| output::line(&escape::bytes(key)))
}

async fn show(queue: &Queue, key: String, context: &Context) -> Result<(), CliError> {
    let Some(stored) = queue.session_state(key.clone()).await? else {
        return Err(CliError::Failed(format!(
            "the session {key} has no state; a saga has none before it starts or after it completes"
        )));
    };
    let session = SessionStateJson::new(key.as_bytes(), &stored);
    if context.json {
        return output::json(&session);
    }
    match session.state_encoding {
        Some(encoding) => output::line(&format!("state in {encoding}: {}", session.state))?,
        None => output::multiline(&format!("state: {}", session.state))?,
    }
    for timeout in &session.timeouts {
        let due = time::show(Timestamp::from_millis(timeout.due));
        output::line(&format!("timeout {}: due at {due}", timeout.name))?;
    }
    Ok(())
}
