//! `cargo xtask prove`: runs what CI does not run, and records what has passed at which commit.

mod proofs;
mod record;

use std::path::Path;
use std::time::{Duration, SystemTime};

use self::proofs::Proof;
use self::record::{Outcome, Record, Run};
use crate::process::{cargo, git_lines, given_program, tool_command};
use crate::say;

const USAGE: &str = "\
usage: cargo xtask prove [--minutes N] [NAME...]

Runs the proofs that have not passed at this commit, starting with the one that has waited longest.
It stops after N minutes (60 by default), including the builds; the next call continues.
--minutes 0 only prints the table. A NAME selects the proofs whose names start with it.";

/// Returns whether the arguments were valid, and no selected proof has failed at this commit.
pub(crate) fn run(root: &Path, arguments: &[String]) -> bool {
    prove(root, arguments).unwrap_or_else(|reason| {
        say(&reason);
        false
    })
}

fn prove(root: &Path, arguments: &[String]) -> Result<bool, String> {
    let (budget, names) = parse(arguments)?;
    let proofs = proofs::select(names).map_err(|reason| format!("{reason}\n\n{USAGE}"))?;
    let mut record = Record::read(root)?;
    let commit = current_commit(root)?;
    let deadline = now() + budget;
    for (place, proof) in record.due(&proofs, &commit).into_iter().enumerate() {
        let start = now();
        if start >= deadline {
            break;
        }
        check_source(root, &commit)?;
        let seed = record.open_seed(proof).unwrap_or(start.as_secs());
        let outcome = attempt(root, proof, seed, deadline - start)?;
        // It keeps its place, unless a whole budget was too short: then it must not block the others.
        if outcome == Outcome::Unfinished && place > 0 {
            break;
        }
        check_source(root, &commit)?;
        let seconds = now().saturating_sub(start).as_secs();
        record.add(proof, Run { outcome, commit: commit.clone(), seed, seconds });
        record.write(root)?;
    }
    say(&record.table(&proofs, &commit));
    Ok(!proofs.iter().any(|proof| record.outcome_at(proof, &commit) == Some(Outcome::Failed)))
}

/// Returns the budget and the names.
fn parse(arguments: &[String]) -> Result<(Duration, &[String]), String> {
    match arguments {
        [option, minutes, names @ ..] | [names @ .., option, minutes] if option == "--minutes" => {
            match minutes.parse::<u16>() {
                Ok(minutes) => Ok((Duration::from_mins(minutes.into()), names)),
                Err(_) => Err(format!("--minutes is {minutes:?}, but must be from 0 to 65535")),
            }
        }
        [option, ..] if option.starts_with('-') => Err(USAGE.into()),
        names => Ok((Duration::from_hours(1), names)),
    }
}

/// Returns the last commit that has changed more than the record.
fn current_commit(root: &Path) -> Result<String, String> {
    let lines = git_lines(root, &format!("log -1 --format=%H -- :!{}", record::FILE));
    let lines = lines.ok_or("this command needs a clone of the repository")?;
    Ok(lines.concat().chars().take(8).collect())
}

/// Fails if a result would not be that of the commit.
fn check_source(root: &Path, commit: &str) -> Result<(), String> {
    if given_program().is_some() || std::env::var_os("DURAMEN_PROGRAM").is_some() {
        return Err("unset DURAMEN and DURAMEN_PROGRAM: a proof builds its own program".into());
    }
    let changes = git_lines(root, &format!("status --porcelain -- :!{}", record::FILE));
    let changes = changes.ok_or("could not list the changed files")?;
    if !changes.is_empty() {
        return Err(format!("commit these changes first:\n{}", changes.join("\n")));
    }
    if current_commit(root)? != commit {
        return Err(format!("the checkout is no longer at {commit}"));
    }
    Ok(())
}

fn attempt(root: &Path, proof: &Proof, seed: u64, limit: Duration) -> Result<Outcome, String> {
    say(&format!("==> {}: {}", proof.name, proof.command(seed)));
    // `timeout` ends a whole group of processes. Ctrl-C reaches that group through `setpriv`.
    let mut command = tool_command(root, "setpriv");
    command.args(["--pdeathsig", "TERM", "timeout", "--kill-after=30"]);
    command.arg((limit.as_secs() + 1).to_string()).arg("env").args(proof.variables(seed));
    command.arg(cargo()).arg("xtask").args(proof.arguments(seed));
    let start = now();
    let status = command.stdin(std::process::Stdio::null()).status();
    match status.map_err(|error| format!("could not run setpriv: {error}"))?.code() {
        Some(0) => Ok(Outcome::Passed),
        _ if now() >= start + limit => Ok(Outcome::Unfinished),
        _ => Ok(Outcome::Failed),
    }
}

/// Returns the time since 1970.
fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_checked() {
        let parsed = |line: &str| {
            let arguments: Vec<_> = line.split_whitespace().map(String::from).collect();
            parse(&arguments).map(|(budget, names)| (budget.as_secs(), names.len()))
        };
        assert_eq!(parsed(""), Ok((3_600, 0)));
        assert_eq!(parsed("--minutes 2 sim chaos"), Ok((120, 2)));
        assert_eq!(parsed("sim --minutes 2"), Ok((120, 1)));
        for wrong in ["--minutes", "--minutes -1", "--minutes 99999999999999999999", "--help"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
