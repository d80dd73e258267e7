//! `duramen topic delete`.

use clap::Args;
use duramen_command::confirm::{ConfirmArgs, would_ask};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The topic
    name: String,
    #[command(flatten)]
    ask: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(super) async fn run(args: &DeleteArgs, context: &Context) -> Result<(), CliError> {
    let (client, name) = (args.client.connect(context).await?, &args.name);
    if would_ask(args.ask.yes) {
        // A misspelled name fails before the question.
        client.admin().describe_topic(name).await?;
    }
    // A cluster at an old feature level has no queues.
    let mut queues = client.list_queues().await.unwrap_or_default();
    queues.retain(|queue| queue.topics.iter().any(|topic| topic.topic == *name));
    if !queues.is_empty() {
        let queues = table::list(queues.iter().map(|queue| &queue.name));
        output::note(&format!("these queues lose their messages in {name}: {queues}"));
    }
    args.client.confirm(&format!("Delete topic {name} and all of its records"), args.ask)?;
    client.admin().delete_topic(name).await?;
    if context.json {
        return output::json(&serde_json::json!({ "deleted": name }));
    }
    output::line(&format!("deleted {name}"))
}
