//! Asks all nodes for their state, in parallel. This needs no leader of the metadata group.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use duramen_client::{Client, ErrorCode, GroupDescription, QueueDescription, QueuePartition};
use duramen_command::connect::{self, ClientArgs};
use duramen_command::context::Context;
use duramen_command::direct::DirectAdmin;
use duramen_command::error::CliError;
use duramen_command::limits::HINT_TIMEOUT;
use duramen_proto::v1;
use duramen_report::doctor::{CHECKED_QUEUES, QueueHealth, Workloads};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered};
use tonic::Code;

use crate::limits;

/// A node and its answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct SurveyedNode {
    pub(crate) id: u64,
    pub(crate) address: String,
    /// The node's entry in the list from which the survey started.
    pub(crate) listed: v1::ClusterNode,
    /// The cluster as this node sees it.
    pub(crate) view: Option<v1::DescribeClusterResponse>,
    /// Absent after an error, and for a node with an older version.
    pub(crate) report: Option<v1::DescribeNodeResponse>,
    pub(crate) error: Option<String>,
}

impl SurveyedNode {
    /// Whether the node answers neither the command nor the node that listed it.
    pub(crate) const fn is_down(&self) -> bool {
        self.view.is_none() && !self.listed.alive
    }

    /// Whether the node has stepped aside, according to itself or to the node that listed it.
    pub(crate) fn is_sick(&self) -> bool {
        let entries = self.view.iter().flat_map(|view| &view.nodes);
        let mut own = entries.filter(|it| it.node.as_ref().is_some_and(|node| node.id == self.id));
        self.listed.sickness.is_some() || own.any(|it| it.sickness.is_some())
    }

    /// Returns the partitions of the report with the names of their topics.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&str, &v1::PartitionReport)> {
        let topics = self.report.iter().flat_map(|report| &report.topics);
        topics.flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it)))
    }
}

/// The consumer groups that could be described in time.
#[derive(Debug, Default)]
pub(crate) struct SurveyedGroups {
    pub(crate) found: Vec<GroupDescription>,
    pub(crate) is_incomplete: bool,
}

/// The connections to the nodes, which are kept between surveys.
pub(crate) struct Surveyor<'a> {
    context: &'a Context,
    timeout: Duration,
    admins: BTreeMap<String, DirectAdmin>,
    client: Option<Client>,
}

impl<'a> Surveyor<'a> {
    pub(crate) fn new(context: &'a Context, args: &ClientArgs) -> Result<Self, CliError> {
        connect::check_addresses(&args.servers)?;
        let timeout = args.timeout.min(limits::SURVEY_CALL);
        let mut surveyor = Self { context, timeout, admins: BTreeMap::new(), client: None };
        args.servers.iter().try_for_each(|server| surveyor.add(server))?;
        Ok(surveyor)
    }

    fn add(&mut self, address: &str) -> Result<(), CliError> {
        if !self.admins.contains_key(address) {
            let admin = DirectAdmin::new(self.context, address, self.timeout)?;
            self.admins.insert(address.to_owned(), admin);
        }
        Ok(())
    }

    /// Asks every node. Fails only if no node answers or the user lacks the permission.
    pub(crate) async fn nodes(
        &mut self,
        request: v1::DescribeNodeRequest,
    ) -> Result<Vec<SurveyedNode>, CliError> {
        let first = self.discover().await?;
        let nodes = self.ask_all(&first, request).await?;
        match newer_view(&first, &nodes) {
            Some(newer) => self.ask_all(newer, request).await,
            None => Ok(nodes),
        }
    }

