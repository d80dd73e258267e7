//! Saves and restores the virtual hosts, exchanges and bindings of AMQP.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, ErrorCode};
use duramen_command::error::CliError;
use duramen_topology::labels::{self, Labelled};
use duramen_topology::{Change, Destination, Topology};

use super::progress::Progress;
use crate::archive::format::{Manifest, SavedQueue};
use crate::limits;

pub(super) async fn export(client: &Client) -> Result<Vec<Change>, CliError> {
    let items = match client.backup().export_topology().await {
        // A node without this call keeps the topology in its queues.
        Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => Vec::new(),
        items => items?,
    };
    let changes = items.iter().map(|item| Change::decode(item)).collect::<Option<_>>();
    changes.ok_or_else(|| {
        CliError::Failed("the cluster's exchanges need a later version of Duramen".into())
    })
}

/// Returns the topology of a cluster or a backup of any feature level.
pub(super) fn combine(queues: &[SavedQueue], exported: Vec<Change>) -> Topology {
    let mut topology =
        Labelled(queues.iter().map(|it| (it.name.as_str(), &it.settings)).collect()).topology();
    exported.into_iter().for_each(|change| topology.apply(change));
    topology
}

/// Changes the saved settings as `cluster finalize` would have done.
pub(super) fn migrate(manifest: &mut Manifest) {
    let mut topics: BTreeMap<_, _> =
        manifest.topics.iter_mut().map(|it| (&it.name, &mut it.settings)).collect();
    for queue in &mut manifest.queues {
        labels::migrate_queue(&mut queue.settings);
        for name in queue.topics.keys() {
            if let Some(topic) = topics.get_mut(name) {
                labels::migrate_topic(&queue.settings, topic);
            }
        }
    }
}

/// Returns what a restore of some queues adds. An unrelated exchange with a saved name gets no
/// bindings. Nor does any existing one after a finished restore, because a user may have removed them.
pub(super) fn missing(
    saved: &Topology,
    queues: &BTreeSet<&String>,
    existing: &Topology,
    is_finished: bool,
    progress: &Progress,
) -> Vec<Change> {
    let kept: BTreeSet<_> =
        existing.exchanges().filter(|_| is_finished).map(|it| &it.declaration.name).collect();
    let mut unrelated = BTreeSet::new();
    for it in saved.exchanges().map(|it| &it.declaration) {
        if existing.exchange(&it.name).is_some_and(|own| own.declaration.id != it.id) {
            progress.note(&format!(
                "the AMQP exchange {:?} exists, and does not get its saved bindings",
                it.name
            ));
            unrelated.insert(&it.name);
        }
    }

    let is_wanted = |change: &Change| match change {
        Change::Declare(it) => !unrelated.contains(&it.name),
        Change::Bind(it) if unrelated.contains(&it.source) || kept.contains(&it.source) => false,
        Change::Bind(it) => match &it.destination {
            Destination::Queue(name) => queues.contains(name),
            Destination::Exchange(name) => !unrelated.contains(name),
        },
        Change::SetPolicies(all) => {
            !is_finished && all.iter().all(|it| !existing.policies().contains_key(&it.id))
        }
        Change::PreferQuorum { .. } => !is_finished,
        _ => true,
    };
    let existing: BTreeSet<_> = existing.export().collect();
    saved.export().filter(|change| is_wanted(change) && !existing.contains(change)).collect()
}

pub(super) async fn restore(
    client: &Client,
    changes: &[Change],
    progress: &Progress,
) -> Result<(), CliError> {
    if !changes.is_empty()
        && let Err(error) = client.backup().restore_topology(&[]).await
        && error.code() == Some(ErrorCode::InvalidRequest)
    {
        progress.note(&format!(
            "skipped the AMQP exchanges: {error}; upgrade the nodes, and restore again"
        ));
        return Ok(());
    }
    for part in changes.chunks(limits::RESTORED_TOPOLOGY_ITEMS) {
        let items: Vec<_> = part.iter().map(|change| change.encode().into()).collect();
        client.backup().restore_topology(&items).await?;
    }
    Ok(())
}
