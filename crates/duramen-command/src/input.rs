//! Reads users' files as UTF-8, however they were compressed or saved.

mod utf16;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

use self::utf16::Utf16;
use crate::limits::{INPUT_BYTES, TEXT_FILE_BYTES};

/// A file's content.
pub type Input<'a> = Box<dyn BufRead + 'a>;

#[derive(Clone, Copy)]
enum Wrapping {
    Gzip,
    Zstd,
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
    /// What the file is, and what to do.
    Foreign(&'static str),
}

const MARKS: [(&[u8], Wrapping); 13] = [
    (b"\x1f\x8b\x08", Wrapping::Gzip),
    (b"\x28\xb5\x2f\xfd", Wrapping::Zstd),
    (b"\xef\xbb\xbf", Wrapping::Utf8),
    (b"\xff\xfe\0\0", Wrapping::Foreign("UTF-32: save it as UTF-8")),
    (b"\0\0\xfe\xff", Wrapping::Foreign("UTF-32: save it as UTF-8")),
    (b"\xff\xfe", Wrapping::Utf16(u16::from_le_bytes)),
    (b"\xfe\xff", Wrapping::Utf16(u16::from_be_bytes)),
    (
        b"PK\x03\x04",
        Wrapping::Foreign("a ZIP archive or a spreadsheet: unpack it, or save it as CSV"),
    ),
    (b"\xd0\xcf\x11\xe0", Wrapping::Foreign("a spreadsheet or a document: save it as CSV")),
    (b"\xfd7zXZ", Wrapping::Foreign("compressed with xz: pipe it through xzcat")),
    (b"\x50\x2a\x4d\x18", Wrapping::Zstd),
    (b"\x04\x22\x4d\x18", Wrapping::Foreign("compressed with LZ4: pipe it through lz4cat")),
    (b"PAR1\x15", Wrapping::Foreign("a Parquet file: export it as JSON Lines")),
];

/// Reads ahead until `is_enough` holds, the input ends, or a limit is reached. Returns those bytes, and
/// the whole input.
pub fn peek<'a>(
    mut input: Input<'a>,
    is_enough: impl Fn(&[u8]) -> bool,
) -> io::Result<(Vec<u8>, Input<'a>)> {
    let mut start = Vec::new();
    while start.len() < INPUT_BYTES && !is_enough(&start) {
        let more = input.fill_buf()?;
        if more.is_empty() {
            // A terminal would need another Ctrl-D.
            input = Box::new(io::empty());
            break;
        }
        start.extend_from_slice(more);
        let count = more.len();
        input.consume(count);
    }
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

/// Returns a source unchanged.
pub fn raw<'a>(source: impl Read + 'a) -> Input<'a> {
    Box::new(BufReader::with_capacity(INPUT_BYTES, source))
}

/// Removes gzip or zstd and a byte-order mark, and converts UTF-16. It waits for no more input than it
/// needs to recognize these.
pub fn decode<'a>(source: impl Read + 'a) -> io::Result<Input<'a>> {
    let (mut input, mut is_unpacked) = (raw(source), false);
    loop {
        let is_decided = |start: &[u8]| {
            MARKS.iter().all(|(mark, _)| mark.len() <= start.len() || !mark.starts_with(start))
        };
        let (start, mut rest) = peek(input, is_decided)?;
        let Some((mark, wrapping)) = MARKS
            .into_iter()
            .find(|(mark, _)| start.starts_with(mark))
            .or_else(|| Some((&[], unmarked(&start)?)))
        else {
            return Ok(rest);
        };
        if matches!(wrapping, Wrapping::Utf8 | Wrapping::Utf16(_)) {
            rest.consume(mark.len());
        }
        input = match wrapping {
            Wrapping::Gzip | Wrapping::Zstd if is_unpacked => {
                return Err(io::Error::other("it is compressed twice: unpack it once"));
            }
            Wrapping::Gzip => raw(Named("gzip", MultiGzDecoder::new(rest))),
            Wrapping::Zstd => raw(Named("zstd", zstd::Decoder::with_buffer(rest)?)),
            Wrapping::Utf8 => return Ok(rest),
            Wrapping::Utf16(unit) => return Ok(raw(Named("UTF-16", Utf16::new(rest, unit)))),
            Wrapping::Foreign(what) => return Err(io::Error::other(format!("it is {what}"))),
        };
        is_unpacked = true;
    }
}

/// Recognizes what has no mark at its start.
fn unmarked(start: &[u8]) -> Option<Wrapping> {
    if start.get(257..262) == Some(b"ustar") && start[..257].contains(&0) {
        return Some(Wrapping::Foreign("a tar archive: unpack it"));
    }
    if start.starts_with(b"BZh") && start.get(4..10) == Some(b"1AY&SY") {
        return Some(Wrapping::Foreign("compressed with bzip2: pipe it through bzcat"));
    }
    let (pairs, _) = start.get(..8)?.as_chunks();
    let orders: [fn([u8; 2]) -> u16; 2] = [u16::from_le_bytes, u16::from_be_bytes];
    orders
        .into_iter()
        .find(|unit| pairs.iter().all(|it| matches!(unit(*it), 9..=13 | 32..=255)))
        .map(Wrapping::Utf16)
}

/// Names the format in the errors of its decoder.
struct Named<R>(&'static str, R);

impl<R: Read> Read for Named<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.read(buffer).map_err(|error| {
            io::Error::other(format!("its {} is damaged or incomplete: {error}", self.0))
        })
    }
}

/// Returns the whole decoded text of a source.
pub fn text(source: impl Read, bytes_max: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    if decode(source)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other(NOT_UTF8))
}

/// Like [`text`], for a file of settings or offsets.
pub fn file_text(path: &Path) -> io::Result<String> {
    text(File::open(path)?, TEXT_FILE_BYTES)
}

/// Why a text cannot be read.
pub const NOT_UTF8: &str =
    "the text is not UTF-8: save it as UTF-8, or convert it with iconv -f windows-1252";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte at a time, as a pipe may.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn marks_and_characters_may_be_split_between_reads() {
        let wide: Vec<_> = "\u{feff}a😀\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in
            [&wide[..], "\u{feff}a😀\n".as_bytes(), &zstd::encode_all(&wide[..], 1).unwrap()]
        {
            assert_eq!(text(Trickle(bytes), 6).unwrap(), "a😀\n");
        }
        for length in [5, 6] {
            assert!(text(&wide[..length], 9).unwrap_err().to_string().contains("UTF-16"));
        }
        assert_eq!(text(&wide[..], 5).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
