//! `duramen produce`: writes records from a file or stdin to a topic.

mod cells;
mod dates;
mod field;
mod json_values;
mod lines;
mod parse;
mod preamble;
mod quotes;
mod saved;
mod source;
mod table;
mod wrapper;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use duramen_client::{
    ClientError, Delivery, PartitionId, Producer, ProducerOptions, ProducerRecord, RecordHeader,
    Timestamp,
};
use duramen_command::codec::Codec;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::{DELIVERIES, RECORD_BYTES_MAX};
use duramen_command::signals::Signals;
use duramen_command::{outage, output, values};
use duramen_report::numbers;
use duramen_types::time::TimeSpec;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::sync::mpsc;

use self::dates::{DateFormat, Times};
use self::source::{Layout, Source};
use self::table::TableArgs;
use crate::limits;
use crate::topic::parse_pair;
use lines::Lines;
#[cfg(feature = "fuzz")]
pub(crate) use parse::fuzz as fuzz_line;
use parse::{LineFormat, LineParser, Returns};

const EXAMPLES: &str = "\
Examples:
  duramen produce quakes --file quakes.ndjson --key-field id --timestamp-field time
  duramen produce orders --file orders.csv.gz --format csv --key-field id
  seq 1000 | duramen produce numbers
  printf 'k1:v1\\nk2:v2\\n' | duramen produce pairs --key-separator :
  echo | duramen produce users -k anna -Z                  a null value
  echo hello | duramen produce emails --delay 10m --ttl 1h
  duramen produce quakes --file records.ndjson --format records

The value of a record is the whole line. An element of a JSON array loses its white space, a row of
CSV becomes a JSON object, and --format records restores the output of `consume --json`.
Files with gzip, zstd, UTF-16 or a byte-order mark are decoded, except with --raw. Lines are sent as soon as they are read. The
command exits when all records are acknowledged, that is, on a majority of disks.";

/// Options of `duramen produce`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ProduceArgs {
    /// Topic
    topic: String,
    /// File to read; default, or "-": stdin
    #[arg(long, short)]
    file: Option<PathBuf>,
    /// Format of the input; default: lines, but with --key-field or --timestamp-field, JSON or CSV
    #[arg(long, value_enum)]
    format: Option<LineFormat>,
    #[command(flatten)]
    table: TableArgs,
    /// Keep all bytes but the line feeds: decode nothing, and keep carriage returns
    #[arg(long)]
    raw: bool,
    /// Field or column to use as the key: a name, or a pointer such as /user/id
    #[arg(long, value_name = "FIELD")]
    key_field: Option<String>,
    /// Field or column to use as the timestamp: a date, or a number since 1970
    #[arg(long, value_name = "FIELD")]
    timestamp_field: Option<String>,
    /// Read every whole number in that field as milliseconds, whatever its length
    #[arg(long, requires = "timestamp_field")]
    timestamp_millis: bool,
    /// How that field's dates are written; default: day and month in the order of earlier dates
    #[arg(long, value_enum, requires = "timestamp_field", conflicts_with = "timestamp_millis")]
    date_format: Option<DateFormat>,
    /// Use the text before this separator as the key; only for lines that are not JSON
    #[arg(long, short = 'K', value_name = "TEXT")]
    #[arg(conflicts_with_all = ["key_field", "timestamp_field"])]
    key_separator: Option<String>,
    /// Key of every record
    #[arg(long, short, conflicts_with_all = ["key_field", "key_separator"])]
    key: Option<String>,
    /// Write empty values as null; only for lines that are not JSON
    #[arg(long, short = 'Z', alias = "tombstone")]
    empty_as_null: bool,
    /// Header to add to every record
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_pair)]
    header: Vec<(String, String)>,
    /// Queues deliver each record this long after it is stored, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    delay: Option<Duration>,
    /// Queues deliver the records at this time: a date, a number since 1970, or "in 2h"
    #[arg(long, value_name = "TIME", value_parser = parse_due, conflicts_with = "delay")]
    deliver_at: Option<TimeSpec>,
    /// Queues do not deliver a record later than this long after it is stored
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    ttl: Option<Duration>,
    /// Partition to write to; default: by key, or any partition without a key
    #[arg(long, short)]
    partition: Option<u32>,
    /// Compression of batches
    #[arg(long, short = 'z', value_enum, default_value_t)]
    compression: Codec,
    /// Maximum time for delivering a record, including retries; it restarts after a quota's pause
    #[arg(long, value_parser = values::duration, default_value = "2m")]
    delivery_timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_due(text: &str) -> Result<TimeSpec, String> {
    match values::time(text)? {
        TimeSpec::Ago(_) => {
            Err("must be a time such as 2030-02-01T12:00:00Z; or use --delay".to_owned())
        }
        time => Ok(time),
    }
}

