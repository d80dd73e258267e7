//! Fuzz targets for profiles, times and templates.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};
use duramen_report::time::{Reading, TimeSpec, show};

use crate::profiles::Profiles;
use crate::render::Template;

/// The fuzz targets.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "profiles",
        run: |bytes| text(bytes, |text| Profiles::parse(text).is_ok()),
        seeds: || vec![b"current = 'a'\n[profiles.a]\nservers = ['a:1']\ntls = true".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "time",
        run: |bytes| text(bytes, |text| TimeSpec::parse(text).is_ok()),
        seeds: || TIMES.iter().map(|time| time.as_bytes().to_vec()).collect(),
        seal: None,
        memory: MemoryLimit::FIELDS,
    },
    Decoder {
        name: "shown-time",
        run: shown_time,
        seeds: || vec![1_517_363_399_650_i64.to_le_bytes().to_vec()],
        seal: None,
        memory: MemoryLimit::FIELDS,
    },
    Decoder {
        name: "user-file",
        run: |bytes| verdict(crate::input::text(bytes, 4_096).is_ok()),
        seeds: || vec![b"\xff\xfea\0\x3d\xd8\0\xde".to_vec(), b"\xef\xbb\xbfa".to_vec()],
        seal: None,
        // Three layers with their buffers and what they have peeked at, and the window of gzip.
        memory: MemoryLimit { base: 8 * crate::limits::INPUT_BYTES, per_byte: 16 },
    },
    Decoder {
        name: "size",
        run: |bytes| text(bytes, |text| duramen_types::parse_size(text).is_ok()),
        seeds: || vec![b"1.5 GiB".to_vec()],
        seal: None,
        memory: MemoryLimit::FIELDS,
    },
    Decoder {
        name: "template",
        run: |bytes| text(bytes, |text| Template::parse(text, "null").is_ok()),
        seeds: || vec![br"{topic}-{partition}@{offset} {{{header:a}}}\t\n".to_vec()],
        seal: None,
        memory: MemoryLimit { base: 64 << 10, per_byte: 64 },
    },
];

const TIMES: [&str; 5] =
    ["2018-02-01T12:00:00Z", "2018-02-01", "1517363399650", "2h 30m ago", "2018-02-01T12:00:00"];

/// Returns the verdict of a decoder that only accepts or refuses.
pub fn verdict(accepted: bool) -> Verdict {
    if accepted { Verdict::Accepted } else { Verdict::Refused }
}

/// Runs a decoder of text.
pub fn text(bytes: &[u8], read: fn(&str) -> bool) -> Verdict {
    str::from_utf8(bytes).map_or(Verdict::Refused, |text| verdict(read(text)))
}

/// Checks that every formatted timestamp is parsed as the same timestamp.
fn shown_time(bytes: &[u8]) -> Verdict {
    let Some(bytes) = bytes.first_chunk() else { return Verdict::Refused };
    let time = duramen_client::Timestamp::from_millis(i64::from_le_bytes(*bytes));
    if show(time).parse() == Ok(time.as_millis())
        || Reading::parse(&show(time)).is_ok_and(|it| it.at == time)
    {
        Verdict::Accepted
    } else {
        Verdict::Broken("a formatted time is parsed as a different one")
    }
}
