//! The decoders and seeds of a partition, for the fuzzer. The replica lists them among its own.

use bytes::Bytes;
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_types::{LogIndex, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::compaction::{Compacted, CompactionPlan, ReplayStart};
use crate::producers::{BatchId, Check};
use crate::state::PartitionState;
use crate::tier::{Block, Change, Footer, Item, List, decode_page, encode_page, examples};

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

/// serde reserves up to 1 MiB for a sequence.
const TIER_MEMORY: MemoryLimit = MemoryLimit { base: 4 << 20, per_byte: 64 };

/// The payload of an entry that changes the tier's list. An adoption contains a whole list.
pub const TIER_CHANGE: Decoder = Decoder {
    name: "tier-change",
    run: |bytes| {
        drop(Change::decode(bytes).and_then(|it| examples::apply(&examples::list(2), it)));
        round_trip(bytes, Change::decode, Change::encode)
    },
    seeds: || {
        let list = examples::list(2);
        vec![
            examples::upload(&list).encode().to_vec(),
            Change::Adopt(Box::new(list)).encode().to_vec(),
        ]
    },
    seal: None,
    memory: TIER_MEMORY,
};

/// A block, a footer, a page or a list of the tier.
pub const TIER_PART: Decoder = Decoder {
    name: "tier-part",
    run: tier_part,
    seeds: tier_parts,
    seal: None,
    memory: TIER_MEMORY,
};

fn tier_parts() -> Vec<Vec<u8>> {
    let (item, bytes) = examples::object(&List::default());
    let (block, rest) = bytes.split_at(usize::try_from(item.bytes).unwrap_or(0));
    let mut parts = vec![block.to_vec(), rest[..item.index_bytes as usize].to_vec()];
    parts.extend(encode_page(&[item], &item).map(|(_, page)| page.to_vec()));
    parts.push(examples::list(2).encode().to_vec());
    parts
}

fn tier_part(bytes: &[u8]) -> Verdict {
    let (object, _) = examples::object(&List::default());
    let blocks: Vec<Block> =
        Footer::decode(&object, &tier_parts()[1]).map(|it| it.blocks).unwrap_or_default();
    let index_bytes = u32::try_from(bytes.len()).unwrap_or(0);
    let sealed = Item { index_bytes, index_crc: crc32fast::hash(bytes), height: 1, ..object };
    let is_valid = Footer::decode(&sealed, bytes).is_some()
        || decode_page(&sealed, bytes).is_some()
        || List::decode(bytes).is_some()
        || blocks.iter().any(|it| it.decode(&object, &Bytes::copy_from_slice(bytes)).is_some());
    if is_valid { Verdict::Accepted } else { Verdict::Refused }
}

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
