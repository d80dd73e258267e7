//! Translates commits with outputs.

use duramen_broker::{Broker, BrokerError, Session};
use duramen_group::Advance;
use duramen_net::Account;
use duramen_proto::v1;

use super::translate::{advanced_offsets, group_name, member_id};
use crate::pacing::size;
use crate::queue::bounded::Bounded;
use crate::queue::work::output;

pub(super) async fn commit(
    broker: &Broker,
    session: &Session,
    request: Bounded<v1::CommitWithOutputsRequest>,
    account: &Account,
) -> Result<v1::CommitWithOutputsResponse, BrokerError> {
    let (request, _charge) = request.charge(account)?;
    let meter = session.writes();
    meter.admit(request.outputs.iter().map(|it| size(meter, it)).sum()).await?;
    let advance = Advance {
        group: group_name(&request.group)?,
        member: member_id(&request.member_id)?,
        offsets: advanced_offsets(broker, session, request.offsets)?,
    };
    let outputs = request.outputs.into_iter().map(output).collect::<Result<_, _>>()?;
    let is_new = broker.transactions().commit_with_outputs(session, advance, outputs).await?;
    Ok(v1::CommitWithOutputsResponse { duplicate: !is_new })
}