/// The summary of the command.
#[derive(Debug, Default, Serialize)]
struct Summary {
    topic: String,
    /// Records read.
    read: u64,
    /// Records that are on a majority of disks.
    acknowledged: u64,
    /// Records that were read but not acknowledged.
    failed: u64,
    /// Size of the lines read, in bytes.
    bytes: u64,
    seconds: f64,
    records_per_s: f64,
    mb_per_s: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Runs the command.
pub(crate) async fn run(args: ProduceArgs, context: Context) -> Result<(), CliError> {
    let parser = args.parser(context.now())?;
    let (input, bar) = args.open().await?;
    let client = args.client.connect(&context).await?;
    let options = ProducerOptions {
        compression: args.compression.into(),
        delivery_timeout: args.delivery_timeout,
        record_bytes_max: RECORD_BYTES_MAX,
        ..ProducerOptions::default()
    };
    let explain =
        |error| CliError::Client(error).needing(&[("write", "topic", args.topic.clone())]);
    let producer = client.producer(&args.topic, options).await.map_err(explain)?;
    let start = context.env.clock.monotonic();
    let mut pump = Pump { producer, parser, bar, read: 0, bytes: 0 };
    let (deliveries, waiting) = mpsc::channel(DELIVERIES);
    let (mut signals, mut stop) = (Signals::new()?, Signals::new()?);
    let mut acknowledged = 0;
    let growth = if args.format == Some(LineFormat::Records) { limits::JSON_GROWTH } else { 1 };
    let input = pump.bar.wrap_read(input);
    let input = Source::start(&context.env.tasks, input, args.layout(), args.table.clone());
    let lines = Lines::new(input, growth * RECORD_BYTES_MAX);
    let feeding = Box::pin(pump.feed(lines, deliveries, &mut signals));
    let (fed, refused) = tokio::select! {
        ended = futures::future::join(feeding, tally(waiting, &mut acknowledged, &context)) => ended,
        () = stop.overdue() => (Err(CliError::Interrupted), None),
    };
    pump.bar.finish_and_clear();
    let took = context.env.clock.monotonic().saturating_sub(start);
    let error = fed.err().or(refused.map(CliError::from));
    let (read, bytes) = (pump.read, pump.bytes);
    let summary = Summary {
        topic: args.topic,
        read,
        acknowledged,
        failed: read.saturating_sub(acknowledged),
        bytes,
        seconds: took.as_secs_f64(),
        records_per_s: numbers::rounded(numbers::per_second(acknowledged, took)),
        mb_per_s: numbers::rounded(numbers::mb_per_second(bytes, took)),
        error: error.as_ref().map(CliError::full_text),
    };
    summary.print(context.json)?;
    error.map_or(Ok(()), Err)
}

impl ProduceArgs {
    fn parser(&self, now: Timestamp) -> Result<LineParser, CliError> {
        let has_fields = self.key_field.is_some() || self.timestamp_field.is_some();
        let format = match self.format {
            Some(LineFormat::Lines | LineFormat::Records) if has_fields => {
                return Err(CliError::Usage(
                    "--key-field and --timestamp-field need --format json, array or csv".into(),
                ));
            }
            Some(format) if format != LineFormat::Lines && self.key_separator.is_some() => {
                return Err(CliError::Usage("--key-separator needs --format lines".into()));
            }
            Some(LineFormat::Csv | LineFormat::Tsv | LineFormat::Array) if self.raw => {
                return Err(CliError::Usage(
                    "--raw needs a format with one record in each line".into(),
                ));
            }
            Some(format) => format,
            None if has_fields => LineFormat::Json,
            None => LineFormat::Lines,
        };
        if let Some(option) = self.table.first_given()
            && !matches!(format, LineFormat::Csv | LineFormat::Tsv)
        {
            return Err(CliError::Usage(format!("{option} needs --format csv")));
        }
        if self.empty_as_null && format != LineFormat::Lines {
            return Err(CliError::Usage("--empty-as-null needs --format lines".into()));
        }
        if self.key_separator.as_deref() == Some("") {
            return Err(CliError::Usage("--key-separator must not be empty".into()));
        }
        let headers = self.header.iter().map(|(key, value)| RecordHeader {
            key: key.clone(),
            value: Some(value.clone().into()),
        });
        Ok(LineParser {
            format,
            key: self.key.clone().map(Into::into),
            empty_as_null: self.empty_as_null,
            key_field: self.key_field.clone(),
            timestamp_field: self.timestamp_field.clone(),
            key_separator: self
                .key_separator
                .clone()
                .map(|it| if it == "\\t" && !self.raw { "\t".to_owned() } else { it }),
            returns: match self.layout() {
                Layout::Raw => Returns::Kept,
                Layout::Plain => Returns::Reported,
                _ => Returns::Removed,
            },
            times: Times::new(self.timestamp_millis, self.date_format),
            headers: headers.chain(self.queue_headers(now)?).collect(),
            partition: self.partition.map(PartitionId::new),
        })
    }

