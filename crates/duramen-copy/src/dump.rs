//! `duramen dump`: shows the frames of a segment file or of a journal.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::limits::OUTPUT_BYTES;
use duramen_command::output;
use duramen_command::render::{Shown, text_or_base64};
use duramen_env::Disk;
use duramen_log::{
    FrameHeader, FrameKind, FrameSight, Journal, JournalContent, JournalError, dump_file,
};
use duramen_record::{Batch, BatchError, split_batches};
use duramen_report::time;
use duramen_types::{ReplicaId, Timestamp};
use serde::Serialize;

use crate::limits;

const EXAMPLES: &str = "\
Examples:
  duramen dump data/1/partitions/TOPIC-0-REPLICA/00000000000000000000.log
  duramen dump data/1/journal               small writes that may not be in their segments yet
  duramen dump FILE --records
  duramen dump FILE --json | jq 'select(.kind == \"data\") | .base_offset'

Shows a segment of any partition or of the metadata group, even while the node is running. Damaged
frames are listed at the end. The exit code is 1 if there are any before the last valid frame.";

/// Options of `duramen dump`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DumpArgs {
    /// Segment file or journal
    file: PathBuf,
    /// Show the records of each frame
    #[arg(long)]
    records: bool,
}

/// A frame as JSON.
#[derive(Debug, Serialize)]
struct FrameJson {
    /// In a journal, the id with which the name of the replica's directory ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    replica: Option<String>,
    position: u64,
    index: u64,
    term: u64,
    leader: u64,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    internal_kind: Option<u8>,
    /// The index after the entries that a gap stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    end_index: Option<u64>,
    base_offset: u64,
    records: u32,
    append_time: i64,
    max_timestamp: Option<i64>,
    payload_bytes: u32,
    payload_crc: String,
    /// The size of the payload now, if compaction has replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    compacted_bytes: Option<u32>,
    chain: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    batches: Vec<BatchJson>,
}

/// A batch of a frame as JSON.
#[derive(Debug, Serialize)]
struct BatchJson {
    base_offset: u64,
    last_offset: u64,
    bytes: usize,
    compression: String,
    producer_id: Option<u64>,
    producer_epoch: Option<u16>,
    base_sequence: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    record_list: Vec<RecordJson>,
}

/// A record of a batch as JSON.
#[derive(Debug, Serialize)]
struct RecordJson {
    offset: u64,
    timestamp: i64,
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_encoding: Option<&'static str>,
}

/// A damaged position as JSON.
#[derive(Debug, Serialize)]
struct ProblemJson {
    problem: String,
    position: u64,
    index: u64,
}

/// Runs the command.
pub(crate) fn run(args: &DumpArgs, context: &Context) -> Result<(), CliError> {
    let mut dump = Dump {
        json: context.json,
        records: args.records,
        buffer: Vec::with_capacity(OUTPUT_BYTES),
        frames: 0,
        end: 0,
        outcome: Ok(()),
    };
    let path = &args.file;
    if path.is_dir() {
        return Err(CliError::Usage(format!(
            "{} is a directory; use one of its .log files, or duramen verify",
            path.display()
        )));
    }
    if let Some(dir) = path.parent().filter(|_| path.ends_with(Journal::FILE) && path.exists()) {
        return dump.journal(context.env.disk.as_ref(), dir);
    }
    let problems = dump_file(&context.env.disk, path, &mut |frame| dump.see(None, &frame))
        .map_err(|error| {
            CliError::Failed(format!("could not read {}: {}", path.display(), full_text(&error)))
        })?;
    let mut is_damaged = false;
    for (index, position, fault) in problems {
        is_damaged |= position < dump.end;
        let problem = ProblemJson { problem: fault.to_string(), position, index: index.get() };
        dump.problem(&problem);
    }
    dump.finish(path)?;
    if is_damaged { Err(CliError::Reported) } else { Ok(()) }
}

