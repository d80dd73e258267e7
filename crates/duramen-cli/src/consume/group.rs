//! `duramen consume --group`: prints records as a member of a consumer group, and commits them
//! after they are written.

use std::time::Duration;

use clap::Args;
use duramen_client::{
    Admin, Client, ClientError, GroupConsumer, GroupEvent, GroupOptions, GroupPhase, GroupRecord,
    GroupSubscription, NamedPartition, Processing, RebalanceListener, Start, Ticket,
};
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::limits::OUTPUT_BYTES;
use duramen_command::partitions::compact;
use duramen_command::render::Shown;
use duramen_command::signals::Signals;
use duramen_command::{output, values};
use duramen_report::shell::duramen;
use duramen_types::plural;
use tokio::time::{Instant, MissedTickBehavior};

use super::ConsumeArgs;
use super::ends::Ends;
use super::printer::Printer;
use crate::limits;

/// Options that are only available with `--group`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Group options")]
pub(super) struct GroupArgs {
    /// Read as a member of this consumer group; its members share the partitions
    #[arg(long, short, short_alias = 'G', value_name = "GROUP", conflicts_with = "partition")]
    pub(super) group: Option<String>,
    /// Read all current and future topics whose whole name matches, instead of a list of topics
    #[arg(long, value_name = "REGEX", requires = "group", conflicts_with = "topics")]
    pub(super) pattern: Option<String>,
    /// Instance id for a static member: after a restart, it gets its previous partitions back. On a
    /// signal, the partitions stay assigned for one session timeout
    #[arg(long, value_name = "ID", requires = "group")]
    instance: Option<String>,
    /// Session timeout in seconds: the member is removed after this time without a heartbeat;
    /// default: 10
    #[arg(long, value_name = "SECONDS", requires = "group")]
    #[arg(value_parser = parse_session)]
    session: Option<Duration>,
    /// Exit after this many seconds without a record
    #[arg(long, value_name = "SECONDS", requires = "group")]
    #[arg(value_parser = values::seconds)]
    idle_exit: Option<Duration>,
    /// Do not report group events on stderr
    #[arg(long, short, requires = "group")]
    quiet: bool,
}

/// Why reading ended successfully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// There are no more records, or enough were read.
    Done,
    Signal,
}

/// Runs the command.
pub(super) async fn run(
    args: &ConsumeArgs,
    group: &str,
    context: &Context,
) -> Result<(), CliError> {
    let printer = Printer::new(args, context).await?;
    let options = args.group_options(context)?;
    let subscription = match &args.group.pattern {
        Some(pattern) => GroupSubscription::pattern(pattern),
        None => GroupSubscription::topics(&args.topics),
    };
    let client = args.client.connect(context).await?;
    client.set_rack(args.rack.clone().unwrap_or_default());
    let mut signals = Signals::with_forced_exit(&context.env)?;
    let mut reader = Reader {
        group,
        admin: client.admin(),
        client: &client,
        ends: Ends::default(),
        follow: args.follow,
        quiet: args.group.quiet,
        idle_exit: args.group.idle_exit,
        left: args.count.unwrap_or(u64::MAX),
        last: Instant::now(),
        printer,
        buffer: Vec::with_capacity(OUTPUT_BYTES),
        written: Vec::new(),
    };
    if !args.follow {
        signals.interruptible(reader.ends.of_topics(&reader.admin, &args.topics)).await?;
    }
    let mut consumer = tokio::select! {
        () = signals.next() => return Ok(()),
        consumer = client.group_consumer(group, subscription, options) => consumer?,
    };
    if !args.group.quiet {
        consumer.listen(EventPrinter { group: group.to_owned(), lost_at: None });
    }
    let outcome = reader.pump(&mut consumer, &mut signals).await;
    let outcome = outcome.and_then(|ended| reader.flush().map(|()| ended));
    // Drop the tickets of unwritten records, so that they are not committed.
    drop(reader);
    let left = match (&outcome, &args.group.instance) {
        (Ok(Ended::Signal), Some(_)) => consumer.close_for_restart().await,
        _ => consumer.close().await,
    };
    outcome?;
    Ok(left?)
}

