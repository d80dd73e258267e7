//! The codecs for batch payloads. The size of decompressed data is always limited.

#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "helpers of disabled features"))]

#[cfg(feature = "server")]
mod decoders;
#[cfg(feature = "gzip")]
mod gzip;
#[cfg(feature = "lz4")]
pub(crate) mod lz4;
#[cfg(feature = "snappy")]
mod snappy;
#[cfg(any(test, all(feature = "zstd-read", not(feature = "zstd"))))]
mod zstd_read;

// With both features, the C library reads, and cargo would warn of an unused dependency.
#[cfg(all(feature = "zstd-read", feature = "zstd"))]
use ruzstd as _;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, Write};
use std::str::FromStr;

use thiserror::Error;

use crate::BatchError;

#[cfg(feature = "server")]
pub use decoders::Decoders;

/// The compression of a payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// RFC 1952.
    Gzip,
    /// Snappy. Written as the block stream of Java clients; raw blocks can be read as well.
    Snappy,
    /// The LZ4 frame format.
    Lz4,
    /// RFC 8878.
    Zstd,
}

impl Compression {
    /// All codecs.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The codec's number in the attributes of a batch.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// Returns the codec with this number.
    ///
    /// # Errors
    /// [`BatchError::UnsupportedCompression`] for an unknown number.
    pub const fn from_code(code: u8) -> Result<Self, BatchError> {
        match code {
            0 => Ok(Self::None),
            1 => Ok(Self::Gzip),
            2 => Ok(Self::Snappy),
            3 => Ok(Self::Lz4),
            4 => Ok(Self::Zstd),
            codec => Err(BatchError::UnsupportedCompression { codec }),
        }
    }

    /// Returns whether this build can compress with the codec, which needs the feature of its name.
    #[must_use]
    pub const fn is_writable(self) -> bool {
        match self {
            Self::None => true,
            Self::Gzip => cfg!(feature = "gzip"),
            Self::Snappy => cfg!(feature = "snappy"),
            Self::Lz4 => cfg!(feature = "lz4"),
            Self::Zstd => cfg!(feature = "zstd"),
        }
    }

    /// The name in configurations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The name of a codec is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("compression is one of none, gzip, snappy, lz4, zstd")]
pub struct UnknownCompression;

impl FromStr for Compression {
    type Err = UnknownCompression;

