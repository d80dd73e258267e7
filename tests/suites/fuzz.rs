//! Runs every decoder with a fixed number of damaged inputs, and checks that failures are detected.

use std::process::{Command, Output};

use serde_json::Value;

fn fuzz(arguments: &[&str]) -> (Output, Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_duramen-fuzz"));
    let output = command.args(arguments).arg("--json").output().expect("the fuzzer can be started");
    let said = String::from_utf8_lossy(&output.stdout);
    let figures = said.lines().last().and_then(|line| serde_json::from_str(line).ok());
    (output, figures.unwrap_or_default())
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore = "long"]
fn every_decoder_survives_arbitrary_input() {
    let (output, figures) = fuzz(&["--inputs", "4000", "--seed", "7"]);
    assert!(output.status.success(), "{}", errors(&output));
    for (name, executions) in figures["by_decoder"].as_object().expect("figures by decoder") {
        assert!(executions.as_u64() >= Some(4_000), "{name} had {executions} inputs");
    }
    assert!(figures["accepted"].as_u64() > Some(1_000), "many mutated inputs must be accepted");
    assert_eq!(figures["panics"], 0);
}

/// Runs a deliberately broken decoder. Returns the results and the error output.
fn broken(name: &str) -> (Value, String) {
    let (output, figures) = fuzz(&["--seconds", "2", "--target", name]);
    assert_eq!(output.status.code(), Some(1), "{}", errors(&output));
    (figures, errors(&output))
}

#[test]
fn panic_is_detected_and_can_be_repeated() {
    let (figures, said) = broken("planted-panic");
    assert!(figures["panics"].as_u64() > Some(0));
    assert!(said.contains("a length without a check"), "{said}");
    let repeat =
        said.lines().find_map(|line| line.trim().strip_prefix("repeat: cargo xtask fuzz "));
    let arguments: Vec<&str> =
        repeat.expect("the output contains a command to repeat the panic").split(' ').collect();
    let (again, _) = fuzz(&arguments);
    assert!(!again.status.success() && errors(&again).contains("a length without a check"));
}

#[test]
fn excessive_allocation_is_detected() {
    let (figures, said) = broken("planted-memory");
    assert!(figures["over_allocations"].as_u64() > Some(0), "{said}");
    assert_eq!(figures["panics"], 0);
}

#[test]
fn lost_value_is_detected() {
    let (figures, said) = broken("planted-loss");
    assert!(figures["round_trip_failures"].as_u64() > Some(0), "{said}");
}

#[test]
fn missing_coverage_tools_are_reported() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_duramen-fuzz"));
    let output = command.args(["--coverage", "--json"]).env("PATH", "").output();
    let output = output.expect("the fuzzer can be started");
    assert!(!output.status.success());
    assert!(errors(&output).contains("is not installed"), "{}", errors(&output));
}
