//! Recognizes a lost majority in the description of a cluster.

use crate::v1::DescribeClusterResponse;

impl DescribeClusterResponse {
    /// Says how many nodes are up, if the responding node reaches no majority of the metadata voters.
    #[must_use]
    pub fn lost_majority(&self) -> Option<String> {
        let voters = self.nodes.iter().filter(|node| node.metadata_voter).count();
        let live_voters =
            self.nodes.iter().filter(|node| node.metadata_voter && node.alive).count();
        if voters == 0 || live_voters > voters / 2 {
            return None;
        }
        let (all, this_node) = (self.nodes.len(), self.this_node);
        let up = self.nodes.iter().filter(|node| node.alive).count();
        let verb = if up == 1 { "is" } else { "are" };
        Some(format!(
            "only {up} of {all} nodes {verb} up according to node {this_node}, so the metadata has no \
             majority"
        ))
    }
}
