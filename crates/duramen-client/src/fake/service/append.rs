//! The conditional appends of a fake node. They share their faults with produce requests.

use duramen_proto::v1::{self, ErrorCode, append_response, produce_request};
use duramen_record::split_batches;
use tonic::{Response, Status};

use super::{FakeNode, Reply, error, refusal};
use crate::fake::{Fault, first_sequence};

impl FakeNode {
    pub(super) async fn serve_append(
        &self,
        request: v1::AppendRequest,
    ) -> Reply<v1::AppendResponse> {
        let produce = request.produce.unwrap();
        let fault = {
            let mut state = self.shared.lock();
            state.produce_sequences.extend(first_sequence(&produce));
            state.faults.pop_front().unwrap_or(Fault::None)
        };
        match &fault {
            Fault::Refuse(code) => return Err(refusal(&error(*code))),
            Fault::Drop => return Err(Status::unavailable("gone")),
            Fault::Forget => return std::future::pending().await,
            Fault::Hold(gate) => gate.acquire().await.unwrap().forget(),
            _ => {}
        }
        let result = self.append_at(&produce, request.expected_offset.unwrap());
        let result = result.map_err(|error| refusal(&error))?;
        self.shared.changed.notify_waiters();
        match fault {
            Fault::StoreAndRefuse(code) => Err(refusal(&error(code))),
            Fault::StoreAndDrop => Err(Status::unavailable("gone")),
            Fault::StoreAndForget => std::future::pending().await,
            _ => Ok(Response::new(v1::AppendResponse { result: Some(result) })),
        }
    }

    fn append_at(
        &self,
        request: &v1::ProduceRequest,
        expected: u64,
    ) -> Result<append_response::Result, v1::Error> {
        let Some(produce_request::Payload::Batches(bytes)) = &request.payload else {
            return Err(error(ErrorCode::InvalidRequest));
        };
        let producer = split_batches(bytes.clone()).next().unwrap().unwrap().header().producer;
        let producer = producer.unwrap();
        let mut state = self.shared.lock();
        let partition = state.led(self.id, &request.topic, &request.topic_id, request.partition)?;
        let is_retry = partition.producers.get(&producer.id.get()).is_some_and(|known| {
            known.runs.iter().any(|(first, ..)| *first == producer.base_sequence.get())
        });
        let end_offset = partition.next;
        if is_retry || end_offset == expected {
            return partition.append(bytes).map(append_response::Result::Stored).map_err(error);
        }
        if end_offset > expected {
            return Ok(append_response::Result::Conflict(v1::AppendConflict { end_offset }));
        }
        Err(v1::Error { high_watermark: Some(end_offset), ..error(ErrorCode::OffsetOutOfRange) })
    }
}
