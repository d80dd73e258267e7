//! How a node finds its cluster or forms a new one.
//!
//! Nodes that are started with the same seed list form a cluster automatically. Only the first seed
//! creates the cluster, and only if *all* seeds respond, belong to no cluster and have the same
//! list. This prevents wiped seeds from creating a second cluster while any seed still belongs to
//! the first one. A node with an empty directory that finds an existing cluster joins it with a new
//! incarnation, which requires a majority of the cluster's members.

mod calls;
mod form;

use std::sync::Arc;

use duramen_env::Env;
use duramen_proto::v1;
use duramen_types::{ClusterId, FeatureLevel};
use tokio::time::Instant;

use self::calls::form;
use crate::error::NodeError;
use crate::identity::shared::SharedIdentity;
use crate::identity::{Founder, Phase};
use crate::limits;
use crate::options::NodeOptions;

pub(crate) use form::FormServer;

pub use calls::identify;

/// The next step, depending on the responses of the seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Decision {
    /// Wait, with the reason.
    Wait(String),
    /// Join this cluster, using these peer addresses.
    Join(ClusterId, Vec<String>),
    /// This node is the first seed, and all seeds agree. It creates a cluster with this feature
    /// level.
    Form(Vec<Founder>, FeatureLevel),
}

/// Waits until this node forms, joins or belongs to a cluster. Returns the cluster's id.
pub(crate) async fn run(
    env: &Env,
    options: &NodeOptions,
    identity: &Arc<SharedIdentity>,
    status: &(dyn Fn(String) + Sync),
) -> Result<ClusterId, NodeError> {
    let mut noticed: Option<(String, Instant)> = None;
    loop {
        let current = identity.get();
        let decision = match current.phase() {
            Phase::Member { .. } | Phase::Joining { .. } => {
                return current.cluster().ok_or_else(unreadable_cluster);
            }
            Phase::Forming { first: false, .. } => {
                // The first seed forms the cluster and will contact this node.
                return current.cluster().ok_or_else(unreadable_cluster);
            }
            Phase::Forming { first: true, founders, level, .. } => {
                Decision::Form(founders.clone(), FeatureLevel::new(*level))
            }
            Phase::Empty => decide(env, options, identity).await,
        };
        let reason = match decision {
            Decision::Wait(reason) => reason,
            Decision::Join(cluster, addresses) => {
                let founders = addresses
                    .into_iter()
                    .map(|peer_address| Founder { node: 0, incarnation: 0, peer_address })
                    .collect();
                identity.enter(Phase::Joining { cluster: cluster.to_string(), founders })?;
                tracing::info!(%cluster, "joining an existing cluster as a new member");
                continue;
            }
            Decision::Form(founders, level) => {
                match form_cluster(env, identity, founders, level).await {
                    Ok(cluster) => return Ok(cluster),
                    Err(reason) => reason,
                }
            }
        };
        status(reason.clone());
        let due = noticed
            .as_ref()
            .is_none_or(|(said, at)| *said != reason || at.elapsed() >= limits::BOOTSTRAP_NOTICE);
        if due {
            tracing::info!(reason, "waiting to form or join a cluster");
            noticed = Some((reason, Instant::now()));
        }
        tokio::time::sleep(limits::BOOTSTRAP_INTERVAL).await;
    }
}

fn unreadable_cluster() -> NodeError {
    NodeError::Failed("the cluster id in identity.json is not a UUID".to_owned())
}

/// Requests the identity of all seeds.
async fn decide(env: &Env, options: &NodeOptions, identity: &SharedIdentity) -> Decision {
    let asked = options.seeds.iter().map(|seed| identify(env, seed));
    let answers = futures::future::join_all(asked).await;
    let mut silent = Vec::new();
    let mut seeds = Vec::new();
    for (seed, answer) in options.seeds.iter().zip(answers) {
        match answer {
            Ok(answer) => seeds.push((seed.as_str(), answer)),
            Err(_) => silent.push(seed.as_str()),
        }
    }
    judge(identity.get().incarnation().get(), &options.seeds, &seeds, &silent)
}

/// Decides on the next step based on the responses of the seeds.
fn judge(
    own_incarnation: u64,
    list: &[String],
    seeds: &[(&str, v1::IdentifyResponse)],
    silent: &[&str],
) -> Decision {
    let formed = seeds.iter().filter(|(_, answer)| !answer.cluster_id.is_empty());
    let clusters: Vec<_> = formed.clone().map(|(_, answer)| answer.cluster_id.clone()).collect();
    if let Some(first) = clusters.first() {
        if clusters.iter().any(|cluster| cluster != first) {
            return Decision::Wait(
                "the seeds belong to different clusters; correct the seed list".to_owned(),
            );
        }
        let Some(cluster) = ClusterId::from_slice(first) else {
            return Decision::Wait("a seed has an invalid cluster id".to_owned());
        };
        return Decision::Join(cluster, formed.map(|(_, a)| a.peer_address.clone()).collect());
    }
    if !silent.is_empty() {
        return Decision::Wait(format!(
            "no response from seed {}; all seeds must respond before a new cluster is formed",
            silent.join(", ")
        ));
    }
    if let Some((seed, _)) = seeds.iter().find(|(_, answer)| answer.seeds != list) {
        return Decision::Wait(format!(
            "seed {seed} has a different seed list; use the same list on all seeds"
        ));
    }
    let mut incarnations: Vec<_> = seeds.iter().map(|(_, answer)| answer.incarnation).collect();
    let mut nodes: Vec<_> = seeds.iter().map(|(_, answer)| answer.node_id).collect();
    incarnations.sort_unstable();
    nodes.sort_unstable();
    incarnations.dedup();
    nodes.dedup();
    if incarnations.len() != list.len() || nodes.len() != list.len() {
        return Decision::Wait(
            "two seeds have the same identity; check --id, --dir and the seed list".to_owned(),
        );
    }
    match seeds.first() {
        Some((_, first)) if first.incarnation == own_incarnation => Decision::Form(
            seeds
                .iter()
                .map(|(_, answer)| Founder {
                    node: answer.node_id,
                    incarnation: answer.incarnation,
                    peer_address: answer.peer_address.clone(),
                })
                .collect(),
            // A founder with an earlier version sends no level, which means 0.
            FeatureLevel::new(seeds.iter().map(|(_, answer)| answer.level).min().unwrap_or(0)),
        ),
        Some((seed, _)) => {
            Decision::Wait(format!("waiting for the first seed, {seed}, to form the cluster"))
        }
        None => Decision::Wait("the seed list is empty".to_owned()),
    }
}

