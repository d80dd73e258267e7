//! The table of all decoders.

use duramen_env::fuzz::Decoder;

use super::{auth, group, metadata, network, planted, queue, records, schemas, transaction};

/// Returns all decoders of the product, in the order of their layers.
#[must_use]
pub fn all() -> Vec<Decoder> {
    let lists = [
        records::DECODERS,
        auth::DECODERS,
        duramen_log::fuzz::DECODERS,
        metadata::DECODERS,
        group::DECODERS,
        queue::DECODERS,
        transaction::DECODERS,
        schemas::DECODERS,
        duramen_raft::fuzz::DECODERS,
        duramen_broker::fuzz::DECODERS,
        duramen_grpc::fuzz::DECODERS,
        duramen_kafka::fuzz::DECODERS,
        duramen_pubsub::fuzz::DECODERS,
        duramen_amqp::fuzz::DECODERS,
        duramen_servicebus::fuzz::DECODERS,
        duramen_client::fuzz::DECODERS,
        duramen_sqs::fuzz::DECODERS,
        duramen_azure::fuzz::DECODERS,
        network::DECODERS,
        duramen_command::fuzz::DECODERS,
        duramen_server::fuzz::DECODERS,
        duramen_cli::fuzz::DECODERS,
        duramen_copy::fuzz::DECODERS,
    ];
    lists.concat()
}

/// Returns the decoder with this name: one of [`all`] or a deliberately broken one.
#[must_use]
pub fn find(name: &str) -> Option<Decoder> {
    all().into_iter().chain(planted::DECODERS.iter().copied()).find(|one| one.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use duramen_env::fuzz::Verdict;

    use super::*;

    #[test]
    fn names_are_unique_and_every_seed_is_accepted() {
        let decoders = all();
        let names: BTreeSet<_> = decoders.iter().map(|decoder| decoder.name).collect();
        assert_eq!(names.len(), decoders.len());
        for decoder in decoders {
            let seeds = (decoder.seeds)();
            assert!(!seeds.is_empty(), "{}", decoder.name);
            for (place, seed) in seeds.iter().enumerate() {
                let verdict = (decoder.run)(seed);
                assert_eq!(verdict, Verdict::Accepted, "{} seed {place}", decoder.name);
            }
        }
    }
}
