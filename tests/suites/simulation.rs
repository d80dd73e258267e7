//! Tests that simulated clusters honour all guarantees under faults, and that a seed reproduces the
//! same run.

use std::process::Command;

use duramen_env::rare::Rare;

/// Runs a seed in a separate process and returns its output.
fn simulate(seed: u64, arguments: &[&str]) -> String {
    let seed = seed.to_string();
    let output = Command::new(env!("CARGO_BIN_EXE_duramen-sim"))
        .args(["run", &seed])
        .args(arguments)
        .output();
    let output = output.expect("the simulator can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a trace is text")
}

/// Runs a seed, and checks that it reaches some rare branches. Returns its events.
fn reach(seed: u64, arguments: &[&str], branches: &[Rare]) -> serde_json::Value {
    let outcome: serde_json::Value =
        simulate(seed, &[arguments, &["--json"]].concat()).parse().expect("the outcome is JSON");
    for branch in branches {
        assert!(
            outcome["figures"]["branches"][format!("{branch:?}")].as_u64() > Some(0),
            "{branch:?}: {outcome}"
        );
    }
    outcome["figures"]["group"].clone()
}

#[test]
#[ignore = "long"]
fn same_seed_gives_same_trace_in_two_processes() {
    let first = simulate(5, &["--records", "--rights", "--trace"]);
    assert!(first.lines().count() > 2_000, "the trace contains the events");
    assert_eq!(first, simulate(5, &["--records", "--rights", "--trace"]));
}

/// This is long, but it tests our first promise, so `cargo test` runs it.
#[test]
fn acknowledged_records_survive_power_failures_of_leaders() {
    let trace = simulate(5, &["--records", "--trace", "--faults", "power-leader,power-all"]);
    assert!(trace.lines().any(|line| line.contains("power-leader of")));
    assert!(trace.lines().any(|line| line.contains("power-all of")));
}

#[test]
#[ignore = "long"]
fn kafka_consumers_read_and_commit_during_power_failures_of_leaders() {
    let trace = simulate(5, &["--kafka", "--trace", "--faults", "power-leader"]);
    let mut later = trace.lines().skip_while(|line| !line.contains("power-leader of"));
    assert!(later.any(|line| line.contains("Kafka member") && line.ends_with("Accepted")));
}

/// Runs a queue, and checks that messages were carried forward and that outputs were sent.
fn simulate_queue(seed: u64) {
    let trace = simulate(seed, &["--queue", "--trace"]);
    let summary =
        trace.lines().find(|line| line.contains("queue: Summary")).expect("a run has a summary");
    assert!(!summary.contains("carried: 0") && !summary.contains("outputs: 0"), "{summary}");
}

#[test]
#[ignore = "long"]
fn queue_keeps_its_rules_under_faults() {
    simulate_queue(1);
}

#[test]
#[ignore = "long"]
fn queue_keeps_its_rules_under_faults_and_wrong_clocks() {
    simulate_queue(3);
}

#[test]
fn group_keeps_its_rules_while_members_topics_and_offsets_change() {
    let mut missing = vec![
        "pattern_joins",
        "records_of_later_topics_by_pattern",
        "static_restarts",
        "static_joins_with_partitions",
        "resets_back",
        "resets_forward",
        "resets_while_reading",
        "topics_deleted",
        "topics_recreated",
        "records_of_recreated_topics",
        "commits",
        "grants_lost",
    ];
    // The faults of a seed may leave no time for some of the events.
    let is_complete = (1..=6).any(|seed| {
        let outcome: serde_json::Value = simulate(seed, &["--group", "--json"]).parse().unwrap();
        missing.retain(|event| outcome["figures"]["group"][event].as_u64().unwrap_or(0) == 0);
        missing.is_empty()
    });
    assert!(is_complete, "never happened: {missing:?}");
}

#[test]
#[ignore = "long"]
fn transactions_are_atomic_and_compaction_keeps_the_last_values() {
    for seed in [4, 6] {
        let outcome: serde_json::Value =
            simulate(seed, &["--transactions", "--json"]).parse().unwrap();
        for event in ["committed", "aborted", "reads_during_compaction"] {
            assert!(outcome["figures"]["group"][event].as_u64() > Some(0), "{outcome}");
        }
    }
}

#[test]
#[ignore = "long"]
fn answers_to_conditional_appends_match_the_log_under_faults() {
    let events = reach(1, &["--appends"], &[]);
    for answer in ["stored", "in_conflict", "beyond_the_end", "unknown"] {
        assert!(events[format!("appends_{answer}")].as_u64() > Some(0), "{answer}: {events}");
    }
}

#[test]
#[ignore = "long"]
fn native_transactions_are_atomic_and_copy_exactly_once_under_faults() {
    let events = reach(1, &["--native-transactions"], &[]);
    for event in ["committed", "aborted", "unknown", "zombies", "batches", "crashes"] {
        assert!(events[format!("native_{event}")].as_u64() > Some(0), "{event}: {events}");
    }
}

