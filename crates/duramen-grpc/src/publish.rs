//! Produces records whose partitions the node chooses.

use duramen_broker::{Broker, BrokerError, SelfMetered};
use duramen_net::Account;
use duramen_proto::v1;

use crate::limits::PUBLISHED_RECORDS_MAX;
use crate::pacing::size;
use crate::queue::bounded::Bounded;
use crate::translate::{invalid, record_from_wire};

pub(crate) async fn publish(
    broker: &Broker,
    session: &SelfMetered,
    request: Bounded<v1::PublishRequest>,
    account: &Account,
) -> Result<v1::PublishResponse, BrokerError> {
    let (request, _charge) = request.charge(account)?;
    if !(1..=PUBLISHED_RECORDS_MAX).contains(&request.records.len()) {
        return Err(invalid(
            "records",
            &format!("must contain 1 to {PUBLISHED_RECORDS_MAX} records"),
        ));
    }
    let meter = session.writes();
    meter.admit(size(meter, &request)).await?;
    let records = request.records.into_iter().map(record_from_wire).collect();
    let stored = broker.log().publish(session, &request.topic, records).await?;
    let records = stored
        .iter()
        .map(|it| v1::PublishedRecord { partition: it.partition.get(), offset: it.offset.get() });
    Ok(v1::PublishResponse { records: records.collect() })
}
