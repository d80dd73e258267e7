//! Finds the bit flips that no recovery can tell from a torn write.
//!
//! This reads a segment as `docs/internals/format/log.md` describes it, without the code under test.

const SECTOR_BYTES: usize = 512;
const HEADER_BYTES: usize = duramen_log::FRAME_OVERHEAD_BYTES;

/// The positions of fields in a frame.
const DURABLE_END: usize = 32;
const INDEX: usize = 72;
const PAYLOAD_LEN: usize = 104;

/// Whether the flip hits a frame that no later one declares durable, and of which a sector ends
/// in a zero, like one that was never written.
pub(super) fn looks_torn(segment: &[u8], position: usize, bit: u8) -> bool {
    let starts = (0..segment.len().saturating_sub(HEADER_BYTES - 1)).step_by(8);
    let frames: Vec<_> = starts.filter(|at| segment[*at..].starts_with(b"DFRM")).collect();
    let Some(&frame) = frames.iter().rfind(|at| **at <= position) else { return false };
    let index = number(&segment[frame + INDEX..][..8]);
    if frames.iter().any(|at| number(&segment[at + DURABLE_END..][..8]) > index) {
        return false;
    }
    let mut end = frame + HEADER_BYTES;
    if position >= end {
        end += number(&segment[frame + PAYLOAD_LEN..][..4]);
    }
    let end = end.min(segment.len());
    let mut last_bytes = (frame..end).filter(|at| (at + 1) % SECTOR_BYTES == 0 || at + 1 == end);
    last_bytes.any(|at| segment[at] == if at == position { 1 << bit } else { 0 })
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().rev().fold(0, |high, byte| high << 8 | usize::from(*byte))
}
