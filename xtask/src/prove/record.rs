//! The last run of each proof, and its last success.

use std::io::ErrorKind;
use std::path::Path;

use super::proofs::Proof;

/// Has one line for each run, oldest first. It is committed, so that another machine can continue.
pub(super) const FILE: &str = "tests/proven.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    /// The time was over.
    Unfinished,
}

impl Outcome {
    const fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Unfinished => "unfinished",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) outcome: Outcome,
    pub(super) commit: String,
    pub(super) seed: u64,
    pub(super) seconds: u64,
}

/// The runs with the names of their proofs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Record(Vec<(String, Run)>);

impl Record {
    pub(super) fn read(root: &Path) -> Result<Self, String> {
        match std::fs::read_to_string(root.join(FILE)) {
            Ok(text) => Self::parse(&text),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("could not read {FILE}: {error}")),
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut runs = Vec::new();
        for line in text.lines() {
            runs.push(parse_line(line).ok_or_else(|| format!("{FILE}: invalid line {line:?}"))?);
        }
        Ok(Self(runs))
    }

    pub(super) fn write(&self, root: &Path) -> Result<(), String> {
        std::fs::write(root.join(FILE), self.text())
            .map_err(|error| format!("could not write {FILE}: {error}"))
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (name, Run { outcome, commit, seed, seconds }) in &self.0 {
            text += &format!("{name} {} {commit} {seed} {seconds}\n", outcome.word());
        }
        text
    }

    /// Only a success removes a failure or an earlier success.
    pub(super) fn add(&mut self, proof: &Proof, run: Run) {
        let is_replaced = |old: &Run| run.outcome == Outcome::Passed || run.outcome == old.outcome;
        self.0.retain(|(name, old)| *name != proof.name || !is_replaced(old));
        self.0.push((proof.name.clone(), run));
    }

    fn last(&self, proof: &Proof, outcome: Outcome) -> Option<&Run> {
        let found = self.0.iter().find(|(name, run)| *name == proof.name && run.outcome == outcome);
        found.map(|(_, run)| run)
    }

    /// Returns the seed of a failed or unfinished run that no success has followed. New seeds must
    /// hide neither a failure nor a hang.
    pub(super) fn open_seed(&self, proof: &Proof) -> Option<u64> {
        self.last(proof, Outcome::Failed)
            .or(self.last(proof, Outcome::Unfinished))
            .map(|run| run.seed)
    }

    pub(super) fn outcome_at(&self, proof: &Proof, commit: &str) -> Option<Outcome> {
        let outcomes = [Outcome::Failed, Outcome::Passed, Outcome::Unfinished];
        outcomes
            .into_iter()
            .find(|it| self.last(proof, *it).is_some_and(|run| run.commit == commit))
    }

    /// Returns the proofs that have not passed at a commit, starting with the longest wait.
    pub(super) fn due<'a>(&self, proofs: &'a [Proof], commit: &str) -> Vec<&'a Proof> {
        let mut due: Vec<_> = proofs.iter().collect();
        due.retain(|proof| self.outcome_at(proof, commit) != Some(Outcome::Passed));
        due.sort_by_key(|proof| self.0.iter().rposition(|(name, _)| *name == proof.name));
        due
    }

    pub(super) fn table(&self, proofs: &[Proof], commit: &str) -> String {
        let mut table = format!("{:27}at {commit:10}{:13}minutes\n", "proof", "last passed");
        for proof in proofs {
            let outcome = self.outcome_at(proof, commit).map_or("not run", Outcome::word);
            table += &format!("{:27}{outcome:13}", proof.name);
            table += &match self.last(proof, Outcome::Passed) {
                Some(run) => format!("{:13}{:7}\n", run.commit, run.seconds.div_ceil(60)),
                None => "never\n".into(),
            };
            if let Some(run) = self.last(proof, Outcome::Failed) {
                table += &format!("  failed at {}: {}\n", run.commit, proof.command(run.seed));
            }
        }
        let passed = proofs.len() - self.due(proofs, commit).len();
        table + &format!("{passed} of {} have passed at {commit}", proofs.len())
    }
}

fn parse_line(line: &str) -> Option<(String, Run)> {
    let [name, word, commit, seed, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let outcomes = [Outcome::Passed, Outcome::Failed, Outcome::Unfinished];
    let run = Run {
        outcome: outcomes.into_iter().find(|outcome| outcome.word() == word)?,
        commit: commit.into(),
        seed: seed.parse().ok()?,
        seconds: seconds.parse().ok()?,
    };
    Some((name.into(), run))
}

#[cfg(test)]
mod tests {
    use super::super::proofs::select;
    use super::*;

    #[test]
    fn proof_that_has_waited_longest_is_first() {
        let proofs = select(&["queues", "life", "fuzz", "mutants"].map(String::from)).unwrap();
        let text = "fuzz passed old 1 9\nqueues failed new 2 9\nlife passed new 3 9\n";
        let record = Record::parse(text).unwrap();
        let due: Vec<_> = record.due(&proofs, "new").iter().map(|it| it.name.as_str()).collect();
        assert_eq!(due, ["mutants", "fuzz", "queues"]);
        assert_eq!(record.text(), text);
        assert!(Record::parse("life won new 3 9").is_err());
    }

    #[test]
    fn failure_stays_until_its_seed_passes() {
        let proofs = select(&["life".into()]).unwrap();
        let run = |outcome| Run { outcome, commit: "c".into(), seed: 7, seconds: 1 };
        let mut record = Record::parse("life passed a 1 61\nlife failed b 7 9").unwrap();
        record.add(&proofs[0], run(Outcome::Unfinished));
        assert_eq!(record.open_seed(&proofs[0]), Some(7));
        let table = record.table(&proofs, "c").split_whitespace().collect::<Vec<_>>().join(" ");
        let row = "life unfinished a 2 failed at b: cargo xtask life --rounds 20 --seed 7 0 of 1";
        assert!(table.contains(row), "{table}");
        record.add(&proofs[0], run(Outcome::Passed));
        assert_eq!(record.text(), "life passed c 7 1\n");
        record.add(&proofs[0], run(Outcome::Unfinished));
        assert_eq!(record.open_seed(&proofs[0]), Some(7));
    }
}
