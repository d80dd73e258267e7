//! `cargo xtask compat`: tests Duramen with Kafka clients in several languages.
//!
//! The clients are installed from the registries of their languages when a suite first runs.

use std::env::consts::DLL_SUFFIX;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{cargo_command, given_program, output, succeeds, target_dir, tool_command};
use crate::{dist, python, say};

const USAGE: &str = "\
usage: cargo xtask compat [SUITE[,SUITE...] [ARGUMENT...]]

Runs all suites by default. Arguments are passed to the suite's test runner. The environment
variable DURAMEN names the program to test; without it, an optimized one is built.

  python      kcat and three clients for Python, faults, imports, security and the console;
              needs kcat, curl, openssl, and grpcurl or Go; the console needs Chromium and npm
  python-sdk  installs the Python SDK, kills processes while its examples run, and runs it
              under uWSGI, Gunicorn, gevent and eventlet
  workflows   the outbox, the inbox and the shop, while processes are killed; needs PostgreSQL
  java        Kafka's own client; needs Maven
  spring      Spring AMQP; needs Maven
  rabbitmq    the tests of amqp091-go and kombu, and Celery 5.6; needs Go, unshare and ip
  clouds      the tests of Google's Pub/Sub client, moto and Azure's queue client; needs unshare and ip
  go          franz-go, sarama and kafka-go
  node        kafkajs
  generated   the gRPC examples in Go, Java and Node.js; needs Go, Maven and npm
  pubsub-node Google's client of Pub/Sub for Node.js
  sqs-azure   the clients of Amazon SQS and Azure Storage Queue for Node
  servicebus-node, servicebus-java, servicebus-go
              the clients of Azure Service Bus; need npm, Maven and Go
  servicebus-samples, servicebus-live
              the samples and the live tests of Azure Service Bus's client for Python; need unshare and ip
  tools       Kafka's command-line tools and old Java clients; needs Maven
  frameworks  Kafka Streams and Kafka Connect; needs Maven
  changelog   the size of a transactional changelog, and five clients that read it; needs Go, npm
              and Maven
  rdkafka     the tests of the crate rdkafka; needs a C++ compiler
  librdkafka  the tests of librdkafka; needs a C++ compiler
  sick        slow, hung and returning nodes; runs only if named; needs cc, unshare, ip and tc
  upgrade     a rolling upgrade under load from the last release, which it builds; runs only if named
  upgrade-2   the same from Release 2; runs only if named
  record      records the answers of a real Kafka, with which the suite python compares Duramen's;
              runs only if named; needs Maven
  screenshots takes the pictures in docs/console; runs only if named; needs Chromium
  deploy      packages, image, compose file, chart, systemd unit and alerts; runs only if named;
              needs root on Debian, helm or micromamba, and a static program";

/// The suites that run by default.
pub(crate) const ALL: &str = "python,python-sdk,workflows,java,spring,rabbitmq,clouds,go,node,generated,pubsub-node,sqs-azure,servicebus-samples,servicebus-live,servicebus-node,servicebus-java,servicebus-go,tools,frameworks,changelog,rdkafka,librdkafka";

const LAST_RELEASE: &str = "9ec187b5";
const RELEASE_2: &str = "c73e512";

/// Runs the chosen suites, even if one of them fails. Returns whether all passed.
pub(crate) fn run(root: &Path, arguments: &[String]) -> bool {
    let names = arguments.first().map_or(ALL, String::as_str).split(',');
    let suites: Option<Vec<_>> = names.map(|name| Some((name, suite(root, name)?))).collect();
    let Some(suites) = suites else {
        say(USAGE);
        return false;
    };
    let build = if suites.iter().any(|(name, _)| *name == "deploy") { dist::build } else { build };
    let Some(program) = given_program().or_else(|| build(root)) else { return false };
    let mut all_passed = true;
    for (name, (mut install, mut test)) in suites {
        say(&format!("==> {name}"));
        test.args(arguments.iter().skip(1)).env("DURAMEN", &program);
        if matches!(name, "python" | "python-sdk" | "workflows" | "sick") {
            let mut extension = cargo_command(root);
            extension.args(["build", "--locked", "--quiet", "--package", "duramen-python"]);
            install.push(extension);
        }
        let passed = install.iter_mut().all(succeeds) && succeeds(&mut test);
        say(&format!("    {name} {}", if passed { "passed" } else { "FAILED" }));
        all_passed &= passed;
    }
    all_passed
}

/// Installs the clients of the suite `python`.
pub(crate) fn install_for_check(root: &Path) -> bool {
    suite(root, "python").is_some_and(|(mut install, _)| install.iter_mut().all(succeeds))
}

