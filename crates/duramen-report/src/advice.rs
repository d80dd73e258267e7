//! Suggests what to do about a consumer group that makes no progress.

use crate::shell::{Command, duramen};

/// Names for use in suggestions.
pub struct Names<'a> {
    /// The group.
    pub name: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// The partition, if the reason concerns only one.
    pub partition: Option<u32>,
    /// Finds the member in the reason. This is slow in a large group.
    pub member: &'a dyn Fn() -> String,
}

impl Names<'_> {
    /// Returns a command for the group's offsets in the topic or partition.
    fn for_offsets(&self, subcommand: &'static str, flags: &'static str) -> Command {
        let command = duramen(subcommand).operand(self.name).flags(flags);
        let command = command.option("--topic", self.topic);
        match self.partition {
            Some(partition) => command.option("--partition", partition),
            None => command,
        }
    }
}

/// Suggests a remedy for the code of a reason.
pub fn for_group(code: &str, names: &Names<'_>) -> String {
    let &Names { name, topic, member, .. } = names;
    let consume = |topic: &str| duramen("consume").operand(topic).option("--group", name);
    let remove = || duramen("group remove").operand(name).operand(member());
    let describe = duramen("topic describe").operand(topic);
    match code {
        "unknown-group" => {
            format!(
                "check the name: duramen group list; start a first member: {}",
                consume("TOPIC")
            )
        }
        "no-members" => format!("start a consumer: {}", consume(topic)),
        "not-resolved" => {
            "wait a moment; if the problem remains, check that all nodes are alive: duramen \
             cluster describe"
                .into()
        }
        "nothing-matches" => {
            "check the names: duramen topic list; create the topic, or subscribe to an existing one"
                .into()
        }
        "not-subscribed" => format!(
            "start a member that reads it, or delete its offsets: {}",
            Names { partition: None, ..*names }.for_offsets("group delete", "--offsets")
        ),
        "unknown-partition" => format!(
            "list the existing partitions: {describe}; delete the offsets of the others: {}",
            names.for_offsets("group delete", "--offsets")
        ),
        "target-due" => "wait a moment; if the problem remains, check the coordinator's log".into(),
        "waits-for-revocation" => format!(
            "check why the member does not release it, for example because a record takes long; or \
             remove the member: {}",
            remove()
        ),
        "silent" => format!(
            "check whether its process runs and can reach the cluster; if it will not return: {}",
            remove()
        ),
        "away" => format!("restart that instance, or remove it: {}", remove()),
        "fenced" => "restart that consumer, because it has to join again".into(),
        "idle" => {
            "no records are lost; stop some members, or read topics with more partitions".into()
        }
        "never-committed" => "check the member's log: does it process and commit records?".into(),
        "stalled" => {
            "check whether the member's handler hangs at the record with this offset".into()
        }
        "over-limit" => "narrow the member's subscription, or use several groups".into(),
        "below-log-start" => format!(
            "these records were deleted; members continue at the first retained one, or: {}; to \
             retain records longer: {}",
            names.for_offsets("group reset", "--to-earliest"),
            duramen("topic alter").operand(topic).flags("--config retention.ms=…")
        ),
        "past-end" => names.for_offsets("group reset", "--to-latest").to_string(),
        "at-end" => "nothing to do: the group waits for new records".into(),
        "reading" => format!(
            "nothing to do; if the lag grows, speed up processing or add members: {}",
            duramen("group describe").operand(name)
        ),
        "no-leader" => format!("find nodes that are down: {describe}; duramen cluster describe"),
        _ => "this version does not know the reason; a newer one may".into(),
    }
}
