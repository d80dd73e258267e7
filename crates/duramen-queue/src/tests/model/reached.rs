//! Counts the runs in which a setting had an effect, or an outcome occurred.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::value::{Error, StrDeserializer};

use super::*;

/// A setting and its value, or a kind of event and its name.
pub(super) type Case = (&'static str, String);

/// The rules that no single setting or outcome stands for.
const RULES: [&str; 15] = [
    "late done",
    "resumed",
    "suspect",
    "series taken back",
    "expired behind another",
    "returned ahead",
    "finished in turn",
    "recalled",
    "redriven",
    "lock expired",
    "lost response",
    "state read",
    "reply",
    "reply refused",
    "producers refused",
];

#[derive(Default)]
pub(super) struct Reached(BTreeMap<Case, u64>);

impl Reached {
    pub(super) fn add_run(&mut self, cases: BTreeSet<Case>) {
        for case in cases {
            *self.0.entry(case).or_default() += 1;
        }
    }

    pub(super) fn print(&self) {
        for ((kind, name), runs) in &self.0 {
            println!("{runs:6} runs: {kind} {name}");
        }
    }

    pub(super) fn missing(&self) -> Vec<Case> {
        let mut required = vec![
            ("outcome", variants::<Answer>()),
            ("fate", variants::<Fate>()),
            ("result", variants::<Settled>()),
            ("end", variants::<End>()),
            ("cause", variants::<DeadCause>()),
            ("status", variants::<Status>()),
            ("series", variants::<Series>()),
            ("job", variants::<JobAction>()),
            ("rule", RULES.map(str::to_owned).into()),
        ];
        for Setting { name, .. } in DELIVERY_SETTINGS {
            required.push((name, rules::values(name).iter().map(|it| it.to_string()).collect()));
        }
        let mut missing = Vec::new();
        for (kind, names) in required {
            missing.extend(names.into_iter().map(|name| (kind, name)));
        }
        missing.retain(|case| !self.0.contains_key(case));
        missing
    }
}

/// Returns the names of an enum's variants, which serde lists when it meets an unknown one.
fn variants<T: serde::de::DeserializeOwned>() -> Vec<String> {
    let error = T::deserialize(StrDeserializer::<Error>::new("?")).err().unwrap().to_string();
    let names: Vec<_> = error.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    assert!(names.len() > 1, "{error}");
    names
}

impl Model {
    /// Notes that a setting has decided something.
    pub(super) fn effect(&self, setting: &'static str) {
        self.reached.borrow_mut().insert((setting, self.rules.text(setting).to_owned()));
    }

    pub(super) fn reach(&self, rule: &str) {
        assert!(RULES.contains(&rule), "{rule} is not listed");
        self.reached.borrow_mut().insert(("rule", rule.to_owned()));
    }

    pub(super) fn reach_variant(&self, kind: &'static str, value: &impl std::fmt::Debug) {
        let name = format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        self.reached.borrow_mut().insert((kind, name));
    }
}
