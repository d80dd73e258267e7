//! Decompresses zstd in builds without the C library. Checksums of frames are not verified: the
//! node has verified them, and the batch has a checksum of its own.

use std::io::Read;

use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::FrameDecoderError::ReadFrameHeaderError;
use ruzstd::decoding::errors::ReadFrameHeaderError::SkipFrame;

use super::{Failure, zstd_window_log};

/// Decompresses all frames of a payload. Besides the output, the decoder holds up to one window.
pub(super) fn decompress(mut payload: &[u8], limit: usize) -> Result<Vec<u8>, Failure> {
    let window = 1 << zstd_window_log(limit);
    let mut output = Vec::new();
    loop {
        match StreamingDecoder::new_with_max_window_size(&mut payload, window) {
            Ok(frame) => {
                let room = (limit - output.len()) as u64;
                frame.take(room.saturating_add(1)).read_to_end(&mut output)?;
            }
            Err(ReadFrameHeaderError(SkipFrame { length, .. })) => {
                payload = payload.get(length as usize..).ok_or(Failure::Malformed)?;
            }
            Err(_) => return Err(Failure::Malformed),
        }
        if output.len() > limit {
            return Err(Failure::Limit);
        }
        if payload.is_empty() {
            return Ok(output);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_frames_are_read_and_share_the_limit() {
        let frame = zstd::encode_all(&b"abc"[..], 3).unwrap();
        let skippable = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 7, 7];
        let payload = [&frame, &skippable[..], &frame].concat();
        assert!(matches!(decompress(&payload, 6), Ok(output) if output == b"abcabc"));
        assert!(matches!(decompress(&payload, 5), Err(Failure::Limit)));
        for end in [0, frame.len() - 1, frame.len() + 9, payload.len() - 1] {
            assert!(matches!(decompress(&payload[..end], 6), Err(Failure::Malformed)), "{end}");
        }
    }

    #[test]
    fn window_beyond_the_limit_is_rejected() {
        // A window of 16 MiB and one empty block.
        let frame = [0x28, 0xb5, 0x2f, 0xfd, 0, 14 << 3, 1, 0, 0];
        assert!(decompress(&frame, 16 << 20).is_ok());
        assert!(matches!(decompress(&frame, 1 << 20), Err(Failure::Malformed)));
    }

    proptest! {
        #[test]
        fn output_of_the_c_library_is_read(text: Vec<u8>, times in 1_usize..4000, level in -3..9) {
            let text = text.repeat(times);
            let frame = zstd::bulk::compress(&text, level).unwrap();
            prop_assert_eq!(decompress(&frame, text.len()).ok(), Some(text));
        }

        #[test]
        fn damaged_frame_results_in_a_value_or_an_error(
            text in prop::collection::vec(0_u8..4, 0..2000),
            place: prop::sample::Index,
            byte: u8,
        ) {
            let mut frame = zstd::bulk::compress(&text, 3).unwrap();
            *place.get_mut(&mut frame) = byte;
            if let Ok(output) = decompress(&frame, text.len()) {
                prop_assert!(output.len() <= text.len());
            }
        }
    }
}