    fn layout(&self) -> Layout {
        let mut fields = self.key_field.iter().chain(&self.timestamp_field).peekable();
        let has_fields = fields.peek().is_some();
        // A pointer such as /0 reads lines that are arrays.
        let needs_objects = fields.any(|it| {
            !it.strip_prefix('/')
                .is_some_and(|it| it.starts_with(|first: char| first.is_ascii_digit()))
        });
        match self.format {
            _ if self.raw => Layout::Raw,
            Some(LineFormat::Csv) => Layout::Table { has_tabs: false },
            Some(LineFormat::Tsv) => Layout::Table { has_tabs: true },
            Some(LineFormat::Array) => Layout::Values,
            Some(LineFormat::Json) => Layout::Json { needs_objects },
            Some(LineFormat::Records) => Layout::Json { needs_objects: true },
            None if has_fields => Layout::JsonOrTable { needs_objects },
            None if self.key.is_none() && self.key_separator.is_none() && !self.empty_as_null => {
                Layout::Plain
            }
            Some(LineFormat::Lines) | None => Layout::Lines,
        }
    }

    /// Returns the headers for `--delay`, `--deliver-at` and `--ttl`.
    fn queue_headers(&self, now: Timestamp) -> Result<Vec<RecordHeader>, CliError> {
        if self.ttl.is_some_and(|ttl| ttl <= self.delay.unwrap_or_default()) {
            return Err(CliError::Usage("--ttl must be positive and longer than --delay".into()));
        }
        let record = self.delay.into_iter().fold(ProducerRecord::default(), ProducerRecord::delay);
        let record = self
            .deliver_at
            .map(|it| it.resolve(now))
            .into_iter()
            .fold(record, ProducerRecord::deliver_at);
        Ok(self.ttl.into_iter().fold(record, ProducerRecord::ttl).headers)
    }

