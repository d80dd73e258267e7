//! Decompresses payloads piece by piece. The decoders keep their memory for the next payload.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use flate2::Decompress;
use lz4_flex::frame::FrameDecoder;
use zstd::stream::read::Decoder as ZstdDecoder;
use zstd::zstd_safe::{DCtx, find_frame_compressed_size};

use super::{Failure, PIECE_BYTES, ZSTD_WINDOW_LOG_MAX, gzip, lz4, snappy};

/// Decoder state for payloads that are checked but not kept. Use the same value for many batches,
/// so that they share the decoders. It keeps memory for the largest Snappy block and for zstd's
/// window: up to 128 MiB of address space, of which only the size of the largest payload is used.
#[derive(Default)]
pub struct Decoders {
    gzip: Option<Decompress>,
    zstd: Option<DCtx<'static>>,
    snappy: Vec<u8>,
}

impl fmt::Debug for Decoders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoders").finish_non_exhaustive()
    }
}

impl Decoders {
    /// Reads a gzip payload with one or more members.
    pub(crate) fn gzip<'a>(&'a mut self, payload: &'a [u8]) -> impl BufRead {
        gzip::reader(self.gzip.get_or_insert_with(gzip::new_state), payload)
    }

    /// Reads a zstd payload.
    pub(crate) fn zstd<'a>(&'a mut self, payload: &'a [u8]) -> io::Result<impl BufRead> {
        if has_large_window(payload) {
            return Err(ErrorKind::InvalidData.into());
        }
        let state = match &mut self.zstd {
            Some(state) => state,
            none => none.insert(DCtx::try_create().ok_or(ErrorKind::OutOfMemory)?),
        };
        let mut decoder = ZstdDecoder::with_context(payload, state);
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Ok(BufReader::with_capacity(PIECE_BYTES, decoder))
    }

    /// Reads a Snappy payload in either format.
    pub(crate) fn snappy<'a>(&'a mut self, payload: &'a [u8], limit: usize) -> impl BufRead {
        self.snappy.clear();
        Snappy { blocks: snappy::Blocks::new(payload), block: &mut self.snappy, read: 0, limit }
    }

    /// Reads an LZ4 payload, or returns `None` if it does not start like a frame. The caller must
    /// check that the frame ends, and that nothing follows it.
    pub(crate) fn lz4(payload: &[u8]) -> Option<FrameDecoder<&[u8]>> {
        lz4::is_frame(payload).then(|| FrameDecoder::new(payload))
    }
}

/// Whether a zstd frame states a window above the limit. The library ignores the limit for a frame
/// that fits into one piece, but the decoders of clients do not.
fn has_large_window(mut payload: &[u8]) -> bool {
    const SINGLE_SEGMENT: u8 = 1 << 5;
    while let Ok(frame_bytes) = find_frame_compressed_size(payload) {
        if let [0x28, 0xb5, 0x2f, 0xfd, flags, window, ..] = *payload
            && flags & SINGLE_SEGMENT == 0
            && u32::from(window) > (ZSTD_WINDOW_LOG_MAX - 10) << 3
        {
            return true;
        }
        payload = payload.get(frame_bytes..).unwrap_or_default();
    }
    false
}

/// The blocks of a Snappy payload, one at a time.
struct Snappy<'a> {
    blocks: snappy::Blocks<'a>,
    block: &'a mut Vec<u8>,
    /// Number of bytes of the block that have been read.
    read: usize,
    limit: usize,
}

impl Read for Snappy<'_> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let mut piece = self.fill_buf()?;
        let bytes = piece.read(output)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

impl BufRead for Snappy<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.read == self.block.len() {
            let Some(block) = self.blocks.next() else { break };
            self.block.clear();
            self.read = 0;
            let appended =
                block.and_then(|block| snappy::append_block(block, self.limit, self.block));
            appended.map_err(|failure| match failure {
                Failure::Limit => io::Error::from(ErrorKind::FileTooLarge),
                Failure::Malformed => io::Error::from(ErrorKind::InvalidData),
            })?;
        }
        Ok(self.block.get(self.read..).unwrap_or_default())
    }

    fn consume(&mut self, bytes: usize) {
        self.read += bytes;
    }
}
