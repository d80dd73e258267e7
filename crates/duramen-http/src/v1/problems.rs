//! Finds the current problems of the cluster, with the checks of `duramen doctor`.

use duramen_broker::{Broker, ErrorCode, Operation, Resource, Session};
use duramen_report::doctor::{
    self, DeadLetterReport, FindingsJson, NodeReport, PartitionReport, SurveyedNode,
};
use duramen_report::objects::ClusterJson;
use duramen_types::MetadataIndex;
use serde::{Deserialize, Serialize};

use super::nodes::{cluster_json, ids};
use super::peers::Question;
use super::route::{Nothing, Reply};
use super::{Context, groups, queues};
use crate::limits;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Diagnose {}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Diagnosis {
    view: ClusterJson,
    metadata_index: u64,
    report: NodeReport,
}

pub(super) async fn get(context: Context, _: Nothing, _: Nothing) -> Reply<FindingsJson> {
    context.session.authorize(Operation::Describe, Resource::Cluster)?;
    let _turn = context.shared.start_survey().await?;
    let surveying = async {
        let first = survey(&context).await?;
        if !doctor::needs_second_look(&first) {
            return Reply::Ok((first, Vec::new()));
        }
        tokio::time::sleep(doctor::SECOND_LOOK).await;
        Ok((survey(&context).await?, first))
    };
    let mut queues = queues::definitions(&context)?;
    let has_all_queues = queues.len() <= doctor::CHECKED_QUEUES;
    queues.truncate(doctor::CHECKED_QUEUES);
    let (nodes, groups, queues, transactions) = tokio::join!(
        Box::pin(surveying),
        Box::pin(groups::all_health(&context)),
        Box::pin(queues::rows(&context, queues)),
        transactions(&context)
    );
    let (nodes, earlier) = nodes?;
    // A node that cannot list the groups still reports the other problems.
    let (groups, has_all_groups) = groups.unwrap_or_default();
    let mut findings = doctor::diagnose(&nodes, &earlier, &groups);

    if !has_all_groups {
        findings.add_unchecked("some consumer groups could not be described");
    }
    let queues = queues.into_iter().map(doctor::QueueHealth::from).collect();
    doctor::Workloads { transactions, queues, has_all_queues }.check(&mut findings);
    Ok(findings.json(limits::FINDING_LINES))
}

async fn transactions(context: &Context) -> Option<Vec<(String, u64)>> {
    let listing = context.broker.transactions().list_transactions(&context.session);
    let listed = tokio::time::timeout(limits::SURVEY_TIMEOUT, listing).await.ok()?.ok()?;
    let now = context.broker.now();
    Some(
        listed
            .iter()
            .map(|it| (it.transaction.id.to_string(), now.millis_since(it.started_at)))
            .collect(),
    )
}

async fn survey(context: &Context) -> Reply<Vec<SurveyedNode>> {
    let mut survey = context.ask_all(&Diagnose {}).await?;
    let listed = survey.answers.first().map(|(_, own)| own.view.nodes.clone()).unwrap_or_default();
    let nodes = listed.into_iter().map(|listed| {
        let Some(at) = survey.answers.iter().position(|(id, _)| *id == listed.node) else {
            let failure = survey.failures.iter().find(|(id, _)| *id == listed.node);
            // Before an upgrade is finalized, no other node can be asked.
            let is_old =
                listed.alive && failure.is_some_and(|it| it.1.is(ErrorCode::InvalidRequest));
            let error = failure.map_or("no answer", |(_, error)| &error.body.text);
            let error = (!is_old).then(|| error.to_owned());
            return SurveyedNode { listed, error, ..SurveyedNode::default() };
        };
        let Diagnosis { view, metadata_index, report } = survey.answers.swap_remove(at).1;
        SurveyedNode { listed, view: Some(view), metadata_index, report: Some(report), error: None }
    });
    Ok(nodes.collect())
}

impl Question for Diagnose {
    const NAME: &str = "diagnose";
    type Answer = Diagnosis;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Diagnosis> {
        let own = broker.admin().describe_node(session, true).await?;
        let tier = super::tier::report(broker, session, None).await;
        let cluster = broker.admin().describe_cluster(session, MetadataIndex::ZERO).await?;
        let partition = |it: duramen_broker::PartitionReport| PartitionReport {
            id: it.id.get(),
            replicas: ids(&it.replicas),
            in_sync: ids(&it.in_sync),
            problem: it.problem.unwrap_or_default(),
        };
        let setting = |duramen_broker::DeadLetterReport { queue, setting, refusal }| {
            DeadLetterReport { queue, setting, refusal }
        };
        let topics = own.topics.into_iter();
        let report = NodeReport {
            has_metadata_leader: own.has_metadata_leader,
            balance_paused: own.balance_paused,
            disk_free_bytes: own.disk_free_bytes,
            disk_reserve_bytes: own.disk_reserve_bytes,
            disk_growth_bytes_per_day: own.disk_growth_bytes_per_day,
            unsuitable_file_system: own.unsuitable_file_system.map(str::to_owned),
            sync_p99_us: own.sync_p99.and_then(|time| time.as_micros().try_into().ok()),
            replicas_max: own.replicas_max,
            certificate_expires_in_ms: own.certificate_expires_in_ms,
            unreachable_nodes: ids(&own.unreachable_nodes),
            topics: topics
                .map(|(name, all)| (name, all.into_iter().map(partition).collect()))
                .collect(),
            has_slow_links: own.has_slow_links,
            has_hidden_topics: own.has_hidden_topics,
            unenforced_settings: own.unenforced_settings,
            dead_letter_settings: own.dead_letter_settings.into_iter().map(setting).collect(),
            tier,
        };
        Ok(Diagnosis {
            metadata_index: cluster.metadata_index.get(),
            view: cluster_json(cluster),
            report,
        })
    }
}
