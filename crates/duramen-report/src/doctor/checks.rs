//! The problems that `doctor` looks for.

use std::cmp::Ordering;

use schemars::JsonSchema;
use serde::Serialize;

/// How urgent a finding is, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// Requests fail now.
    Critical,
    /// An operator should act.
    Warning,
    /// The state may be intended.
    Note,
}

/// A kind of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Check {
    pub(super) severity: Severity,
    /// The name for scripts.
    pub(super) name: &'static str,
    pub(super) problem: &'static str,
    pub(super) advice: &'static str,
}

impl Ord for Check {
    /// Nodes that are down or sick are the first warning, because they cause most of the others.
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |it: &Self| {
            (it.severity, ![NODE_DOWN, NODE_SICK].contains(it), it.name, it.problem, it.advice)
        };
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Check {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

pub(super) const METADATA_STOPPED: Check = Check {
    severity: Severity::Critical,
    name: "metadata-stopped",
    problem: "the metadata group has no leader",
    advice: "start a majority of its voters; if they are lost: duramen cluster recover --help",
};

pub(super) const PARTITION_STOPPED: Check = Check {
    severity: Severity::Critical,
    name: "partition-stopped",
    problem: "partitions have no leader with a majority",
    advice: "start or reconnect the nodes of their replicas; see: duramen topic describe TOPIC",
};

pub(super) const DISK_FULL: Check = Check {
    severity: Severity::Critical,
    name: "disk-full",
    problem: "disks are full and reject records",
    advice: "free disk space, lower retention.ms or retention.bytes, or add a node",
};

pub(super) const NODE_DOWN: Check = Check {
    severity: Severity::Warning,
    name: "node-down",
    problem: "nodes are down",
    advice: "start them; if a machine is lost for good: duramen node remove NODE",
};

pub(super) const REPLICA_OUT: Check = Check {
    severity: Severity::Warning,
    name: "replica-out",
    problem: "replicas are out of service",
    advice: "check the nodes' disks and logs; see: duramen topic describe TOPIC",
};

pub(super) const AT_RISK: Check = Check {
    severity: Severity::Warning,
    name: "at-risk",
    problem: "one more failure would stop partitions or the metadata",
    advice: "restart no node until the other replicas are back in sync",
};

pub(super) const REPLICA_BEHIND: Check = Check {
    severity: Severity::Warning,
    name: "replica-behind",
    problem: "partitions have replicas that are not in sync",
    advice: "wait for them to catch up; if they do not, check their nodes' disks and network",
};

pub(super) const UNREACHABLE: Check = Check {
    severity: Severity::Warning,
    name: "unreachable",
    problem: "advertised addresses cannot be reached",
    advice: "check the advertised addresses, DNS, firewalls and certificates",
};

pub(super) const DISK_LOW: Check = Check {
    severity: Severity::Warning,
    name: "disk-low",
    problem: "disks will be full soon",
    advice: "lower retention.ms or retention.bytes, enlarge the disks, or add a node",
};

pub(super) const TIER_MISSING: Check = Check {
    severity: Severity::Warning,
    name: "tier-missing",
    problem: "nodes have no object store, but topics are tiered",
    advice: "restart them with the same --tier URL as the other nodes",
};

pub(super) const TIER_STORE: Check = Check {
    severity: Severity::Critical,
    name: "tier-store",
    problem: "nodes have a wrong, empty or unreadable object store",
    advice: "check the store, and these nodes' --tier and credentials",
};

pub(super) const TIER_READS: Check = Check {
    severity: Severity::Warning,
    name: "tier-reads",
    problem: "reads of old records from the object store have failed",
    advice: "check the store; duramen verify TIER_URL names missing and damaged objects",
};

pub(super) const CATALOG_BEHIND: Check = Check {
    severity: Severity::Warning,
    name: "catalog-behind",
    problem: "catalogs fail or are overdue, so a restore from the tier would lack recent changes",
    advice: "check the store and the node's log",
};

pub(super) const CATALOG_STALE: Check = Check {
    severity: Severity::Warning,
    name: "catalog-stale",
    problem: "the newest catalog lacks the current state of some partitions",
    advice: "duramen verify TIER_URL names them; check their leaders and open transactions",
};

pub(super) const TIER_STALLED: Check = Check {
    severity: Severity::Warning,
    name: "tier-stalled",
    problem: "uploads or deletions in the object store fail or are overdue",
    advice: "check the store, the nodes' credentials and --tier-upload-rate",
};

pub(super) const TIER_PAUSED: Check = Check {
    severity: Severity::Note,
    name: "tier-paused",
    problem: "uploads are paused, so new records stay on the disks",
    advice: "duramen topic alter TOPIC --config remote.log.copy.disable=false",
};

pub(super) const CERTIFICATE: Check = Check {
    severity: Severity::Warning,
    name: "certificate",
    problem: "certificates expire soon",
    advice: "replace node.pem and node.key, which needs no restart: duramen certs create --help",
};

pub(super) const FILE_SYSTEM: Check = Check {
    severity: Severity::Warning,
    name: "file-system",
    problem: "data is on a network, memory or overlay file system",
    advice: "move the data directory to a local disk or a block device; in a container, to a volume",
};

pub(super) const CLOCK: Check = Check {
    severity: Severity::Warning,
    name: "clock",
    problem: "clocks differ, which pauses retention by time",
    advice: "synchronize the clocks with NTP",
};

pub(super) const FILE_LIMIT: Check = Check {
    severity: Severity::Warning,
    name: "file-limit",
    problem: "nodes are short of open files",
    advice: "raise the limit (LimitNOFILE or ulimit -n) and restart the node",
};

pub(super) const NODE_SICK: Check = Check {
    severity: Severity::Warning,
    name: "node-sick",
    problem: "nodes are running, but have stepped aside",
    advice: "repair the node's disk, or its connections to the other nodes; it then returns by itself",
};

pub(super) const LINKS_SLOW: Check = Check {
    severity: Severity::Warning,
    name: "links-slow",
    problem: "round trips to a majority of the nodes are too slow for leaders, so calls may fail",
    advice: "check the network between the nodes, and their CPU load",
};

pub(super) const DISK_SLOW: Check = Check {
    severity: Severity::Warning,
    name: "disk-slow",
    problem: "disks are slow, which delays acknowledgements",
    advice: "stop other users of the disks, or use faster ones",
};

pub(super) const RACK_MAJORITY: Check = Check {
    severity: Severity::Warning,
    name: "rack-majority",
    problem: "the loss of one rack would stop partitions or the metadata",
    advice: "spread the replicas over the racks: duramen topic move --help",
};

pub(super) const GROUP_STUCK: Check = Check {
    severity: Severity::Warning,
    name: "group-stuck",
    problem: "consumer groups make no progress",
    advice: "duramen group explain GROUP",
};

pub(super) const MIXED_VERSIONS: Check = Check {
    severity: Severity::Warning,
    name: "mixed-versions",
    problem: "nodes run different versions",
    advice: "upgrade the remaining nodes, one at a time",
};

pub(super) const NOT_FINALIZED: Check = Check {
    severity: Severity::Warning,
    name: "not-finalized",
    problem: "an upgrade is not finalized",
    advice: "when you no longer need to go back: duramen cluster finalize",
};

pub(super) const BALANCE_PAUSED: Check = Check {
    severity: Severity::Note,
    name: "balance-paused",
    problem: "balancing is paused",
    advice: "duramen cluster balance --resume",
};

pub(super) const FEW_REPLICAS: Check = Check {
    severity: Severity::Note,
    name: "few-replicas",
    problem: "topics have too few replicas to tolerate a failure",
    advice: "run three nodes or more; if a topic asks for fewer replicas: \
             duramen topic alter TOPIC --replicas 3",
};

pub(super) const TWO_RACKS: Check = Check {
    severity: Severity::Note,
    name: "two-racks",
    problem: "one of two racks always holds a majority",
    advice: "add a third rack to tolerate the loss of any rack",
};

pub(super) const GROUP_IDLE: Check = Check {
    severity: Severity::Note,
    name: "group-idle",
    problem: "groups without members have unread records",
    advice: "start their consumers, or: duramen group delete GROUP",
};

pub(super) const QUEUE_IDLE: Check = Check {
    severity: Severity::Note,
    name: "queue-idle",
    problem: "queues without workers have a backlog",
    advice: "start their workers, or: duramen queue delete QUEUE",
};

pub(super) const OPEN_TRANSACTION: Check = Check {
    severity: Severity::Warning,
    name: "open-transaction",
    problem: "old transactions hold back the readers of their partitions",
    advice: "duramen txn list, then duramen txn abort ID if the producer is gone",
};

pub(super) const DEAD_LETTERS: Check = Check {
    severity: Severity::Note,
    name: "dead-letters",
    problem: "queues have dead letters",
    advice: "duramen dlq list QUEUE",
};

pub(super) const DEAD_LETTERS_HELD: Check = Check {
    severity: Severity::Warning,
    name: "dead-letters-held",
    problem: "dead letters wait, because the owner of their setting lacks a permission",
    advice: "grant the permission, or set the value again as a user who has it: \
             duramen queue alter QUEUE --set KEY=VALUE",
};

pub(super) const DEAD_LETTER_OWNER: Check = Check {
    severity: Severity::Note,
    name: "dead-letter-owner",
    problem: "dead-letter settings have no owner, so they work with the permissions of other users",
    advice: "finalize a pending upgrade, and set each value again as the user whose permissions \
             should apply: duramen queue alter QUEUE --set KEY=VALUE",
};

pub(super) const FORWARDING_HELD: Check = Check {
    severity: Severity::Warning,
    name: "forwarding-held",
    problem: "queues cannot forward, so they keep their messages",
    advice: "create or enable the topic, grant the permission, or set the value again as a user who has it: \
             duramen queue alter QUEUE --set forward=TOPIC",
};

pub(super) const ROUTE_SUSPENDED: Check = Check {
    severity: Severity::Warning,
    name: "servicebus-suspended",
    problem: "forwarding or rule actions are suspended, so messages stay unchanged in their entity",
    advice: "remove the label, or set it again as a user who may write to the topic: \
             duramen queue alter QUEUE --set KEY=VALUE",
};

pub(super) const ROUTE_UNCHECKED: Check = Check {
    severity: Severity::Note,
    name: "servicebus-unchecked",
    problem: "forwarding or rule actions were set without a check of their author's permissions",
    advice: "review each label with duramen queue list --json, and remove it or set it again: \
             duramen queue alter QUEUE --set KEY=VALUE",
};

pub(super) const NOT_ENFORCED: Check = Check {
    severity: Severity::Note,
    name: "not-enforced",
    problem: "settings are stored, but not enforced",
    advice: "for those of other systems, limit access with `duramen acl`, encrypt the disks, \
             and delete unused queues yourself",
};

pub(super) const NOT_CHECKED: Check = Check {
    severity: Severity::Note,
    name: "not-checked",
    problem: "the checks are incomplete",
    advice: "run the command again as an administrator when all nodes are up and upgraded",
};
