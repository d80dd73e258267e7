//! Users with drawn permissions try drawn actions, allowed or not. No record may appear where its
//! author may not write, and what is allowed must succeed in a healthy cluster.

mod action;
mod history;
mod permissions;
mod user;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{Client, NamedPartition, Start};
use duramen_proto::v1::fetch_response::Data;
use duramen_record::{PlainRecord, split_batches};
use duramen_types::Offset;
use tokio::time::{sleep, timeout};

use self::action::{Action, Name, USERS};
use self::history::History;
use self::permissions::Permissions;
use self::user::User;
use super::{CALL_TIMEOUT, together};
use crate::simulation::SimError;
use crate::simulation::load::Load;
use crate::simulation::plan::GUARDED;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The number of actions of each user before the faults, and again after them.
const CALM_ACTIONS: usize = 12;

/// The header of a copy that a rule has made for its own queue.
const PRIVATE: &str = "duramen-private";

/// Only a backup sees private records.
#[derive(Clone, Copy)]
enum Reader {
    Consumer,
    Backup,
}

pub(super) async fn run(world: &World, client: &Client) {
    if let Err(error) = Box::pin(try_run(world, client)).await {
        world.violated(format!("rights: {error}"));
    }
}

async fn try_run(world: &World, client: &Client) -> Result<(), String> {
    let rng = &Rng::new(world.plan.seed, 3_000);
    let permissions = Permissions::draw(rng);
    let security = client.security();
    world
        .insist("add the ACLs", async || security.add_acls(permissions.first_acls()).await)
        .await?;
    let history =
        History::new(&permissions, world.plan.level < duramen_types::FeatureLevel::FOURTEEN);
    let mut users = Vec::new();
    for (number, name) in (3_000..).zip(USERS) {
        let connect = async || User::connect(world, &history, name, number).await;
        users.push(world.insist("connect a user", connect).await?);
    }
    act_calmly(world, &history, &mut users, rng).await?;
    world.begin(Load::Rights).await;
    let acting = together(users.iter_mut().map(|user| async move {
        while !world.is_load_over() {
            // The history has the outcome.
            user.attempt(Action::draw(rng)).await.ok();
            sleep(Duration::from_millis(rng.of(100..=1_200))).await;
        }
    }));
    futures::join!(acting, permissions.change(world, &security, rng));
    act_calmly(world, &history, &mut users, rng).await?;
    let complete = async || -> Result<_, SimError> {
        let visible = read_all(client, Reader::Consumer).await?;
        if let Some((topic, record)) = visible.iter().find(|(_, it)| it.header(PRIVATE).is_some()) {
            world.violated(format!("consumers see the private record {topic}/{}", record.offset));
        }
        history.check_stored(&visible)?;
        read_all(client, Reader::Backup).await
    };
    for (topic, record) in world.insist("find all acknowledged records", complete).await? {
        world.count(history.check_authors(topic, &record)?);
    }
    Ok(())
}

/// Lets the users take turns while the cluster is healthy and the permissions do not change.
async fn act_calmly(
    world: &World,
    history: &History<'_>,
    users: &mut [User<'_>],
    rng: &Rng,
) -> Result<(), String> {
    for _ in 0..CALM_ACTIONS {
        for user in &mut *users {
            let action = Action::draw(rng);
            if history.must_succeed(user.name, action, world.now()) {
                let what = format!("let {} {action:?}", user.name);
                world.insist(&what, async || user.attempt(action).await).await?;
            } else {
                user.attempt(action).await.ok();
            }
        }
    }
    Ok(())
}

async fn read_all(client: &Client, reader: Reader) -> Result<Vec<(Name, PlainRecord)>, SimError> {
    let backup = client.backup();
    let mut records = Vec::new();
    for topic in GUARDED {
        for (partition, offsets) in client.admin().list_offsets(topic, &BTreeMap::new()).await? {
            let partition = NamedPartition::new(topic, partition);
            let mut next = offsets.log_start_offset;
            while next < offsets.high_watermark {
                let start = Start::Offset(next);
                let fetching = async {
                    match reader {
                        Reader::Consumer => backup.fetch(&partition, start, 0).await,
                        Reader::Backup => backup.fetch_for_backup(&partition, start, 0).await,
                    }
                };
                let response = timeout(CALL_TIMEOUT, fetching).await??;
                if response.next_offset <= next.get() {
                    return Err(format!("{partition} returns nothing at offset {next}").into());
                }
                if let Some(Data::Batches(batches)) = response.data {
                    records.extend(open(batches, next)?.into_iter().map(|it| (topic, it)));
                }
                next = Offset::new(response.next_offset);
            }
        }
    }
    Ok(records)
}

/// Returns the records from an offset on.
fn open(batches: Bytes, from: Offset) -> Result<Vec<PlainRecord>, SimError> {
    let mut records = Vec::new();
    for batch in split_batches(batches) {
        let batch = batch?;
        let payload = batch.payload(usize::MAX)?;
        for view in batch.records(&payload) {
            records.push(PlainRecord::from_view(view?, &payload));
        }
    }
    records.retain(|it| it.offset >= from);
    Ok(records)
}
