//! Faults of the tier's store.

use std::rc::Rc;
use std::time::Duration;

use duramen_env::store::{SimStore, StoreFaults};
use duramen_types::FeatureLevel;
use turmoil::Sim;

use super::power::kill_for;
use super::{Injector, Undo};
use crate::simulation::node::Node;
use crate::simulation::plan::Episode;

/// Time for restarted nodes to elect leaders, check their store and upload.
const UPLOAD_WITHIN: Duration = Duration::from_secs(10);

impl Injector {
    pub(super) fn take_store_down(&mut self, sim: &Sim<'_>, episode: Episode) {
        self.world.store.set_down(true);
        self.began(sim, episode, &[], Undo::StoreDown);
    }

    pub(super) fn throttle_store(&mut self, sim: &Sim<'_>, episode: Episode) {
        self.world.store.set_faults(StoreFaults {
            delay: Duration::from_millis(self.rng.of(0..=200)),
            jitter: Duration::from_millis(self.rng.of(1..=400)),
            hang: Duration::from_millis(self.rng.of(500..=4_500)),
            percent: self.rng.of(2..=40),
        });
        self.began(sim, Episode { lasts: 3 * episode.lasts, ..episode }, &[], Undo::StoreFaults);
    }

    pub(super) fn deny_catalogs(&mut self, sim: &Sim<'_>, episode: Episode) {
        self.world.store.deny_creation(Some("/catalog/"));
        let lasts = self.world.plan.faults_for;
        self.began(sim, Episode { lasts, ..episode }, &[], Undo::CatalogDenial);
    }

    pub(super) fn use_wrong_store(&mut self, sim: &mut Sim<'_>, mut episode: Episode) {
        let mut hit: Vec<Rc<Node>> = self.target(60).into_iter().collect();
        if self.world.sick_for().is_none() && self.has_lasting_object() && self.rng.percent(70) {
            hit.clone_from(&self.nodes);
            episode.lasts += UPLOAD_WITHIN;
        }
        self.began(sim, episode, &hit, Undo::WrongStore(hit.clone()));
        switch(sim, &hit, Some(&SimStore::new(0)));
    }

    /// Without an object that it must have, any store on which the nodes agree is the right one.
    fn has_lasting_object(&self) -> bool {
        let world = &self.world;
        let objects = crate::tiered::objects(&world.store);
        let keys = world.keys.borrow();
        let mut kept = keys.iter().filter(|key| !world.plan.topics[key.topic].is_limited());
        // The first uploads may not be committed.
        world.plan.level >= FeatureLevel::FOURTEEN
            && kept.any(|key| {
                let folder = format!("/{}/{}/", key.id, key.partition);
                objects
                    .iter()
                    .filter(|name| !name.contains("/catalog/") && name.contains(&folder))
                    .count()
                    > 2
            })
    }
}

/// Restarts nodes with another store, or with that of the world.
pub(super) fn switch(sim: &mut Sim<'_>, nodes: &[Rc<Node>], store: Option<&SimStore>) {
    for node in nodes {
        node.other_store.replace(store.cloned());
        if node.is_up() {
            kill_for(sim, node, Duration::ZERO);
        }
    }
}
