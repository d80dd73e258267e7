//! Converts UTF-16 to UTF-8. Unlike the decoders for web pages, it fails instead of replacing damaged text.

use std::collections::VecDeque;
use std::io::{self, Read};

use super::Input;

pub(super) struct Utf16<'a> {
    input: Input<'a>,
    unit: fn([u8; 2]) -> u16,
    /// The start of a character whose rest has not arrived.
    begun: Vec<u8>,
    converted: VecDeque<u8>,
}

impl<'a> Utf16<'a> {
    pub(super) const fn new(input: Input<'a>, unit: fn([u8; 2]) -> u16) -> Self {
        Self { input, unit, begun: Vec::new(), converted: VecDeque::new() }
    }
}

impl Read for Utf16<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.converted.is_empty() {
            let more = self.input.fill_buf()?;
            let count = more.len();
            if count == 0 {
                return if self.begun.is_empty() {
                    Ok(0)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
            self.begun.extend_from_slice(more);
            self.input.consume(count);
            let mut units: Vec<_> =
                self.begun.as_chunks().0.iter().copied().map(self.unit).collect();
            // The first half of a pair waits for the second.
            units.pop_if(|last| (0xd800..0xdc00).contains(last));
            self.begun.drain(..2 * units.len());
            self.converted =
                String::from_utf16(&units).map_err(io::Error::other)?.into_bytes().into();
        }
        self.converted.read(buffer)
    }
}
