//! Keeps the calls that destroy data in the files that confirm them, or that need no confirmation.

use super::{File, Finding};

/// The page that explains each entry of [`CALLS`].
const PAGE: &str = "docs/internals/design/deletion.md";

/// The crates that implement the calls.
const OWNERS: [&str; 2] = ["crates/duramen-partition/", "crates/duramen-raft/"];

const CONFIRMED: &str = "duramen-broker/src/deletion/records.rs";

/// The operator has accepted the loss.
const SURVIVOR: &str = "duramen-broker/src/recovery/survivor.rs";

/// Each call, and the files below `crates/` that may contain it.
const CALLS: [(&str, &[&str]); 12] = [
    // A restore trims only the offsets that it has skipped.
    ("propose_log_start", &[CONFIRMED, "duramen-broker/src/backup/restore.rs"]),
    ("trim_locally", &[CONFIRMED]),
    ("commit_compaction", &[CONFIRMED]),
    ("Proposal::LogStart", &[]),
    ("Proposal::Compact", &[]),
    ("Proposal::Tier", &[]),
    (
        "commit_tier",
        &[CONFIRMED, "duramen-broker/src/deletion/objects.rs", "duramen-broker/src/tier/job.rs"],
    ),
    ("trigger_purge", &[]),
    // The removal of a replica from the metadata is final.
    (
        "remove_replica",
        &["duramen-node/src/replicas/reconcile.rs", "duramen-node/src/replicas/repair.rs"],
    ),
    ("forget_replica", &[SURVIVOR]),
    ("give_up_journal", &[SURVIVOR]),
    // With its own identity, a listener can delete topics and queues.
    (
        "own_session",
        &[
            "duramen-broker/src/access/session.rs",
            "duramen-broker/src/queues/retired.rs",
            // These store records with it, and delete only a queue that has lost its topic.
            "duramen-broker/src/queues/courier.rs",
            "duramen-broker/src/queues/delays.rs",
            // Only reads and returns messages with it.
            "duramen-amqp/src/node.rs",
            // Only reads schemas with it.
            "duramen-pubsub/src/validation.rs",
            // Only sets labels with it, for a client that may create or delete the queue.
            "duramen-broker/src/queues/own_topic.rs",
            // These apply a policy with it, after a read of the current metadata.
            "duramen-broker/src/queues/policies.rs",
            "duramen-broker/src/queues/streams.rs",
        ],
    ),
];

/// Checks a Rust file.
pub(super) fn check(file: &File) -> Vec<Finding> {
    let is_owner = OWNERS.iter().any(|owner| file.path.starts_with(owner));
    let path = file.path.strip_prefix("crates/").filter(|_| !is_owner);
    let Some(path) = path else { return Vec::new() };
    let lines = (1..).zip(file.text.lines());
    let mut findings = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.trim_start().starts_with("//")) {
        let words = || line.split(|it: char| !it.is_alphanumeric() && !"_:".contains(it));
        for (call, _) in CALLS.iter().filter(|(_, allowed)| !allowed.contains(&path)) {
            let is_call = |word: &str| {
                word.strip_suffix(call).is_some_and(|rest| rest.is_empty() || rest.ends_with("::"))
            };
            if words().any(is_call) {
                let rule = format!("{call} can destroy data and needs a confirmation: see {PAGE}");
                findings.push(Finding::new(&file.path, number, rule));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        check(&File { path: path.into(), text: text.into() }).len()
    }

    #[test]
    fn destructive_calls_are_allowed_only_in_their_files() {
        let (new, call) = ("crates/duramen-broker/src/new.rs", "group.trim_locally(target);");
        assert_eq!(count(new, call), 1);
        assert_eq!(count(new, "all.for_each(RaftGroup::trim_locally)"), 1);
        assert_eq!(count(new, "group.propose(Proposal::LogStart(index), term)"), 1);
        assert_eq!(count(new, "// trim_locally\nplan_remove_replica(); remove_replicas();"), 0);
        assert_eq!(count("crates/duramen-broker/src/backup/restore.rs", call), 1);
        for path in [&format!("crates/{CONFIRMED}"), "crates/duramen-raft/src/a.rs", "tests/a.rs"] {
            assert_eq!(count(path, call), 0, "{path}");
        }
    }
}
