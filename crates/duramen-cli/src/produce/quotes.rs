//! Rejects misplaced quotes in CSV. The `csv` crate accepts them, and would join rows or drop the quotes.

use std::io::{self, BufRead as _, Read};

use duramen_command::input::Input;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Start,
    Padding,
    Plain,
    Quoted,
    AfterQuote,
}

/// Passes its input on, up to the first misplaced quote.
pub(super) struct CheckedQuotes<'a> {
    input: Input<'a>,
    separator: u8,
    place: Place,
}

impl<'a> CheckedQuotes<'a> {
    pub(super) const fn new(input: Input<'a>, separator: u8) -> Self {
        Self { input, separator, place: Place::Start }
    }
}

impl Place {
    fn next(self, byte: u8, separator: u8) -> Result<Self, &'static str> {
        Ok(match (self, byte) {
            (Self::Quoted, b'"') => Self::AfterQuote,
            (Self::Quoted, _) | (Self::Start | Self::AfterQuote, b'"') => Self::Quoted,
            _ if [separator, b'\r', b'\n'].contains(&byte) => Self::Start,
            (Self::AfterQuote, _) => {
                return Err(
                    "text follows a closing quote: put the whole value in quotes, and double those inside",
                );
            }
            (Self::Padding, b'"') => return Err("a space precedes an opening quote: remove it"),
            (Self::Start | Self::Padding, b' ') => Self::Padding,
            _ => Self::Plain,
        })
    }
}

impl Read for CheckedQuotes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.fill_buf()?;
        if bytes.is_empty() && self.place == Place::Quoted {
            return Err(io::Error::other("a quote is not closed"));
        }
        let mut count = 0;
        for (to, byte) in buffer.iter_mut().zip(bytes) {
            match self.place.next(*byte, self.separator) {
                Ok(place) => self.place = place,
                Err(problem) if count == 0 => return Err(io::Error::other(problem)),
                Err(_) => break,
            }
            *to = *byte;
            count += 1;
        }
        self.input.consume(count);
        Ok(count)
    }
}
