//! Fuzz targets for backups and the state of a replay.

use duramen_command::fuzz::verdict;
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};

use crate::archive::format::{EXAMPLE, Manifest, decode_security};
use crate::replay::fuzz_state;

/// The fuzz targets.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "replay-state",
        run: |bytes| match fuzz_state::reload(bytes) {
            None => Verdict::Refused,
            Some(true) => Verdict::Accepted,
            Some(false) => Verdict::Broken("a state changes when it is written and read"),
        },
        seeds: || vec![fuzz_state::seed()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "backup-manifest",
        run: |json| verdict(Manifest::decode(&Manifest::with_header(json)).is_ok()),
        seeds: || vec![EXAMPLE.into()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "backup-security",
        run: |file| verdict(decode_security(file).is_ok()),
        seeds: || vec![b"AQF1AAAAAA==\n".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];
