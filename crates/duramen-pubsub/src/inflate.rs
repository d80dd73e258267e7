//! Decompresses requests in limited memory.

use std::io::Read;

use duramen_broker::BrokerError;
use duramen_net::Charge;
use flate2::read::{GzDecoder, ZlibDecoder};

use crate::error::CallError;

/// The values of `grpc-encoding` that are accepted.
pub(crate) const ENCODINGS: &str = "identity,gzip,deflate";

const STEP_BYTES: u64 = 64 << 10;

pub(crate) fn inflate(
    encoding: &[u8],
    packed: &[u8],
    bytes_max: usize,
    mut charge: Charge,
) -> Result<Vec<u8>, CallError> {
    let mut reader: Box<dyn Read> = match encoding {
        b"gzip" => Box::new(GzDecoder::new(packed)),
        b"deflate" => Box::new(ZlibDecoder::new(packed)),
        _ => return Err(CallError::unsupported("compression other than gzip and deflate")),
    };
    let mut plain = Vec::new();
    let damaged = |error| CallError::invalid("compressed request", error);
    while reader.by_ref().take(STEP_BYTES).read_to_end(&mut plain).map_err(damaged)? > 0 {
        if plain.len() > bytes_max {
            return Err(CallError::invalid(
                "request",
                format_args!("has more than {bytes_max} bytes"),
            ));
        }
        if !charge.cover(packed.len() + plain.len()) {
            return Err(BrokerError::Overloaded.into());
        }
    }
    Ok(plain)
}
