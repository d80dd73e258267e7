//! Copies the batches and ledgers of a partition, as far as the archive lacks them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use duramen_client::{BackupAdmin, ErrorCode, NamedPartition, Offset, Start};
use duramen_proto::v1::fetch_response::Data;
use duramen_record::{Batch, split_batches};
use xxhash_rust::xxh3::xxh3_64;

use super::progress::Progress;
use crate::archive::Archive;
use crate::archive::format::{
    BATCHES, Chunk, Content, LEDGERS, SavedPartition, page_path, partition_dir,
};
use crate::error::CliError;
use crate::limits;

pub(super) struct Copier<'a> {
    admin: BackupAdmin,
    archive: &'a Archive,
    pub(super) progress: &'a Progress,
    /// The chunks in each directory of the archive.
    chunks: RefCell<BTreeMap<String, BTreeSet<Chunk>>>,
    /// The paths and sizes of the pages in the archive.
    pages: RefCell<BTreeSet<(String, u64)>>,
}

impl<'a> Copier<'a> {
    pub(super) async fn new(
        admin: BackupAdmin,
        archive: &'a Archive,
        progress: &'a Progress,
    ) -> Result<Self, CliError> {
        let mut chunks = BTreeMap::<String, BTreeSet<Chunk>>::new();
        for (path, size) in archive.list(BATCHES).await? {
            if let Some((dir, chunk)) = Chunk::from_path(&path)
                && u64::from(chunk.content.bytes) == size
            {
                chunks.entry(dir.to_owned()).or_default().insert(chunk);
            }
        }
        let pages = RefCell::new(archive.list(LEDGERS).await?.into_iter().collect());
        Ok(Self { admin, archive, progress, chunks: chunks.into(), pages })
    }

    /// Copies the pages of a ledger. Also returns the offset from which it needs the records.
    pub(super) async fn ledger(
        &self,
        partition: &NamedPartition,
        queue: &str,
    ) -> Result<(Vec<Content>, u64), CliError> {
        let (mut pages, mut start, mut cursor) = (Vec::new(), u64::MAX, Bytes::new());
        loop {
            let response = self.admin.export_ledger(partition, queue, &cursor).await?;
            if !response.page.is_empty() {
                let content = Content::of(&response.page);
                let path = page_path(content);
                if self.pages.borrow_mut().insert((path.clone(), content.bytes.into())) {
                    self.write(&path, response.page).await?;
                }
                pages.push(content);
            }
            (start, cursor) = (start.min(response.log_start_offset), response.cursor);
            if cursor.is_empty() {
                return Ok((pages, start));
            }
        }
    }

    /// Copies the batches from `start`, or from the log start, up to the high watermark. The result
    /// starts later if records are deleted before they are copied. It ends later if compaction has
    /// passed the high watermark, because later records may then replace removed ones.
    pub(super) async fn batches(
        &self,
        partition: &NamedPartition,
        start: Option<u64>,
    ) -> Result<SavedPartition, CliError> {
        let dir = partition_dir(partition.topic_id, partition.partition.get());
        let mut known = self.chunks.borrow().get(&dir).cloned().unwrap_or_default();
        let mut log = self.bounds(partition).await?;
        if let Some(newest) = known.iter().max_by_key(|chunk| chunk.end) {
            self.check_history(partition, *newest, &log).await?;
        }
        if !known.is_empty() && self.compacted_offset(partition).await? > 0 {
            // Earlier chunks may have values whose tombstones came and went since then.
            known.clear();
        }
        let at = |start| SavedPartition { start, end: start, ..SavedPartition::default() };
        let (mut saved, mut known) = (at(start.unwrap_or(log.start)), known.into_iter().peekable());
        loop {
            if saved.end >= log.end {
                log.end = self.compacted_offset(partition).await?;
                if saved.end >= log.end {
                    return Ok(saved);
                }
            }
            let chunk = match known.next_if(|chunk| chunk.start <= saved.end) {
                Some(chunk) if !chunk.contains(saved.end) => continue,
                Some(chunk) => Some(chunk),
                None => {
                    let end = known.peek().map_or(log.end, |next| next.start);
                    self.copy_chunk(partition, &dir, saved.end..end).await?
                }
            };
            if let Some(chunk) = chunk {
                saved.end = chunk.end;
                saved.chunks.push(chunk);
                continue;
            }
            let start = self.bounds(partition).await?.start;
            if start <= saved.end {
                return Err(CliError::Failed(format!(
                    "{partition} returned no record at offset {}: run the backup again",
                    saved.end
                )));
            }
            saved = at(start);
        }
    }