#[test]
#[ignore = "long"]
fn each_step_of_a_session_takes_effect_once_under_faults() {
    let events = reach(1, &["--steps"], &[]);
    for event in ["with_leases", "with_locks", "refused"] {
        assert!(events[format!("steps_{event}")].as_u64() > Some(0), "{event}: {events}");
    }
}

#[test]
#[ignore = "long"]
fn features_meet_without_a_loss_while_settings_change() {
    for seed in [2, 3] {
        let outcome: serde_json::Value = simulate(seed, &["--mixed", "--json"]).parse().unwrap();
        assert_eq!(outcome["figures"]["group"]["cold_replays"].is_u64(), seed == 2, "{outcome}");
        for event in ["backups", "restores", "deletions", "transactions_aborted"] {
            assert!(outcome["figures"]["group"][event].as_u64() > Some(0), "{event}: {outcome}");
        }
    }
}

#[test]
#[ignore = "long"]
fn amqp_clients_lose_nothing_under_faults() {
    let trace = simulate(1, &["--amqp", "--trace"]);
    assert!(trace.contains("ended: Lost"), "no fault has reached a client");
}

#[test]
#[ignore = "long"]
fn node_stops_after_a_failed_sync_without_waiting_for_its_disk() {
    let trace = simulate(2, &["--group", "--trace", "--faults", "sync-error"]);
    assert!(trace.contains("hangs after its failure"));
}

#[test]
#[ignore = "long"]
fn servicebus_sessions_have_one_owner_and_lose_nothing_under_faults() {
    let traces = [1, 2].map(|seed| simulate(seed, &["--servicebus", "--trace"]));
    assert!(traces.concat().contains("ended: Lost"), "no fault has reached a client");
}

#[test]
#[ignore = "long"]
fn servicebus_message_is_due_in_time_although_its_node_has_a_wrong_clock() {
    let trace = simulate(1, &["--servicebus", "--faults", "clock", "--trace"]);
    assert!(trace.contains("clock of {") && trace.contains("commit schedule"));
}

#[test]
#[ignore = "long"]
fn cluster_works_beside_a_hung_disk_and_after_its_restore() {
    let branches =
        [Rare::NodeStepsAside, Rare::NodeIsCrowded, Rare::PoolClosesFile, Rare::WindowIsFull];
    let events = reach(1, &["--bulk", "--faults", "hung-disk"], &branches);
    assert_eq!([&events["diagnoses"], &events["second_lives"]], [1, 1]);
}

#[test]
#[ignore = "long"]
fn exclusive_queue_beside_a_hung_disk_blocks_no_publisher_and_is_deleted() {
    let output = Command::new(env!("CARGO_BIN_EXE_duramen-sim"))
        .args(["run", "39321", "--trace"])
        .env("RUST_LOG", "duramen_broker::queues::reaper=info")
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("deleting an exclusive queue"), "{log}");
    let trace = String::from_utf8_lossy(&output.stdout);
    let (sickness, _) = trace.split_once("hung-disk has ended").unwrap();
    assert!(!sickness.contains("ended: Silent"), "a client has timed out");
}

#[test]
#[ignore = "long"]
fn doctor_tells_a_distant_node_from_slow_links_between_all() {
    for (seed, check) in [(8, "node-sick"), (16, "links-slow")] {
        let trace = simulate(seed, &["--group", "--faults", "latency", "--trace"]);
        let findings = trace.lines().find(|line| line.contains("doctor finds")).unwrap();
        assert!(findings.contains(check), "{findings}");
    }
}

#[test]
#[ignore = "long"]
fn earlier_release_is_upgraded_under_load_and_faults() {
    reach(4, &["--bulk"], &[Rare::LevelIsRaised]);
}

#[test]
#[ignore = "long"]
fn queues_of_the_clouds_and_drawn_settings_keep_their_rules() {
    let trace = simulate(2, &["--clouds", "--settings", "--trace"]);
    for queue in ["sqs.fifo", "pubsub", "azure"] {
        assert!(trace.contains(&format!(" {queue} has hidden")), "{queue}");
    }
    assert!(trace.contains("starts a move: Ok"));
}

#[test]
#[ignore = "long"]
fn records_of_every_origin_need_their_authors_permission() {
    let events = reach(2, &["--rights"], &[Rare::ElectionWaits]);
    for origin in ["writes", "outputs", "forwards", "copies", "dead_letters"] {
        assert!(events[format!("guarded_{origin}")].as_u64() > Some(0), "{origin}: {events}");
    }
}

#[test]
#[ignore = "long"]
fn policies_are_set_while_permissions_are_enforced() {
    let trace = simulate(2, &["--amqp", "--rights", "--faults", "none", "--trace"]);
    assert!(trace.contains("answers Ok(201) to PUT policies"));
}

#[test]
#[ignore = "long"]
fn sweep_fails_without_the_fault_that_it_was_asked_for() {
    let arguments = "sweep --seeds 1 --group --faults store-down".split(' ');
    let output = Command::new(env!("CARGO_BIN_EXE_duramen-sim")).args(arguments).output().unwrap();
    assert!(!output.status.success());
    assert!(format!("{output:?}").contains("store-down had no effect"), "{output:?}");
}
