//! The rules of subscriptions, which select and change messages.

mod cache;
pub(crate) mod evaluate;
pub(crate) mod format;
mod parse;
mod requests;
pub(crate) mod scalar;
pub(crate) mod store;
mod system;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod tokens;

use duramen_broker::PlainRecord;
use duramen_queue::Selected;

pub(crate) use self::cache::Cache;
pub(crate) use self::evaluate::Evaluation;
use self::evaluate::Sources;
use self::format::{Filter, Rule, Sql};
use self::parse::{Expression, Statement};
pub(crate) use self::requests::manage;
use self::scalar::Scalar;
use crate::limits::{self, RULE_PART_BYTES};
use crate::memory;
use crate::message::Message;

pub(crate) const DEFAULT: &str = "$Default";

/// The parsed rules of a subscription.
#[derive(Default)]
pub(crate) struct Rules {
    /// The rules without an action. The subscription gets a message once if any of them matches.
    pub(crate) filters: Vec<Program>,
    /// The rules with an action. Each makes its own copy.
    pub(crate) actions: Vec<Program>,
    pub(crate) memory_bytes: usize,
    /// The names and texts from which they were parsed.
    texts: Vec<(String, String)>,
}

/// A parsed rule.
pub(crate) struct Program {
    name: String,
    filter: Expression,
    action: Option<Vec<Statement>>,
}

impl Program {
    fn of(name: &str, rule: &Rule) -> Result<Self, String> {
        let filter = match &rule.filter {
            Filter::True => Expression::Constant(Scalar::Bool(true)),
            Filter::False => Expression::Constant(Scalar::Bool(false)),
            Filter::Sql(sql) => parse::filter(sql)?,
            Filter::Correlation(system, user) => parse::correlation(system, user)?,
        };
        let action = rule.action.as_ref().map(parse::action).transpose()?;
        Ok(Self { name: name.to_owned(), filter, action })
    }

    pub(crate) fn matches(&self, message: &Message, evaluation: &mut Evaluation<'_>) -> bool {
        evaluation.value(&self.filter, message) == Ok(Scalar::Bool(true))
    }

    /// Returns the copy that the action makes of a message.
    pub(crate) fn copy(&self, message: &Message, evaluation: &mut Evaluation<'_>) -> Message {
        let action = self.action.as_deref().unwrap_or_default();
        let mut copy = evaluation.changed(action, message).unwrap_or_else(|error| {
            let mut copy = message.clone();
            copy.application.insert("RuleError".to_owned(), error.into());
            copy
        });
        copy.application.insert("RuleName".to_owned(), self.name.as_str().into());
        copy.copy_of.extend(["/", &self.name]);
        copy
    }
}

impl Rules {
    fn has_texts<'a>(&self, mut texts: impl Iterator<Item = (&'a str, &'a str)>) -> bool {
        self.texts.iter().all(|own| texts.next().is_some_and(|it| it.0 == own.0 && it.1 == own.1))
            && texts.next().is_none()
    }

    /// Whether every message passes unchanged.
    fn accepts_all(&self) -> bool {
        self.actions.is_empty()
            && self
                .filters
                .iter()
                .any(|it| matches!(it.filter, Expression::Constant(Scalar::Bool(true))))
    }

    /// Takes names and texts. An invalid rule matches no message.
    pub(crate) fn parse<'a>(texts: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut all = Self { memory_bytes: 4 * RULE_PART_BYTES, ..Self::default() };
        for (name, text) in texts {
            all.texts.push((name.to_owned(), text.to_owned()));
            all.memory_bytes +=
                duramen_types::label::OVERHEAD_BYTES + 2 * (name.len() + text.len());
            let Ok(rule) = serde_json::from_str(text) else { continue };
            let Ok(program) = Program::of(name, &rule) else { continue };
            all.memory_bytes += RULE_PART_BYTES * count_parts(&rule);
            match program.action {
                Some(_) => all.actions.push(program),
                None => all.filters.push(program),
            }
        }
        all
    }
}

/// Checks the label of a rule.
pub(crate) fn check(text: &str) -> Result<(), String> {
    let rule = serde_json::from_str(text).map_err(|error| error.to_string())?;
    Program::of("", &rule).map(drop)
}

/// Checks that a node can keep the parsed rules of a queue. It would otherwise parse them for each message.
pub(crate) fn check_size<'a>(texts: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let rules = texts.filter_map(|text| serde_json::from_str(text).ok());
    let parts: usize = rules.map(|rule| count_parts(&rule)).sum();
    if parts > limits::RULE_PARTS_MAX {
        let most = limits::RULE_PARTS_MAX;
        return Err(format!("the rules of a queue may have {most} names, values and operators"));
    }
    Ok(())
}

/// Returns the number of a rule's tokens and compared properties.
fn count_parts(rule: &Rule) -> usize {
    let tokens = |sql: &Sql| tokens::split(&sql.0).map_or(0, |all| all.len());
    let of_filter = match &rule.filter {
        Filter::True | Filter::False => 1,
        Filter::Sql(sql) => tokens(sql),
        Filter::Correlation(system, user) => system.len() + user.len(),
    };
    of_filter + rule.action.as_ref().map_or(0, tokens)
}

/// Returns the label of the rule `$Default`, which accepts all messages.
pub(crate) fn default_label() -> (String, String) {
    Rule { filter: Filter::True, action: None }.label(DEFAULT)
}

pub(crate) fn apply(
    rules: &Rules,
    record: &PlainRecord,
    sources: &dyn Sources,
    work: &mut usize,
) -> Selected {
    if rules.accepts_all() {
        return Selected::Unchanged;
    }
    let message = Message::as_sent(record);
    let header_bytes = record.memory_bytes() - record.value.as_ref().map_or(0, |it| it.len());
    *work += memory::work_of(message.memory_bytes + header_bytes);
    let mut is_kept = false;
    let mut copies = Vec::new();
    for rule in rules.filters.iter().chain(&rules.actions) {
        if is_kept && rule.action.is_none() {
            continue;
        }
        if *work > limits::LONG_WORK {
            return Selected::Failed("the rules need too much work for this message");
        }
        let mut evaluation = Evaluation::new(sources);
        let matches = rule.matches(&message, &mut evaluation);
        *work += evaluation.work();
        is_kept |= matches && rule.action.is_none();
        if matches && rule.action.is_some() {
            let mut evaluation = Evaluation::new(sources);
            let changed = rule.copy(&message, &mut evaluation);
            let mut copy = record.clone();
            message.change_record(&changed, &mut copy);
            *work += evaluation.work() + changed.memory_bytes + header_bytes;
            copies.push(copy);
        }
    }
    match (is_kept, copies.is_empty()) {
        (false, true) => Selected::Nothing,
        (true, true) => Selected::Unchanged,
        (true, false) => Selected::Copies(record.clone(), copies),
        (false, false) => Selected::Copies(copies.remove(0), copies),
    }
}