    async fn compacted_offset(&self, partition: &NamedPartition) -> Result<u64, CliError> {
        Ok(self.admin.compacted_offset(partition).await?.get())
    }

    /// Returns the offsets of a partition, after the transactions that are open now have ended.
    async fn bounds(&self, partition: &NamedPartition) -> Result<Range<u64>, CliError> {
        let fetch = || self.admin.fetch(partition, Start::Last(0), 1);
        let mut response = fetch().await?;
        // Groups may have committed offsets for results behind an open transaction.
        let end = response.high_watermark.saturating_add(response.unstable_offsets);
        for attempt in 0..limits::BACKUP_STABLE_ATTEMPTS {
            if response.high_watermark >= end {
                return Ok(response.log_start_offset..response.high_watermark);
            }
            if attempt == 50 {
                let text =
                    format!("{partition}: waiting for an open transaction; see `duramen txn list`");
                self.progress.note(&text);
            }
            tokio::time::sleep(limits::BACKUP_STABLE_INTERVAL).await;
            response = fetch().await?;
        }
        Err(CliError::Failed(format!(
            "a transaction in {partition} does not end: see `duramen txn list`"
        )))
    }

    /// Checks that the log continues the archive. After `cluster recover`, it may have other records
    /// at the same offsets.
    async fn check_history(
        &self,
        partition: &NamedPartition,
        newest: Chunk,
        log: &Range<u64>,
    ) -> Result<(), CliError> {
        if newest.end < log.start && !log.is_empty() {
            let text = format!(
                "{partition}: offsets {} to {} were deleted before any backup",
                newest.end,
                log.start - 1
            );
            self.progress.note(&text);
        }
        let last = self.fetch(partition, newest.end - 1, 1).await?;
        let is_changed = last.first().is_some_and(|it| xxh3_64(it.bytes()) != newest.last_batch);
        if newest.end > log.end
            || (is_changed && self.compacted_offset(partition).await? < newest.end)
        {
            return Err(CliError::Failed(format!(
                "the destination has records of {partition} that the cluster has lost: keep it, and \
                 use a new destination"
            )));
        }
        Ok(())
    }

    /// Copies the first batches of a range into one file. Returns `None` if they were deleted.
    async fn copy_chunk(
        &self,
        partition: &NamedPartition,
        dir: &str,
        range: Range<u64>,
    ) -> Result<Option<Chunk>, CliError> {
        let (mut file, mut start, mut end, mut last) = (Vec::new(), range.start, range.start, 0);
        let is_full = |file: &[u8], end| end >= range.end || file.len() >= limits::CHUNK_BYTES;
        while !is_full(&file, end) {
            let batches = self.fetch(partition, end, limits::BACKUP_CALL_BYTES).await?;
            if batches.is_empty() {
                break;
            }
            for batch in batches {
                if is_full(&file, end) {
                    break;
                }
                start = start.min(batch.header().base_offset.get());
                (end, last) = (batch.header().next_offset().get(), file.len());
                file.extend_from_slice(batch.bytes());
            }
        }
        if file.is_empty() {
            return Ok(None);
        }
        let file = Bytes::from(file);
        let chunk =
            Chunk { start, end, last_batch: xxh3_64(&file[last..]), content: Content::of(&file) };
        chunk.batches(file.clone()).map_err(|problem| invalid(partition, problem))?;
        if !self.chunks.borrow().get(dir).is_some_and(|known| known.contains(&chunk)) {
            self.write(&chunk.path(dir), file).await?;
            self.chunks.borrow_mut().entry(dir.to_owned()).or_default().insert(chunk);
        }
        Ok(Some(chunk))
    }

    /// Returns the batch with an offset and some later ones, or nothing if it is not in the log.
    async fn fetch(
        &self,
        partition: &NamedPartition,
        offset: u64,
        bytes: u32,
    ) -> Result<Vec<Batch>, CliError> {
        let offset = Offset::new(offset);
        let data = match self.admin.fetch(partition, Start::Offset(offset), bytes).await {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => None,
            response => response?.data,
        };
        let Some(Data::Batches(bytes)) = data else { return Ok(Vec::new()) };
        let batches: Result<Vec<_>, _> = split_batches(bytes).collect();
        let mut batches = batches.map_err(|error| invalid(partition, error))?;
        batches.retain(|batch| batch.header().next_offset() > offset);
        Ok(batches)
    }

    async fn write(&self, path: &str, file: Bytes) -> Result<(), CliError> {
        self.progress.add(file.len());
        self.archive.write(path, file).await
    }
}

fn invalid(partition: &NamedPartition, problem: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!("{partition} returned invalid batches: {problem}"))
}
