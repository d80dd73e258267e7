//! Decoders for transactions in partitions. Those of shards are among the decoders of groups.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_record::Marker;
use duramen_transaction::{
    self as txn, PartitionTransactions, Producer, Step, Transaction, TransactionalId, format,
};
use duramen_types::{Offset, ProducerEpoch, ProducerId, Timestamp};

use super::queue::verdict;

const PRODUCER: Producer = Producer { id: ProducerId::new(7), epoch: ProducerEpoch::ZERO };

/// The decoders of steps, markers and the stored state.
pub(super) const DECODERS: &[Decoder] = &[
    Decoder {
        name: "transaction-step",
        run: |bytes| round_trip(bytes, format::decode::<Step>, format::encode),
        seeds: || vec![format::encode(&Step::End(transaction(1), txn::Verdict::Commit))],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "transaction-marker",
        run: |bytes| verdict(Marker::read(bytes).is_some()),
        seeds: || {
            let marker = Marker { producer: PRODUCER.id, epoch: PRODUCER.epoch, is_commit: true };
            marker.build(Timestamp::EPOCH).into_iter().map(Vec::from).collect()
        },
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "transaction-partition",
        run: partition,
        seeds: || vec![format::encode(&after_writes(PartitionTransactions::default()))],
        seal: None,
        // `serde` reserves up to 1 MiB for a list.
        memory: MemoryLimit { base: 2 << 20, per_byte: 256 },
    },
];

/// Returns a transaction with this number.
pub(super) fn transaction(number: u64) -> Transaction {
    Transaction { id: TransactionalId::new("t").expect("an id"), producer: PRODUCER, number }
}

/// Aborts one transaction, and leaves another one open.
fn after_writes(mut state: PartitionTransactions) -> PartitionTransactions {
    state.apply(&Step::Begin(transaction(1)));
    state.add_batch(PRODUCER.id, Offset::new(3));
    state.add_marker(PRODUCER.id, txn::Verdict::Abort, Offset::new(5));
    state.apply(&Step::Begin(transaction(2)));
    state.add_batch(PRODUCER.id, Offset::new(6));
    state
}

fn partition(bytes: &[u8]) -> Verdict {
    if let Some(state) = format::decode(bytes) {
        let (mut state, end) = (after_writes(state), Offset::new(7));
        let is_aborted = state.aborted(&(Offset::ZERO..end)).contains(PRODUCER.id, end);
        std::hint::black_box(is_aborted);
        if state.advance(end) > end {
            return Verdict::Broken("the last stable offset is after the high watermark");
        }
    }
    round_trip(bytes, format::decode::<PartitionTransactions>, format::encode)
}
