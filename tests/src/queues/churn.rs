//! Twenty unreliable workers share one partition while its leaders are killed. The checker then
//! verifies the history of every message.

use std::path::Path;
use std::time::Duration;

use duramen_checker::queue::Settings;
use duramen_client::{NewTopic, PartitionId};
use duramen_env::{Clock as _, RealClock};

use super::Report;
use crate::processes::{Cluster, DEADLINE, Outcome, eventually};
use crate::workload::now;
use crate::workload::queue::{JOBS, Mishaps, QueueLoad, QueuePlan, RESULTS, SECOND};

/// Sends this many messages and kills this many leaders.
///
/// # Errors
/// The queue violates a rule, or the cluster does not recover.
pub async fn churn(program: &Path, messages: u64, kills: u64) -> Outcome<Report> {
    let mut cluster = Cluster::start(program, 3).await?;
    let client = cluster.client().await?;
    for topic in [JOBS, RESULTS] {
        client
            .admin()
            .create_topic(NewTopic::new(topic).partitions(1).replication_factor(3))
            .await?;
    }
    let load = QueueLoad::create(&client, plan(messages), &|_| {}).await?;
    let share = messages / kills.max(1);
    // The producer waits for the cluster's recovery, so that each kill meets busy workers.
    load.allowed.set(0);
    let faults = async {
        for kill in 0..kills {
            cluster.wait_in_sync(JOBS, 3).await?;
            let (leader, _) = cluster.leader(JOBS, PartitionId::ZERO).await?;
            load.allowed.set((kill + 1) * share);
            wait_for_deliveries(&load, kill * share + share / 2).await?;
            cluster.node(leader).kill().await?;
            cluster.leader(JOBS, PartitionId::ZERO).await?;
            cluster.node(leader).start()?;
            cluster.wait_ready().await?;
        }
        load.allowed.set(messages);
        Ok(())
    };
    let began = now();
    let summary = Box::pin(load.run(Box::pin(faults))).await?;
    let seconds = (now() - began) / SECOND;
    cluster.passed();
    Ok(Report::default()
        .with("checked", serde_json::to_value(summary)?)
        .with("leaders_killed", kills)
        .with("took_s", seconds))
}

/// Waits for a total number of deliveries. Fails if they stop before.
async fn wait_for_deliveries(load: &QueueLoad<'_>, total: u64) -> Outcome {
    while load.deliveries() < total {
        let before = load.deliveries();
        eventually("workers receive messages", async || {
            if load.deliveries() > before {
                Ok(())
            } else {
                Err(format!("{before} of {total}").into())
            }
        })
        .await?;
    }
    Ok(())
}

fn plan(messages: u64) -> QueuePlan {
    let time = RealClock::new().now();
    QueuePlan {
        seed: time.as_millis().unsigned_abs(),
        settings: Settings {
            lease: 3 * SECOND,
            retry_delays: vec![SECOND / 10, SECOND],
            retention: None,
            // The nodes share a clock, but each estimates the others' through calls that may be slow.
            clock_error: SECOND / 2,
        },
        partitions: 1,
        messages,
        burst: (messages.div_ceil(100).min(1_000), Duration::from_millis(20)),
        value_bytes: 16,
        delay: 2 * SECOND,
        epoch: time.saturating_add_millis(-(now() / 1_000).cast_signed()),
        has_wrong_clocks: false,
        workers: 20,
        batch: 50,
        mishaps: Mishaps { fail: 50, crash: 1, reject: 1, release: 1, late: 1, repeat: 5 },
        drain_within: DEADLINE + Duration::from_millis(messages),
    }
}