    async fn ask_all(
        &mut self,
        cluster: &v1::DescribeClusterResponse,
        request: v1::DescribeNodeRequest,
    ) -> Result<Vec<SurveyedNode>, CliError> {
        cluster
            .nodes
            .iter()
            .flat_map(|it| &it.node)
            .try_for_each(|node| self.add(&node.address))?;
        let asked = cluster.nodes.iter().filter_map(|listed| {
            let v1::Node { id, address, .. } = listed.node.clone()?;
            let listed = listed.clone();
            let node = SurveyedNode { id, address, listed, ..Default::default() };
            Some(self.ask(cluster, node, request))
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Returns the cluster, according to the first node that answers.
    async fn discover(&self) -> Result<v1::DescribeClusterResponse, CliError> {
        let asked = self.admins.iter().map(async |(address, admin)| {
            admin.describe_cluster().await.map_err(|error| format!("\n  {address}: {error}"))
        });
        let (mut asked, mut errors) = (asked.collect::<FuturesUnordered<_>>(), String::new());
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(cluster) => return Ok(cluster),
                Err(error) => errors += &error,
            }
        }
        Err(CliError::Failed(format!(
            "no node describes the cluster; check --servers, the credentials and the nodes' \
             logs{errors}"
        )))
    }

    async fn ask(
        &self,
        cluster: &v1::DescribeClusterResponse,
        mut node: SurveyedNode,
        request: v1::DescribeNodeRequest,
    ) -> Result<SurveyedNode, CliError> {
        let admin = &self.admins[&node.address];
        let (view, report) = tokio::join!(admin.describe_cluster(), admin.describe_node(request));
        match (view.and_then(|view| check_sender(cluster, node.id, view)), report) {
            (Err(error), _) => node.error = Some(error),
            (_, Err(status)) if status.code() == Code::PermissionDenied => {
                return Err(CliError::Failed(status.message().to_owned()));
            }
            (Ok(view), report) => {
                let failure = report.as_ref().err().filter(|it| it.code() != Code::Unimplemented);
                node.error = failure.map(|status| status.message().to_owned());
                (node.view, node.report) = (Some(view), report.ok());
            }
        }
        Ok(node)
    }

    /// Describes as many groups as possible within the timeout.
    pub(crate) async fn groups(&mut self, nodes: &[SurveyedNode]) -> SurveyedGroups {
        let mut found = Vec::new();
        let timeout = self.timeout;
        let described = Box::pin(self.describe_groups(nodes, &mut found));
        let is_incomplete = !matches!(tokio::time::timeout(timeout, described).await, Ok(Ok(true)));
        found.sort_by(|a, b| a.group.cmp(&b.group));
        SurveyedGroups { found, is_incomplete }
    }

    /// Asks about transactions and queues, through the client that [`Self::groups`] has connected.
    pub(crate) async fn workloads(&self) -> Workloads {
        let mut found = Workloads::default();
        let Some(client) = &self.client else { return found };
        let (admin, now) = (client.admin(), self.context.now());
        let (open, has_all) = tokio::join!(
            tokio::time::timeout(HINT_TIMEOUT, admin.list_transactions()),
            tokio::time::timeout(self.timeout, describe_queues(client, &mut found.queues))
        );
        found.queues.sort_by(|a, b| a.name.cmp(&b.name));
        found.has_all_queues = has_all == Ok(true);
        found.transactions = open.ok().and_then(Result::ok).map(|all| {
            all.into_iter()
                .map(|it| (it.transactional_id, now.millis_since(it.started_at)))
                .collect()
        });
        found
    }

    /// Returns whether all groups were described.
    async fn describe_groups(
        &mut self,
        nodes: &[SurveyedNode],
        found: &mut Vec<GroupDescription>,
    ) -> Result<bool, CliError> {
        let groups = match &self.client {
            Some(client) => client.groups(),
            None => {
                let answering = nodes.iter().filter(|node| node.view.is_some());
                let servers: Vec<_> = answering.map(|node| node.address.clone()).collect();
                let client = connect::connect(self.context, &servers, self.timeout).await?;
                self.client.insert(client).groups()
            }
        };
        let list = groups.list().await?;
        let mut is_complete = list.shards_missing.is_empty();
        let asked = stream::iter(&list.groups).map(|listed| groups.describe(&listed.group));
        let mut asked = pin!(asked.buffer_unordered(limits::SURVEY_GROUPS_IN_PARALLEL));
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(group) => found.push(group),
                Err(error) => is_complete &= error.code() == Some(ErrorCode::UnknownGroup),
            }
        }
        Ok(is_complete)
    }
}

