//! The fuzz targets for the journal.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::fuzz::Verdict;
use duramen_env::{Disk, OpenMode, SimDisk};
use duramen_types::{LogIndex, NodeId, Term, Timestamp};

use super::identity;
use crate::boundary::Boundary;
use crate::format::journal::{self, BatchHead, Head, Hint, Record};
use crate::limits::ATOMIC_BYTES;
use crate::{Frame, FrameKind, Journal, JournalContent, JournalOwner, NewFrame};

fn owner() -> JournalOwner {
    JournalOwner { cluster: identity().cluster, node: NodeId::new(3) }
}

/// A hint, followed by a ring with two batches.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut bytes = journal::encode_hint(&Hint { owner: owner(), start: 0, end: 8 }).to_vec();
    bytes.extend(journal::encode_head(&Head { owner: owner(), sectors: 24 }).repeat(8));
    let mut end = Boundary::ORIGIN;
    for first in [0, 8] {
        let payload = Bytes::from_static(b"payload");
        let new = NewFrame {
            kind: FrameKind::Data,
            term: Term::new(1),
            leader: NodeId::new(3),
            index: end.index,
            records: 1,
            append_time: Timestamp::MIN,
            max_timestamp: Timestamp::MIN,
            payload: payload.clone(),
        };
        let frame = Frame { header: end.stamp(&new, crc32fast::hash(&payload)), payload };
        end = Boundary::after(&frame.header);
        let (replica, mut body) = (identity().replica, Vec::new());
        let record = Record { replica, generation: 1, synced_end: LogIndex::ZERO, frame };
        journal::put_record(&mut body, &record);
        let batch = BatchHead { start: 0, first, sectors: 8, is_void: false };
        for place in 0..8 {
            let mut sector = [0; ATOMIC_BYTES];
            journal::put_sector(&mut sector, &batch, place, std::mem::take(&mut body).as_slice());
            bytes.extend(sector);
        }
    }
    vec![bytes]
}

pub(super) fn seal(bytes: &mut [u8]) {
    for sector in bytes.as_chunks_mut::<ATOMIC_BYTES>().0 {
        // Keep unused sectors unchanged.
        if sector.iter().any(|byte| *byte != 0) {
            *sector = journal::sealed(*sector);
        }
    }
}

/// Reads a hint and a ring as the tools do, and opens them as a node does.
pub(super) fn recover(bytes: &[u8]) -> Verdict {
    let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new(1)), Path::new("/"));
    let (hint, ring) = bytes.split_at(bytes.len().min(ATOMIC_BYTES));
    for (name, bytes) in [(Journal::HINT_FILE, hint), (Journal::FILE, ring)] {
        let file = disk.open(&dir.join(name), OpenMode::CreateNew);
        if file.and_then(|file| file.write_at(bytes, 0)).is_err() {
            return Verdict::Broken("the simulated disk rejected a file");
        }
    }
    let read = JournalContent::read(disk.as_ref(), dir);
    let Ok(content) = read.or_else(|_| JournalContent::salvage(disk.as_ref(), dir)) else {
        return Verdict::Refused;
    };
    if content.frames().any(|(_, it)| crc32fast::hash(it.payload) != it.header.stored().crc) {
        return Verdict::Broken("a frame with a wrong payload checksum was returned");
    }
    match Journal::open(&disk, dir, owner(), |_| true) {
        Ok(_) => Verdict::Accepted,
        Err(_) => Verdict::Refused,
    }
}
