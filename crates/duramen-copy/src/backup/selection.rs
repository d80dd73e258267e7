//! Decides which parts of a backup a restore adds to a cluster, before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use duramen_broker::{EXCHANGE_PREFIX, SCHEMAS_TOPIC};
use duramen_client::{Client, TopicId};
use duramen_command::error::CliError;
use duramen_metadata::aliases;
use duramen_metadata::aliases::amqp::STREAM;
use duramen_proto::v1::CatalogTopic;
use duramen_queue::Policy;
use duramen_queue::keys::{DEAD_LETTERS, FORWARD};
use duramen_report::shell::duramen;
use duramen_topology::labels::ID;
use duramen_topology::{Change, Topology, names};
use duramen_types::label::PUBSUB_NAME;

use super::progress::Progress;
use super::readers::list_queues;
use super::{RestoreOptions, topology};
use crate::archive::format::{Manifest, SavedQueue};

/// The work of a restore, apart from the topics of its manifest.
#[derive(Debug)]
pub(super) struct Selection {
    /// The virtual hosts, exchanges and bindings to add.
    pub(super) topology: Vec<Change>,
    /// The queues to create.
    pub(super) new_queues: Vec<SavedQueue>,
    /// The existing queues, each with the topics that it lacks.
    pub(super) extended_queues: Vec<SavedQueue>,
    /// The topics that come from this backup, in this run or an earlier one.
    pub(super) restored_topics: BTreeSet<String>,
}

/// What the cluster has before a restore.
pub(super) struct Existing {
    cluster: String,
    topics: BTreeMap<String, CatalogTopic>,
    queues: BTreeMap<String, SavedQueue>,
    topology: Topology,
}

impl Existing {
    pub(super) async fn read(client: &Client) -> Result<Self, CliError> {
        let topics = client.backup().catalog().await?.topics.into_iter();
        let queues = list_queues(client).await?;
        Ok(Self {
            topology: topology::combine(&queues, topology::export(client).await?),
            cluster: client.cluster_id().to_string(),
            topics: topics.map(|topic| (topic.name.clone(), topic)).collect(),
            queues: queues.into_iter().map(|queue| (queue.name.clone(), queue)).collect(),
        })
    }

    /// Returns the virtual hosts with further queues or streams of AMQP, whose messages a policy could drop.
    fn hosts_of_others(&self, restored: &BTreeSet<&String>) -> BTreeSet<String> {
        let queues =
            self.queues.values().filter(|it| it.settings.contains_key(ID)).map(|it| &it.name);
        let streams = self.topics.values().filter_map(|it| it.settings.get(STREAM));
        let others = queues.chain(streams).filter(|name| !restored.contains(name));
        others.map(|name| names::host(name).into_owned()).collect()
    }

    /// Fails if a topic's name is taken. The cluster checks each name again.
    fn check_topic(&self, name: &str, backup: &str) -> Result<(), CliError> {
        let problem = match self.topics.get(name).filter(|topic| topic.backup != backup) {
            None => return Ok(()),
            Some(CatalogTopic { restoring: true, .. }) => format!(
                "topic {name:?} is being restored from another backup: resume that one with \
                 --number, or delete its topics and queues"
            ),
            Some(_) if name == SCHEMAS_TOPIC => "the cluster has its own schemas: restore into \
                 another cluster, or select topics with --topic"
                .to_owned(),
            Some(_) => format!(
                "topic {name:?} exists: delete it, select other topics with --topic, or restore \
                 into another cluster"
            ),
        };
        Err(CliError::Failed(problem))
    }
}

