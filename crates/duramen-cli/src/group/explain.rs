//! `duramen group explain`: explains why a group makes no progress, and suggests a remedy.

use std::collections::BTreeMap;

use duramen_client::{GroupDescription, GroupReason, NamedPartition};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::partitions::{compact, topic_text};
use duramen_report::advice::{Names, for_group};
use duramen_report::objects::PlaceJson;
use duramen_report::shell::duramen;
use serde::Serialize;

use super::{ExplainArgs, phase, place_json};

/// A reason, with the affected partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cause {
    reason: GroupReason,
    /// The affected partitions; empty if the reason concerns the whole group.
    partitions: Vec<NamedPartition>,
}

/// Runs the command.
pub(super) async fn run(args: &ExplainArgs, context: &Context) -> Result<(), CliError> {
    let client = args.client.connect(context).await?;
    let group = client.groups().describe(&args.group).await?;
    let topics: Vec<_> = group.partitions.iter().map(|it| topic_text(&it.partition)).collect();
    duramen_command::held_back::note(&client, topics).await;
    let causes = causes(&group, args.topic.as_deref(), args.partition)?;
    if context.json {
        return output::json(&ExplainJson::new(&group, &causes));
    }
    for line in lines(&group, &causes) {
        output::line(&line)?;
    }
    Ok(())
}

/// Returns the reasons for the whole group, followed by those for partitions. With a topic or
/// partition, returns only the reasons for these partitions.
fn causes(
    group: &GroupDescription,
    topic: Option<&str>,
    partition: Option<u32>,
) -> Result<Vec<Cause>, CliError> {
    let whole = group.reasons.iter().filter(|_| topic.is_none());
    let mut causes: Vec<Cause> =
        whole.map(|reason| Cause { reason: reason.clone(), partitions: Vec::new() }).collect();
    let known = group.reasons.iter().zip(0..causes.len());
    let mut places: BTreeMap<_, _> =
        known.map(|(reason, at)| ((&reason.code, &reason.text), at)).collect();
    let mut found_any = false;
    for found in &group.partitions {
        let named = &found.partition;
        let is_asked = topic.is_none_or(|topic| topic_text(named) == topic)
            && partition.is_none_or(|partition| partition == named.partition.get());
        if !is_asked {
            continue;
        }
        found_any = true;
        let Some(reason) = &found.reason else { continue };
        // For a whole group, only problems are of interest.
        if topic.is_none() && is_fine(&reason.code) {
            continue;
        }
        let place = *places.entry((&reason.code, &reason.text)).or_insert(causes.len());
        match causes.get_mut(place) {
            Some(cause) => cause.partitions.push(named.clone()),
            None => causes.push(Cause { reason: reason.clone(), partitions: vec![named.clone()] }),
        }
    }
    if topic.is_some() && !found_any {
        let name = &group.group;
        return Err(CliError::Failed(format!(
            "{name} neither reads this nor has committed offsets for it; see: {}",
            duramen("group describe").operand(name)
        )));
    }
    Ok(causes)
}

/// Whether a reason code means that there is no problem.
fn is_fine(code: &str) -> bool {
    matches!(code, "reading" | "at-end")
}

fn lines(group: &GroupDescription, causes: &[Cause]) -> Vec<String> {
    let name = &group.group;
    if causes.is_empty() {
        let what = match group.lag_records {
            0 => "all records are read".to_owned(),
            behind => format!("{} behind and reading", super::count(behind, "record")),
        };
        return vec![format!("{name} is {}: no problem; {what}", phase(group.phase))];
    }
    let mut lines = Vec::new();
    for cause in causes {
        let of = match &cause.partitions[..] {
            [] => String::new(),
            partitions => format!(" ({})", compact(partitions)),
        };
        lines.push(format!("{}: {}{of}", cause.reason.code, cause.reason.text));
        lines.push(format!("  try: {}", hint(group, cause)));
    }
    lines
}

/// Suggests a remedy for a reason.
fn hint(group: &GroupDescription, cause: &Cause) -> String {
    let name = &group.group;
    let first = cause.partitions.first().or_else(|| said_of(group, &cause.reason));
    let topic = first.map_or_else(|| subscribed(group), topic_text);
    let partition = first.map(|named| named.partition.get());
    let member = || {
        let named = group.members.iter().find(|it| cause.reason.text.contains(&it.member_id));
        named.map_or("MEMBER", |member| &member.member_id).to_owned()
    };
    for_group(&cause.reason.code, &Names { name, topic: &topic, partition, member: &member })
}

