//! The services of all features, each created after those that it uses.

use std::sync::Arc;

use duramen_net::ClientMemory;
use duramen_node::NodeOptions;

use crate::access::gate::Gate;
use crate::admin::Admin;
use crate::backup::Backup;
use crate::cold::Cold;
use crate::exchanges::Exchanges;
use crate::groups::Groups;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::options::{GroupOptions, TierOptions};
use crate::peers::Peers;
use crate::queues::{Formats, Queues};
use crate::retention::Retention;
use crate::schemas::Schemas;
use crate::tier::Tier;
use crate::topics::Topics;
use crate::transactions::Transactions;
use crate::users::Users;

/// The options of a broker.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The options of the node itself.
    pub node: NodeOptions,
    /// The options of consumer groups.
    pub groups: GroupOptions,
    /// Bytes per second that compaction reads; 0 pauses it on this node.
    pub compaction_bytes_per_second: u64,
    /// The store for the old records of tiered topics, if the node has one.
    pub tier: Option<TierOptions>,
    /// The formats of the listeners.
    pub formats: Formats,
}

/// The services of the broker's features.
#[derive(Debug)]
pub(crate) struct Features {
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<Topics>,
    pub(crate) users: Arc<Users>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) queues: Queues,
    pub(crate) exchanges: Arc<Exchanges>,
    pub(crate) transactions: Transactions,
    pub(crate) schemas: Schemas,
    pub(crate) backup: Backup,
    pub(crate) retention: Retention,
    pub(crate) tier: Tier,
    pub(crate) admin: Admin,
    pub(crate) metadata: Metadata,
    pub(crate) peers: Peers,
}

impl Features {
    pub(crate) fn new(
        gate: &Arc<Gate>,
        options: &StartOptions,
        memory: &Arc<ClientMemory>,
    ) -> Self {
        let tier = options.tier.clone();
        let cold = Cold::new(&gate.env.tasks, tier.as_ref());
        let gate = || Arc::clone(gate);
        let log = Arc::new(Log::new(gate(), cold.clone(), options.node.scale));
        let topics = Arc::new(Topics::new(gate(), options.tier.is_some()));
        let users = Arc::new(Users::new(gate()));
        let groups = Arc::new(Groups::new(gate(), options.groups));
        let exchanges = Arc::new(Exchanges::new(gate()));
        let queues = Queues::new(
            gate(),
            Arc::clone(&log),
            Arc::clone(&topics),
            Arc::clone(&exchanges),
            Arc::clone(memory),
            options.formats,
        );
        Self {
            transactions: Transactions::new(gate(), Arc::clone(&log), Arc::clone(&groups)),
            schemas: Schemas::new(gate(), Arc::clone(&log)),
            backup: Backup::new(gate(), Arc::clone(&log), Arc::clone(&users), Arc::clone(&topics)),
            retention: Retention::new(queues.clone(), options.compaction_bytes_per_second),
            tier: Tier::new(gate(), tier, cold),
            admin: Admin::new(gate(), Arc::clone(&log), options.formats.dialects),
            metadata: Metadata::new(gate()),
            peers: Peers::new(gate()),
            exchanges,
            log,
            topics,
            users,
            groups,
            queues,
        }
    }
}
