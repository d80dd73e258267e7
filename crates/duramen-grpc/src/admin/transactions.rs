//! Translates the calls that list and abort transactions.

use duramen_broker::{Broker, BrokerError, ListedTransaction, Session};
use duramen_proto::v1;

use crate::transaction::transactional_id;

pub(super) fn response(listed: Vec<ListedTransaction>) -> v1::ListTransactionsResponse {
    let transactions = listed.into_iter().map(|it| v1::Transaction {
        transactional_id: it.transaction.id.to_string(),
        number: it.transaction.number,
        producer_id: it.transaction.producer.id.get(),
        producer_epoch: it.transaction.producer.epoch.get().into(),
        state: it.state().to_owned(),
        start_time: it.started_at.as_millis(),
        timeout_ms: it.timeout_ms,
        partitions: it.participants,
    });
    v1::ListTransactionsResponse { transactions: transactions.collect() }
}

pub(super) async fn abort(
    broker: &Broker,
    session: &Session,
    request: &v1::AbortTransactionRequest,
) -> Result<v1::AbortTransactionResponse, BrokerError> {
    let id = transactional_id(&request.transactional_id)?;
    broker.transactions().abort_transaction(session, &id, request.number).await?;
    Ok(v1::AbortTransactionResponse {})
}
