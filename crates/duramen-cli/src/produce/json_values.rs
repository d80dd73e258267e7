//! Converts JSON arrays and indented objects to JSON Lines. It only finds where values end, and removes
//! their white space. The parser of the lines checks the rest.

use std::io::{self, Write};

use duramen_command::input::Input;

use super::wrapper::Wrapper;

#[derive(Default)]
struct Splitter {
    depth: u64,
    /// Whether the outermost value is an array, whose elements are the records.
    is_array: bool,
    is_quoted: bool,
    is_escaped: bool,
    /// The last byte outside of a string that was no white space, and whether some followed it.
    last: u8,
    has_gap: bool,
    line_feeds: u64,
    wrapper: Wrapper,
}

impl Splitter {
    fn push(&mut self, byte: u8, lines: &mut Vec<u8>) -> Result<(), &'static str> {
        if self.is_quoted {
            if byte == b'\n' {
                return Err("a string lacks its closing quote");
            }
            self.is_quoted = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            self.wrapper.push_quoted(byte);
            lines.push(byte);
            return Ok(());
        }
        if byte.is_ascii_whitespace() {
            self.has_gap = true;
            self.line_feeds += u64::from(byte == b'\n');
            return Ok(());
        }
        // Without this, two numbers would become one.
        if std::mem::take(&mut self.has_gap)
            && !b"[]{},:".iter().any(|it| [byte, self.last].contains(it))
        {
            return Err("a comma or a colon is missing");
        }
        self.wrapper.push(self.depth, self.last, byte);
        self.last = byte;
        self.is_quoted = byte == b'"';
        if self.depth == 0 {
            self.is_array = byte == b'[';
        }
        match (self.depth, self.is_array, byte) {
            (0, _, b'[') => {}
            (0, _, b'{') => lines.push(byte),
            (0, ..) => return Err("expected a JSON array or object"),
            (1, true, b',' | b']') => lines.push(b'\n'),
            (1, true, b'}') | (1, false, b']') => return Err("the brackets do not match"),
            (1, false, b'}') => lines.extend(b"}\n"),
            _ => lines.push(byte),
        }
        match byte {
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' => self.depth -= 1,
            _ => {}
        }
        Ok(())
    }
}

/// `expects_array` says that the user has called the input an array.
pub(super) fn to_lines(
    mut input: Input<'_>,
    expects_array: bool,
    mut output: impl Write,
) -> io::Result<()> {
    let mut splitter = Splitter { wrapper: Wrapper::new(expects_array), ..Splitter::default() };
    loop {
        let piece = input.fill_buf()?;
        let count = piece.len();
        let mut lines = Vec::with_capacity(count);
        let split = match count {
            0 if splitter.depth == 0 => {
                splitter.wrapper.finish();
                return Ok(());
            }
            0 => Err("the input ends within a value"),
            _ => piece.iter().try_for_each(|byte| splitter.push(*byte, &mut lines)),
        };
        output.write_all(&lines)?;
        split.map_err(|problem| {
            io::Error::other(format!("line {}: not JSON: {problem}", splitter.line_feeds + 1))
        })?;
        input.consume(count);
    }
}
