//! LZ4 in its frame format. A produced payload is exactly one frame, without empty blocks.

use std::io::{self, BufRead, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::Failure;

/// The first bytes of a frame. Skippable and legacy frames are not supported.
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// The size of a block's header, and of the mark that ends a frame.
const BLOCK_HEAD_BYTES: usize = 4;

/// An uncompressed block without content, which the decoder rejects.
const EMPTY_BLOCK: [u8; 4] = [0, 0, 0, 0x80];

/// The checksum that may follow such a block. No block can start with these bytes.
const EMPTY_CHECKSUM: [u8; 4] = [0x05, 0x5d, 0xcc, 0x02];

/// The most empty blocks and further frames in a payload that is read. The decoder clears up to
/// 8 MiB for each frame.
pub(crate) const GAPS_MAX: usize = 16;

/// Appends one frame of independent 64 KiB blocks. Java clients use the same format, and all
/// clients can read it.
pub(super) fn compress(payload: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(info, output);
    encoder.write_all(payload)?;
    encoder.finish().map(drop).map_err(io::Error::from)
}

/// Whether a payload starts like a frame.
pub(super) fn is_frame(payload: &[u8]) -> bool {
    payload.starts_with(&MAGIC)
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

/// Decompresses a payload. Besides the output, the decoder needs buffers for a few blocks of up to
/// 4 MiB each. Earlier versions have stored payloads with empty blocks, with several frames, and
/// without an end mark, so these are read too.
pub(super) fn decompress(payload: &[u8], limit: usize) -> Result<Vec<u8>, Failure> {
    if !is_frame(payload) {
        return Err(Failure::Malformed);
    }
    let mut decoder = FrameDecoder::new(payload);
    let mut output = Vec::new();
    let mut gaps = 0;
    while !decoder.get_ref().is_empty() {
        if gaps > GAPS_MAX {
            return Err(Failure::Malformed);
        }
        let block = decoder.fill_buf()?;
        let bytes = block.len();
        if bytes == 0 {
            gaps += 1;
            continue;
        }
        if bytes > limit - output.len() {
            return Err(Failure::Limit);
        }
        output.extend_from_slice(block);
        decoder.consume(bytes);
        skip_empty_block(decoder.get_mut());
        // Stop before the decoder rejects a missing end mark.
        if decoder.get_ref().len() < BLOCK_HEAD_BYTES {
            break;
        }
    }
    Ok(output)
}

fn skip_empty_block(input: &mut &[u8]) {
    if let Some(rest) = input.strip_prefix(&EMPTY_BLOCK) {
        *input = rest.strip_prefix(&EMPTY_CHECKSUM).unwrap_or(rest);
    }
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
            assert!(is_frame(&frame));
            assert_eq!(large_block_bytes(&frame), bytes);
        }
    }
}
