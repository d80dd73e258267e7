//! Makes backups under load, and restores some of them into new clusters in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use duramen_client::{Client, ErrorCode};
use duramen_copy::{BackupError, MemoryArchive, RestoreOptions, SaveOptions, SavedRange};
use tokio::time::{sleep, timeout};

use super::history::{ANSWERS, JOBS, ORDERS, Source, TOPICS};
use super::machines::Action;
use super::operator::Operator;
use super::stage::{Failure, Stage, WORKERS, pause};
use super::workers::finish_queue;
use crate::simulation::clients::{connect_to, env};

/// How often the program that makes a backup stands still. Its later attempts run undisturbed.
const STALLS: u32 = 5;

/// How long it runs between two stalls: less than it needs for one partition.
const BETWEEN_STALLS: Duration = Duration::from_millis(40);

/// The complete backups of a run. They share their files.
#[derive(Default)]
pub(super) struct Backups {
    archive: MemoryArchive,
    /// When each backup was made, by its number.
    times: BTreeMap<u32, Range<Duration>>,
}

/// Makes one backup after the other until the load ends. At least one must succeed.
pub(super) async fn make(stage: &Stage) -> Result<Backups, Failure> {
    let (world, rng, mut backups) = (&stage.world, stage.rng(40), Backups::default());
    let (mut shortest, mut number) = (Duration::from_millis(500), 1_000);
    while !world.is_load_over() {
        pause(&rng, 200..=1_000).await;
        stage.may_change_metadata().await;
        number += 1;
        let (client, env) = (stage.connect(number).await?, env(world, number));
        let (started, options) = (world.now(), SaveOptions::default());
        let saving = Box::pin(backups.archive.save(&env, &client, &options));
        let first = shortest * u32::try_from(rng.of(60..=80)).unwrap_or(0) / 100;
        let stall = Duration::from_millis(rng.of(600..=1_800));
        let (saved, stalled) = with_stalls(stage, saving, first, stall).await;
        world.note(format_args!("the backup since {started:?} has ended: {saved:?}"));
        stage.count(if saved.is_ok() { "backups" } else { "backups_failed" });
        if let Ok(backup) = saved {
            backups.times.insert(backup, started..world.now());
            shortest = shortest.min(world.now().saturating_sub(started + stalled));
        }
    }
    if backups.times.is_empty() {
        let (client, env, started) = (stage.connect(4).await?, env(world, 4), world.now());
        let save = async || backups.archive.save(&env, &client, &SaveOptions::default()).await;
        let backup = stage.retry("no backup succeeds", save).await?;
        backups.times.insert(backup, started..world.now());
    }
    Ok(backups)
}

/// Runs a backup that stands still several times near its end, so that records can disappear between
/// the copies of two partitions. Also returns how long it stood still.
async fn with_stalls<T>(
    stage: &Stage,
    mut saving: impl Future<Output = T> + Unpin,
    first: Duration,
    stall: Duration,
) -> (T, Duration) {
    let (mut running, mut stalled) = (first, Duration::ZERO);
    for _ in 0..STALLS {
        if let Ok(saved) = timeout(running, &mut saving).await {
            return (saved, stalled);
        }
        sleep(stall).await;
        stage.may_change_metadata().await;
        (running, stalled) = (BETWEEN_STALLS, stalled + stall);
    }
    (saving.await, stalled)
}

/// Verifies all backups. Restores some of them into a cluster of one node each, lets its queue
/// finish, and reads all topics.
pub(super) async fn restore(stage: &Stage, backups: &Backups) -> Result<(), Failure> {
    let (world, archive) = (&stage.world, &backups.archive);
    let failed = |error: BackupError| format!("could not read the backups: {error}");
    if let Some(problem) = Box::pin(archive.verify()).await.map_err(failed)?.first() {
        return Err(format!("a complete backup is damaged: {problem}"));
    }
    for (node, backup) in (world.plan.nodes + 1..).zip(riskiest(backups).await.map_err(failed)?) {
        stage.act(Action::ReplaceCluster(node));
        stage.until("no node starts", || stage.actions.borrow().is_empty()).await?;
        let client = connect_to(world, 100 + node, &world.plan.seeds_of(node)).await;
        let client = client.ok_or("no node has answered")?;
        let options = RestoreOptions { number: Some(backup), ..RestoreOptions::default() };
        let restore = async || archive.restore(&client, &options).await;
        stage.retry(format!("backup {backup} cannot be restored"), restore).await?;
        finish_queue(stage, &client.queue(WORKERS)).await?;
        let describe = async || committed(&client).await;
        let committed = stage.retry("the group has no coordinator", describe).await?;
        let source = Source::Restored { backup, saved: backups.times[&backup].clone(), committed };
        Operator::new(stage, client).survey(source, &TOPICS).await?;
        stage.count("restores");
    }
    Ok(())
}

/// Returns the backup with the most inputs that have no output yet, and the one whose group is
/// closest to deleted records. A restore of each backup would take too long.
async fn riskiest(backups: &Backups) -> Result<BTreeSet<u32>, BackupError> {
    let mut risks = Vec::new();
    for backup in backups.times.keys().copied() {
        let (mut unanswered, mut overtaken) = (0, 0);
        for SavedRange { topic, offsets, groups, .. } in backups.archive.ranges(backup).await? {
            match topic.as_str() {
                JOBS | ORDERS => unanswered += i128::from(offsets.end),
                ANSWERS => unanswered -= i128::from(offsets.end),
                _ => {}
            }
            if let Some(committed) = groups.get(WORKERS) {
                overtaken = i128::from(offsets.start) - i128::from(*committed);
            }
        }
        risks.push((backup, unanswered, overtaken));
    }
    let chosen = [risks.iter().max_by_key(|it| it.1), risks.iter().max_by_key(|it| it.2)];
    Ok(chosen.into_iter().flatten().map(|it| it.0).collect())
}

/// Returns the offset at which the group continues.
async fn committed(client: &Client) -> Result<u64, duramen_client::ClientError> {
    match client.groups().describe(WORKERS).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => Ok(0),
        found => {
            let committed = found?.partitions.into_iter().find_map(|it| it.committed);
            Ok(committed.map_or(0, |it| it.offset.get()))
        }
    }
}
