//! What the broker needs to know about the labels of this listener.

use duramen_broker::Dialect;
use duramen_metadata::State;

/// Of the cluster: the service properties of Azure Storage Queue, which have no effect.
pub(crate) const AZURE_PROPERTIES: &str = "label.azure.properties";

/// The labels of Azure Storage Queue.
#[derive(Clone, Copy, Debug)]
pub struct Labels;

impl Dialect for Labels {
    fn unenforced_in_cluster(&self, state: &State) -> Option<&'static str> {
        let text = state.label(AZURE_PROPERTIES)?;
        (text.contains(">true<") || text.contains("<CorsRule>"))
            .then_some("Azure's service properties")
    }
}