/// Prints frames to stdout.
struct Dump {
    json: bool,
    records: bool,
    buffer: Vec<u8>,
    frames: u64,
    /// The end of the last valid frame.
    end: u64,
    /// The outcome of writing to stdout so far.
    outcome: Result<(), CliError>,
}

impl Dump {
    /// Shows the journal in a directory. If it is damaged, shows its whole batches and then fails.
    fn journal(mut self, disk: &dyn Disk, dir: &Path) -> Result<(), CliError> {
        let failed = |error: JournalError| CliError::Failed(full_text(&error));
        let (content, damage) = match JournalContent::read(disk, dir) {
            Err(error) if error.is_loss() => (JournalContent::salvage(disk, dir), Some(error)),
            read => (read, None),
        };
        let content = content.map_err(failed)?;
        content.frames().for_each(|(replica, frame)| self.see(Some(replica), &frame));
        self.finish(&dir.join(Journal::FILE))?;
        damage.map_or(Ok(()), |error| Err(failed(error)))
    }

    fn see(&mut self, replica: Option<ReplicaId>, frame: &FrameSight<'_>) {
        self.frames += 1;
        self.end = self.end.max(frame.position + frame.header.frame_bytes());
        if self.outcome.is_err() {
            return;
        }
        let batches = if frame.header.is_data() { self.batches(frame.payload) } else { vec![] };
        let replica = replica.map(|replica| format!("{:016x}", replica.get()));
        if self.json {
            let line = FrameJson { replica, ..frame_json(frame.position, frame.header, batches) };
            self.json_line(&line);
        } else {
            let replica = replica.map_or_else(String::new, |replica| format!("replica={replica} "));
            self.line(&(replica + &frame_text(frame.position, frame.header)));
            for batch in batches {
                self.batch_text(batch);
            }
        }
        self.flush_if(OUTPUT_BYTES);
    }

    fn batches(&self, payload: &[u8]) -> Vec<BatchJson> {
        let batches = split_batches(Bytes::copy_from_slice(payload));
        let mut shown = Vec::new();
        for batch in batches {
            match batch {
                Ok(batch) => shown.push(batch_json(&batch, self.records)),
                Err(error) => {
                    shown.push(BatchJson { error: Some(error.to_string()), ..unreadable() });
                }
            }
        }
        shown
    }

    fn batch_text(&mut self, batch: BatchJson) {
        let BatchJson { base_offset, last_offset, bytes, compression, .. } = &batch;
        let producer = match (batch.producer_id, batch.producer_epoch, batch.base_sequence) {
            (Some(id), Some(epoch), Some(sequence)) => {
                format!(" producer={id} epoch={epoch} sequence={sequence}")
            }
            _ => String::new(),
        };
        let error =
            batch.error.as_ref().map_or_else(String::new, |error| format!(" ERROR {error}"));
        self.line(&format!(
            "  batch offsets={base_offset}..={last_offset} bytes={bytes} \
             compression={compression}{producer}{error}"
        ));
        for record in batch.record_list {
            let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "null".into());
            let timestamp = time::show(Timestamp::from_millis(record.timestamp));
            let (key, value) = (text(&record.key), text(&record.value));
            self.line(&format!("    {} {timestamp} {key} {value}", record.offset));
        }
    }

    fn problem(&mut self, problem: &ProblemJson) {
        if self.json {
            self.json_line(problem);
        } else {
            let ProblemJson { problem, position, index } = problem;
            self.line(&format!("byte {position}, expected entry {index}: {problem}"));
        }
    }

    fn finish(&mut self, path: &Path) -> Result<(), CliError> {
        self.flush_if(1);
        std::mem::replace(&mut self.outcome, Ok(()))?;
        output::note(&format!("{}: {} frames", path.display(), self.frames));
        Ok(())
    }

    fn line(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
        self.buffer.push(b'\n');
    }

    fn json_line<T: Serialize>(&mut self, value: &T) {
        serde_json::to_writer(&mut self.buffer, value).expect("strings and numbers are JSON");
        self.buffer.push(b'\n');
    }

    fn flush_if(&mut self, bytes: usize) {
        if self.buffer.len() >= bytes {
            self.outcome = output::write(&self.buffer);
            self.buffer.clear();
        }
    }
}

