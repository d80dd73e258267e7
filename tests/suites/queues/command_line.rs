//! Tests queues and dead letters through the command line.

use duramen_tests::processes::{Cluster, Outcome, Tool, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::Child;

use crate::program;

/// A script that runs the value of its message.
const EVAL: &str = "eval \"$(cat)\"";

/// Runs command lines against a cluster. Spaces separate the arguments.
struct Shell {
    cluster: Cluster,
    tool: Tool,
}

impl Shell {
    async fn start() -> Outcome<Self> {
        let cluster = Cluster::start(&program(), 3).await?;
        Ok(Self { tool: cluster.tool(), cluster })
    }

    async fn run(&self, line: &str) -> Outcome<String> {
        Ok(self.tool.succeed(&words(line, &[])).await?.stdout)
    }

    async fn fails(&self, line: &str, expected: &str) -> Outcome {
        let output = self.tool.run(&words(line, &[])).await?;
        assert!(output.code == Some(1) && output.stderr.contains(expected), "{line}: {output:?}");
        Ok(())
    }

    async fn json(&self, line: &str) -> Outcome<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{line} --json")).await?)?)
    }

    /// Returns one field of each printed object, as an array.
    async fn column(&self, line: &str, field: &str) -> Outcome<Value> {
        let lines = self.tool.succeed(&words(line, &["--json"])).await?.json_lines()?;
        Ok(lines.iter().map(|object| object[field].clone()).collect())
    }

    /// Produces records of the form `key:value`.
    async fn produce(&self, arguments: &str, records: &[&str]) -> Outcome {
        let file = self.cluster.dir().join("records").display().to_string();
        std::fs::write(&file, records.join("\n") + "\n")?;
        let line = format!("produce {arguments} --key-separator : --file");
        self.tool.succeed(&words(&line, &[&file])).await.map(drop)
    }

    /// Runs a worker. Returns how many messages were done, retried and rejected.
    async fn work(&self, arguments: &str, script: &str) -> Outcome<Value> {
        let line = format!("queue work {arguments} --json -- sh -c");
        let output = self.tool.succeed(&words(&line, &[script])).await?;
        let counts: Value = serde_json::from_str(&output.stdout)?;
        Ok(json!([counts["done"], counts["retried"], counts["rejected"]]))
    }

    /// Starts a worker whose command runs until the file `finish` exists or the test ends.
    async fn start_blocked_worker(&self, queue: &str) -> Outcome<Child> {
        let line = format!("queue work {queue} -- sh -c");
        let script = "echo started; while [ ! -e ~/finish ] && kill -0 $PPID; do sleep 0.1; done";
        let mut command = self.tool.command(&words(&line, &[script]));
        let mut worker = command.env("HOME", self.cluster.dir()).spawn()?;
        await_line(worker.stdout.as_mut(), "started").await?;
        Ok(worker)
    }

    async fn await_column(&self, line: &str, field: &str, expected: Value) -> Outcome {
        eventually(&format!("`{line}` prints {expected}"), async || {
            let found = self.column(line, field).await?;
            if found == expected { Ok(()) } else { Err(format!("found {found}").into()) }
        })
        .await
    }

    /// Checks the reasons for consecutive messages of the queue `q`.
    async fn explains(&self, first: u64, reasons: &[&str]) -> Outcome {
        for (offset, reason) in (first..).zip(reasons) {
            let found = self.json(&format!("queue explain q q/0/{offset}")).await?;
            assert_eq!(found["reason"], *reason, "{found}");
        }
        Ok(())
    }
}

fn words<'a>(line: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    line.split(' ').chain(more.iter().copied()).collect()
}

async fn await_line(pipe: Option<impl AsyncRead + Unpin>, start: &str) -> Outcome {
    let mut lines = BufReader::new(pipe.ok_or("no pipe")?).lines();
    let patience = std::time::Duration::from_secs(60);
    while let Some(line) = tokio::time::timeout(patience, lines.next_line()).await?? {
        if line.starts_with(start) {
            return Ok(());
        }
    }
    Err(format!("the process did not print {start:?}").into())
}

fn interrupt(running: &Child) -> Outcome {
    let id = running.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    Ok(kill_process(id.ok_or("the process has ended")?, Signal::INT)?)
}