impl ConsumeArgs {
    fn group_options(&self, context: &Context) -> Result<GroupOptions, CliError> {
        let since = self.since(context.now());
        let start = self.start(since);
        if matches!(start, Start::Offset(_)) {
            return Err(CliError::Usage(
                "with --group, --offset must be first or last; to change committed offsets: \
                 duramen group reset"
                    .into(),
            ));
        }
        let mut options = GroupOptions { start, ..GroupOptions::default() };
        options.processing = Processing::Explicit;
        options.instance_id.clone_from(&self.group.instance);
        if let Some(session) = self.group.session {
            options.session = session;
        }
        Ok(options)
    }
}

/// Prints the records that the member receives.
struct Reader<'a> {
    group: &'a str,
    admin: Admin,
    client: &'a Client,
    ends: Ends,
    follow: bool,
    quiet: bool,
    idle_exit: Option<Duration>,
    /// The number of records still to be written.
    left: u64,
    /// When the last record arrived.
    last: Instant,
    printer: Printer,
    buffer: Vec<u8>,
    /// The tickets of the buffered records. The records count as processed once they are written.
    written: Vec<Ticket>,
}

impl Reader<'_> {
    /// Prints records until there are no more, the requested number is reached or a signal arrives.
    async fn pump(
        &mut self,
        consumer: &mut GroupConsumer,
        signals: &mut Signals,
    ) -> Result<Ended, CliError> {
        let mut look = tokio::time::interval(limits::GROUP_LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.last = Instant::now();
        while self.left > 0 {
            tokio::select! {
                biased;
                () = signals.next() => return Ok(Ended::Signal),
                record = consumer.next() => match record {
                    None => return Ok(Ended::Done),
                    Some(Ok(record)) => self.take(consumer, record).await?,
                    // The reader of stdout was too slow. The next call joins the group again.
                    Some(Err(error @ ClientError::ProcessingTimeout { .. })) => {
                        output::note(&format!("warning: {}", full_text(&error)));
                    }
                    Some(Err(error)) => return Err(error.into()),
                },
                // There are no more records at the moment, so print the buffered ones.
                () = std::future::ready(()), if !self.written.is_empty() => self.flush()?,
                _ = look.tick() => {
                    let is_idle = self.idle_exit.is_some_and(|max| self.last.elapsed() >= max);
                    if is_idle || (!self.follow && self.is_over(consumer).await?) {
                        return Ok(Ended::Done);
                    }
                }
            }
        }
        Ok(Ended::Done)
    }

    async fn take(
        &mut self,
        consumer: &mut GroupConsumer,
        record: GroupRecord,
    ) -> Result<(), CliError> {
        if !self.follow {
            let end = self.ends.of(&self.admin, &record.topic, record.partition).await?;
            if end.is_before(record.offset) {
                // Drop the record, so that it is not committed, and pause the partition until the
                // end. If the partition is no longer assigned, there is nothing to pause.
                drop(consumer.pause(&record.topic, record.partition));
                return Ok(());
            }
        }
        let (record, ticket) = record.into_parts();
        let shown = Shown::owned(&record);
        if self.printer.print(shown, &mut self.buffer).await? {
            self.left -= 1;
        }
        // A record that the filter excludes is committed too.
        self.written.push(ticket);
        self.last = Instant::now();
        if self.buffer.len() >= OUTPUT_BYTES || self.written.len() >= limits::GROUP_RECORDS {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the buffered records. After that, they may be committed.
    fn flush(&mut self) -> Result<(), CliError> {
        output::write(&self.buffer)?;
        self.buffer.clear();
        for ticket in self.written.drain(..) {
            ticket.done();
        }
        Ok(())
    }

    /// Whether all assigned partitions are read to their end and no partition is being moved to
    /// this member.
    async fn is_over(&mut self, consumer: &mut GroupConsumer) -> Result<bool, CliError> {
        let mut is_read = true;
        let assigned = consumer.assignment();
        for named in &assigned {
            let end = match self.ends.of_named(&self.admin, named).await {
                Ok(end) => end,
                // The topic was deleted. The group will revoke the partition.
                Err(ClientError::UnknownTopic { .. }) => return Ok(false),
                Err(error) => return Err(error.into()),
            };
            // The partition may have been revoked concurrently.
            let position = consumer.position(&named.topic, named.partition).ok().flatten();
            let is_at_end = position.is_some_and(|position| end.is_reached(position));
            is_read &= is_at_end;
            if !is_at_end {
                // A reset may have moved the position to before the end at which the partition is
                // paused.
                drop(consumer.resume(&named.topic, named.partition));
            }
        }
        if !is_read {
            return Ok(false);
        }
        let groups = self.client.groups();
        let described = tokio::time::timeout(limits::DESCRIBE_LEADER, groups.describe(self.group));
        let Ok(Ok(described)) = described.await else { return Ok(false) };
        let member_id = consumer.member_id();
        let member = described.members.iter().find(|member| member.member_id == member_id);
        let is_told = member.is_some_and(|member| same(&member.granted, &assigned));
        let is_over = described.phase == GroupPhase::Stable && is_told;
        if is_over && assigned.is_empty() && !self.quiet {
            let group = self.group;
            let explain = duramen("group explain").operand(group);
            output::note(&format!("group {group}: nothing to read; see: {explain}"));
        }
        Ok(is_over)
    }
}

fn same(granted: &[NamedPartition], assigned: &[NamedPartition]) -> bool {
    granted.len() == assigned.len() && granted.iter().all(|named| assigned.contains(named))
}

/// Reports group events on stderr.
struct EventPrinter {
    group: String,
    /// When the unreachable coordinator was last reported.
    lost_at: Option<Instant>,
}

impl RebalanceListener for EventPrinter {
    fn event(&mut self, event: &GroupEvent) {
        if matches!(event, GroupEvent::Disconnected(_)) {
            // Every attempt, several per second, reports this.
            if self.lost_at.is_some_and(|at| at.elapsed() < limits::DISCONNECTED_AGAIN) {
                return;
            }
            self.lost_at = Some(Instant::now());
        }
        if let Some(text) = told(event) {
            output::note(&format!("group {}: {text}", self.group));
        }
    }
}

/// Describes an event. Returns `None` if users are not interested in it.
fn told(event: &GroupEvent) -> Option<String> {
    Some(match event {
        GroupEvent::Joined { member_id } => format!("joined as {member_id}"),
        GroupEvent::Granted(partitions) => format!("reads {}", compact(partitions)),
        GroupEvent::Revoked(partitions) => format!("releases {}", compact(partitions)),
        GroupEvent::Lost(partitions) => {
            format!("lost {}: uncommitted records will be read again", compact(partitions))
        }
        GroupEvent::Reset(partition) => {
            format!("{partition} was reset: continuing at the new offset")
        }
        GroupEvent::Jumped { partition, from, to } => {
            format!("offset {from} of {partition} was deleted: continuing at {to}")
        }
        GroupEvent::Fenced { partition, error } => {
            format!("{partition} was not committed: {}", full_text(error))
        }
        GroupEvent::CommitFailed(error) => {
            format!("a commit failed, retrying: {}", full_text(error))
        }
        GroupEvent::Disconnected(error) => {
            format!("the coordinator is unreachable, retrying: {}", full_text(error))
        }
        GroupEvent::Missed(count) => format!("{} not reported", plural(count, "event")),
        // The previous event already described it, or this command caused it.
        _ => return None,
    })
}

fn parse_session(text: &str) -> Result<Duration, String> {
    Some(values::seconds(text)?)
        .filter(|it| (1_000..=1_800_000).contains(&it.as_millis()))
        .ok_or_else(|| "must be from 1s to 30min".to_owned())
}

#[cfg(test)]
mod tests {
    use duramen_client::{Offset, PartitionId};

    use super::*;

    #[test]
    fn events_are_printed_as_short_lines() {
        let named = |id| NamedPartition::new("quakes", PartitionId::new(id));
        let said = |event: GroupEvent| told(&event).unwrap();
        assert_eq!(said(GroupEvent::Granted(vec![named(0), named(1)])), "reads quakes 0-1");
        assert_eq!(said(GroupEvent::Revoked(vec![named(1)])), "releases quakes 1");
        assert_eq!(
            said(GroupEvent::Reset(named(1))),
            "quakes-1 was reset: continuing at the new offset"
        );
        let jumped =
            GroupEvent::Jumped { partition: named(0), from: Offset::new(1), to: Offset::new(9) };
        assert_eq!(said(jumped), "offset 1 of quakes-0 was deleted: continuing at 9");
        assert_eq!(told(&GroupEvent::Released(vec![named(1)])), None);
    }

    #[test]
    fn assignments_are_compared_regardless_of_their_order() {
        let named = |id| NamedPartition::new("quakes", PartitionId::new(id));
        assert!(same(&[named(0), named(1)], &[named(1), named(0)]));
        assert!(!same(&[named(0)], &[named(1)]));
        assert!(!same(&[named(0)], &[]));
    }
}
