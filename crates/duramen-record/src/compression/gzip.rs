//! Decompresses gzip. Produced and stored payloads share this decoder, so that all that is accepted
//! can be read.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use flate2::{Decompress, FlushDecompress, Status};

use super::PIECE_BYTES;

/// Binary logarithm of the largest window.
const WINDOW_LOG: u8 = 15;

pub(super) fn new_state() -> Decompress {
    Decompress::new_gzip(WINDOW_LOG)
}

/// Reads a payload with one or more members.
pub(super) fn reader<'a>(state: &'a mut Decompress, payload: &'a [u8]) -> impl BufRead {
    state.reset(true);
    BufReader::with_capacity(PIECE_BYTES, Members { state, payload, is_member_done: false })
}

/// The members of a gzip payload.
struct Members<'a> {
    state: &'a mut Decompress,
    payload: &'a [u8],
    is_member_done: bool,
}

impl Read for Members<'_> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.is_member_done {
                if self.payload.is_empty() {
                    return Ok(0);
                }
                self.state.reset(true);
                self.is_member_done = false;
            }
            let (read, written) = (self.state.total_in(), self.state.total_out());
            let status = self.state.decompress(self.payload, output, FlushDecompress::None)?;
            let read = usize::try_from(self.state.total_in() - read).map_err(io::Error::other)?;
            let written = self.state.total_out() - written;
            self.payload = self.payload.get(read..).unwrap_or_default();
            self.is_member_done = status == Status::StreamEnd;
            if written > 0 {
                return usize::try_from(written).map_err(io::Error::other);
            }
            if read == 0 && !self.is_member_done {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
