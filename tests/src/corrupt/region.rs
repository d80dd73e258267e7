//! The regions of a node's files, with the purpose of each byte.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::Damage;

/// Why damage to a region may remain undetected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The bytes have no meaning.
    Unused,
    /// A second copy is used instead.
    SecondCopy,
    /// The data can be recomputed or is optional.
    Derived,
    /// The replacement contains the same history.
    SameHistory,
    /// The data is below the log start.
    Trimmed,
    /// The data was never synced, so it was never acknowledged.
    Unsynced,
}

impl Why {
    /// Returns the name for tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::SecondCopy => "second copy",
            Self::Derived => "derived",
            Self::SameHistory => "same history",
            Self::Trimmed => "trimmed",
            Self::Unsynced => "unsynced",
        }
    }
}

/// A range of bytes with the same purpose.
#[derive(Clone, Debug)]
pub struct Region {
    /// The file.
    pub path: PathBuf,
    /// The kind of file.
    pub kind: &'static str,
    /// The purpose of the bytes.
    pub class: &'static str,
    /// Their position in the file.
    pub range: Range<u64>,
    /// Why damage to them may remain undetected.
    harmless: Option<Why>,
}

impl Region {
    /// Returns the kind and the class, for tables.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.kind, self.class)
    }

    pub(super) fn allow_second_copy(&mut self) {
        self.harmless.get_or_insert(Why::SecondCopy);
    }

    /// Returns why this damage may remain undetected here, or `None` if it must be detected.
    #[must_use]
    pub fn why(&self, damage: Damage) -> Option<Why> {
        match damage {
            // The whole file is replaced, so the region does not matter.
            Damage::SwapReplica if self.kind.starts_with("segment") => Some(Why::SameHistory),
            // Until the log is trimmed to the snapshot, its content can be recovered from the log.
            Damage::Remove if self.kind == "snapshot" => Some(Why::Derived),
            // Data after the last frame or record is ignored, and a copy is not a valid frame
            // there.
            Damage::DuplicateTail if self.kind != "index" => Some(Why::Unused),
            // The damage may affect only zeros after the written data.
            Damage::Truncate | Damage::ZeroSector | Damage::StaleSector
                if matches!(self.class, "room" | "padding") =>
            {
                Some(Why::Unused)
            }
            // The previous content of the sector may lack only data that was never synced.
            Damage::StaleSector if matches!(self.class, "last-record" | "last-crc") => {
                Some(Why::Unsynced)
            }
            _ => self.harmless,
        }
    }
}

/// Collects the regions of one file.
struct Regions<'a> {
    path: &'a Path,
    kind: &'static str,
    len: u64,
    all: Vec<Region>,
}

impl Regions<'_> {
    fn add(&mut self, class: &'static str, range: Range<u64>, harmless: Option<Why>) {
        let range = range.start.min(self.len)..range.end.min(self.len);
        if !range.is_empty() {
            let (path, kind) = (self.path.to_owned(), self.kind);
            self.all.push(Region { path, kind, class, range, harmless });
        }
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The position of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) position: u64,
    pub(super) payload_bytes: u64,
    /// Whether the frame is below the log start.
    pub(super) is_trimmed: bool,
}

impl Place {
    /// Whether `copies` contains the header and the payload that this frame has in its segment.
    pub(super) fn is_copied(&self, segment: &[u8], copies: &[u8]) -> bool {
        let range = self.position + 48..self.position + 120 + self.payload_bytes;
        let frame = slice(segment, &range);
        copies.windows(frame.len()).any(|it| it == frame)
    }
}

fn slice<'a>(bytes: &'a [u8], range: &Range<u64>) -> &'a [u8] {
    let index = |position| usize::try_from(position).expect("the file is in memory");
    &bytes[index(range.start)..index(range.end)]
}

/// Returns the regions of a file. `frames` are the frames of a segment, and `is_last` tells whether
/// it is the log's last segment.
pub(super) fn of_file(path: &Path, bytes: &[u8], frames: &[Place], is_last: bool) -> Vec<Region> {
    let name = name_of(path);
    let kind = match name {
        "meta" | "log-start" | "hardstate" | "compacted" | "snapshot" => name_kind(name),
        "identity.json" => "identity",
        "journal-hint" => "journal-hint",
        _ if name.starts_with("checkpoint-") => "checkpoint",
        _ if name.ends_with(".index") => "index",
        _ if name.ends_with(".log") && is_last => "segment-active",
        _ if name.ends_with(".log") => "segment-sealed",
        _ => return Vec::new(),
    };
    let len = bytes.len() as u64;
    let mut regions = Regions { path, kind, len, all: Vec::new() };
    match kind {
        "meta" => meta(&mut regions),
        "log-start" => log_start(&mut regions),
        "hardstate" => votes(&mut regions, bytes),
        "index" => index(&mut regions, bytes),
        "journal-hint" => regions.add("hint", 0..len, Some(Why::Derived)),
        "identity" => regions.add("text", 0..len, Some(Why::Unused)),
        "snapshot" | "checkpoint" | "compacted" => {
            let harmless = (kind != "snapshot").then_some(Why::Derived);
            regions.add("head", 0..36, harmless);
            regions.add("payload", 36..len, harmless);
        }
        _ => segment(&mut regions, frames),
    }
    regions.all
}