/// Reduces a manifest to what the options select, and checks that the cluster has room for it.
pub(super) fn select(
    manifest: &mut Manifest,
    options: &RestoreOptions,
    existing: &Existing,
    progress: &Progress,
) -> Result<Selection, CliError> {
    let has_schemas = manifest.topics.iter().any(|topic| topic.name == SCHEMAS_TOPIC);
    // The topics that the cluster has never lost.
    let originals = manifest.topics.iter().filter(|saved| {
        let id = existing.topics.get(&saved.name).and_then(|it| TopicId::from_slice(&it.id));
        id.is_some_and(|id| id.to_string() == saved.id)
    });
    let originals: BTreeSet<_> = originals.map(|topic| topic.name.clone()).collect();
    let saved = topology::combine(&manifest.queues, std::mem::take(&mut manifest.topology));
    reduce(manifest, options)?;
    let free =
        manifest.topics.iter().try_for_each(|it| existing.check_topic(&it.name, &manifest.id));
    if free.is_err() && options.security {
        progress.note("--security-only restores the users, ACLs and quotas without any topic");
    }
    free?;
    let earlier = existing.topics.values().filter(|topic| topic.backup == manifest.id);
    let selected = manifest.topics.iter().map(|topic| topic.name.clone());
    let restored_topics: BTreeSet<_> = earlier.map(|it| it.name.clone()).chain(selected).collect();
    let has = |topic: &str| restored_topics.contains(topic) || originals.contains(topic);
    if has_schemas && !has(SCHEMAS_TOPIC) {
        progress.note(&format!("the schemas are not restored without --topic {SCHEMAS_TOPIC}"));
    }
    let topology = select_topology(&saved, manifest, options, existing, progress);
    let (mut new_queues, mut extended_queues) = (Vec::new(), Vec::new());
    for mut queue in manifest.queues.iter().filter(|queue| !is_exchange(queue)).cloned() {
        let name = &queue.name;
        if queue.topics.is_empty() {
            progress.note(&format!("skipped queue {name:?}, which has no topics"));
        }
        queue.topics.retain(|topic, _| existing.topics.get(topic).is_none_or(|it| it.restoring));
        if queue.topics.is_empty() {
            continue;
        }
        if let Some(own) = existing.queues.get(name) {
            // The workers of an unrelated queue must not get these messages.
            let is_restored = own.topics.keys().any(|topic| restored_topics.contains(topic));
            let is_of_other_project =
                own.settings.get(PUBSUB_NAME) != queue.settings.get(PUBSUB_NAME);
            if (existing.cluster != manifest.cluster && !is_restored) || is_of_other_project {
                return Err(CliError::Failed(format!(
                    "queue {name:?} exists: delete it, add --no-queues, or restore into another \
                     cluster"
                )));
            }
            queue.topics.retain(|topic, _| !own.topics.contains_key(topic));
            if !queue.topics.is_empty()
                && !own.topics.is_empty()
                && own.settings.get("sessions").is_some_and(|it| it == "on")
            {
                return Err(CliError::Failed(format!(
                    "queue {name:?} has sessions, and reads another topic now: delete it, or add \
                     --no-queues"
                )));
            }
            extended_queues.extend((!queue.topics.is_empty()).then_some(queue));
            continue;
        }
        drop_foreign_destinations(
            name,
            &mut queue.settings,
            has,
            |it| existing.topics.contains_key(it),
            progress,
        );
        new_queues.push(queue);
    }
    Ok(Selection { topology, new_queues, extended_queues, restored_topics })
}

/// An unrelated topic must not get the messages of a restored queue.
fn drop_foreign_destinations(
    queue: &str,
    settings: &mut BTreeMap<String, String>,
    has: impl Fn(&str) -> bool,
    exists: impl Fn(&str) -> bool,
    progress: &Progress,
) {
    let Ok(policy) = Policy::parse(queue, settings) else { return };
    let mut forward = policy.forward;
    if forward.is_none()
        && let Some(path) = settings.get(aliases::FORWARD)
    {
        // The backup is from below feature level 14.
        let spellings = [&path.to_ascii_lowercase(), path].map(|it| aliases::topic_of(it));
        forward = spellings.into_iter().find(|it| has(it) || exists(it));
        if !queue.contains(aliases::SUBSCRIPTIONS) {
            settings.insert(aliases::CONVERTED.to_owned(), path.clone());
        }
    }
    // Forwarding waits for a missing topic, which may be restored later.
    let forward = forward.filter(|it| exists(it));
    for (key, topic) in [(DEAD_LETTERS.name(), policy.dead_letter_topic), (FORWARD.name(), forward)]
    {
        let Some(topic) = topic.filter(|it| !has(it)) else { continue };
        let set = duramen("queue alter").operand(queue).option("--set", format!("{key}={topic}"));
        progress.note(&format!(
            "queue {queue:?}: skipped {key}, because the saved topic {topic} is not in the \
             cluster; to use another one with its name: {set}"
        ));
        settings.remove(key);
        if key == FORWARD.name() {
            settings.remove(aliases::FORWARD);
        }
    }
}

