//! LZ4 in its frame format. A payload contains exactly one frame.

use std::io::{self, BufRead, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::Failure;

/// The first bytes of a frame. Skippable and legacy frames are not supported.
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// This flag is set if a checksum of the content follows the end mark.
const CONTENT_CHECKSUM: u8 = 1 << 2;

/// An empty block, which ends a frame.
const END_MARK: [u8; 4] = [0; 4];

/// Appends one frame of independent 64 KiB blocks. Java clients use the same format, and all
/// clients can read it.
pub(super) fn compress(payload: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(info, output);
    encoder.write_all(payload)?;
    encoder.finish().map(drop).map_err(io::Error::from)
}

/// Whether a payload starts like a frame.
fn is_frame(payload: &[u8]) -> bool {
    payload.starts_with(&MAGIC)
}

/// Returns whether a payload starts and ends like a frame.
pub(super) fn is_whole_frame(payload: &[u8]) -> bool {
    let Some(flags) = payload.get(MAGIC.len()) else { return false };
    let checksum = if flags & CONTENT_CHECKSUM == 0 { 0 } else { 4 };
    let end = payload.len().checked_sub(checksum).and_then(|end| payload.get(..end));
    is_frame(payload) && end.is_some_and(|end| end.ends_with(&END_MARK))
}

/// Returns the size of a frame's blocks if they are larger than the usual 64 KiB, else 0. The
/// decoder clears memory for a whole block, however little the frame contains.
pub(crate) fn large_block_bytes(payload: &[u8]) -> usize {
    match payload.get(MAGIC.len() + 1).map(|descriptor| (descriptor >> 4) & 7) {
        Some(5) => 256 << 10,
        Some(6) => 1 << 20,
        Some(7) => 4 << 20,
        _ => 0,
    }
}

/// Decompresses one frame. Besides the output, the decoder needs buffers for a few blocks of up to
/// 4 MiB each. The end mark may be missing, because earlier versions have stored such frames.
pub(super) fn decompress(payload: &[u8], limit: usize) -> Result<Vec<u8>, Failure> {
    if !is_frame(payload) {
        return Err(Failure::Malformed);
    }
    let mut decoder = FrameDecoder::new(payload);
    let mut output = Vec::new();
    loop {
        let block = decoder.fill_buf()?;
        let bytes = block.len();
        if bytes == 0 {
            break;
        }
        if bytes > limit - output.len() {
            return Err(Failure::Limit);
        }
        output.extend_from_slice(block);
        decoder.consume(bytes);
        // Stop before the decoder rejects a missing end mark.
        if decoder.get_ref().len() < END_MARK.len() {
            return Ok(output);
        }
    }
    if decoder.get_ref().is_empty() { Ok(output) } else { Err(Failure::Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_blocks_are_counted_whatever_they_contain() {
        let sizes = [
            (BlockSize::Max64KB, 0),
            (BlockSize::Max256KB, 256 << 10),
            (BlockSize::Max1MB, 1 << 20),
            (BlockSize::Max4MB, 4 << 20),
        ];
        for (size, bytes) in sizes {
            let info = FrameInfo::new().block_size(size);
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(b"heartwood").unwrap();
            let frame = encoder.finish().unwrap();
            assert!(is_whole_frame(&frame));
            assert_eq!(large_block_bytes(&frame), bytes);
        }
    }
}