/// Rejects a view that does not come from the node `id` of the cluster.
fn check_sender(
    cluster: &v1::DescribeClusterResponse,
    id: u64,
    view: v1::DescribeClusterResponse,
) -> Result<v1::DescribeClusterResponse, String> {
    if view.cluster_id != cluster.cluster_id {
        return Err("a node of another cluster answers at this address".into());
    }
    if view.this_node != id {
        return Err(format!("node {} answers at this address", view.this_node));
    }
    Ok(view)
}

/// Returns the newest view if it has other nodes than `first`, which may come from an isolated node.
fn newer_view<'a>(
    first: &v1::DescribeClusterResponse,
    nodes: &'a [SurveyedNode],
) -> Option<&'a v1::DescribeClusterResponse> {
    let newest = nodes.iter().flat_map(|node| &node.view).max_by_key(|view| view.metadata_index)?;
    let [old, new] =
        [first, newest].map(|view| view.nodes.iter().map(|it| (&it.node, it.metadata_voter)));
    (newest.metadata_index > first.metadata_index && old.ne(new)).then_some(newest)
}

/// Adds the queues as they answer. Returns whether all of them have answered.
async fn describe_queues(client: &Client, found: &mut Vec<QueueHealth>) -> bool {
    let Ok(queues) = client.list_queues().await else { return false };
    let mut is_complete = queues.len() <= CHECKED_QUEUES;
    let asked = stream::iter(queues)
        .take(CHECKED_QUEUES)
        .map(async |it| client.queue(&it.name).describe().await);
    let mut asked = pin!(asked.buffer_unordered(limits::SURVEY_GROUPS_IN_PARALLEL));
    while let Some(answer) = asked.next().await {
        is_complete &= answer.is_ok();
        found.extend(answer.map(queue_health));
    }
    is_complete
}

fn queue_health(QueueDescription { definition, partitions }: QueueDescription) -> QueueHealth {
    let sum = |count: fn(&QueuePartition) -> u64| {
        partitions.iter().map(count).fold(0, u64::saturating_add)
    };
    let settings = definition.settings.into_iter().map(|it| (it.name, it.value)).collect();
    QueueHealth {
        name: definition.name,
        available: sum(|it| it.backlog.saturating_add(it.ready)),
        leased: sum(|it| it.leased),
        dead: sum(|it| it.dead),
        has_workers: partitions.iter().any(|it| !it.workers.is_empty()),
        forwards: duramen_queue::keys::forward_topic(&settings).is_some(),
        is_complete: partitions.iter().all(|it| it.error.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(metadata_index: u64, nodes: usize) -> v1::DescribeClusterResponse {
        let nodes = vec![v1::ClusterNode::default(); nodes];
        v1::DescribeClusterResponse { metadata_index, nodes, this_node: 1, ..Default::default() }
    }

    #[test]
    fn stale_list_of_nodes_is_replaced() {
        let nodes = [view(9, 5), view(7, 3)]
            .map(|view| SurveyedNode { view: Some(view), ..Default::default() });
        assert_eq!(newer_view(&view(7, 3), &nodes), Some(&view(9, 5)));
        assert_eq!(newer_view(&view(8, 5), &nodes), None);
        assert_eq!(newer_view(&view(10, 4), &nodes), None);
    }

    #[test]
    fn answer_of_another_node_or_cluster_is_rejected() {
        let own = view(1, 3);
        let other = v1::DescribeClusterResponse { cluster_id: "other".into(), ..own.clone() };
        assert!(check_sender(&own, 1, own.clone()).is_ok());
        assert!(check_sender(&own, 2, own.clone()).is_err());
        assert!(check_sender(&own, 1, other).is_err());
    }
}