#[tokio::test]
async fn commands_change_a_queue_except_in_a_dry_run() -> Outcome {
    let shell = Shell::start().await?;
    shell.run("queue create q --dry-run").await?;
    shell.fails("queue create q --set color=red", "unknown queue setting").await?;
    assert_eq!(shell.json("topic list").await?, json!([]));
    shell.fails("queue describe q", "duramen queue list").await?;
    assert_eq!(shell.run("queue create q").await?, "created queue q on q\n");
    shell.fails("queue create q", "duramen queue alter").await?;
    shell.produce("q", &["a:1", "b:2", "c:3"]).await?;

    for line in
        ["alter q --topic q=7", "delete q", "purge q", "cancel q q/0/1", "reset q --to last"]
    {
        let said = shell.run(&format!("queue {line} --dry-run")).await?;
        assert!(said.starts_with("would "), "{said}");
    }
    let described = shell.json("queue describe q").await?;
    assert_eq!(described["topics"], json!([{ "topic": "q", "weight": 1 }]));
    assert_eq!(described["partitions"][0]["backlog"], 3);
    assert_eq!(shell.run("queue alter q --topic q=7").await?, "altered queue q on q=7\n");
    assert_eq!(shell.json("queue list").await?[0]["name"], "q");

    shell.run("queue cancel q q/0/1").await?;
    shell.fails("queue cancel q q/0/1 --dry-run", "not an open message").await?;
    assert_eq!(shell.column("queue peek q", "value").await?, json!(["1", "3"]));
    assert_eq!(shell.json("queue purge q").await?["removed"], 2);
    assert_eq!(shell.column("queue peek q", "value").await?, json!([]));
    shell.run("queue reset q --to 1h").await?;
    assert_eq!(shell.column("queue peek q --count 2", "value").await?, json!(["1", "2"]));
    shell.run("queue delete q").await?;
    shell.fails("queue work q -- true", "duramen queue list").await?;
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
async fn worker_runs_a_command_for_each_message() -> Outcome {
    let shell = Shell::start().await?;
    shell.run("queue create q --set retry=none").await?;
    shell.run("topic create out").await?;
    shell.produce("q", &["a:one"]).await?;
    shell.fails("queue work q -- ./no-such-program", "could not start").await?;
    let released = shell.json("queue peek q").await?;
    assert!(released["state"] == "ready" && released["failures"] == 0, "{released}");

    assert_eq!(shell.work("q --count 1 --timeout 100ms", "sleep 600").await?, json!([0, 1, 0]));
    let script = "echo $DURAMEN_TOPIC/$DURAMEN_PARTITION/$DURAMEN_OFFSET $DURAMEN_KEY \
                  $DURAMEN_ATTEMPT $(cat)";
    assert_eq!(shell.work("q --count 1 --output out", script).await?, json!([1, 0, 0]));
    shell.await_column("consume out", "value", json!(["q/0/0 a 2 one\n"])).await?;

    let responder = shell.work("q --count 1 --reply", "tr a-z A-Z");
    let (_, reply) = tokio::try_join!(responder, shell.run("queue request q hello"))?;
    assert_eq!(reply, "HELLO");
    assert_eq!(shell.work("q --idle-exit 1", "true").await?, json!([0, 0, 0]));

    // Two signals kill the command. After one signal, it finishes its message.
    shell.produce("q", &["a:slow"]).await?;
    for (kills, failures) in [(true, json!([1])), (false, json!([]))] {
        let mut worker = shell.start_blocked_worker("q").await?;
        interrupt(&worker)?;
        await_line(worker.stderr.as_mut(), "waiting for running commands").await?;
        match kills {
            true => interrupt(&worker)?,
            false => std::fs::write(shell.cluster.dir().join("finish"), "")?,
        }
        assert!(worker.wait().await?.success());
        assert_eq!(shell.column("queue peek q", "failures").await?, failures);
    }
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
async fn dead_letters_are_listed_redriven_and_dropped() -> Outcome {
    let shell = Shell::start().await?;
    shell.run("queue create q").await?;
    shell.produce("q", &[&["a:first", "b:second"][..], &["c:other"; 98]].concat()).await?;
    let counts = shell.work("q --count 100 --concurrency 8", "cat >&2; exit 3").await?;
    assert_eq!(counts, json!([0, 0, 100]));
    assert_eq!(shell.json("dlq list q --where key==b").await?["error"], "exit code 3: second");
    let shown = shell.run("dlq show q").await?;
    assert!(shown.contains("exit code 3: first") && shown.contains("attempt 1"), "{shown}");

    assert_eq!(shell.run("dlq drop q --dry-run").await?, "would drop 100 dead letters\n");
    assert_eq!(shell.json("dlq status q").await?["job"], Value::Null);
    assert_eq!(shell.json("dlq redrive q --where key==b").await?["job"]["processed"], 1);
    assert_eq!(shell.column("queue peek q --state ready", "key").await?, json!(["b"]));
    shell.fails("dlq show q q/0/1", "not a dead letter").await?;
    shell.fails("dlq drop q q/0/1", "not a dead letter").await?;

    let redrive = shell.tool.spawn(&words("dlq redrive q --rate 1", &[]))?;
    eventually("the redrive is running", async || {
        let status = shell.json("dlq status q").await?;
        if status["job"]["state"] == "running" { Ok(()) } else { Err(status.to_string().into()) }
    })
    .await?;
    interrupt(&redrive)?;
    let said = String::from_utf8(redrive.wait_with_output().await?.stderr)?;
    assert!(said.contains("job continues"), "{said}");
    assert_eq!(shell.json("dlq stop q --dry-run").await?["job"]["state"], "running");
    shell.fails("dlq drop q", "duramen dlq stop").await?;
    assert_eq!(shell.json("dlq stop q").await?["job"]["state"], "stopped");
    assert_eq!(shell.json("dlq drop q --max 2").await?["job"]["processed"], 2);
    shell.run("dlq drop q --no-wait").await?;
    shell.await_column("dlq list q", "key", json!([])).await?;
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
async fn explain_names_the_reason_for_each_undelivered_message() -> Outcome {
    let shell = Shell::start().await?;
    let create = "queue create q --set order=key --set dedup.window=1h --set";
    shell.tool.succeed(&words(create, &["retry=fixed 1h", "--set", "filter=key != x"])).await?;
    assert_eq!(shell.json("queue explain q").await?["reason"], "empty");
    shell.produce("q --header message-id=1", &["a:true", "a:true"]).await?;
    shell.explains(0, &["no-worker"]).await?;
    shell.explains(2, &["not-produced"]).await?;

    shell.produce("q --ttl 1ms", &["b:true"]).await?;
    shell.produce("q --delay 1h", &["c:true"]).await?;
    shell.produce("q --deliver-at 2200-01-01", &["d:true"]).await?;
    shell.produce("q", &["x:true", "e:exit 75", "e:true", "f:false", "f:true"]).await?;
    shell.produce("q", &["g:false", "h:false"]).await?;
    assert_eq!(shell.work("q --count 5", EVAL).await?, json!([1, 1, 3]));
    shell.run("queue cancel q q/0/4").await?;
    shell.run("dlq drop q q/0/10").await?;
    shell.run("topic create failed").await?;
    shell.run("dlq redrive q q/0/11 --to failed").await?;
    shell
        .explains(0, &["done", "duplicate", "expired", "scheduled", "canceled", "filtered"])
        .await?;
    shell.explains(6, &["retrying", "key-busy", "dead", "key-parked", "dropped", "moved"]).await?;
    assert_eq!(shell.json("queue explain q q/0/9").await?["blocked_by"], 8);

    shell.produce("q", &["i:"]).await?;
    let _worker = shell.start_blocked_worker("q").await?;
    shell.produce("q", &["j:", "k:"]).await?;
    shell.explains(12, &["leased", "no-credit", "not-reached"]).await?;
    shell.run("queue alter q --set max.in.flight=1").await?;
    shell.await_column("queue explain q q/0/13", "reason", json!(["in-flight-full"])).await?;
    shell.run("queue purge q").await?;
    shell.explains(13, &["before-start"]).await?;
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
async fn queue_benchmark_settles_messages_and_removes_its_queue() -> Outcome {
    let shell = Shell::start().await?;
    let servers = shell.cluster.addresses().join(",");
    for load in ["--batch 1 --rate 100", "--batch 10 --backlog 100"] {
        let line = format!("bench queue --servers {servers} --seconds 3 --warmup 0 {load}");
        let report = shell.json(&line).await?;
        for field in ["records", "p50_us", "handout_p99_us"] {
            assert!(report[field].as_u64() > Some(0), "{report}");
        }
    }
    assert_eq!(shell.json("queue list").await?, json!([]));
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn worker_ends_its_commands_on_hangup_and_does_not_take_an_outage_for_an_empty_queue()
-> Outcome {
    let mut shell = Shell::start().await?;
    shell.run("queue create q --set retry=none").await?;
    shell.produce("q", &["a:1"]).await?;
    let mut worker = shell.start_blocked_worker("q").await?;
    let pid = Pid::from_raw(worker.id().ok_or("no process")?.try_into()?).ok_or("no process")?;
    kill_process(pid, Signal::HUP)?;
    // Under `nohup`, the worker ignores the hangup.
    kill_process(pid, Signal::TERM)?;
    kill_process(pid, Signal::INT)?;
    assert!(worker.wait().await?.code().is_some(), "a signal killed the worker");

    shell.run("queue create idle").await?;
    for node in 1..=2 {
        shell.cluster.node(node).kill().await?;
    }
    let output = shell.tool.run(&words("queue work idle --idle-exit 1 -- true", &[])).await?;
    assert_ne!(output.code, Some(0), "{output:?}");
    shell.cluster.passed();
    Ok(())
}

#[tokio::test]
async fn closed_stdout_costs_no_message_and_removing_a_topic_says_what_it_costs() -> Outcome {
    let shell = Shell::start().await?;
    shell.run("queue create q").await?;
    shell.produce("q", &["a:1", "b:2", "c:3"]).await?;
    let mut command = shell.tool.command(&words("queue work q --count 3 -- cat", &[]));
    let (_, closed) = std::io::pipe()?;
    assert!(command.stdout(closed).spawn()?.wait().await?.success());
    assert_eq!(shell.column("queue peek q", "failures").await?, json!([0, 0, 0]));

    let removed = shell.tool.succeed(&words("queue alter q --remove-topic q", &[])).await?;
    assert!(removed.stderr.contains("discarded 3 messages"), "{removed:?}");
    shell.fails("queue explain q", "reads no topics").await?;
    shell.cluster.passed();
    Ok(())
}
