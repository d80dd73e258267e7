//! Translates commits with outputs.

use duramen_broker::limits::COMMIT_OFFSETS_MAX;
use duramen_broker::{Broker, BrokerError, Session};
use duramen_group::{Advance, AdvancedOffset, MemberEpoch};
use duramen_net::Account;
use duramen_proto::v1;
use duramen_types::{Offset, Term};

use super::translate::{group_name, member_id, partition_from_wire};
use crate::pacing::size;
use crate::queue::bounded::Bounded;
use crate::queue::work::output;
use crate::translate::invalid;

pub(super) async fn commit(
    broker: &Broker,
    session: &Session,
    request: Bounded<v1::CommitWithOutputsRequest>,
    account: &Account,
) -> Result<v1::CommitWithOutputsResponse, BrokerError> {
    let (request, _charge) = request.charge(account)?;
    let meter = session.writes();
    meter.admit(request.outputs.iter().map(|it| size(meter, it)).sum()).await?;
    if request.offsets.len() > COMMIT_OFFSETS_MAX {
        return Err(invalid("offsets", &format!("can contain at most {COMMIT_OFFSETS_MAX}")));
    }
    let offset = |wire: v1::AdvancedOffset| {
        let partition = wire.partition.ok_or_else(|| invalid("partition", "must be set"))?;
        Ok(AdvancedOffset {
            partition: partition_from_wire(broker, session, &partition)?,
            since: MemberEpoch::new(wire.since),
            from: Offset::new(wire.from_offset),
            to: Offset::new(wire.to_offset),
            leader_epoch: (wire.leader_epoch != 0).then(|| Term::new(wire.leader_epoch)),
        })
    };
    let advance = Advance {
        group: group_name(&request.group)?,
        member: member_id(&request.member_id)?,
        offsets: request.offsets.into_iter().map(offset).collect::<Result<_, BrokerError>>()?,
    };
    let outputs = request.outputs.into_iter().map(output).collect::<Result<_, _>>()?;
    let is_new = broker.transactions().commit_with_outputs(session, advance, outputs).await?;
    Ok(v1::CommitWithOutputsResponse { duplicate: !is_new })
}
