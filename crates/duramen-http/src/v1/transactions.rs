//! Lists and aborts unfinished transactions.

use duramen_transaction::TransactionalId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::list::{ListQuery, Page, searcher};
use super::route::{Nothing, Reply};
use super::{ApiError, Context};

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TransactionList {
    transactions: Vec<TransactionRow>,
    #[serde(flatten)]
    page: Page,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TransactionRow {
    transactional_id: String,
    /// Tells it from other transactions of the same producer.
    number: u64,
    /// `open`, `committing` or `aborting`.
    state: &'static str,
    started_at: i64,
    timeout_ms: u32,
    partitions: u32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Abort {
    transactional_id: String,
    number: u64,
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<TransactionList> {
    let _turn = context.shared.start_survey().await?;
    let mut all = context.broker.transactions().list_transactions(&context.session).await?;
    let is_match = searcher(query.search.as_deref());
    all.retain(|it| is_match(it.transaction.id.as_str()));
    let rows = all.into_iter().map(|it| TransactionRow {
        transactional_id: it.transaction.id.to_string(),
        number: it.transaction.number,
        state: it.state(),
        started_at: it.started_at.as_millis(),
        timeout_ms: it.timeout_ms,
        partitions: it.participants,
    });
    let (transactions, page) = query.in_order(rows.collect())?;
    Ok(TransactionList { transactions, page })
}

pub(super) async fn abort(context: Context, _: Nothing, body: Abort) -> Reply<Abort> {
    let id = TransactionalId::new(&body.transactional_id);
    let id = id.ok_or_else(|| ApiError::invalid("transactional_id is empty or invalid"))?;
    context.broker.transactions().abort_transaction(&context.session, &id, body.number).await?;
    Ok(body)
}
