//! `duramen consume`: prints the records of a topic, optionally as a member of a consumer group.

mod decode;
mod ends;
mod group;
mod printer;

use std::collections::BTreeMap;

use clap::Args;
use duramen_client::{
    Admin, Consumer, ConsumerBatch, ConsumerOptions, End, Offset, OffsetLimit, OffsetSelection,
    PartitionId, Start, Timestamp,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpArgs;
use duramen_command::limits::OUTPUT_BYTES;
use duramen_command::registry::Registry;
use duramen_command::render::{RenderArgs, Shown};
use duramen_command::signals::Signals;
use duramen_command::{output, values};
use duramen_types::time::TimeSpec;

use self::decode::Decoder;
use self::printer::Printer;

const EXAMPLES: &str = "\
Examples:
  duramen consume quakes                                   read all records and exit
  duramen consume quakes --last 3 --json                   last three records of each partition
  duramen consume quakes --partition 2 --offset 100 --count 10
  duramen consume quakes -p 2 -o -5 -n 3 -f '%o %k %v'     options of rpk and kcat
  duramen consume quakes --since 2018-02-01 --until 2018-02-02 --print-key
  duramen consume quakes --offset last --follow --template '{time} {key}'
  duramen consume quakes orders --group billing --follow   share partitions with a group
  duramen consume --pattern 'quakes-.*' --group billing --idle-exit 10

Without --follow, the command exits when it reaches the end that each partition had at the start.
Records of different partitions are printed as they arrive; the order within a partition is kept.

With --group, reading continues at the group's committed offsets. --offset first|last, --since and
--last apply only to partitions without a committed offset. A record is committed after its line
was written. On SIGINT or SIGTERM, the command commits, leaves the group and exits with code 0.
Without --follow, it exits when all of its partitions are read up to the end that they had when it
received them, and no partitions are being moved between members.";

/// Options of `duramen consume`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ConsumeArgs {
    /// Topic to read; several topics are possible with --group
    #[arg(value_name = "TOPIC", required_unless_present = "pattern")]
    topics: Vec<String>,
    /// Read only this partition; can be repeated
    #[arg(long, short)]
    partition: Vec<u32>,
    /// Where to start in each partition: an offset, -N for the last N records, first or last
    #[arg(long, short, allow_negative_numbers = true, value_name = "N|-N|@TIME|first|last")]
    #[arg(alias = "from-offset", value_parser = Position::parse)]
    #[arg(conflicts_with_all = ["since", "last"])]
    offset: Option<Position>,
    /// Read only records with this timestamp or a later one
    #[arg(long, value_name = "TIME", value_parser = values::time, conflicts_with = "last")]
    since: Option<TimeSpec>,
    /// Read only records with an earlier timestamp
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    #[arg(conflicts_with_all = ["group", "follow"])]
    until: Option<TimeSpec>,
    /// Start this many records before the end of each partition
    #[arg(long, value_name = "N")]
    last: Option<u64>,
    /// Skip records that do not match: plain words, or a test such as 'value.mag > 4 && key == ak'
    #[arg(long = "filter", value_name = "FILTER")]
    matching: Option<String>,
    /// Exit after this many records
    #[arg(long, short = 'n', short_alias = 'c', value_name = "N")]
    count: Option<u64>,
    /// Wait for new records at the end
    #[arg(long)]
    follow: bool,
    /// Print keys and values that have an Avro, Protobuf or JSON schema in the registry as JSON
    #[arg(long)]
    decode: bool,
    /// With --decode: the HTTP port of a node; by default, the cluster names one
    #[arg(long, value_name = "HOST:PORT", requires = "decode")]
    http: Option<String>,
    #[command(flatten)]
    group: group::GroupArgs,
    #[command(flatten)]
    render: RenderArgs,
    /// Read from replicas in this rack where possible
    #[arg(long)]
    rack: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The value of `--offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    At(u64),
    First,
    /// This many records before the end.
    Last(u64),
    Time(TimeSpec),
}

impl Position {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "first" | "earliest" | "start" | "beginning" => Ok(Self::First),
            "last" | "latest" | "end" => Ok(Self::Last(0)),
            _ if text.starts_with('@') => values::time(&text[1..]).map(Self::Time),
            _ => text
                .strip_prefix('-')
                .map_or_else(|| text.parse().map(Self::At), |last| last.parse().map(Self::Last))
                .map_err(|_| "must be a number, first or last".into()),
        }
    }
}

/// Runs the command.
pub(crate) async fn run(args: ConsumeArgs, context: Context) -> Result<(), CliError> {
    let topics = args.topics.iter().map(|topic| ("read", "topic", topic.clone()));
    let group = args.group.group.clone().map(|group| ("read", "group", group));
    // Only the node knows the permission that a pattern needs.
    let needed: Vec<_> = topics.chain(group).filter(|_| args.group.pattern.is_none()).collect();
    Box::pin(consume(args, context)).await.map_err(|error| error.needing(&needed))
}

async fn consume(args: ConsumeArgs, context: Context) -> Result<(), CliError> {
    if let Some(group) = args.group.group.clone() {
        return group::run(&args, &group, &context).await;
    }
    let topic = args.only_topic()?;
    let since = args.since(context.now());
    let until = args.until.map(|until| until.resolve(context.now()));
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(CliError::Usage("--since is after --until".into()));
    }
    let mut sink = Sink {
        printer: Printer::new(&args, &context).await?,
        left: args.count.unwrap_or(u64::MAX),
        buffer: Vec::with_capacity(OUTPUT_BYTES),
    };
    let client = args.client.connect(&context).await?;
    client.set_rack(args.rack.clone().unwrap_or_default());
    let mut signals = Signals::with_forced_exit(&context.env)?;
    let mut options = signals.interruptible(args.options(&client.admin(), topic, since)).await?;
    options.times.until = until;
    let outcome = match signals.interruptible(client.consumer(topic, options)).await {
        Ok(mut consumer) => pump(&mut consumer, &mut sink, &mut signals).await,
        Err(error) => Err(error),
    };
    sink.flush()?;
    if sink.left > 0 && !matches!(outcome, Err(CliError::Interrupted)) && !args.follow {
        duramen_command::held_back::note(&client, [topic.to_owned()]).await;
    }
    match outcome {
        // With `--follow`, a signal is the normal way to exit.
        Err(CliError::Interrupted) if args.follow => Ok(()),
        outcome => outcome,
    }
}

impl ConsumeArgs {
    fn since(&self, now: Timestamp) -> Option<Timestamp> {
        match self.offset {
            Some(Position::Time(time)) => Some(time.resolve(now)),
            _ => self.since.map(|since| since.resolve(now)),
        }
    }

    async fn decoder(&self, context: &Context) -> Result<Option<Decoder>, CliError> {
        if !self.decode {
            return Ok(None);
        }
        let node = HttpArgs { http: self.http.clone(), client: self.client.clone() };
        Ok(Some(Decoder::new(Registry(Box::pin(node.connect(context)).await?))))
    }

    fn only_topic(&self) -> Result<&str, CliError> {
        match &self.topics[..] {
            [topic] => Ok(topic),
            _ => Err(CliError::Usage(
                "only one topic can be read; use --group to read several".into(),
            )),
        }
    }

    fn start(&self, since: Option<Timestamp>) -> Start {
        match (self.offset, since, self.last) {
            (Some(Position::At(offset)), ..) => Start::Offset(Offset::new(offset)),
            (Some(Position::Last(last)), ..) => Start::Last(last),
            (_, Some(since), _) => Start::Timestamp(since),
            (_, _, Some(last)) => Start::Last(last),
            _ => Start::First,
        }
    }

    async fn options(
        &self,
        admin: &Admin,
        topic: &str,
        since: Option<Timestamp>,
    ) -> Result<ConsumerOptions, CliError> {
        let start = self.start(since);
        let mut options = ConsumerOptions::default().start(start);
        options.times.since = since;
        if !self.partition.is_empty() {
            options = options.partitions(self.partition.iter().copied().map(PartitionId::new));
        }
        if let Start::Offset(offset) = start {
            options.starts = self.starts(admin, topic, offset).await?;
        }
        options.end = if self.follow { End::Never } else { End::HighWatermark };
        Ok(options)
    }

    /// Returns where to start in each partition. If all partitions are read, one must contain the
    /// offset, and shorter ones start at their end. If partitions were selected, all must contain it.
    async fn starts(
        &self,
        admin: &Admin,
        topic: &str,
        offset: Offset,
    ) -> Result<BTreeMap<PartitionId, Start>, CliError> {
        let mut from = OffsetLimit::default();
        for &partition in &self.partition {
            from.named.insert(PartitionId::new(partition), offset);
        }
        if self.partition.is_empty() {
            from.others = Some(offset);
        }
        let selection = OffsetSelection { from, ..OffsetSelection::default() };
        let ranges = admin.select_offsets(topic, &selection).await?.ranges();
        Ok(ranges.into_iter().map(|(id, range)| (id, Start::Offset(range.start))).collect())
    }
}

/// Prints batches until the consumer ends, the requested number of records is reached or a signal
/// arrives.
async fn pump(
    consumer: &mut Consumer,
    sink: &mut Sink,
    signals: &mut Signals,
) -> Result<(), CliError> {
    while sink.left > 0 {
        let batch = tokio::select! {
            biased;
            () = signals.next() => return Err(CliError::Interrupted),
            batch = consumer.next_batch() => batch,
            // There are no more records at the moment, so print the buffered ones.
            () = std::future::ready(()), if sink.has_gathered() => {
                sink.flush()?;
                continue;
            }
        };
        match batch {
            None => return Ok(()),
            Some(batch) => sink.take(&batch?).await?,
        }
    }
    Ok(())
}

/// Prints records to stdout, many at a time.
struct Sink {
    printer: Printer,
    left: u64,
    buffer: Vec<u8>,
}

impl Sink {
    async fn take(&mut self, batch: &ConsumerBatch) -> Result<(), CliError> {
        let (topic, partition) = (batch.topic(), batch.partition().get());
        for record in batch.views() {
            if self.left == 0 {
                break;
            }
            let shown = Shown::view(topic, partition, &record);
            if self.printer.print(shown, &mut self.buffer).await? {
                self.left -= 1;
            }
            if self.buffer.len() >= OUTPUT_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn has_gathered(&self) -> bool {
        !self.buffer.is_empty()
    }

    fn flush(&mut self) -> Result<(), CliError> {
        let written = output::write(&self.buffer);
        self.buffer.clear();
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_a_number_or_a_name() {
        assert_eq!(Position::parse("12"), Ok(Position::At(12)));
        assert_eq!(Position::parse("first"), Ok(Position::First));
        assert_eq!(Position::parse("latest"), Ok(Position::Last(0)));
        assert_eq!(Position::parse("-3"), Ok(Position::Last(3)));
        assert!(Position::parse("--1").is_err());
        assert!(Position::parse("middle").is_err());
    }
}
