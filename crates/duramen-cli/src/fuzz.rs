//! Fuzz targets for the lines that `produce` reads.

use bytes::Bytes;
use duramen_command::fuzz::verdict;
use duramen_env::fuzz::{Decoder, MemoryLimit};

use crate::produce::fuzz_line;

/// The fuzz targets.
pub const DECODERS: &[Decoder] = &[Decoder {
    name: "produce-line",
    run: |bytes| verdict(fuzz_line(&Bytes::copy_from_slice(bytes))),
    seeds: || LINES.iter().map(|line| line.as_bytes().to_vec()).collect(),
    seal: None,
    memory: MemoryLimit::MESSAGES,
}];

const LINES: [&str; 3] = [
    r#"{"partition":1,"timestamp":5,"key":"k","headers":[["a","/w==","base64"]],"value":null}"#,
    r#"{"id":"uw61","time":1517363399650,"in":{"k":"deep"}}"#,
    r#" {"id":7,"time":"2018-01-31T01:49:59.650Z","in":{"k":null}} "#,
];
