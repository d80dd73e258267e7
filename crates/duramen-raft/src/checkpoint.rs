//! Checksummed files of a replica: checkpoints of its tracker and snapshots of a state machine.
//!
//! ```text
//! 0        4                 8        12               28        36
//! +--------+-----------------+--------+----------------+---------+----------------------+
//! | "DCP1" | payload length  | crc-32 | cluster (UUID) | replica | payload (a message)  |
//! +--------+-----------------+--------+----------------+---------+----------------------+
//! ```
//! Integers are little-endian. The CRC-32 covers all bytes after it. A file of another replica is
//! rejected. Files are written under a temporary name, synced and renamed. An invalid checkpoint is
//! ignored, because it can be rebuilt from the log; an invalid snapshot is an error.
//!
//! A later version has another digit in the magic bytes, and its CRC-32 also covers bytes 0..8. So
//! a file with a damaged digit is not taken for one of a later version.

use std::io;
use std::path::Path;

use bytes::Bytes;
use duramen_env::{Disk, DiskFile, OpenMode};
use duramen_log::LogIdentity;

use crate::version::NewerVersion;

const MAGIC: [u8; 4] = *b"DCP1";
const HEADER_BYTES: usize = 36;
const TEMPORARY: &str = ".new";

/// Bytes written or read at a time, because a snapshot may have hundreds of megabytes. A file of at
/// most this size is read into memory, and a larger one is mapped.
const CHUNK_BYTES: usize = 1 << 20;

/// Writes a file atomically. It is durable when this returns.
pub(crate) fn write(
    disk: &dyn Disk,
    dir: &Path,
    owner: LogIdentity,
    name: &str,
    payload: &[u8],
) -> io::Result<()> {
    write_with(disk, dir, owner, name, |file| io::Write::write_all(file, payload))
}

