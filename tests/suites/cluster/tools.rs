//! Profiles, short options, confirmations, `doctor` and `top`.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;

use duramen_client::NewTopic;
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, Tool, eventually};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use super::dev::Dev;
use super::{cluster_with, program};

const PATIENCE: Duration = Duration::from_secs(60);

fn command(tool: &Tool, line: &str) -> Command {
    tool.command(&line.split(' ').collect::<Vec<_>>())
}

/// Sends `input` once stdout contains `prompt`. Checks the exit code and returns all output.
async fn converse(mut command: Command, prompt: &str, input: &str, code: i32) -> Outcome<String> {
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains(prompt) {
        let read = child.stdout.as_mut().ok_or("no stdout")?.read_buf(&mut text);
        let count = tokio::time::timeout(PATIENCE, read).await??;
        assert!(count > 0, "no {prompt:?} in {}", String::from_utf8_lossy(&text));
    }
    child.stdin.take().ok_or("no stdin")?.write_all(input.as_bytes()).await?;
    let output = tokio::time::timeout(PATIENCE, child.wait_with_output()).await??;
    let text = String::from_utf8([text, output.stdout, output.stderr].concat())?;
    assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
    Ok(text)
}

async fn succeed(tool: &Tool, line: &str, input: &str) -> Outcome<String> {
    converse(command(tool, line), "", input, 0).await
}

/// Returns a command that runs on a pseudo-terminal of util-linux's `script`.
fn on_terminal(cluster: &Cluster, line: &str) -> Command {
    let tool = Tool::new("script".as_ref(), &cluster.addresses(), cluster.dir());
    let mut command = tool.command(&["-qec", &format!("exec \"$PROGRAM\" {line}"), "/dev/null"]);
    command.env("PROGRAM", program()).env("SHELL", "/bin/sh");
    command
}

#[tokio::test]
async fn profile_connects_to_a_secured_cluster_and_hides_its_secret() -> Outcome {
    let home = tempfile::tempdir()?;
    let mut dev = Dev::start(home.path(), &["--secure", "--nodes", "1"])?;
    let (node, ready) = (dev.event("node").await?, dev.event("ready").await?);
    let [server, ca, key] =
        [&node["grpc"], &ready["ca"], &ready["token_file"]].map(|it| it.as_str().unwrap());
    let token = std::fs::read_to_string(key)?;
    let tool = Tool::new(&program(), &[server.to_owned()], home.path());
    let run = async |line: &str, code| {
        let mut command = command(&tool, line);
        command.env_remove("DURAMEN_SERVERS");
        let text = converse(command, "", "", code).await.unwrap();
        assert!(!text.contains(token.trim()), "{line} shows the key");
        text
    };
    let create = format!("profile create p -b {server} --tls-ca {ca} --token-file -");
    succeed(&tool, &create, &token).await?;
    let file = home.path().join(".config/duramen/profiles.toml");
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
    assert!(run(&create, 1).await.contains("--replace"));
    assert!(run("user whoami --profile p", 0).await.starts_with("admin"));
    run("profile use p", 0).await;
    assert!(run("top --once --interval 100ms", 0).await.contains(" up "));
    for line in ["profile list", "profile list --json", "profile show", "profile show p --json"] {
        assert!(run(line, 0).await.contains(server));
    }
    // Explicit servers receive the credentials only on request.
    run(&format!("user whoami -b {server} --timeout 1s"), 1).await;
    run(&format!("user whoami -b {server} --profile p"), 0).await;
    converse(command(&tool, "user whoami --profile p"), "", "", 2).await?;
    run("profile delete p", 0).await;
    assert!(run("profile show", 1).await.contains("no profile is selected"));

    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644))?;
    assert!(run("topic list", 1).await.contains("chmod 600"));
    Dev::start(home.path(), &["--nodes", "1"])?.event("ready").await?;
    Ok(())
}

#[tokio::test]
async fn short_options_write_and_read_null_values() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let tool = cluster.tool();
    succeed(&tool, "topic create t -p 2", "").await?;
    succeed(&tool, "produce t -p 1 -K :", "a:1\nb:\n").await?;
    succeed(&tool, "produce t -p 1 -k c -H h=x -Z", "\n2\n3\n").await?;
    let read = ["consume", "t", "-p1", "-o", "-4", "-n3", "-f", r"%o %k=%v %h\n"];
    assert_eq!(tool.succeed(&read).await?.stdout, "1 b= \n2 c=null h=x\n3 c=2 h=x\n");
    cluster.passed();
    Ok(())
}