    fn from_str(name: &str) -> Result<Self, UnknownCompression> {
        Self::ALL.into_iter().find(|codec| codec.name() == name).ok_or(UnknownCompression)
    }
}

/// Appends the compressed form of `payload` to `output`.
pub(crate) fn compress(
    compression: Compression,
    payload: &[u8],
    output: &mut Vec<u8>,
) -> io::Result<()> {
    match compression {
        Compression::None => output.write_all(payload),
        #[cfg(feature = "gzip")]
        Compression::Gzip => {
            let level = flate2::Compression::default();
            let mut encoder = flate2::write::GzEncoder::new(output, level);
            encoder.write_all(payload)?;
            encoder.finish().map(drop)
        }
        #[cfg(feature = "snappy")]
        Compression::Snappy => snappy::compress(payload, output),
        #[cfg(feature = "lz4")]
        Compression::Lz4 => lz4::compress(payload, output),
        #[cfg(feature = "zstd")]
        Compression::Zstd => {
            let mut encoder = zstd::stream::write::Encoder::new(output, ZSTD_LEVEL)?;
            encoder.set_pledged_src_size(Some(payload.len() as u64))?;
            encoder.write_all(payload)?;
            encoder.finish().map(drop)
        }
        #[allow(unreachable_patterns, reason = "reachable if a codec is disabled")]
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Decompresses a payload into at most `limit` bytes. The memory grows with the actual output, not
/// with the size in a header.
pub(crate) fn decompress(
    compression: Compression,
    payload: &[u8],
    limit: usize,
) -> Result<Cow<'_, [u8]>, BatchError> {
    let output = match compression {
        Compression::None if payload.len() > limit => Err(Failure::Limit),
        Compression::None => return Ok(Cow::Borrowed(payload)),
        #[cfg(feature = "gzip")]
        Compression::Gzip => read_capped(gzip::reader(&mut gzip::new_state(), payload), limit),
        #[cfg(feature = "snappy")]
        Compression::Snappy => snappy::decompress(payload, limit),
        #[cfg(feature = "lz4")]
        Compression::Lz4 => lz4::decompress(payload, limit),
        #[cfg(feature = "zstd")]
        Compression::Zstd => zstd_decoder(payload, limit)
            .map_err(Failure::from)
            .and_then(|decoder| read_capped(decoder, limit)),
        #[cfg(all(feature = "zstd-read", not(feature = "zstd")))]
        Compression::Zstd => zstd_read::decompress(payload, limit),
        #[allow(unreachable_patterns, reason = "reachable if a codec is disabled")]
        _ => return Err(BatchError::CodecDisabled { compression }),
    };
    output.map(Cow::Owned).map_err(|failure| match failure {
        Failure::Limit => BatchError::TooLargeDecompressed { limit },
        Failure::Malformed => BatchError::Decompress { compression },
    })
}

/// Size of a decompressed piece: large enough that the overhead of a piece does not matter, small
/// enough for a processor's cache. What zstd accepts depends on it, so stored payloads are read in
/// the pieces in which they were checked.
const PIECE_BYTES: usize = 32 << 10;

/// The compression level for zstd, which is its default.
const ZSTD_LEVEL: i32 = 3;

/// The largest window of ordinary zstd levels (level 19): 8 MiB.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;
/// The largest window that the decoder accepts: 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Returns the binary logarithm of the largest accepted window for an output of `limit` bytes.
fn zstd_window_log(limit: usize) -> u32 {
    (usize::BITS - limit.leading_zeros()).clamp(ZSTD_WINDOW_LOG_MIN, ZSTD_WINDOW_LOG_MAX)
}

/// Creates a decoder that accepts no larger window than the output may have.
#[cfg(feature = "zstd")]
fn zstd_decoder(payload: &[u8], limit: usize) -> io::Result<impl BufRead> {
    let mut decoder = zstd::stream::read::Decoder::with_buffer(payload)?;
    decoder.window_log_max(zstd_window_log(limit))?;
    Ok(io::BufReader::with_capacity(PIECE_BYTES, decoder))
}

/// Why a payload was not decompressed.
enum Failure {
    Limit,
    Malformed,
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        Self::Malformed
    }
}

/// Reads to the end. Fails if there are more than `limit` bytes.
fn read_capped(mut reader: impl BufRead, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut output = Vec::new();
    loop {
        let piece = reader.fill_buf()?;
        let bytes = piece.len();
        if bytes == 0 {
            return Ok(output);
        }
        if bytes > limit - output.len() {
            return Err(Failure::Limit);
        }
        output.extend_from_slice(piece);
        reader.consume(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_codec() -> impl Strategy<Value = Compression> {
        prop::sample::select(Compression::ALL.to_vec())
    }

    #[test]
    fn decompression_bomb_is_an_error_and_not_an_allocation() {
        let zeros = vec![0; 8 << 20];
        for codec in Compression::ALL {
            let mut bomb = Vec::new();
            compress(codec, &zeros, &mut bomb).unwrap();
            assert_eq!(
                decompress(codec, &bomb, 64 << 10),
                Err(BatchError::TooLargeDecompressed { limit: 64 << 10 }),
                "{codec}"
            );
            assert_eq!(decompress(codec, &bomb, zeros.len()).unwrap(), zeros, "{codec}");
        }
    }

    #[test]
    fn names_and_codes_are_reversible() {
        for codec in Compression::ALL {
            assert_eq!(codec.name().parse(), Ok(codec));
            assert_eq!(Compression::from_code(codec.code()), Ok(codec));
        }
        assert_eq!("brotli".parse::<Compression>(), Err(UnknownCompression));
        for codec in 5..8 {
            let error = BatchError::UnsupportedCompression { codec };
            assert_eq!(Compression::from_code(codec), Err(error));
        }
    }

    proptest! {
        #[test]
        fn codecs_are_reversible(codec in any_codec(), payload: Vec<u8>, times in 1_usize..2000) {
            let payload = payload.repeat(times);
            let mut compressed = Vec::new();
            compress(codec, &payload, &mut compressed).unwrap();
            prop_assert_eq!(decompress(codec, &compressed, payload.len()).unwrap(), payload);
        }

        #[test]
        fn any_bytes_result_in_a_value_or_an_error(codec in any_codec(), bytes: Vec<u8>) {
            if let Ok(output) = decompress(codec, &bytes, 1 << 16) {
                prop_assert!(output.len() <= 1 << 16);
            }
        }

        #[test]
        fn damaged_bytes_result_in_a_value_or_an_error(
            codec in any_codec(),
            payload in prop::collection::vec(0_u8..4, 0..2000),
            hits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut compressed = Vec::new();
            compress(codec, &payload, &mut compressed).unwrap();
            for (place, byte) in hits {
                if !compressed.is_empty() {
                    let place = place.index(compressed.len());
                    compressed[place] = byte;
                }
            }
            if let Ok(output) = decompress(codec, &compressed, 1 << 16) {
                prop_assert!(output.len() <= 1 << 16);
            }
        }
    }
}