/// Like [`write`], but the payload is produced while it is written.
pub(crate) fn write_with(
    disk: &dyn Disk,
    dir: &Path,
    owner: LogIdentity,
    name: &str,
    fill: impl FnOnce(&mut PayloadWriter<'_>) -> io::Result<()>,
) -> io::Result<()> {
    // All checkpoints use the same temporary file, so that crashes leave at most one of them.
    let kind = name.split_once('-').map_or(name, |(kind, _)| kind);
    let temporary = dir.join(format!("{kind}{TEMPORARY}"));
    if disk.exists(&temporary)? {
        disk.remove_file(&temporary)?;
    }
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    let mut writer = PayloadWriter::new(&*file, owner);
    let written = fill(&mut writer).and_then(|()| writer.finish()).and_then(|()| file.sync_data());
    if written.is_err() {
        // The disk may be full.
        drop(disk.remove_file(&temporary));
    }
    written?;
    disk.rename(&temporary, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// Writes the payload of a file in chunks, and the header at the end.
pub(crate) struct PayloadWriter<'a> {
    file: &'a dyn DiskFile,
    crc: crc32fast::Hasher,
    payload_bytes: u64,
    /// Bytes that are not written yet. Starts with the header until the first chunk is written.
    buffer: Vec<u8>,
    position: u64,
}

impl<'a> PayloadWriter<'a> {
    fn new(file: &'a dyn DiskFile, owner: LogIdentity) -> Self {
        let owner = owner_bytes(owner);
        let mut crc = crc32fast::Hasher::new();
        crc.update(&owner);
        let mut buffer = vec![0; HEADER_BYTES - owner.len()];
        buffer.extend(owner);
        Self { file, crc, payload_bytes: 0, buffer, position: 0 }
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buffer, self.position)?;
        self.position += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        let len = u32::try_from(self.payload_bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let crc = self.crc.clone().finalize();
        let header = [MAGIC, len.to_le_bytes(), crc.to_le_bytes()].concat();
        if self.position == 0 {
            self.buffer.splice(..header.len(), header);
            return self.flush_buffer();
        }
        self.flush_buffer()?;
        self.file.write_at(&header, 0)
    }
}

impl io::Write for PayloadWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK_BYTES.saturating_sub(self.buffer.len());
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.crc.update(taken);
        self.payload_bytes += taken.len() as u64;
        self.buffer.extend_from_slice(taken);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush_buffer()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a file. Returns `None` if it does not exist. A large file is mapped, which is safe because
/// files are replaced and never changed.
///
/// # Errors
/// `InvalidData` if the file is damaged or belongs to another replica.
pub(crate) fn read(disk: &dyn Disk, path: &Path, owner: LogIdentity) -> io::Result<Option<Bytes>> {
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let len = file.len()?;
    if let Ok(len @ ..=CHUNK_BYTES) = usize::try_from(len) {
        // A replica keeps a slice of this buffer, so it must not be larger than the file.
        let bytes = Bytes::from(file.read_bytes(0, len)?);
        let payload = open(&bytes, owner)?;
        return Ok(Some(bytes.slice_ref(payload)));
    }
    // Here, a bad sector causes an error. Through the mapping it would end the process.
    let mut chunk = file.read_bytes(0, CHUNK_BYTES)?;
    let (header, _) = Header::split(&chunk).ok_or(io::ErrorKind::InvalidData)?;
    let mut crc = Header::begin_crc(&chunk);
    let mut position = chunk.len() as u64;
    while position < len && !chunk.is_empty() {
        chunk = file.read_bytes(position, CHUNK_BYTES)?;
        crc.update(&chunk);
        position += chunk.len() as u64;
    }
    let payload_bytes = position.saturating_sub(HEADER_BYTES as u64);
    header.check(payload_bytes, crc.finalize(), owner)?;
    if position != len {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(Some(file.map(len)?.slice(HEADER_BYTES..)))
}

/// The header of a file.
struct Header {
    magic: [u8; 4],
    payload_bytes: u32,
    crc: u32,
    owner: [u8; 24],
}

impl Header {
    /// Bytes before the part that the checksum covers.
    const UNCHECKED_BYTES: usize = 12;

    /// Splits a file into its header and its payload.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (magic, rest) = bytes.split_first_chunk::<4>()?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let (crc, rest) = rest.split_first_chunk::<4>()?;
        let (owner, payload) = rest.split_first_chunk::<24>()?;
        let header = Self {
            magic: *magic,
            payload_bytes: u32::from_le_bytes(*len),
            crc: u32::from_le_bytes(*crc),
            owner: *owner,
        };
        Some((header, payload))
    }

    /// Starts the checksum of a file with its first bytes.
    fn begin_crc(bytes: &[u8]) -> crc32fast::Hasher {
        let mut crc = crc32fast::Hasher::new();
        if !bytes.starts_with(&MAGIC) {
            crc.update(bytes.get(..8).unwrap_or_default());
        }
        crc.update(bytes.get(Self::UNCHECKED_BYTES..).unwrap_or_default());
        crc
    }

    /// Checks the header against the payload's length and checksum, and the expected owner.
    fn check(&self, payload_bytes: u64, crc: u32, owner: LogIdentity) -> io::Result<()> {
        let [d, c, p, digit] = self.magic;
        if self.crc == crc
            && MAGIC.starts_with(&[d, c, p])
            && let Some(newer) = NewerVersion::of_file(digit)
        {
            return Err(io::Error::other(newer));
        }
        let is_sound = self.magic == MAGIC
            && u64::from(self.payload_bytes) == payload_bytes
            && self.crc == crc
            && self.owner == owner_bytes(owner);
        if is_sound { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

fn owner_bytes(owner: LogIdentity) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[..16].copy_from_slice(owner.cluster.as_bytes());
    bytes[16..].copy_from_slice(&owner.replica.get().to_le_bytes());
    bytes
}

/// Encodes a file, for the fuzzer's seeds.
#[cfg(feature = "fuzz")]
pub(crate) fn encode(payload: &[u8], owner: LogIdentity) -> Option<Vec<u8>> {
    let len = u32::try_from(payload.len()).ok()?;
    let owned = [&owner_bytes(owner)[..], payload].concat();
    let crc = crc32fast::hash(&owned);
    Some([&MAGIC[..], &len.to_le_bytes(), &crc.to_le_bytes(), &owned].concat())
}

/// Verifies a file's checksum and owner, and returns its payload.
pub(crate) fn open(bytes: &[u8], owner: LogIdentity) -> io::Result<&[u8]> {
    let (header, payload) = Header::split(bytes).ok_or(io::ErrorKind::InvalidData)?;
    let crc = Header::begin_crc(bytes).finalize();
    header.check(payload.len() as u64, crc, owner)?;
    Ok(payload)
}

/// Makes a file look as if the next version of Duramen had written it.
#[cfg(test)]
pub(crate) fn make_newer(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[3] = b'2';
    let mut crc = crc32fast::Hasher::new();
    crc.update(&bytes[..8]);
    crc.update(&bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.finalize().to_le_bytes());
    std::fs::write(path, bytes).unwrap();
}

#[cfg(test)]
mod tests {
    use duramen_env::RealDisk;
    use duramen_types::{ClusterId, ReplicaId};

    use super::*;
    use crate::version::is_newer;

    const OWNER: LogIdentity =
        LogIdentity { cluster: ClusterId::from_bytes([0xcd; 16]), replica: ReplicaId::new(0x0102) };

    #[test]
    fn file_has_the_documented_layout() {
        let dir = tempfile::tempdir().unwrap();
        write(&RealDisk, dir.path(), OWNER, "f", b"ring").unwrap();
        let path = dir.path().join("f");
        let bytes = std::fs::read(&path).unwrap();
        let owned = [&[0xcd; 16][..], &[2, 1, 0, 0, 0, 0, 0, 0], b"ring"].concat();
        let crc = crc32fast::hash(&owned).to_le_bytes();
        assert_eq!(bytes, [&b"DCP1"[..], &[4, 0, 0, 0], &crc, &owned].concat());
        assert_eq!(read(&RealDisk, &path, OWNER).unwrap().unwrap(), &b"ring"[..]);
        let other = LogIdentity { replica: ReplicaId::new(9), ..OWNER };
        read(&RealDisk, &path, other).unwrap_err();
    }

    #[test]
    fn small_file_holds_no_spare_memory() {
        let dir = tempfile::tempdir().unwrap();
        write(&RealDisk, dir.path(), OWNER, "f", b"ring").unwrap();
        let payload = read(&RealDisk, &dir.path().join("f"), OWNER).unwrap().unwrap();
        assert_eq!(payload.try_into_mut().unwrap().capacity(), 4);
    }

    #[test]
    fn file_of_a_newer_version_is_not_taken_for_a_damaged_one() {
        for len in [4, CHUNK_BYTES + 4] {
            let dir = tempfile::tempdir().unwrap();
            write(&RealDisk, dir.path(), OWNER, "f", &vec![7; len]).unwrap();
            let path = dir.path().join("f");
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[3] = b'3';
            std::fs::write(&path, &bytes).unwrap();
            let error = read(&RealDisk, &path, OWNER).unwrap_err();
            assert!(!is_newer(&error), "{len}: one bit flipped: {error}");
            make_newer(&path);
            let error = read(&RealDisk, &path, OWNER).unwrap_err();
            assert!(is_newer(&error), "{len}: {error}");
            assert!(error.to_string().contains("written by a newer version of Duramen"));
        }
    }
}
