//! The rules of subscriptions, which select and change messages when they are sent.

mod evaluate;
pub(crate) mod format;
mod parse;
mod requests;
pub(crate) mod scalar;
pub(crate) mod store;
mod system;
#[cfg(test)]
mod tests;
mod tokens;

use duramen_env::Env;
use duramen_metadata::Settings;

use self::evaluate::Evaluation;
use self::format::{Filter, Rule};
use self::parse::{Expression, Statement};
pub(crate) use self::requests::manage;
use self::scalar::Scalar;
use crate::message::Message;

pub(crate) const DEFAULT: &str = "$Default";

/// The parsed rules of a subscription.
pub(crate) struct Rules(Vec<Program>);

/// What a subscription gets of a message.
pub(crate) struct Matches {
    /// Whether a rule without an action matches.
    pub(crate) is_unchanged: bool,
    /// A copy for each matching rule with an action.
    pub(crate) changed: Vec<Message>,
}

struct Program {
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
}

impl Rules {
    /// Parses the labels of a queue. An invalid rule matches no message.
    pub(crate) fn of(settings: &Settings) -> Self {
        Self(format::rules(settings).filter_map(|(name, it)| Program::of(name, &it).ok()).collect())
    }

    pub(crate) fn apply(&self, message: &Message, env: &Env) -> Matches {
        let new_id = || duramen_broker::random_id(&*env.random);
        self.apply_with(message, &|| env.clock.now().as_millis(), &new_id)
    }

    /// Like [`Self::apply`], with sources of the time and of GUIDs.
    pub(crate) fn apply_with(
        &self,
        message: &Message,
        now_ms: &dyn Fn() -> i64,
        new_id: &dyn Fn() -> String,
    ) -> Matches {
        let mut matches = Matches { is_unchanged: false, changed: Vec::new() };
        for Program { name, filter, action } in &self.0 {
            let mut evaluation = Evaluation::new(now_ms, new_id);
            if (matches.is_unchanged && action.is_none())
                || evaluation.value(filter, message) != Ok(Scalar::Bool(true))
            {
                continue;
            }
            let Some(action) = action else {
                matches.is_unchanged = true;
                continue;
            };
            let mut copy = evaluation.changed(action, message).unwrap_or_else(|error| {
                let mut copy = message.clone();
                copy.application.insert("RuleError".to_owned(), error.into());
                copy
            });
            copy.application.insert("RuleName".to_owned(), name.as_str().into());
            matches.changed.push(copy);
        }
        matches
    }
}

/// Returns the label of the rule `$Default`, which accepts all messages.
pub(crate) fn default_label() -> (String, String) {
    Rule { filter: Filter::True, action: None }.label(DEFAULT)
}
