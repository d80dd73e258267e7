//! `duramen quota`: limits the rates of users and clients.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, value_parser};
use duramen_client::Quota;
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::table::{self, or_dash};
use serde_json::{Value, json};

const SET: &str = "\
Examples:
  duramen quota set --for shop --produce-bytes 10000000 --requests 500
  duramen quota set --for '*' --fetch-bytes 50000000        the default for each user
  duramen quota set --client-id backfill --fetch-bytes 1000000

Rates apply to each node. A client that exceeds one is delayed and loses no data.";

const REMOVE: &str = "\
Examples:
  duramen quota remove --for shop               all limits
  duramen quota remove --for shop --requests    only this limit";

/// The commands for quotas.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub enum QuotaCommand {
    /// Set limits; the other limits of the quota remain
    #[command(after_help = SET)]
    Set {
        #[command(flatten)]
        rates: RateArgs,
        #[command(flatten)]
        owner: OwnerArgs,
    },
    /// Remove limits
    #[command(after_help = REMOVE)]
    Remove {
        /// Remove the limit of produced bytes
        #[arg(long)]
        produce_bytes: bool,
        /// Remove the limit of fetched bytes
        #[arg(long)]
        fetch_bytes: bool,
        /// Remove the limit of requests
        #[arg(long)]
        requests: bool,
        #[command(flatten)]
        ask: ConfirmArgs,
        #[command(flatten)]
        owner: OwnerArgs,
    },
    /// List the quotas
    #[command(after_help = "Example:\n  duramen quota list")]
    List(ClientArgs),
}

#[derive(Debug, Args)]
pub struct OwnerArgs {
    /// The user, or * for each user separately; default: all users together
    #[arg(long = "for", value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    #[arg(required_unless_present = "client_id")]
    principal: Option<String>,
    /// The client id, or * for each one separately; default: all together
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    client_id: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct RateArgs {
    /// Produced bytes per second
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    produce_bytes: Option<u64>,
    /// Fetched bytes per second
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    fetch_bytes: Option<u64>,
    /// Requests per second
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    requests: Option<u64>,
}

/// Runs the command. A change prints the resulting quota.
pub(crate) async fn run(command: QuotaCommand, context: Context) -> Result<(), CliError> {
    let (owner, [produce_bytes, fetch_bytes, requests]) = match command {
        QuotaCommand::Set { rates, owner } => {
            (owner, [rates.produce_bytes, rates.fetch_bytes, rates.requests])
        }
        QuotaCommand::Remove { produce_bytes, fetch_bytes, requests, ask, owner } => {
            owner.client.confirm("Remove these limits", ask)?;
            let chosen = [produce_bytes, fetch_bytes, requests];
            (owner, chosen.map(|is_chosen| (is_chosen || chosen == [false; 3]).then_some(0)))
        }
        QuotaCommand::List(client) => {
            let admin = client.connect(&context).await?.security();
            return print(&admin.list_quotas().await?, &context);
        }
    };
    let admin = owner.client.connect(&context).await?.security();
    let [user, client_id] = [owner.principal, owner.client_id].map(Option::unwrap_or_default);
    let change = Quota { user, client_id, produce_bytes, fetch_bytes, requests };
    admin.set_quota(change.clone()).await?;
    let mut quotas = admin.list_quotas().await?;
    quotas.retain(|quota| quota.user == change.user && quota.client_id == change.client_id);
    print(&quotas, &context)
}

fn print(quotas: &[Quota], context: &Context) -> Result<(), CliError> {
    let name = |name: &str| (!name.is_empty()).then(|| name.to_owned());
    if context.json {
        let quotas = quotas.iter().map(|quota| {
            json!({
                "user": name(&quota.user), "client_id": name(&quota.client_id),
                "produce_bytes": quota.produce_bytes, "fetch_bytes": quota.fetch_bytes,
                "requests": quota.requests,
            })
        });
        return output::json(&quotas.collect::<Value>());
    }
    let rows = quotas.iter().map(|quota| {
        let owner = [name(&quota.user), name(&quota.client_id)].map(or_dash);
        let rates = [quota.produce_bytes, quota.fetch_bytes, quota.requests].map(or_dash);
        owner.into_iter().chain(rates).collect()
    });
    table::print(&["USER", "CLIENT-ID", "PRODUCE-BYTES", "FETCH-BYTES", "REQUESTS"], rows.collect())
}

fn parse_rate(text: &str) -> Result<u64, &'static str> {
    if text.ends_with("b/s") {
        return Err("b can mean bits or bytes: give the rate in bytes, as in 10MB/s");
    }
    Some(duramen_types::parse_size(text.trim_end_matches("/s"))?)
        .filter(|it| *it > 0)
        .ok_or("must be positive")
}