/// Returns the partition that a group's reason is about, if a partition has the same reason.
fn said_of<'a>(group: &'a GroupDescription, reason: &GroupReason) -> Option<&'a NamedPartition> {
    let same = |found: &&duramen_client::GroupPartition| found.reason.as_ref() == Some(reason);
    group.partitions.iter().find(same).map(|found| &found.partition)
}

/// Returns one of the group's topics, for use in an example.
fn subscribed(group: &GroupDescription) -> String {
    let wanted = group.members.iter().flat_map(|member| &member.subscription.topics).next();
    let known = || group.partitions.first().map(|found| topic_text(&found.partition));
    wanted.cloned().or_else(known).unwrap_or_else(|| "TOPIC".into())
}

#[derive(Debug, Serialize)]
struct ExplainJson {
    group: String,
    phase: &'static str,
    causes: Vec<CauseJson>,
}

#[derive(Debug, Serialize)]
struct CauseJson {
    code: String,
    text: String,
    hint: String,
    partitions: Vec<PlaceJson>,
}

impl ExplainJson {
    fn new(group: &GroupDescription, causes: &[Cause]) -> Self {
        let causes = causes.iter().map(|cause| CauseJson {
            code: cause.reason.code.clone(),
            text: cause.reason.text.clone(),
            hint: hint(group, cause),
            partitions: cause.partitions.iter().map(place_json).collect(),
        });
        Self { group: group.group.clone(), phase: phase(group.phase), causes: causes.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::describe::tests::{group, partition, reason};
    use super::*;

    /// The codes of `Reason` in group.proto.
    const CODES: [&str; 20] = [
        "unknown-group",
        "no-members",
        "not-resolved",
        "nothing-matches",
        "not-subscribed",
        "unknown-partition",
        "target-due",
        "waits-for-revocation",
        "silent",
        "away",
        "fenced",
        "idle",
        "never-committed",
        "below-log-start",
        "past-end",
        "at-end",
        "reading",
        "no-leader",
        "stalled",
        "over-limit",
    ];

    #[test]
    fn every_code_has_a_hint() {
        let group = group(vec![partition(0, reason("reading", ""))]);
        for code in CODES {
            let cause = Cause { reason: reason(code, "said"), partitions: vec![] };
            let hint = hint(&group, &cause);
            assert!(!hint.starts_with("this version"), "{code}");
        }
        let unknown = Cause { reason: reason("tired", "it sleeps"), partitions: vec![] };
        assert!(hint(&group, &unknown).starts_with("this version"));
    }

    #[test]
    fn reason_is_followed_by_a_suggestion() {
        let gone = reason("below-log-start", "quakes-3 is committed up to 1, but starts at 5 now");
        let mut group =
            group(vec![partition(2, reason("reading", "")), partition(3, gone.clone())]);
        group.reasons =
            vec![reason("silent", "no heartbeat from m for 6000 ms; it is removed in 4000 ms")];
        let lines = lines(&group, &causes(&group, None, None).unwrap());
        assert_eq!(lines[0], "silent: no heartbeat from m for 6000 ms; it is removed in 4000 ms");
        assert!(lines[1].starts_with("  try: "), "{lines:?}");
        assert!(lines[1].ends_with("duramen group remove billing m"), "{lines:?}");
        let text = gone.text;
        assert_eq!(lines[2], format!("below-log-start: {text} (quakes 3)"));
        assert!(lines[3].contains("--to-earliest --topic quakes --partition 3"), "{lines:?}");
        assert_eq!(lines.len(), 4);
    }

    #[test]
    fn partitions_with_the_same_reason_are_combined() {
        let none = || reason("no-members", "no member for 5 ms");
        let mut group = group(vec![partition(0, none()), partition(1, none())]);
        group.members.clear();
        group.reasons = vec![none()];
        let causes = causes(&group, None, None).unwrap();
        assert_eq!(causes.len(), 1);
        let lines = lines(&group, &causes);
        assert_eq!(lines[0], "no-members: no member for 5 ms (quakes 0-1)");
        assert_eq!(lines[1], "  try: start a consumer: duramen consume quakes --group billing");
    }

    #[test]
    fn selected_partition_is_explained_even_without_a_problem() {
        let group = group(vec![partition(0, reason("at-end", "quakes-0 is read to its end at 3"))]);
        assert!(causes(&group, None, None).unwrap().is_empty());
        let of_one = causes(&group, Some("quakes"), Some(0)).unwrap();
        assert_eq!(of_one[0].reason.code, "at-end");
        assert!(causes(&group, Some("quakes"), Some(7)).is_err());
    }

    #[test]
    fn healthy_group_is_reported_as_such() {
        let lines = lines(&group(vec![]), &[]);
        assert_eq!(lines, ["billing is stable: no problem; 7 records behind and reading"]);
    }
}
