//! Serves conditional appends.

use duramen_broker::{Appended, Broker, BrokerError, ProduceRequest, SelfMetered};
use duramen_proto::v1;
use duramen_types::Offset;

use crate::pacing::size;
use crate::produce;
use crate::translate::{ack, invalid};

pub(crate) async fn append(
    broker: &Broker,
    session: &SelfMetered,
    request: v1::AppendRequest,
) -> Result<v1::AppendResponse, BrokerError> {
    let meter = session.writes();
    meter.admit(size(meter, &request)).await?;
    let (request, expected) = from_wire(request)?;
    let result = match broker.log().append_at(session, request, expected).await? {
        Appended::Stored(produced) => v1::append_response::Result::Stored(ack(&produced)),
        Appended::Conflict { end } => {
            v1::append_response::Result::Conflict(v1::AppendConflict { end_offset: end.get() })
        }
    };
    Ok(v1::AppendResponse { result: Some(result) })
}

pub(crate) fn from_wire(
    request: v1::AppendRequest,
) -> Result<(ProduceRequest, Offset), BrokerError> {
    let produce = request.produce.ok_or_else(|| invalid("produce", "is required"))?;
    let expected =
        request.expected_offset.ok_or_else(|| invalid("expected_offset", "is required"))?;
    Ok((produce::from_wire(produce)?, Offset::new(expected)))
}
