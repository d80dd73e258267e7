//! Reads the committed offsets of a Kafka cluster's groups.

use std::collections::BTreeSet;

use duramen_types::Offset;

use super::{KafkaSource, SourceError, SourceOffset, check};
use crate::api::Api;
use crate::messages::*;

impl KafkaSource {
    /// Returns the committed offsets of all groups for some topics.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn offsets(
        &mut self,
        topics: &BTreeSet<String>,
    ) -> Result<Vec<SourceOffset>, SourceError> {
        let mut groups = BTreeSet::new();
        for address in self.nodes.values().cloned().collect::<Vec<_>>() {
            let request = ListGroupsRequest::default();
            let listed: ListGroupsResponse =
                self.call(&address, Api::ListGroups, 5, &request).await?;
            check(Api::ListGroups, listed.error_code)?;
            groups.extend(listed.groups.into_iter().map(|group| group.group_id));
        }
        let mut offsets = Vec::new();
        for group in groups {
            let committed = self.offsets_of(&group).await?;
            offsets.extend(committed.into_iter().filter(|it| topics.contains(&it.topic)));
        }
        Ok(offsets)
    }

    async fn offsets_of(&mut self, group: &str) -> Result<Vec<SourceOffset>, SourceError> {
        let address = self.nodes.values().next().or_else(|| self.seeds.first());
        let address = address.cloned().unwrap_or_default();
        let request = FindCoordinatorRequest { key: group.to_owned(), ..Default::default() };
        let found: FindCoordinatorResponse =
            self.call(&address, Api::FindCoordinator, 3, &request).await?;
        check(Api::FindCoordinator, found.error_code)?;
        let address = format!("{}:{}", found.host, found.port);
        // Later versions request several groups.
        let request = OffsetFetchRequest { group_id: group.to_owned(), ..Default::default() };
        let answer: OffsetFetchResponse =
            self.call(&address, Api::OffsetFetch, 7, &request).await?;
        check(Api::OffsetFetch, answer.error_code)?;
        let mut offsets = Vec::new();
        for topic in answer.topics {
            for found in topic.partitions {
                // -1 means that there is no committed offset.
                if let Ok(committed) = u64::try_from(found.committed_offset) {
                    offsets.push(SourceOffset {
                        group: group.to_owned(),
                        topic: topic.name.clone(),
                        partition: found.partition_index.unsigned_abs(),
                        offset: Offset::new(committed),
                        metadata: found.metadata.unwrap_or_default(),
                    });
                }
            }
        }
        Ok(offsets)
    }
}