    /// Opens the input and a progress bar, which is hidden unless the output is interactive.
    async fn open(&self) -> Result<(Box<dyn std::io::Read + Send>, ProgressBar), CliError> {
        let is_watched = std::io::stderr().is_terminal();
        let Some(path) = self.file.as_ref().filter(|path| path.as_os_str() != "-") else {
            let is_typed = std::io::stdin().is_terminal();
            let bar = if is_watched && !is_typed { bar(None) } else { ProgressBar::hidden() };
            return Ok((Box::new(std::io::stdin()), bar));
        };
        let file = tokio::fs::File::open(path).await.map_err(CliError::file("open", path))?;
        let length = file.metadata().await.map_err(CliError::file("read", path))?.len();
        let bar = if is_watched { bar(Some(length)) } else { ProgressBar::hidden() };
        Ok((Box::new(file.into_std().await), bar))
    }
}

fn bar(length: Option<u64>) -> ProgressBar {
    let (bar, template) = match length {
        Some(length) => (
            ProgressBar::new(length),
            "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {msg} records, {eta} left",
        ),
        None => (ProgressBar::no_length(), "{spinner} {bytes} {bytes_per_sec} {msg} records"),
    };
    bar.with_style(ProgressStyle::with_template(template).unwrap_or(ProgressStyle::default_bar()))
}

/// Reads lines and sends them as records.
struct Pump {
    producer: Producer,
    parser: LineParser,
    bar: ProgressBar,
    read: u64,
    bytes: u64,
}

impl Pump {
    /// Sends lines until the input ends, a line is invalid, a delivery fails or a signal arrives.
    async fn feed(
        &mut self,
        mut lines: Lines<Source>,
        deliveries: mpsc::Sender<Delivery>,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        let outcome = loop {
            let line = tokio::select! {
                line = lines.next() => line,
                () = signals.next() => break Err(CliError::Interrupted),
                // A delivery has failed. Later records must not be stored without it.
                () = deliveries.closed() => break Ok(()),
            };
            let line = match line {
                Ok(Some(line)) => line,
                Ok(None) => break Ok(()),
                Err(error) => break Err(CliError::Failed(error.to_string())),
            };
            let bytes = line.len();
            let record = match self.parser.parse(line) {
                Ok(Some(record)) => record,
                Ok(None) => continue,
                Err(error) => {
                    break Err(CliError::Failed(format!(
                        "{} {}: {error}",
                        lines.input().unit(),
                        lines.number()
                    )));
                }
            };
            self.read += 1;
            self.bytes += bytes as u64;
            self.show();
            match self.producer.send(record).await {
                Ok(delivery) => {
                    if deliveries.send(delivery).await.is_err() {
                        break Ok(());
                    }
                }
                Err(error) => break Err(error.into()),
            }
        };
        drop(deliveries);
        self.producer.flush().await;
        outcome
    }

    fn show(&self) {
        if self.read.is_multiple_of(1_000) && !self.bar.is_hidden() {
            self.bar.set_message(numbers::grouped(self.read));
        }
    }
}

/// Counts deliveries until all are complete or one has failed.
async fn tally(
    mut waiting: mpsc::Receiver<Delivery>,
    acknowledged: &mut u64,
    context: &Context,
) -> Option<ClientError> {
    let mut has_warned = false;
    let mut refused = None;
    while let Some(mut delivery) = waiting.recv().await {
        let outcome = match tokio::time::timeout(limits::DELIVERY_SLOW, &mut delivery).await {
            Ok(outcome) => outcome,
            Err(_) => {
                if !std::mem::replace(&mut has_warned, true) {
                    Box::pin(note_delay(context)).await;
                }
                delivery.await
            }
        };
        match outcome {
            Ok(_) => *acknowledged += 1,
            Err(error) => {
                // Stop sending, but count the records in flight.
                waiting.close();
                refused.get_or_insert(error);
            }
        }
    }
    refused
}

/// Says why an acknowledgement is late.
async fn note_delay(context: &Context) {
    let cause = outage::lost_majority(context).await;
    let cause = cause.as_deref().unwrap_or(
        "a disk may be full, a queue at its maximum length, nodes down, or a quota used",
    );
    output::note(&format!(
        "no acknowledgement yet: {cause}. Retrying until --delivery-timeout, which a quota \
         extends; press Ctrl-C to stop"
    ));
}

impl Summary {
    fn print(&self, json: bool) -> Result<(), CliError> {
        if json {
            return output::json(self);
        }
        output::line(&self.text())
    }

    fn text(&self) -> String {
        let count = numbers::count(self.acknowledged, "record");
        let rate = numbers::grouped_rate(self.records_per_s);
        let failed = match self.failed {
            0 => String::new(),
            failed => format!(", {} failed or with an unknown outcome", numbers::grouped(failed)),
        };
        format!(
            "{count} acknowledged{failed} in {:.2} s ({rate} records/s, {:.1} MB/s)",
            self.seconds, self.mb_per_s
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_says_that_unacknowledged_records_may_be_stored() {
        let summary = Summary {
            topic: String::new(),
            read: 2,
            acknowledged: 1,
            failed: 1,
            bytes: 0,
            seconds: 1.0,
            records_per_s: 1.0,
            mb_per_s: 0.0,
            error: None,
        };
        assert!(summary.text().contains("1 failed or with an unknown outcome"));
    }
}