/// Returns the regions of a journal, whose hint tells which sectors are needed.
pub(super) fn of_journal(path: &Path, bytes: &[u8], hint: &[u8]) -> Vec<Region> {
    let field = |bytes: &[u8], at| bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes);
    let mut regions = Regions { path, kind: "journal", len: bytes.len() as u64, all: Vec::new() };
    regions.add("head", 0..4096, Some(Why::SecondCopy));
    let sectors = field(bytes, 36).unwrap_or(0);
    let (start, end) = (field(hint, 36).unwrap_or(0), field(hint, 44).unwrap_or(0));
    for number in start..start + sectors {
        let position = 4096 + number % sectors * 512;
        if number < end {
            regions.add("needed-fields", position..position + 17, None);
            regions.add("needed-body", position + 17..position + 508, None);
            regions.add("needed-crc", position + 508..position + 512, None);
        } else {
            regions.add("free", position..position + 512, Some(Why::Unused));
        }
    }
    regions.all
}

/// Returns the frames that a journal with these regions must still keep.
pub(super) fn needed_bodies(regions: &[Region], journal: &[u8]) -> Vec<u8> {
    let bodies = regions.iter().filter(|it| it.class == "needed-body");
    bodies.flat_map(|it| slice(journal, &it.range)).copied().collect()
}

fn name_kind(name: &str) -> &'static str {
    match name {
        "meta" => "meta",
        "log-start" => "log-start",
        "hardstate" => "hardstate",
        "compacted" => "compacted",
        _ => "snapshot",
    }
}

fn segment(regions: &mut Regions<'_>, frames: &[Place]) {
    // The whole header can be recomputed. Damaged headers are rewritten.
    let derived = Some(Why::Derived);
    regions.add("head", 0..72, derived);
    regions.add("head-zeros", 72..124, derived);
    regions.add("head-crc", 124..128, derived);
    let mut end = 128;
    for Place { position, payload_bytes: payload, is_trimmed } in frames.iter().copied() {
        let at = |from: u64, to: u64| position + from..position + to;
        end = (position + 120 + payload).next_multiple_of(8);
        if is_trimmed {
            regions.add("trimmed", position..end, Some(Why::Trimmed));
            continue;
        }
        regions.add("envelope", at(0, 40), None);
        regions.add("envelope-crc", at(40, 44), None);
        regions.add("envelope-zeros", at(44, 48), None);
        regions.add("header", at(48, 108), None);
        regions.add("payload-crc", at(108, 112), None);
        regions.add("chain", at(112, 120), None);
        regions.add("payload", at(120, 120 + payload), None);
        regions.add("padding", position + 120 + payload..end, Some(Why::Unused));
    }
    regions.add("room", end..regions.len, Some(Why::Unused));
}

fn meta(regions: &mut Regions<'_>) {
    let second = Some(Why::SecondCopy);
    for (slot, [fields, zeros, crc]) in [
        (0, ["slot-0", "slot-0-zeros", "slot-0-crc"]),
        (4096, ["slot-1", "slot-1-zeros", "slot-1-crc"]),
    ] {
        regions.add(fields, slot..slot + 80, second);
        regions.add(zeros, slot + 80..slot + 4092, second);
        regions.add(crc, slot + 4092..slot + 4096, second);
    }
}

fn log_start(regions: &mut Regions<'_>) {
    regions.add("fields", 0..84, None);
    regions.add("crc", 84..88, None);
    regions.add("state", 88..regions.len, None);
}

fn votes(regions: &mut Regions<'_>, bytes: &[u8]) {
    let second = Some(Why::SecondCopy);
    for (slot, [fields, zeros, crc]) in [
        (0, ["slot-0", "slot-0-zeros", "slot-0-crc"]),
        (512, ["slot-1", "slot-1-zeros", "slot-1-crc"]),
    ] {
        regions.add(fields, slot..slot + 24, second);
        regions.add(zeros, slot + 24..slot + 508, second);
        regions.add(crc, slot + 508..slot + 512, second);
    }
    // The file's header contains the number of synced records.
    let count =
        |slot: usize| bytes.get(slot + 32..)?.first_chunk().copied().map(u64::from_le_bytes);
    let synced = count(0).max(count(512)).unwrap_or(0);
    let records = bytes.get(1024..).unwrap_or_default().chunks(64);
    let written = records.take_while(|record| record.iter().any(|byte| *byte != 0)).count() as u64;
    for record in 0..written {
        let position = 1024 + record * 64;
        let harmless = (record >= synced).then_some(Why::Unsynced);
        let is_beside_unsynced = position / 512 == (1024 + synced * 64) / 512;
        let [fields, crc] =
            if is_beside_unsynced { ["last-record", "last-crc"] } else { ["record", "record-crc"] };
        regions.add(fields, position..position + 60, harmless);
        regions.add(crc, position + 60..position + 64, harmless);
    }
    regions.add("room", 1024 + written * 64..regions.len, Some(Why::Unused));
}

fn index(regions: &mut Regions<'_>, bytes: &[u8]) {
    let derived = Some(Why::Derived);
    let count = bytes.get(144..148).and_then(|count| count.first_chunk().copied());
    let terms = count.map_or(0, u32::from_le_bytes);
    let entries = 160 + u64::from(terms) * 16;
    regions.add("head", 0..152, derived);
    regions.add("crcs", 152..160, derived);
    regions.add("terms", 160..entries, derived);
    regions.add("entries", entries..regions.len, derived);
}
