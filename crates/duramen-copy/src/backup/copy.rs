//! Copies the batches and ledgers of a partition, as far as the archive lacks them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use duramen_client::{BackupAdmin, ErrorCode, NamedPartition, Offset, Start};
use duramen_command::error::CliError;
use duramen_proto::v1::DescribePartitionResponse as LogState;
use duramen_proto::v1::fetch_response::Data;
use duramen_queue::PageOutline;
use duramen_record::{Batch, split_batches};
use xxhash_rust::xxh3::xxh3_64;

use super::image::Image;
use super::progress::Progress;
use crate::archive::Archive;
use crate::archive::format::{BATCHES, Chunk, Content, LEDGERS, Objects, page_path, partition_dir};
use crate::limits;
use crate::packer::Packer;

/// Which pass of a backup copies a partition.
pub(super) enum Pass {
    /// The readers are not saved yet.
    First,
    /// The saved readers may need the records from this offset on.
    Last(u64),
}

/// The result of an attempt to copy a chunk.
enum Copied {
    Chunk(Chunk),
    /// The batches were deleted.
    Deleted,
    /// The batches do not fill a chunk, and are left to the next pass.
    Postponed,
}

pub(super) struct Copier<'a> {
    admin: BackupAdmin,
    archive: &'a Archive,
    progress: &'a Progress,
    /// The chunks in each directory of the archive.
    chunks: RefCell<BTreeMap<String, BTreeSet<Chunk>>>,
    /// The paths and sizes of the pages in the archive.
    pages: RefCell<BTreeSet<(String, u64)>>,
    /// The first offset that each page of this run needs.
    needed: RefCell<BTreeMap<Content, Option<u64>>>,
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
        let (chunks, needed) = (chunks.into(), RefCell::default());
        Ok(Self { admin, archive, progress, chunks, pages, needed })
    }

    /// Copies the pages of a ledger.
    pub(super) async fn ledger(
        &self,
        partition: &NamedPartition,
        queue: &str,
    ) -> Result<Vec<Content>, CliError> {
        let (mut pages, mut cursor) = (Vec::new(), Bytes::new());
        loop {
            let response = self.admin.export_ledger(partition, queue, &cursor).await?;
            if !response.page.is_empty() {
                let outline =
                    PageOutline::of(&response.page).map_err(|it| invalid(partition, it))?;
                let content = Content::of(&response.page);
                self.needed.borrow_mut().insert(content, outline.first_needed.map(Offset::get));
                let path = page_path(content);
                if self.pages.borrow_mut().insert((path.clone(), content.bytes.into())) {
                    self.write(&path, response.page).await?;
                }
                pages.push(content);
            }
            cursor = response.cursor;
            if cursor.is_empty() {
                return Ok(pages);
            }
        }
    }

    /// Returns the first offset that a page of [`Self::ledger`] needs.
    pub(super) fn first_needed(&self, page: Content) -> Option<u64> {
        self.needed.borrow().get(&page).copied().flatten()
    }

    /// Returns the current state of a partition.
    pub(super) async fn state(&self, partition: &NamedPartition) -> Result<LogState, CliError> {
        match self.admin.describe_partition(partition).await {
            // An older leader does not tell which tombstones it has removed.
            Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => {
                let compacted_offset = self.admin.compacted_offset(partition).await?.get();
                let log = self.admin.fetch(partition, Start::Last(0), 1).await?;
                Ok(LogState {
                    log_start_offset: log.log_start_offset,
                    last_stable_offset: log.high_watermark,
                    high_watermark: log.high_watermark.saturating_add(log.unstable_offsets),
                    compacted_offset,
                    ..LogState::default()
                })
            }
            state => Ok(state?),
        }
    }

    /// Extends an image, or begins one, up to the last stable offset of `log`. The result starts
    /// later if records are deleted before they are copied. It ends later if compaction has passed
    /// that offset, because later records may then replace removed ones. The first pass of a catalog
    /// leaves out an incomplete last chunk, so that a slow partition costs only one request.
    pub(super) async fn batches(
        &self,
        partition: &NamedPartition,
        earlier: Option<Image>,
        pass: Pass,
        log: &LogState,
    ) -> Result<Image, CliError> {
        let dir = partition_dir(partition.topic_id, partition.partition.get());
        let (needed, may_postpone) = match pass {
            Pass::First => (u64::MAX, self.archive.tier.is_some()),
            Pass::Last(needed) => (needed, false),
        };
        let (mut image, mut known) = match earlier {
            Some(image) => {
                (self.skip_uploaded(partition, image, needed, log).await?, BTreeSet::new())
            }
            None => {
                let image = self.begin(partition, log).await?;
                let known = self.reusable(partition, &dir, &image, log).await?;
                (image, known)
            }
        };
        let (mut end, mut restarts) = (log.last_stable_offset, 0);
        while image.saved.end < end {
            let from = image.saved.end;
            if let Some(chunk) = known.first().copied().filter(|chunk| chunk.start <= from) {
                known.remove(&chunk);
                if chunk.contains(from) {
                    image.push(chunk);
                }
                continue;
            }
            let until = known.first().map_or(end, |next| next.start.min(end));
            let must_fill = may_postpone && until == end;
            let chunk = match self.copy_chunk(partition, &dir, from..until, must_fill).await? {
                Copied::Chunk(chunk) => Some(chunk),
                Copied::Deleted => None,
                Copied::Postponed => break,
            };
            let current = self.state(partition).await?;
            end = end.max(current.compacted_offset);
            match chunk {
                Some(chunk) if image.push_read(chunk, &current) => {
                    image = self.skip_uploaded(partition, image, needed, log).await?;
                    continue;
                }
                Some(_) if restarts == limits::BACKUP_ATTEMPTS => {
                    return Err(CliError::Failed(format!(
                        "the tombstones of {partition} expire faster than the partition is copied: \
                         raise its delete.retention.ms"
                    )));
                }
                Some(_) => (known, restarts) = (BTreeSet::new(), restarts + 1),
                None if current.log_start_offset > from => {}
                None => {
                    return Err(CliError::Failed(format!(
                        "{partition} returned no record at offset {from}: run the backup again"
                    )));
                }
            }
            image = self.begin(partition, &current).await?;
        }
        Ok(image)
    }

    /// Returns an image without chunks. In a catalog, it names the objects of the partition.
    async fn begin(&self, partition: &NamedPartition, log: &LogState) -> Result<Image, CliError> {
        let mut image = Image::begin(log);
        if self.archive.tier.is_none() {
            return Ok(image);
        }
        let list = self.admin.export_objects(partition).await?;
        let objects = Objects::decode(&list).ok_or_else(|| invalid(partition, "a damaged list"))?;
        let (offsets, mut start) = (objects.offsets(), log.log_start_offset);
        if start < offsets.start {
            // Objects may have expired since the state was read.
            start = self.state(partition).await?.log_start_offset;
        }
        if offsets.contains(&start) {
            (image.saved.start, image.saved.end) = (start, offsets.end);
            image.saved.objects = Some(objects);
        }
        Ok(image)
    }

    /// Restarts a catalog's image if the tier now holds all its records from `needed` on.
    async fn skip_uploaded(
        &self,
        partition: &NamedPartition,
        image: Image,
        needed: u64,
        log: &LogState,
    ) -> Result<Image, CliError> {
        if image.saved.end >= log.last_stable_offset {
            return Ok(image);
        }
        let fresh = self.begin(partition, log).await?;
        let (old, new) = (&image.saved, &fresh.saved);
        let is_covered = new.objects.is_some() && new.start <= needed && old.end <= new.end;
        Ok(if is_covered { fresh } else { image })
    }

    /// Returns the chunks of earlier runs that need not be read again.
    async fn reusable(
        &self,
        partition: &NamedPartition,
        dir: &str,
        image: &Image,
        log: &LogState,
    ) -> Result<BTreeSet<Chunk>, CliError> {
        let mut known = self.chunks.borrow().get(dir).cloned().unwrap_or_default();
        if let Some(objects) = &image.saved.objects {
            // The check of an uploaded chunk could need a request to the tier.
            known.retain(|chunk| chunk.end > objects.offsets().end);
        }
        let Some(&newest) = known.iter().max_by_key(|chunk| chunk.end) else { return Ok(known) };
        let start = log.log_start_offset;
        if newest.end < start && start < log.last_stable_offset {
            self.progress.note(&format!(
                "{partition}: offsets {} to {} were deleted before any backup",
                newest.end,
                start - 1
            ));
        }
        if newest.end > log.last_stable_offset || !self.continues(partition, dir, newest).await? {
            return Err(CliError::Failed(format!(
                "the destination has records of {partition} that the cluster has lost: keep it, and \
                 use a new destination"
            )));
        }
        // Earlier chunks may have values whose tombstones came and went since then.
        Ok(if log.compacted_offset > 0 { BTreeSet::new() } else { known })
    }

    /// Whether the log continues a chunk. After `cluster recover`, it may have other records at the
    /// same offsets.
    async fn continues(
        &self,
        partition: &NamedPartition,
        dir: &str,
        chunk: Chunk,
    ) -> Result<bool, CliError> {
        let batches = self.fetch(partition, chunk.end - 1, 1).await?;
        let Some(last) = batches.first() else { return Ok(true) };
        if xxh3_64(last.bytes()) == chunk.last_batch
            || self.state(partition).await?.compacted_offset >= chunk.end
        {
            return Ok(true);
        }
        // A run of offsets without records may have other boundaries by now.
        let is_empty = |batch: &Batch| batch.header().record_count == 0;
        Ok(is_empty(last)
            && self.archive.read_chunk(dir, chunk).await?.last().is_some_and(is_empty))
    }

    /// Copies the first batches of a range into one file.
    async fn copy_chunk(
        &self,
        partition: &NamedPartition,
        dir: &str,
        range: Range<u64>,
        must_fill: bool,
    ) -> Result<Copied, CliError> {
        let (mut packer, mut last) = (Packer::new(range.start), None);
        let is_full = |it: &Packer| it.end() >= range.end || it.size() >= limits::CHUNK_BYTES;
        while !is_full(&packer) {
            let batches = self.fetch(partition, packer.end(), limits::BACKUP_CALL_BYTES).await?;
            if batches.is_empty() {
                break;
            }
            for batch in batches {
                if is_full(&packer) {
                    break;
                }
                packer.push(&batch).map_err(|problem| invalid(partition, problem))?;
                last = Some(batch);
            }
        }
        let Some(last_batch) = last.map(|batch| xxh3_64(batch.bytes())) else {
            return Ok(Copied::Deleted);
        };
        if must_fill && packer.end() >= range.end && packer.size() < limits::CHUNK_BYTES {
            return Ok(Copied::Postponed);
        }
        let (start, end, file) = (packer.start(), packer.end(), packer.finish());
        let chunk = Chunk { start, end, last_batch, content: Content::of(&file) };
        chunk.batches(file.clone()).map_err(|problem| invalid(partition, problem))?;
        if !self.chunks.borrow().get(dir).is_some_and(|known| known.contains(&chunk)) {
            self.write(&chunk.path(dir), file).await?;
            self.chunks.borrow_mut().entry(dir.to_owned()).or_default().insert(chunk);
        }
        Ok(Copied::Chunk(chunk))
    }

    /// Returns the batch with an offset and some later ones, or nothing if it is not in the log.
    async fn fetch(
        &self,
        partition: &NamedPartition,
        offset: u64,
        bytes: u32,
    ) -> Result<Vec<Batch>, CliError> {
        let offset = Offset::new(offset);
        let data = match self.admin.fetch_for_backup(partition, Start::Offset(offset), bytes).await
        {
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
    CliError::Failed(format!("{partition} returned invalid data: {problem}"))
}
