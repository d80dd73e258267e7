//! `duramen queue peek` and `duramen dlq list`.

use clap::Args;
use duramen_client::{MessageId, MessageState, PeekOptions, PeekedMessage, Queue};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::time;

use super::QueueArgs;
use super::message::{MessageJson, id_text, preview, state_name};
use crate::limits;

#[derive(Debug, Args)]
pub struct PeekArgs {
    /// Show only messages in this state
    #[arg(long, value_name = "ready|leased|waiting|dead|parked", value_parser = parse_state)]
    state: Option<MessageState>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Show only messages that match, such as "key == alice && header.region in (eu, us)"
    #[arg(long = "where", value_name = "EXPR")]
    filter: Option<String>,
    /// Show at most this many messages; default: 100, or all with --json
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<usize>,
    #[command(flatten)]
    queue: QueueArgs,
}

fn parse_state(text: &str) -> Result<MessageState, &'static str> {
    use MessageState::{Dead, Leased, Parked, Ready, Waiting};
    let mut states = [Ready, Leased, Waiting, Dead, Parked].into_iter();
    let state = states.find(|state| state_name(*state) == text);
    state.ok_or("must be ready, leased, waiting, dead or parked")
}

/// Runs `peek`.
pub(super) async fn run(args: PeekArgs, context: &Context) -> Result<(), CliError> {
    list(args.list, args.state, context).await
}

/// Prints the messages in one state, or in all states.
pub(crate) async fn list(
    args: ListArgs,
    state: Option<MessageState>,
    context: &Context,
) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    let filter = args.filter.unwrap_or_default();
    let mut left = args.count.unwrap_or(if context.json { usize::MAX } else { limits::PEEK_ROWS });
    let (mut start, mut rows) = (None, Vec::new());
    while left > 0 {
        let max_messages = left.min(limits::PEEK_PAGE);
        let page =
            queue.peek(PeekOptions { state, filter: filter.clone(), start, max_messages }).await?;
        for message in &page.messages {
            match context.json {
                true => output::json(&MessageJson::new(message))?,
                false => rows.push(row(message)),
            }
        }
        start = page.next;
        left = if start.is_some() { left.saturating_sub(page.messages.len()) } else { 0 };
    }
    if !context.json {
        table::print(&["MESSAGE", "STATE", "FAILURES", "TIME", "KEY", "VALUE", "ERROR"], rows)?;
    }
    if start.is_some() && args.count.is_none() {
        output::note("more messages may follow; use --count or --json to see them");
    }
    Ok(())
}

/// Returns the message with this id, or the first one, if it is open and has the state.
pub(crate) async fn find(
    queue: &Queue,
    id: Option<&MessageId>,
    state: Option<MessageState>,
) -> Result<Option<PeekedMessage>, CliError> {
    let options =
        PeekOptions { state, start: id.cloned(), max_messages: 1, ..PeekOptions::default() };
    let first = queue.peek(options).await?.messages.pop();
    Ok(first.filter(|message| id.is_none_or(|id| *id == message.id())))
}

fn row(message: &PeekedMessage) -> Vec<String> {
    let error = if message.error.is_empty() { &message.cause } else { &message.error };
    vec![
        id_text(&message.id()),
        state_name(message.state).into(),
        message.failures.to_string(),
        table::or_dash(message.time.map(time::show)),
        preview(message.record.key.as_deref()),
        preview(message.record.value.as_deref()),
        preview(Some(error.as_bytes())),
    ]
}