#[tokio::test]
#[ignore = "needs script"]
async fn deletions_ask_only_on_a_terminal() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let tool = cluster.tool();
    for line in ["topic create a", "topic create b", "topic create c", "queue create q --topic a"] {
        succeed(&tool, line, "").await?;
    }
    for line in [
        "topic delete a",
        "topic delete-records a -p 0 --before 0",
        "group delete g",
        "queue delete q",
        "queue purge q",
        "queue reset q --to latest",
        "queue cancel q a/0/0",
        "queue alter q --remove-topic a",
        "dlq drop q",
        "user delete u",
        "user key delete k",
        "acl remove --for u --allow read --cluster",
        "quota remove --for u",
        "node remove 1",
    ] {
        let text = converse(on_terminal(&cluster, line), "[y/N]", "\n", 1).await?;
        assert!(text.contains("not confirmed"), "{line}: {text}");
        assert!(text.contains(&cluster.addresses()[0]), "{line} names no cluster: {text}");
    }
    let text = converse(on_terminal(&cluster, "topic delete a"), "[y/N]", "y\n", 0).await?;
    assert!(text.contains("queues lose their messages in a: q"), "{text}");
    converse(on_terminal(&cluster, "topic delete b --yes"), "deleted b", "", 0).await?;
    succeed(&tool, "topic delete c", "").await?;
    assert_eq!(tool.succeed(&["topic", "list", "--json"]).await?.stdout, "[]\n");
    cluster.passed();
    Ok(())
}

/// Waits for exactly these findings, apart from those that depend on the machine or on timing.
async fn wait_findings(tool: &Tool, expected: &[&str]) -> Outcome {
    eventually("doctor reports the state", async || {
        let output = tool.run(&["doctor", "--json", "--timeout", "2s"]).await?;
        let report: Value = serde_json::from_str(&output.stdout)?;
        let findings = report["findings"].as_array().ok_or("no findings")?;
        assert_eq!(output.code, Some(findings.iter().any(|it| it["severity"] != "note").into()));
        let ignored = ["file-system", "disk-low", "disk-slow", "not-checked"];
        let found = findings.iter().filter_map(|finding| finding["check"].as_str());
        let found: Vec<_> = found.filter(|name| !ignored.contains(name)).collect();
        if found == expected { Ok(()) } else { Err(output.stdout.into()) }
    })
    .await
}

#[tokio::test]
async fn doctor_reports_the_loss_of_one_node_and_of_the_majority() -> Outcome {
    let (mut cluster, _client) = cluster_with(NewTopic::new("t")).await?;
    let tool = cluster.tool();
    wait_findings(&tool, &[]).await?;
    cluster.node(1).kill().await?;
    wait_findings(&tool, &["node-down", "at-risk"]).await?;
    cluster.node(2).kill().await?;
    wait_findings(&tool, &["metadata-stopped", "partition-stopped", "node-down"]).await?;
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn first_run_of_doctor_reports_frozen_nodes_as_down() -> Outcome {
    let (mut cluster, _client) = cluster_with(NewTopic::new("t")).await?;
    let tool = cluster.tool();
    wait_findings(&tool, &[]).await?;
    cluster.node(2).freeze()?;
    cluster.node(3).freeze()?;
    let report = tool.run(&["doctor", "--json"]).await?.stdout;
    for check in ["metadata-stopped", "partition-stopped", "node-down"] {
        assert!(report.contains(check), "{check}: {report}");
    }
    cluster.node(2).thaw()?;
    cluster.node(3).thaw()?;
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn metric_counts_leaders_and_followers_without_a_majority() -> Outcome {
    let (mut cluster, _client) = cluster_with(NewTopic::new("t").partitions(3)).await?;
    cluster.wait_in_sync("t", 3).await?;
    for (killed, expected) in [(3, 0.0), (2, 3.0)] {
        cluster.node(killed).kill().await?;
        let node = cluster.node(1);
        eventually("the metric has the value", async || {
            let found = node.metric("duramen_replicas_without_leader").await?;
            if found == Some(expected) { Ok(()) } else { Err(format!("{found:?}").into()) }
        })
        .await?;
    }
    cluster.passed();
    Ok(())
}

#[tokio::test]
#[ignore = "needs script"]
async fn top_shows_rates_and_lag_and_restores_the_terminal() -> Outcome {
    let cluster = Cluster::start(&program(), 1).await?;
    let (tool, client) = (cluster.tool(), cluster.client().await?);
    let options = LoadOptions { pause: Duration::from_millis(5), ..LoadOptions::default() };
    client.admin().create_topic(NewTopic::new("t").partitions(options.partitions)).await?;
    let load = Load::start(&client, "t", options);
    tool.succeed(&["consume", "t", "-g", "g", "-n1", "--follow", "-f%o"]).await?;
    let _reader = command(&tool, "consume t --follow").stdout(Stdio::null()).spawn()?;
    eventually("top shows the load", async || {
        let output = tool.succeed(&["top", "--once", "--json", "--interval", "300ms"]).await?;
        let frame: Value = serde_json::from_str(&output.stdout)?;
        let (node, topic) = (&frame["nodes"][0], &frame["topics"][0]);
        let fields = ["leaders", "bytes", "records_in_per_s", "bytes_in_per_s", "bytes_out_per_s"];
        let others = [&node["disk_free_bytes"], &frame["groups"][0]["lag_records"]];
        let mut all = fields.iter().map(|field| &topic[field]).chain(others);
        if all.all(|it| it.as_f64() > Some(0.0)) { Ok(()) } else { Err(output.stdout.into()) }
    })
    .await?;
    load.finish().await?;
    let screen = converse(on_terminal(&cluster, "top"), "RECORDS/S", "\x03", 0).await?;
    let (_, after) = screen.rsplit_once("RECORDS/S").unwrap();
    assert!(screen.contains("\x1b[?1049h") && after.contains("\x1b[?1049l"), "{screen:?}");
    cluster.passed();
    Ok(())
}