/// Runs one half of the suite `python` with the program that the Rust tests have built. Its output is
/// printed at the end, because the other tests run at the same time. If it passes, only its totals
/// are printed, so that the log ends with the names of the tests that have failed elsewhere.
pub(crate) fn in_check(root: &Path, half: &str) -> bool {
    suite(root, "python").is_some_and(|(_, mut test)| {
        test.env("DURAMEN", target_dir(root).join("debug/duramen-under-test"));
        test.env("DURAMEN_HALF", half).args(["-p", "halves"]);
        // Without this, the tests of the console are skipped if a tool is missing.
        test.env("DURAMEN_REQUIRE_BROWSER", "1").arg("--timeout=600");
        // Each failure ends up as one line, which is wide enough for its reason.
        test.arg("--force-short-summary").env("COLUMNS", "200");
        let Some(printed) = output(&mut test) else { return false };
        say(printed.lines().last().unwrap_or_default());
        true
    })
}

/// Builds an optimized program.
fn build(root: &Path) -> Option<PathBuf> {
    let mut build = cargo_command(root);
    build.args(["build", "--locked", "--quiet", "--profile", "campaign", "--package", "duramen"]);
    succeeds(&mut build).then(|| target_dir(root).join("campaign/duramen"))
}

/// Returns the commands that install a suite, and the command that runs it.
fn suite(root: &Path, name: &str) -> Option<(Vec<Command>, Command)> {
    let command = |dir: &str, program: &Path, arguments: &str| {
        let mut command = tool_command(root, program);
        command.args(arguments.split(' ')).current_dir(root.join("tests/compat").join(dir));
        command
    };
    let dir = name.replace("servicebus-", "servicebus/");
    let tool = |program: &str, arguments: &str| command(&dir, Path::new(program), arguments);
    let python = |arguments: &str| {
        let (python, install) =
            python::environment(root, "python", "tests/compat/requirements.txt");
        (install, command("", &python, arguments))
    };
    let upgrade = |commit: &str, tests: &str| {
        let (mut install, mut test) =
            python("-m pytest -q -s test_operations.py test_queue_upgrade.py -k");
        let release = target_dir(root).join("compat").join(commit);
        let mut build = command("", Path::new("bash"), "build-release");
        build.arg(commit).arg(&release);
        install.push(build);
        test.arg(tests).env("DURAMEN_OLDER", release.join("duramen"));
        (install, test)
    };
    let extension = target_dir(root).join(format!("debug/libduramen_python{DLL_SUFFIX}"));
    let with_sdk = |arguments: &str| {
        let (install, mut test) = python(arguments);
        test.env("DURAMEN_EXTENSION", &extension);
        (install, test)
    };
    Some(match name {
        "python" => {
            let (install, mut test) = with_sdk(
                "-m pytest -q -rsfE --ignore=tools --ignore=deploy --ignore=frameworks --ignore=changelog",
            );
            test.args(["--ignore=python-sdk", "--ignore=stubs", "--ignore=workflows"]);
            (install, test)
        }
        "sick" => with_sdk("-m sick.run"),
        "upgrade" => upgrade(LAST_RELEASE, "versions_are_mixed"),
        // This release has no Service Bus, which the other tests need.
        "upgrade-2" => upgrade(RELEASE_2, "mixed_until_the_upgrade or queues_of_each_protocol"),
        "python-sdk" => with_sdk("-m pytest -q -s --confcutdir=. python-sdk"),
        "workflows" => with_sdk("-m pytest -q --confcutdir=. workflows"),
        "changelog" => python("-m pytest -q -s changelog"),
        "frameworks" => python("-m pytest -q --confcutdir=. frameworks"),
        "generated" => python("-m pytest -q --confcutdir=. stubs"),
        "tools" => python("-m pytest -q --confcutdir=. tools"),
        "rdkafka" | "librdkafka" => python(&format!("librdkafka/run.py {name}")),
        "rabbitmq" => python("-m rabbitmq.run"),
        "clouds" => {
            let (python, install) =
                python::environment(root, name, "tests/compat/clouds/requirements.txt");
            (install, command("", &python, "-m clouds.run"))
        }
        "servicebus-live" => python("-m servicebus_live.run"),
        "servicebus-samples" => {
            let (python, install) =
                python::environment(root, name, "tests/compat/servicebus_samples/requirements.txt");
            (install, command("", &python, "-m servicebus_samples.run"))
        }
        "record" => python("-m differential.record"),
        "screenshots" => python("-m console.screenshots"),
        "deploy" => (Vec::new(), tool("bash", "run")),
        "java" | "spring" | "servicebus-java" => {
            (Vec::new(), tool("mvn", "--quiet --batch-mode test"))
        }
        "go" | "servicebus-go" => (Vec::new(), tool("go", "test -count=1 -vet=off ./...")),
        "node" | "pubsub-node" | "sqs-azure" | "servicebus-node" => {
            (vec![tool("npm", "ci --silent --no-audit --no-fund")], tool("node", "--test"))
        }
        _ => return None,
    })
}
