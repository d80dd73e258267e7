//! The decoders and seeds of a partition, for the fuzzer. The replica lists them among its own.

use duramen_env::fuzz::{Decoder, MemoryLimit, round_trip};
use duramen_types::{LogIndex, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::compaction::{Compacted, CompactionPlan, ReplayStart};
use crate::producers::{BatchId, Check};
use crate::state::PartitionState;

/// The payload of an entry with a plan of compaction.
pub const COMPACTION_PLAN: Decoder = Decoder {
    name: "raft-compaction-plan",
    run: |bytes| round_trip(bytes, CompactionPlan::decode, |plan| plan.encode()),
    seeds: || vec![plan().encode().to_vec()],
    seal: None,
    memory: MemoryLimit::FIELDS,
};

/// The saved progress of compaction.
pub const COMPACTION_PROGRESS: Decoder = Decoder {
    name: "raft-compaction-progress",
    run: |bytes| round_trip(bytes, Compacted::decode, Compacted::encode),
    seeds: || {
        let CompactionPlan { end, tombstones, .. } = plan();
        vec![Compacted { clean: end, tombstones, replay: LogIndex::new(25) }.encode()]
    },
    seal: None,
    memory: MemoryLimit::FIELDS,
};

fn plan() -> CompactionPlan {
    let [tombstones, clean, end] = [20, 40, 60].map(Offset::new);
    let replay = ReplayStart { index: LogIndex::new(25), offset: clean };
    CompactionPlan { end, clean, clean_at: Timestamp::from_millis(1_000), tombstones, replay }
}

/// Returns a state with a plan and two producers.
#[must_use]
pub fn state() -> PartitionState {
    let compaction = Some((plan(), LogIndex::new(30)));
    let mut state = PartitionState { compaction, ..PartitionState::default() };
    for batch in 0..7_u32 {
        let id = BatchId {
            producer: ProducerId::new(u64::from(batch % 2) + 1),
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(batch / 2 * 10),
            records: 10,
        };
        let offset = Offset::new(u64::from(batch) * 10);
        state.producers.appended(&id, offset, Timestamp::from_millis(batch.into()));
    }
    state
}

/// Continues the sequences of some producers, which must not panic in any decoded state.
pub fn append_batches(state: &mut PartitionState) {
    for producer in 0..4 {
        let batch = BatchId {
            producer: ProducerId::new(producer),
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(40),
            records: 5,
        };
        if state.producers.check(&batch, 0, Timestamp::EPOCH) == Check::UnknownProducer {
            continue;
        }
        state.producers.appended(&batch, Offset::new(7), Timestamp::EPOCH);
    }
}
