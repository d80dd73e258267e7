//! Writers race with conditional appends to one partition, beside a producer without conditions.
//! Some appends expect an old end or one that lies ahead, and some are cancelled.

use std::cell::RefCell;
use std::time::Duration;

use duramen_checker::appends::{Answer, AppendHistory, AppendId};
use duramen_client::{
    AppendOutcome, Appender, Client, ClientError, ErrorKind, Offset, PartitionId, ProducerOptions,
    ProducerRecord,
};
use tokio::time::{sleep, timeout};

use super::{CALL_TIMEOUT, RETRY, connect, together};
use crate::simulation::load::Load;
use crate::simulation::plan::EVENTS;
use crate::simulation::reading;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const WRITERS: u64 = 4;

/// The number of the first writer's client and of its random generator.
const FIRST_WRITER: u64 = 900;

/// Appends until the load ends, and compares all answers with the stored records.
pub(super) async fn run(world: &World, client: &Client) {
    world.begin(Load::Appends).await;
    let history = RefCell::default();
    let writers = (0..WRITERS).map(|it| write(world, &history, FIRST_WRITER + it));
    futures::future::join(together(writers), Box::pin(produce(world, client))).await;
    if world.is_violated() {
        return;
    }
    let log = match read_log(world, client).await {
        Ok(log) => log,
        Err(error) => return world.violated(error),
    };
    let findings = history.borrow().check(&log);
    if let Some(first) = findings.first() {
        world.violated(format!("{first}; {} findings in all", findings.len()));
    }
}

async fn write(world: &World, history: &RefCell<AppendHistory>, number: u64) {
    let rng = Rng::new(world.plan.seed, number);
    let Some(client) = connect(world, number).await else { return };
    let appender = loop {
        match client.appender(EVENTS).await {
            Ok(appender) => break appender,
            Err(_) if world.is_load_over() => return,
            Err(_) => sleep(RETRY).await,
        }
    };
    while !world.is_load_over() {
        let end = history.borrow().known_end();
        let expected = match rng.of(1..=20) {
            1 => end.saturating_sub(rng.of(1..=5)),
            2 => end + rng.of(1..=3),
            _ => end,
        };
        let count = rng.of(1..=3);
        let id = history.borrow_mut().begin(expected, count);
        let records: Vec<_> = (0..count).map(|_| ProducerRecord::new(id.to_string())).collect();
        let patience =
            if rng.percent(5) { Duration::from_millis(rng.of(1..=20)) } else { Duration::MAX };
        let appending = Box::pin(append(world, &appender, expected, &records));
        let answer = timeout(patience, appending).await.unwrap_or(Answer::Unknown);
        history.borrow_mut().answered(id, answer);
        world.note(format_args!("append {id} of {count} at {expected}: {answer:?}"));
        count_answer(world, answer);
        sleep(Duration::from_millis(rng.of(0..=200))).await;
    }
}

async fn append(
    world: &World,
    appender: &Appender,
    expected: u64,
    records: &[ProducerRecord],
) -> Answer {
    match appender.append(PartitionId::ZERO, Offset::new(expected), records).await {
        Ok(AppendOutcome::Stored { end }) => Answer::Stored(end.get()),
        Ok(AppendOutcome::Conflict { end }) => Answer::Conflict(end.get()),
        Err(ClientError::OffsetOutOfRange { high_watermark: Some(end), .. }) => {
            Answer::BeyondEnd(end.get())
        }
        Err(error) => {
            world.note(format_args!("an append at {expected} failed: {error}"));
            match error.kind() {
                ErrorKind::UnknownOutcome => Answer::Unknown,
                ErrorKind::Retry => Answer::Refused,
                _ => {
                    world.violated(format!("a valid append at {expected} failed: {error}"));
                    Answer::Refused
                }
            }
        }
    }
}

fn count_answer(world: &World, answer: Answer) {
    world.count(match answer {
        Answer::Stored(_) => "appends_stored",
        Answer::Conflict(_) => "appends_in_conflict",
        Answer::BeyondEnd(_) => "appends_beyond_the_end",
        Answer::Refused => "appends_refused",
        Answer::Unknown => "appends_unknown",
    });
    if let Answer::Stored(_) = answer {
        world.acknowledged.update(|count| count + 1);
    }
    if let Answer::Stored(_) | Answer::Conflict(_) = answer {
        world.advance("conditional appends");
        world.answered(EVENTS, 0);
    }
}

/// Stores empty records without a condition. The writers learn of them only by conflicts.
async fn produce(world: &World, client: &Client) {
    let rng = Rng::new(world.plan.seed, FIRST_WRITER + WRITERS);
    let options = ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..ProducerOptions::default() };
    while !world.is_load_over() {
        let Ok(producer) = client.producer(EVENTS, options.clone()).await else {
            sleep(RETRY).await;
            continue;
        };
        while !world.is_load_over() {
            sleep(Duration::from_millis(rng.of(0..=600))).await;
            if producer.send_now(ProducerRecord::new("")).await.is_err() {
                break;
            }
        }
    }
}

/// Returns the append of the record at each offset.
async fn read_log(world: &World, client: &Client) -> Result<Vec<Option<AppendId>>, String> {
    let values = reading::read(world, client, EVENTS).await?.remove(0).values;
    if !values.keys().copied().eq(0..values.len() as u64) {
        return Err(format!("{EVENTS} has a gap"));
    }
    let id = |value: &[u8]| str::from_utf8(value).ok()?.parse().ok();
    Ok(values.values().map(|value| id(value)).collect())
}
