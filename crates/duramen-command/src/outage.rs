//! Names the cause when no server runs, or when the cluster has lost its majority.

use std::time::Duration;

use duramen_client::{ClientError, ErrorCode};
use duramen_types::describe_duration;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::context::Context;
use crate::direct::DirectAdmin;
use crate::error::CliError;
use crate::limits::{HINT_TIMEOUT, UNREACHABLE_NOTE_DELAY};
use crate::output;

/// Prints a note if none of the servers accepts a connection.
pub(crate) async fn note_if_unreachable(context: &Context, servers: &[String], timeout: Duration) {
    tokio::time::sleep(UNREACHABLE_NOTE_DELAY).await;
    let mut causes = Vec::new();
    for server in servers {
        let Err(error) = context.env.net.connect(server).await else { return };
        causes.push(format!("{server}: {error}"));
    }
    output::note(&format!(
        "no node can be reached at {}; still trying for {}. Start one with `duramen dev`, or use \
         --servers",
        causes.join(", "),
        describe_duration(timeout)
    ));
}

/// Adds the number of live nodes to the error of a command, if a lost majority can explain it.
pub async fn explain(error: CliError, context: &Context) -> CliError {
    let CliError::Client(cause) = &error else { return error };
    let failure = match cause {
        // The last attempt may have reached a live node, which was waiting for the others.
        ClientError::Timeout { what, after, last, .. }
            if matches!(last.as_deref(), Some(ClientError::Connection { .. })) =>
        {
            format!("could not {what} within {}ms", after.as_millis())
        }
        ClientError::Timeout { .. }
        | ClientError::Connection { .. }
        | ClientError::UnknownOutcome { .. }
        | ClientError::Refused { code: ErrorCode::Unavailable | ErrorCode::NotLeader, .. } => {
            error.full_text()
        }
        _ => return error,
    };
    match lost_majority(context).await {
        Some(outage) => CliError::NoMajority(format!("{failure}: {outage}")),
        None => error,
    }
}

/// Asks all servers. Returns `None` if one of them reaches a majority, or if none answers.
pub async fn lost_majority(context: &Context) -> Option<String> {
    let mut answers = FuturesUnordered::new();
    for server in context.connected.get()? {
        let node = DirectAdmin::new(context, server, HINT_TIMEOUT).ok()?;
        answers.push(async move { node.describe_cluster().await });
    }
    let mut outage = None;
    while let Some(answer) = answers.next().await {
        if let Ok(cluster) = answer {
            outage = Some(cluster.lost_majority()?);
        }
    }
    outage
}
