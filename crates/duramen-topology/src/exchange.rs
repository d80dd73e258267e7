//! An exchange, with its bindings ordered by their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::change::{Binding, Declaration};
use crate::patterns::Search;

/// Some bindings.
pub type Bindings = BTreeSet<Arc<Binding>>;

/// An exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// What its client has declared.
    pub declaration: Declaration,
    /// No set is empty.
    pub(crate) by_key: BTreeMap<String, Bindings>,
}

impl Exchange {
    pub(crate) fn new(declaration: Declaration) -> Arc<Self> {
        Arc::new(Self { declaration, by_key: BTreeMap::new() })
    }

    /// Returns all bindings in their order.
    pub fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.by_key.values().flatten()
    }

    /// Returns the bindings with a key.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Option<&Bindings> {
        self.by_key.get(key)
    }

    /// Finds the bindings whose patterns match a key. Each item is one step of a few lookups, with
    /// what it has found, so that the caller can pace and limit the search.
    pub fn matching<'a>(&'a self, key: &'a str) -> impl Iterator<Item = Option<&'a Bindings>> {
        Search::new(&self.by_key, key)
    }
}