fn kind_name(kind: FrameKind) -> (&'static str, Option<u8>) {
    match kind {
        FrameKind::Data => ("data", None),
        FrameKind::Internal(number) => ("internal", Some(number)),
        FrameKind::Gap { .. } => ("gap", None),
    }
}

fn frame_json(position: u64, header: &FrameHeader, batches: Vec<BatchJson>) -> FrameJson {
    let (kind, internal_kind) = kind_name(header.kind);
    let newest = Some(header.max_timestamp).filter(|newest| *newest != Timestamp::MIN);
    FrameJson {
        replica: None,
        position,
        index: header.index.get(),
        term: header.term.get(),
        leader: header.leader.get(),
        kind,
        internal_kind,
        end_index: header.is_gap().then(|| header.end_index().get()),
        base_offset: header.base_offset.get(),
        records: header.records,
        append_time: header.append_time.as_millis(),
        max_timestamp: newest.map(Timestamp::as_millis),
        payload_bytes: header.payload_len,
        payload_crc: format!("{:08x}", header.payload_crc),
        compacted_bytes: header.compacted.map(|payload| payload.len),
        chain: format!("{:016x}", header.chain),
        batches,
    }
}

fn frame_text(position: u64, header: &FrameHeader) -> String {
    let kind = match kind_name(header.kind) {
        (name, None) if header.is_gap() => format!("{name}(..{})", header.end_index()),
        (name, None) => name.to_owned(),
        (name, Some(number)) => format!("{name}({number})"),
    };
    let FrameHeader { index, term, leader, base_offset, records, payload_len, chain, .. } = header;
    let append_time = time::show(header.append_time);
    let compacted =
        header.compacted.map_or_else(String::new, |it| format!(" compacted={}", it.len));
    format!(
        "byte={position} index={index} term={term} leader={leader} {kind} offset={base_offset} \
         records={records} bytes={payload_len}{compacted} appended={append_time} \
         chain={chain:016x}"
    )
}

fn batch_json(batch: &Batch, records: bool) -> BatchJson {
    let header = batch.header();
    let compression = match header.attributes.compression() {
        Ok(compression) => format!("{compression:?}").to_lowercase(),
        Err(error) => error.to_string(),
    };
    let mut record_list = Vec::new();
    let mut error = batch.view().validate().err();
    if records && let Err(wrong) = list_records(batch, &mut record_list) {
        error.get_or_insert(wrong);
    }
    BatchJson {
        base_offset: header.base_offset.get(),
        last_offset: header.last_offset().get(),
        bytes: header.size_bytes,
        compression,
        producer_id: header.producer.map(|producer| producer.id.get()),
        producer_epoch: header.producer.map(|producer| producer.epoch.get()),
        base_sequence: header.producer.map(|producer| producer.base_sequence.get()),
        error: error.map(|error| error.to_string()),
        record_list,
    }
}

fn unreadable() -> BatchJson {
    BatchJson {
        base_offset: 0,
        last_offset: 0,
        bytes: 0,
        compression: String::new(),
        producer_id: None,
        producer_epoch: None,
        base_sequence: None,
        error: None,
        record_list: Vec::new(),
    }
}

fn list_records(batch: &Batch, list: &mut Vec<RecordJson>) -> Result<(), BatchError> {
    let payload = batch.payload(limits::DECOMPRESSED_BYTES)?;
    for record in batch.records(&payload) {
        let shown = Shown::view("", 0, &record?);
        let text = |bytes: Option<&[u8]>| match bytes.map(text_or_base64) {
            None => (None, None),
            Some((text, encoding)) => (Some(text.into_owned()), encoding),
        };
        let (key, key_encoding) = text(shown.key);
        let (value, value_encoding) = text(shown.value);
        list.push(RecordJson {
            offset: shown.offset,
            timestamp: shown.timestamp.as_millis(),
            key,
            key_encoding,
            value,
            value_encoding,
        });
    }
    Ok(())
}
