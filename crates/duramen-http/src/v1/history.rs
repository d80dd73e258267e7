//! Combines the histories of all nodes into columns for charts.

use duramen_broker::limits::{HISTORY_STEP_MS, HISTORY_STEPS};
use duramen_broker::{Broker, Samples, Session};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Context;
use super::groups::group_name;
use super::peers::Question;
use super::route::{Nothing, Reply};

/// 360 values, oldest first. Null is a gap.
type Column = Vec<Option<f32>>;

/// Samples with their steps.
type Rows = Vec<(u64, Vec<Option<f32>>)>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum History {
    Node,
    Topic(String),
    Group(String),
    Queue(String),
}

/// The value at index `i` of a column belongs to the time `start + i * step_ms`.
#[derive(Debug, Serialize, JsonSchema)]
struct Axis {
    start: u64,
    step_ms: u32,
    /// The nodes that did not answer.
    nodes_missing: Vec<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ClusterHistory {
    #[serde(flatten)]
    axis: Axis,
    nodes: Vec<NodeHistory>,
}

/// Records count at their leader, so the sum of all nodes is the rate of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
struct NodeHistory {
    node: u64,
    records_per_second: Column,
    bytes_per_second: Column,
    read_bytes_per_second: Column,
    produce_p99_ms: Column,
    /// Of the last 1,000 syncs.
    sync_p99_ms: Column,
    disk_free_bytes: Column,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TopicHistory {
    #[serde(flatten)]
    axis: Axis,
    records_per_second: Column,
    bytes_per_second: Column,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct GroupHistory {
    #[serde(flatten)]
    axis: Axis,
    lag_records: Column,
    lag_seconds: Column,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct QueueHistory {
    #[serde(flatten)]
    axis: Axis,
    /// The backlog, and the messages that are ready, leased, waiting or parked.
    open: Column,
    dead: Column,
    new_per_second: Column,
    done_per_second: Column,
}

pub(super) async fn nodes(context: Context, _: Nothing, _: Nothing) -> Reply<ClusterHistory> {
    let (axis, mut answers) = collect(&context, &History::Node).await?;
    answers.sort_by_key(|(node, _)| *node);
    let nodes = answers.chunks(1).map(|own| {
        let column = |index| axis.column(own, index, f32::max);
        NodeHistory {
            node: own[0].0,
            records_per_second: column(0),
            bytes_per_second: column(1),
            read_bytes_per_second: column(2),
            produce_p99_ms: column(3),
            sync_p99_ms: column(4),
            disk_free_bytes: column(5),
        }
    });
    Ok(ClusterHistory { nodes: nodes.collect(), axis })
}

pub(super) async fn topic(context: Context, _: Nothing, _: Nothing) -> Reply<TopicHistory> {
    let (axis, answers) = collect(&context, &History::Topic(context.path("topic")?)).await?;
    let [records_per_second, bytes_per_second] =
        [0, 1].map(|it| axis.column(&answers, it, |a, b| a + b));
    Ok(TopicHistory { axis, records_per_second, bytes_per_second })
}

/// Earlier coordinators have the earlier parts of a group's history.
pub(super) async fn group(context: Context, _: Nothing, _: Nothing) -> Reply<GroupHistory> {
    let (axis, answers) = collect(&context, &History::Group(context.path("group")?)).await?;
    let [lag_records, lag_seconds] = [0, 1].map(|it| axis.column(&answers, it, f32::max));
    Ok(GroupHistory { axis, lag_records, lag_seconds })
}

pub(super) async fn queue(context: Context, _: Nothing, _: Nothing) -> Reply<QueueHistory> {
    let (axis, answers) = collect(&context, &History::Queue(context.path("queue")?)).await?;
    let [open, dead, new_per_second, done_per_second] =
        [0, 1, 2, 3].map(|it| axis.column(&answers, it, |a, b| a + b));
    Ok(QueueHistory { axis, open, dead, new_per_second, done_per_second })
}

async fn collect(context: &Context, question: &History) -> Reply<(Axis, Vec<(u64, Rows)>)> {
    let survey = context.ask_all(question).await?;
    let first = context.broker.admin().history_step()?.saturating_sub(HISTORY_STEPS as u64 - 1);
    let (start, nodes_missing) = (first * u64::from(HISTORY_STEP_MS), survey.nodes_missing());
    Ok((Axis { start, step_ms: HISTORY_STEP_MS, nodes_missing }, survey.answers))
}

impl Axis {
    /// Returns one value of all samples. `merge` combines those of several nodes for the same step.
    fn column(&self, answers: &[(u64, Rows)], index: usize, merge: fn(f32, f32) -> f32) -> Column {
        let (mut column, first) = (vec![None; HISTORY_STEPS], self.start / u64::from(self.step_ms));
        for (step, sample) in answers.iter().flat_map(|(_, rows)| rows) {
            let at = step.checked_sub(first).and_then(|at| usize::try_from(at).ok());
            if let Some(cell) = at.and_then(|at| column.get_mut(at)) {
                *cell = cell
                    .iter()
                    .chain(sample.get(index).into_iter().flatten())
                    .copied()
                    .reduce(merge);
            }
        }
        column
    }
}

impl Question for History {
    const NAME: &str = "history";
    type Answer = Rows;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Rows> {
        Ok(match self {
            Self::Queue(name) => rows(broker.queues().queue_history(session, name)?),
            Self::Node => rows(broker.admin().node_history(session)?),
            Self::Topic(name) => rows(broker.admin().topic_history(session, name)?),
            Self::Group(name) => rows(broker.admin().group_history(session, &group_name(name)?)?),
        })
    }
}

fn rows<const N: usize>(samples: Samples<N>) -> Rows {
    let known = |value: f32| value.is_finite().then_some(value);
    samples.into_iter().map(|(step, sample)| (step, sample.map(known).to_vec())).collect()
}
