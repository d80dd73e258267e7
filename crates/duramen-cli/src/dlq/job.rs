//! `duramen dlq redrive`, `drop`, `status` and `stop`.

use clap::Args;
use duramen_client::{JobAction, JobOptions, MessageId, Queue, StartedJob};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_report::escape;
use duramen_report::numbers::count;
use duramen_report::shell::duramen;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::not_dead;
use super::progress::{Progress, State, action_name, problem};
use crate::limits;
use crate::queue::message::parse_id;
use crate::queue::{ChangeArgs, QueueArgs};

#[derive(Debug, Args)]
pub struct JobArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// One dead letter; default: all
    #[arg(value_name = "TOPIC/PARTITION/OFFSET", value_parser = parse_id)]
    message: Option<MessageId>,
    /// Process only dead letters that match, such as "key == alice && header.region in (eu, us)"
    #[arg(long = "where", value_name = "EXPR", conflicts_with = "message")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    filter: Option<String>,
    /// Process at most this many dead letters per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Process at most this many dead letters
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Exit when the job has started
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Args)]
pub struct RedriveArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Move the dead letters to this topic instead of delivering them again
    #[arg(long, value_name = "TOPIC")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Include dead letters that were already redriven three times
    #[arg(long)]
    force: bool,
}

/// Runs `redrive`.
pub(super) async fn redrive(args: RedriveArgs, context: &Context) -> Result<(), CliError> {
    let options = JobOptions { to_topic: args.to, force: args.force, ..JobOptions::default() };
    run(args.job, options, context).await
}

/// Runs `drop`.
pub(super) async fn drop_dead_letters(args: JobArgs, context: &Context) -> Result<(), CliError> {
    let is_all = args.message.is_none() && args.filter.is_none() && args.max.is_none();
    let which = if is_all { "all" } else { "the selected" };
    args.change.confirm(&format!("Drop {which} dead letters of"))?;
    run(args, JobOptions { action: JobAction::Drop, ..JobOptions::default() }, context).await
}

async fn run(args: JobArgs, options: JobOptions, context: &Context) -> Result<(), CliError> {
    let queue = args.change.queue.connect(context).await?;
    let (name, action, dry_run) = (queue.name(), action_name(options.action), args.change.dry_run);
    let options = JobOptions {
        filter: args.filter.unwrap_or_default(),
        message: args.message.clone(),
        rate: args.rate,
        max_messages: args.max,
        dry_run,
        ..options
    };
    let mut signals = Signals::with_forced_exit(&context.env)?;
    let work = async {
        let started = queue.start_job(options).await?;
        check(name, args.message.as_ref(), started)?;
        let waits = !dry_run && !args.no_wait && started.total > 0;
        Ok::<_, CliError>((started, if waits { Some(wait(&queue, started).await?) } else { None }))
    };
    let (StartedJob { total, need_force, .. }, job) = tokio::select! {
        ended = work => ended?,
        () = signals.next() => {
            if !dry_run {
                note_job_continues(name);
            }
            return Err(CliError::Interrupted);
        }
    };
    let letters = count(total, "dead letter");
    match &job {
        _ if context.json => output::json(&json!({
            "queue": name, "total": total, "need_force": need_force, "dry_run": dry_run, "job": job,
        })),
        Some(job) => output::line(&job.to_string()),
        None if total == 0 => output::line(&format!("no dead letters to {action}")),
        None if dry_run => output::line(&format!("would {action} {letters}")),
        None => {
            let status = duramen("dlq status").operand(name);
            output::line(&format!("started to {action} {letters}; see: {status}"))
        }
    }?;
    if job.is_some_and(|job| job.state == State::Stopped) {
        return Err(CliError::Reported);
    }
    Ok(())
}

/// Reports dead letters that the user selected but the job does not include.
fn check(queue: &str, message: Option<&MessageId>, started: StartedJob) -> Result<(), CliError> {
    let skipped = count(started.need_force, "dead letter");
    let skipped =
        format!("skipping {skipped} with three earlier redrives; use --force to override");
    match (started.total, started.need_force, message) {
        (0, 0, Some(id)) => return Err(not_dead(queue, id)),
        (0, 1.., _) => return Err(CliError::Failed(skipped)),
        (_, 1.., _) => output::note(&skipped),
        _ => {}
    }
    Ok(())
}

fn note_job_continues(queue: &str) {
    let [status, stop] = ["dlq status", "dlq stop"].map(|it| duramen(it).operand(queue));
    output::note(&format!(
        "a started job continues in the cluster; see `{status}`, or end it with `{stop}`"
    ));
}

/// Waits for the end of a job. The progress bar is only visible if stderr is a terminal.
async fn wait(queue: &Queue, started: StartedJob) -> Result<Progress, CliError> {
    let style = ProgressStyle::with_template("{bar:30} {human_pos}/{human_len}, {eta} left {msg}");
    let bar =
        ProgressBar::new(started.total).with_style(style.unwrap_or(ProgressStyle::default_bar()));
    let name = queue.name();
    loop {
        let partitions =
            queue.describe().await.inspect_err(|_| note_job_continues(name))?.partitions;
        let problem = problem(&partitions);
        match Progress::of(started.id, &partitions) {
            Some(job) if job.has_ended() => return Ok(job),
            Some(job) => bar.set_position(job.processed),
            None if problem.is_some() => {}
            None => {
                return Err(CliError::Failed(format!(
                    "a reset or a newer job replaced this job; see: {}",
                    duramen("dlq status").operand(name)
                )));
            }
        }
        bar.set_message(escape::line(&problem.unwrap_or_default()).into_owned());
        tokio::time::sleep(limits::JOB_INTERVAL).await;
    }
}

/// Returns the latest job. Fails if it is unknown whether there is one.
async fn latest(queue: &Queue) -> Result<Option<Progress>, CliError> {
    let partitions = queue.describe().await?.partitions;
    let job = Progress::latest(&partitions);
    match problem(&partitions) {
        Some(problem) if job.is_none() => return Err(CliError::Failed(problem)),
        Some(problem) => output::note(&problem),
        None => {}
    }
    Ok(job)
}

/// Runs `status`.
pub(super) async fn status(args: &QueueArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.connect(context).await?;
    match latest(&queue).await? {
        job if context.json => output::json(&json!({ "queue": queue.name(), "job": job })),
        Some(job) => output::line(&job.to_string()),
        None => output::line(&format!("{} has no redrive or drop", queue.name())),
    }
}

/// Runs `stop`.
pub(super) async fn stop(args: &ChangeArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    let (name, dry_run) = (queue.name(), args.dry_run);
    let mut job = latest(&queue).await?.filter(|job| !job.has_ended());
    if job.is_some() && !dry_run {
        queue.stop_job().await?;
        job = latest(&queue).await?;
    }
    match job {
        _ if context.json => {
            output::json(&json!({ "queue": name, "job": job, "dry_run": dry_run }))
        }
        Some(job) if dry_run => output::line(&format!("would stop the job; {job}")),
        Some(job) => output::line(&job.to_string()),
        None => output::line(&format!("{name} has no running redrive or drop")),
    }
}
