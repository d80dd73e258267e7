//! The SDK's transactions. Writers store entries in two topics, with an offset of their group, and a
//! group of copiers stores each entry of one of those topics in a third.

mod copier;
mod writer;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use duramen_checker::transactions::{Entry, TransactionHistory};
use duramen_client::{Client, ClientError, ErrorKind, TransactionOptions, TransactionalProducer};
use tokio::time::sleep;

use self::writer::Writer;
use super::{RETRY, together};
use crate::simulation::SimError;
use crate::simulation::load::Load;
use crate::simulation::plan::{COPIES, CREDITS, DEBITS};
use crate::simulation::reading;
use crate::simulation::world::World;

const WRITERS: u64 = 3;
const COPIERS: u64 = 3;

/// The timeout of all transactions.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs transactions until the load ends, and compares all answers with what readers see.
pub(super) async fn run(world: &World, client: &Client) {
    world.begin(Load::NativeTransactions).await;
    let history = RefCell::default();
    let is_copied = Cell::new(false);
    let writing = async {
        together((0..WRITERS).map(|it| Box::pin(Writer::run(world, &history, it)))).await;
        let result = Box::pin(wait_for_copies(world, client)).await;
        is_copied.set(true);
        result
    };
    let copying = together((0..COPIERS).map(|it| Box::pin(copier::run(world, &is_copied, it))));
    let (copied, ()) = futures::future::join(writing, copying).await;
    if world.is_violated() {
        return;
    }
    let history = history.into_inner();
    if let Err(error) = Box::pin(check(world, client, &history)).await.and(copied) {
        world.violated(error);
    }
}

async fn wait_for_copies(world: &World, client: &Client) -> Result<(), String> {
    let wanted = entries(world, client, DEBITS).await?.concat().len();
    let compare = async || {
        let found = entries(world, client, COPIES).await?.concat().len();
        if found < wanted && !world.is_violated() {
            return Err(format!("{found} of {wanted} are copied"));
        }
        Ok(())
    };
    world.insist("copy all entries", compare).await
}

async fn check(world: &World, client: &Client, history: &TransactionHistory) -> Result<(), String> {
    let debits = entries(world, client, DEBITS).await?;
    let credits = entries(world, client, CREDITS).await?;
    let mut offsets = Vec::new();
    for number in 0..WRITERS {
        let read = async || committed_offset(client, &writer::name(number)).await;
        offsets.push(world.insist("read a committed offset", read).await?);
    }
    let findings = history.check(&[debits.clone(), credits].concat(), &offsets);
    if let Some(first) = findings.first() {
        return Err(format!("{first}; {} findings in all", findings.len()));
    }
    let copies = entries(world, client, COPIES).await?;
    for (partition, (copies, debits)) in copies.iter().zip(&debits).enumerate() {
        if copies != debits {
            let same = copies.iter().zip(debits).take_while(|(copy, entry)| copy == entry).count();
            let (found, wanted) = (copies.get(same), debits.get(same));
            return Err(format!("{COPIES}-{partition} has {found:?} in place of {wanted:?}"));
        }
    }
    Ok(())
}

async fn committed_offset(client: &Client, group: &str) -> Result<Option<u64>, SimError> {
    match client.groups().describe(group).await {
        Ok(described) => {
            let committed = described.partitions.into_iter().find_map(|it| it.committed);
            Ok(committed.map(|it| it.offset.get()))
        }
        Err(error) if error.code() == Some(duramen_client::ErrorCode::UnknownGroup) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the visible entries of each partition.
async fn entries(world: &World, client: &Client, topic: &str) -> Result<Vec<Vec<Entry>>, String> {
    let mut partitions = Vec::new();
    for reading in reading::read(world, client, topic).await? {
        let entries: Option<_> = reading.values.values().map(|it| Entry::decode(it)).collect();
        partitions.push(entries.ok_or_else(|| format!("{topic} has a foreign record"))?);
    }
    Ok(partitions)
}

/// Fences the previous producer of an id. Returns `None` after a violation.
async fn start_producer(world: &World, client: &Client, id: &str) -> Option<TransactionalProducer> {
    let mut options = TransactionOptions::default();
    options.timeout = TIMEOUT;
    while !world.is_violated() {
        match Box::pin(client.transactional_producer(id, options.clone())).await {
            Ok(producer) => return Some(producer),
            Err(error) => note_error(world, id, &error),
        }
        sleep(RETRY).await;
    }
    None
}

/// All calls of this load are valid, so only a fault may fail them.
fn note_error(world: &World, id: &str, error: &ClientError) {
    world.note(format_args!("a call of {id} failed: {error}"));
    if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Corrupt | ErrorKind::Closed) {
        world.violated(format!("a valid call of {id} failed: {error}"));
    }
}
