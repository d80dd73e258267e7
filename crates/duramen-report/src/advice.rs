//! Suggests what to do about a consumer group that makes no progress.

/// Names for use in suggestions.
pub struct Names<'a> {
    /// The group.
    pub name: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// The options that select the partition.
    pub place: &'a str,
    /// Finds the member in the reason. This is slow in a large group.
    pub member: &'a dyn Fn() -> String,
}

/// Suggests a remedy for the code of a reason.
pub fn for_group(code: &str, Names { name, topic, place, member }: &Names<'_>) -> String {
    match code {
        "unknown-group" => {
            format!(
                "check the name: duramen group list; start a first member: duramen consume TOPIC \
                 --group {name}"
            )
        }
        "no-members" => format!("start a consumer: duramen consume {topic} --group {name}"),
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
            "start a member that reads it, or delete its offsets: duramen group delete {name} \
             --offsets --topic {topic}"
        ),
        "unknown-partition" => format!(
            "list the existing partitions: duramen topic describe {topic}; delete the offsets of \
             the others: duramen group delete {name} --offsets {place}"
        ),
        "target-due" => "wait a moment; if the problem remains, check the coordinator's log".into(),
        "waits-for-revocation" => format!(
            "check why the member does not release it, for example because a record takes long; or \
             remove the member: duramen group remove {name} {}",
            member()
        ),
        "silent" => format!(
            "check whether its process runs and can reach the cluster; if it will not return: \
             duramen group remove {name} {}",
            member()
        ),
        "away" => {
            format!("restart that instance, or remove it: duramen group remove {name} {}", member())
        }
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
            "these records were deleted; members continue at the first retained one, or: duramen \
             group reset {name} --to-earliest {place}; to retain records longer: duramen topic \
             alter {topic} --config retention.ms=…"
        ),
        "past-end" => format!("duramen group reset {name} --to-latest {place}"),
        "at-end" => "nothing to do: the group waits for new records".into(),
        "reading" => format!(
            "nothing to do; if the lag grows, speed up processing or add members: duramen group \
             describe {name}"
        ),
        "no-leader" => {
            format!(
                "find nodes that are down: duramen topic describe {topic}; duramen cluster describe"
            )
        }
        _ => "this version does not know the reason; a newer one may".into(),
    }
}
