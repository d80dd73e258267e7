//! Tests `duramen bench`: its measurements, its output and its cleanup.

use std::process::ExitStatus;
use std::time::Duration;

use duramen_tests::processes::{Cluster, Outcome};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::dev::kill;
use crate::program;

/// The fields that the output must have.
const FIELDS: [&str; 18] = [
    "bench",
    "size",
    "partitions",
    "replicas",
    "seconds",
    "records",
    "mb_per_s",
    "records_per_s",
    "server_cpu_s_per_gb",
    "client_cpu_s_per_gb",
    "server_cpu_s_per_million",
    "client_cpu_s_per_million",
    "p50_us",
    "p99_us",
    "p999_us",
    "max_us",
    "errors",
    "server_rss_mb",
];

fn value(report: &Value, field: &str) -> f64 {
    report[field].as_f64().expect("the field is a number")
}

/// Returns whether two numbers are equal, except for rounding to hundredths and this relative
/// difference.
fn near(a: f64, b: f64, part: f64) -> bool {
    (a - b).abs() <= part * a.abs().max(b.abs()) + 0.02
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_prints_plausible_results() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let (servers, tool) = (cluster.addresses().join(","), cluster.tool());
    let pid = cluster.node(1).pid().unwrap().to_string();
    let common = ["--replicas", "1", "--seconds", "0.5", "--warmup", "0.1", "--size", "2000"];
    let cases: [(&str, &str, &[&str]); 4] = [
        ("produce", "produce", &["--producers", "3", "--batch-records", "1", "--partitions", "2"]),
        ("consume", "consume", &["--preload-mb", "1", "--consumers", "2"]),
        ("consume-cold", "consume", &["--preload-mb", "1", "--cold", "--partitions", "2"]),
        ("e2e", "e2e", &["--rate", "200"]),
    ];
    for (name, command, more) in cases {
        // Files of another cluster cannot be removed from the page cache.
        let own: &[&str] = &["--nodes", "1"];
        let on =
            if name == "consume-cold" { own } else { &["--servers", &servers, "--pids", &pid] };
        let arguments = [&["bench", command, "--json"], on, &common, more].concat();
        let output = tool.succeed(&arguments).await.unwrap();
        let report: Value = serde_json::from_str(&output.stdout).unwrap();
        for field in FIELDS {
            assert!(!report[field].is_null(), "{name} has no {field}: {report}");
        }
        assert_eq!(report["bench"], name);
        if std::env::var_os("DURAMEN_PROGRAM").is_none() {
            assert_eq!(output.stderr.contains("hardly optimized"), cfg!(debug_assertions));
        }
        assert_eq!((value(&report, "size"), value(&report, "errors")), (2000.0, 0.0));
        let (records, seconds) = (value(&report, "records"), value(&report, "seconds"));
        let part = 0.01 / seconds;
        assert!(near(value(&report, "records_per_s"), records / seconds, part), "{report}");
        assert!(near(value(&report, "mb_per_s"), records * 0.002 / seconds, part), "{report}");
        // A million of these records are two gigabytes.
        let per_million = value(&report, "server_cpu_s_per_million");
        assert!(near(per_million, 2.0 * value(&report, "server_cpu_s_per_gb"), 0.0), "{report}");
        let in_order = ["p50_us", "p99_us", "p999_us", "max_us"].map(|field| value(&report, field));
        assert!(in_order[0] > 0.0 && in_order.is_sorted(), "{report}");
        assert_eq!(report["ack_max_us"].as_u64().is_some_and(|it| it > 0), name == "e2e");
        match name {
            "e2e" => assert_eq!(records, 100.0),
            "consume-cold" => assert_eq!(records, 500.0),
            _ => assert!(records > 0.0),
        }
    }
    let topics = tool.succeed(&["topic", "list", "--json"]).await.unwrap();
    assert!(!topics.stdout.contains("bench-"), "{}", topics.stdout);
    cluster.passed();
}

/// Waits until the measurement runs, then interrupts it.
async fn interrupt(mut child: Child) -> Outcome<ExitStatus> {
    let stderr = child.stderr.take().ok_or("no stderr")?;
    let mut lines = BufReader::new(stderr).lines();
    let ended = async {
        while let Some(line) = lines.next_line().await? {
            if line.starts_with("produce:") {
                kill(child.id().ok_or("the process has ended")?.into(), Signal::TERM)?;
            } else if line.contains("interrupted") {
                return Ok(child.wait().await?);
            }
        }
        Err("the output does not mention the interruption".into())
    };
    tokio::time::timeout(Duration::from_secs(60), ended).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_measurement_cleans_up() {
    let cluster = Cluster::start(&program(), 1).await.unwrap();
    let (servers, tool) = (cluster.addresses().join(","), cluster.tool());
    let long = ["bench", "produce", "--replicas", "1", "--seconds", "600"];
    let child = tool.spawn(&[&long[..], &["--servers", &servers]].concat()).unwrap();
    assert_eq!(interrupt(child).await.unwrap().code(), Some(1));
    let topics = tool.succeed(&["topic", "list", "--json"]).await.unwrap();
    assert!(!topics.stdout.contains("bench-"), "{}", topics.stdout);

    // A cluster that the measurement started is removed.
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().to_str().unwrap();
    let child = tool.spawn(&[&long[..], &["--nodes", "1", "--dir", dir]].concat()).unwrap();
    assert_eq!(interrupt(child).await.unwrap().code(), Some(1));
    assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
    cluster.passed();
}
