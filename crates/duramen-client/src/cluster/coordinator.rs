//! Calls to the coordinator of a group: finds it, and follows it when it changes.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use duramen_proto::v1::{self, ErrorCode};
use tonic::Status;

use super::{Cluster, Node, attempt, lock};
use crate::failure::Failure;
use crate::limits;
use crate::retry::Attempts;
use crate::{ClientError, ErrorKind};

/// The addresses of coordinators by group.
#[derive(Debug, Default)]
pub(super) struct Coordinators(BTreeMap<Arc<str>, Arc<str>>);

impl Cluster {
    /// Returns the last known coordinator of a group, or asks a node for it.
    pub(crate) async fn coordinator(
        &self,
        group: &Arc<str>,
        attempts: &mut Attempts,
    ) -> Result<Arc<Node>, ClientError> {
        let known = lock(&self.coordinators).0.get(group).map(Arc::clone);
        if let Some(address) = known {
            return Ok(self.node(&address));
        }
        let answer = self
            .call_any_counted(attempts, |node| async move {
                let request = v1::FindCoordinatorRequest { group: group.to_string() };
                node.group().find_coordinator(request).await
            })
            .await?;
        let found = answer.coordinator.filter(|node| !node.address.is_empty());
        let found = found.ok_or(ClientError::Protocol { what: "no coordinator" })?;
        Ok(self.node(&self.learn_coordinator(group, &found.address)))
    }

    fn learn_coordinator(&self, group: &Arc<str>, address: &str) -> Arc<str> {
        let mut coordinators = lock(&self.coordinators);
        // The map is only a cache, so a client with very many groups can clear it.
        if coordinators.0.len() >= limits::COORDINATORS_KNOWN_MAX {
            coordinators.0.clear();
        }
        let address: Arc<str> = Arc::from(address);
        coordinators.0.insert(Arc::clone(group), Arc::clone(&address));
        address
    }

    /// Updates the coordinator after a failure. Returns whether the failure names another node.
    pub(crate) fn coordinator_failed(
        &self,
        group: &Arc<str>,
        asked: &Node,
        failure: &Failure,
    ) -> bool {
        if let Failure::Refused(error) = failure
            && error.code() == ErrorCode::NotLeader
            && let Some(leader) = error.leader.as_ref().filter(|node| !node.address.is_empty())
        {
            self.learn_coordinator(group, &leader.address);
            return leader.address != **asked.address();
        }
        if !failure.is_about_load() {
            lock(&self.coordinators).0.remove(group);
        }
        false
    }

    /// Calls the coordinator of a group. Retries, also with a new coordinator, as long as this may
    /// help.
    pub(crate) async fn call_coordinator<T, F, C>(
        &self,
        attempts: &mut Attempts,
        group: &Arc<str>,
        call: C,
    ) -> Result<T, ClientError>
    where
        C: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut redirects = 0;
        loop {
            let node = self.coordinator(group, attempts).await?;
            match attempt(attempts, &node, call(Arc::clone(&node))).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => {
                    let moved = self.coordinator_failed(group, &node, &failure);
                    if moved && redirects < limits::REDIRECTS_AT_ONCE {
                        redirects += 1;
                        continue;
                    }
                    redirects = 0;
                    attempts.again(failure, self.random()).await?;
                }
            }
        }
    }

    /// Asks every node for the groups that it coordinates. Returns the responses and errors.
    pub(crate) async fn list_groups_everywhere(
        &self,
    ) -> Result<Vec<Result<v1::ListGroupsResponse, ClientError>>, ClientError> {
        let described = self.describe_cluster().await?;
        let attempts = Attempts::new("list groups", self.options.request_timeout);
        let ask = |node: Arc<Node>| {
            let attempts = &attempts;
            async move {
                let mut client = node.group();
                let mut list: Option<v1::ListGroupsResponse> = None;
                loop {
                    let last = list.as_ref().and_then(|list| list.groups.last());
                    let after = last.map(|last| last.group.clone()).unwrap_or_default();
                    let request = v1::ListGroupsRequest { after, whole_cluster: false };
                    let mut answer = attempt(attempts, &node, client.list_groups(request)).await?;
                    let more = answer.more && !answer.groups.is_empty();
                    if let Some(mut first) = list.take() {
                        // The list is incomplete for shards that have another leader meanwhile.
                        first.shards.retain(|shard| answer.shards.contains(shard));
                        first.groups.append(&mut answer.groups);
                        answer = first;
                    }
                    if !more {
                        return Ok(answer);
                    }
                    list = Some(answer);
                }
            }
        };
        let nodes = described.nodes.into_iter().filter_map(|node| node.node);
        let addresses: Vec<Arc<str>> = nodes
            .filter(|node| !node.address.is_empty())
            .map(|node| Arc::from(node.address.as_str()))
            .collect();
        let calls = addresses.iter().map(|address| ask(self.node(address)));
        let answers = futures::future::join_all(calls).await;
        Ok(answers.into_iter().map(|answer| answer.map_err(Failure::into_error)).collect())
    }
}

/// Adds the group to an error if the error means that the caller's state is outdated.
pub(crate) fn of_group(group: &Arc<str>, error: ClientError) -> ClientError {
    let ClientError::Refused { code, .. } = &error else { return error };
    match code {
        ErrorCode::GroupChanged => ClientError::GroupChanged { group: Arc::clone(group) },
        code if error.kind() == ErrorKind::Fenced => {
            ClientError::GroupFenced { group: Arc::clone(group), code: *code }
        }
        _ => error,
    }
}
