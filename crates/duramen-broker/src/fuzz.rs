//! Fuzzing of the node's identity file and of produced batches.

use std::path::Path;

use bytes::Bytes;
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_env::{SeededRandom, SimDisk};
use duramen_metadata::NodeReport;
use duramen_node::{Founder, Identity, Phase};
use duramen_proto::internal::ReportResponse;
use duramen_record::fuzz::seal_batches;
use duramen_types::{ClusterId, NodeId, Offset, Timestamp};

use crate::error::BrokerError;
use crate::log::produce;
use crate::recovery::Surveys;

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "node-identity",
        run: identity,
        seeds: identities,
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "recovery-plan",
        run: |bytes| round_trip(bytes, |bytes| Surveys::decode(bytes).ok(), Surveys::encode),
        seeds: || vec![Surveys::default().encode().into_bytes()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "produced-batches",
        run: produced,
        seeds: || batches().into_iter().collect(),
        seal: Some(seal_batches),
        // LZ4 blocks have up to 4 MiB, and three of them are in memory.
        memory: MemoryLimit { base: 16 << 20, per_byte: 64 },
    },
];

/// Reads the report of another node.
#[must_use]
pub fn read_report(response: &ReportResponse) -> NodeReport {
    duramen_node::reports::read(response)
}

fn identity(bytes: &[u8]) -> Verdict {
    let decode = |bytes: &[u8]| serde_json::from_slice::<Identity>(bytes).ok();
    if let Some(identity) = decode(bytes) {
        // The values that a starting node uses.
        if identity.cluster().is_some() && *identity.phase() == Phase::Empty {
            return Verdict::Broken("an empty node belongs to a cluster");
        }
    }
    round_trip(bytes, decode, |identity| serde_json::to_vec_pretty(identity).unwrap_or_default())
}

fn identities() -> Vec<Vec<u8>> {
    let disk = SimDisk::new(1);
    let random = SeededRandom::new(1);
    let opened = Identity::open(&disk, &random, Path::new("/node"), NodeId::new(1));
    let Ok(mut identity) = opened else { return Vec::new() };
    let cluster = ClusterId::from_bytes([5; 16]).to_string();
    let founder = Founder { node: 1, incarnation: 2, peer_address: "127.0.0.1:7651".into() };
    let founders = vec![founder.clone(), Founder { node: 2, ..founder }];
    let phases = [
        Phase::Empty,
        Phase::Forming {
            cluster: cluster.clone(),
            founders: founders.clone(),
            first: true,
            level: 1,
        },
        Phase::Joining { cluster: cluster.clone(), founders: founders.clone() },
        Phase::Member { cluster, founders },
    ];
    let mut seeds = Vec::new();
    for phase in phases {
        if identity.enter(&disk, Path::new("/node"), phase).is_ok() {
            seeds.push(serde_json::to_vec_pretty(&identity).unwrap_or_default());
        }
    }
    seeds
}

/// Validates batches like the node does, and reads them for clients without support for batches.
fn produced(bytes: &[u8]) -> Verdict {
    let bytes = Bytes::copy_from_slice(bytes);
    let Some(records) = produce::checked_records(&bytes) else {
        return Verdict::Refused;
    };
    let (from, below) = (Offset::ZERO, Offset::new(u64::MAX));
    match crate::log::record::plain_records(&[bytes], from, below) {
        Ok(plain)
            if plain.next_offset == below && plain.records.len() as u64 != u64::from(records) =>
        {
            Verdict::Broken("the number of records in a validated batch differs from its header")
        }
        // A record that exceeds the limits of a plain response can still be fetched as a batch.
        Ok(_) | Err(BrokerError::TooManyHeaders { .. }) => Verdict::Accepted,
        Err(_) => Verdict::Broken("a validated batch cannot be read"),
    }
}

fn batches() -> Option<Vec<u8>> {
    let record = duramen_record::PlainRecord {
        key: Some(Bytes::from_static(b"key")),
        value: Some(Bytes::from_static(b"a value, a value, a value")),
        headers: vec![("h".to_owned(), None)],
        ..duramen_record::PlainRecord::default()
    };
    let now = Timestamp::from_millis(1_700_000_000_000);
    let one = produce::build(&[record.clone(), record], None, now).ok()?;
    Some([&one[..], &one[..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_is_accepted() {
        for decoder in DECODERS {
            let seeds = (decoder.seeds)();
            assert!(!seeds.is_empty(), "{}", decoder.name);
            for seed in seeds {
                assert_eq!((decoder.run)(&seed), Verdict::Accepted, "{}", decoder.name);
            }
        }
    }
}
