//! `duramen txn`: lists and aborts transactions.

use clap::Subcommand;
use duramen_client::TransactionDescription;
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::time;
use serde_json::{Value, json};

const ABORT: &str = "\
Example:
  duramen txn abort billing-1

Readers wait for an open transaction. The cluster aborts it after its timeout; this command does so
at once. The producer cannot commit the transaction afterwards.";

/// The commands for transactions.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub enum TxnCommand {
    /// List the transactions that have not finished, the oldest first
    #[command(after_help = "Example:\n  duramen txn list")]
    List(ClientArgs),
    /// Abort an open transaction
    #[command(after_help = ABORT)]
    Abort {
        /// The producer's transactional.id
        id: String,
        #[command(flatten)]
        ask: ConfirmArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Runs the command.
pub(crate) async fn run(command: TxnCommand, context: Context) -> Result<(), CliError> {
    match command {
        TxnCommand::List(client) => {
            print(&client.connect(&context).await?.admin().list_transactions().await?, &context)
        }
        TxnCommand::Abort { id, ask, client } => {
            let admin = client.connect(&context).await?.admin();
            let mut listed = admin.list_transactions().await?.into_iter();
            let Some(open) = listed.find(|it| it.transactional_id == id && it.state == "open")
            else {
                return Err(CliError::Failed(format!(
                    "{id:?} has no open transaction: see `duramen txn list`"
                )));
            };
            client.confirm(&format!("Abort the transaction of {id}"), ask)?;
            admin.abort_transaction(&open).await?;
            if !context.json {
                return output::line(&format!(
                    "aborted the transaction of {id}; a Kafka producer may need a restart"
                ));
            }
            print(&[TransactionDescription { state: "aborting".into(), ..open }], &context)
        }
    }
}

fn print(transactions: &[TransactionDescription], context: &Context) -> Result<(), CliError> {
    if context.json {
        let transactions = transactions.iter().map(|it| {
            json!({
                "transactional_id": it.transactional_id,
                "state": it.state,
                "started": time::show(it.started_at),
                "timeout_ms": it.timeout.as_millis(),
                "partitions": it.partitions,
                "producer_id": it.producer_id,
                "producer_epoch": it.producer_epoch,
            })
        });
        return output::json(&transactions.collect::<Value>());
    }
    let rows = transactions.iter().map(|it| {
        vec![
            it.transactional_id.clone(),
            it.state.clone(),
            time::show(it.started_at),
            format!("{:?}", it.timeout),
            it.partitions.to_string(),
            it.producer_id.to_string(),
        ]
    });
    table::print(
        &["TRANSACTIONAL-ID", "STATE", "STARTED", "TIMEOUT", "PARTITIONS", "PRODUCER"],
        rows.collect(),
    )
}