/// Below feature level 9, an AMQP exchange is a queue without topics.
fn is_exchange(queue: &SavedQueue) -> bool {
    queue.topics.is_empty() && queue.name.starts_with(EXCHANGE_PREFIX)
}

fn select_topology(
    saved: &Topology,
    manifest: &Manifest,
    options: &RestoreOptions,
    existing: &Existing,
    progress: &Progress,
) -> Vec<Change> {
    if options.topics.is_empty() && !options.no_queues {
        let is_related = |it: &&SavedQueue| {
            !it.topics.is_empty()
                && existing
                    .queues
                    .get(&it.name)
                    .is_none_or(|own| own.settings.get(ID) == it.settings.get(ID))
        };
        let streams = manifest.topics.iter().filter_map(|it| it.settings.get(STREAM));
        let queues =
            manifest.queues.iter().filter(is_related).map(|it| &it.name).chain(streams).collect();
        let is_finished = !manifest.topics.is_empty()
            && manifest
                .topics
                .iter()
                .all(|it| existing.topics.get(&it.name).is_some_and(|it| !it.restoring));
        let mut changes =
            topology::missing(saved, &queues, &existing.topology, is_finished, progress);
        let hosts = existing.hosts_of_others(&queues);
        let is_risky = |it: &mut Change| match it {
            Change::PreferQuorum { host, .. } => hosts.contains(host),
            _ => it.policies().iter().any(|id| hosts.contains(&id.host)),
        };
        let skipped: Vec<Change> = changes.extract_if(.., is_risky).collect();
        for id in skipped.iter().flat_map(Change::policies) {
            let name = &id.name;
            progress.note(&format!(
                "skipped the AMQP policy {name:?}: its virtual host has other queues"
            ));
        }
        for change in &skipped {
            if let Change::PreferQuorum { host, .. } = change {
                progress.note(&format!(
                    "skipped the default_queue_type of the virtual host {host:?}: it has other queues"
                ));
            }
        }
        return changes;
    }
    let has_routes = saved.exchanges().next().is_some() || !saved.policies().is_empty();
    if has_routes && !manifest.queues.is_empty() {
        progress.note("AMQP exchanges, bindings and policies are not restored with --topic");
    }
    let streams = manifest.topics.iter().filter_map(|it| it.settings.get(STREAM));
    let restored = manifest.queues.iter().map(|it| &it.name).chain(streams);
    let hosts: BTreeSet<_> = restored.map(|name| names::host(name)).collect();
    let missing =
        hosts.into_iter().filter(|it| saved.has_host(it) && !existing.topology.has_host(it));
    missing.map(|host| Change::CreateHost(host.into_owned())).collect()
}

fn reduce(manifest: &mut Manifest, options: &RestoreOptions) -> Result<(), CliError> {
    if !options.topics.is_empty() {
        let is_saved = |name: &String| manifest.topics.iter().any(|topic| topic.name == *name);
        if let Some(name) = options.topics.iter().find(|name| !is_saved(name)) {
            return Err(CliError::Failed(format!(
                "this backup has no topic {name:?}: select an earlier one with --number"
            )));
        }
        manifest.topics.retain(|topic| options.topics.contains(&topic.name));
        manifest.queues.retain_mut(|queue| {
            queue.topics.retain(|name, _| options.topics.contains(name));
            !queue.topics.is_empty()
        });
    }
    manifest.queues.retain(|_| !options.no_queues);
    manifest.security.take_if(|_| !options.security);
    for saved in manifest.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        saved.groups.retain(|_, _| !options.no_groups);
        saved.ledgers.retain(|_, _| !options.no_queues);
    }
    Ok(())
}