/// Forms the cluster: chooses its id, then asks every founder to agree.
async fn form_cluster(
    env: &Env,
    identity: &SharedIdentity,
    founders: Vec<Founder>,
    level: FeatureLevel,
) -> Result<ClusterId, String> {
    let cluster = match identity.get().cluster() {
        Some(cluster) => cluster,
        None => {
            let mut bytes = [0; 16];
            env.random.fill(&mut bytes);
            ClusterId::from_random(bytes)
        }
    };
    let phase = Phase::Forming {
        cluster: cluster.to_string(),
        founders: founders.clone(),
        first: true,
        level: level.get(),
    };
    if *identity.get().phase() != phase {
        identity.enter(phase).map_err(|error| error.to_string())?;
        tracing::info!(%cluster, founders = founders.len(), "all seeds agree, forming a cluster");
    }
    let own = identity.get().incarnation().get();
    let others = founders.iter().filter(|founder| founder.incarnation != own);
    let asked = others.map(|founder| form(env, (cluster, level), founder, &founders));
    for answer in futures::future::join_all(asked).await {
        answer?;
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node: u64, cluster: &[u8], list: &[String]) -> v1::IdentifyResponse {
        v1::IdentifyResponse {
            node_id: node,
            incarnation: 100 + node,
            cluster_id: cluster.to_vec().into(),
            peer_address: format!("peer{node}:1"),
            seeds: list.to_vec(),
            version: String::new(),
            level: 1,
        }
    }

    fn list() -> Vec<String> {
        ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec()
    }

    #[test]
    fn first_seed_forms_the_cluster_if_all_seeds_are_empty_and_agree() {
        let list = list();
        let seeds: Vec<_> = (1..=3).map(|n| ("x", answer(n, &[], &list))).collect();
        assert!(matches!(judge(101, &list, &seeds, &[]), Decision::Form(f, _) if f.len() == 3));
        assert!(matches!(judge(102, &list, &seeds, &[]), Decision::Wait(_)));
    }

    #[test]
    fn new_cluster_has_the_newest_level_that_all_founders_support() {
        let list = list();
        let mut seeds: Vec<_> = (1..=3).map(|n| ("x", answer(n, &[], &list))).collect();
        let level = |seeds: &[_]| match judge(101, &list, seeds, &[]) {
            Decision::Form(_, level) => level,
            other => panic!("{other:?}"),
        };
        assert_eq!(level(&seeds), FeatureLevel::ONE);
        seeds[1].1.level = 0;
        assert_eq!(level(&seeds), FeatureLevel::BASE);
    }

    #[test]
    fn wiped_seeds_form_no_cluster_if_another_seed_has_one_or_is_down() {
        let list = list();
        let remembers: Vec<_> = [&[][..], &[], &[7; 16]]
            .into_iter()
            .zip(1..)
            .map(|(cluster, n)| ("x", answer(n, cluster, &list)))
            .collect();
        let cluster = ClusterId::from_bytes([7; 16]);
        let expected = Decision::Join(cluster, vec!["peer3:1".to_owned()]);
        assert_eq!(judge(101, &list, &remembers, &[]), expected);
        assert!(matches!(judge(101, &list, &remembers[..2], &["c:1"]), Decision::Wait(_)));
    }

    #[test]
    fn different_seed_lists_and_duplicate_nodes_prevent_a_cluster() {
        let list = list();
        let mut seeds: Vec<_> = (1..=3).map(|n| ("x", answer(n, &[], &list))).collect();
        seeds[2].1.seeds.pop();
        assert!(matches!(judge(101, &list, &seeds, &[]), Decision::Wait(_)));
        let twins: Vec<_> = [1, 1, 3].map(|n| ("x", answer(n, &[], &list))).to_vec();
        assert!(matches!(judge(101, &list, &twins, &[]), Decision::Wait(_)));
    }

    #[test]
    fn seeds_of_different_clusters_are_rejected() {
        let list = list();
        let seeds = [("x", answer(1, &[7; 16], &list)), ("y", answer(2, &[8; 16], &list))];
        assert!(matches!(judge(103, &list, &seeds, &[]), Decision::Wait(_)));
    }
}
