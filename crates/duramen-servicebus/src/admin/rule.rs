//! The requests about rules, and their XML.

use std::sync::Arc;

use duramen_metadata::Settings;
use http::Response;

use super::find::Found;
use super::target::Page;
use super::{Call, Reply, atom};
use crate::entity::properties::NO_TIME;
use crate::error::{Condition, Failure};
use crate::format::xml::{self, Element, escape, leaf};
use crate::rules::format::{CORRELATED, Constants, Filter, Rule, Sql, rules};
use crate::rules::store::{Store, checked_label};
use crate::rules::{DEFAULT, default_label};

const PAIR: &str = "KeyValueOfstringanyType";
const SCHEMA: &str = r#"xmlns:d6p1="http://www.w3.org/2001/XMLSchema""#;

impl Call<'_> {
    fn store(&self, path: &str) -> Result<Store<'_>, Failure> {
        Store::open(&self.node.broker, self.user, &self.node.name_of(path))
    }

    fn rule_entry(&self, store: &Store<'_>, name: &str, rule: &Rule) -> String {
        let path = format!("{}/Rules/{name}", Found::Queue(Arc::clone(&store.queue)).path());
        self.entry(&path, name, "RuleDescription", &write(name, rule))
    }

    pub(super) fn list_rules(&self, path: &str) -> Reply {
        let store = self.store(path)?;
        let all: Vec<_> = rules(&store.queue.settings).collect();
        let (page, next) = Page::parse(self.request.head.uri.query())?.cut(&all);
        let entries: String =
            page.iter().map(|(name, it)| self.rule_entry(&store, name, it)).collect();
        Ok(self.feed("Rules", &entries, next))
    }

    pub(super) fn get_rule(&self, path: &str, name: &str) -> Reply {
        let store = self.store(path)?;
        let found = rules(&store.queue.settings).find(|it| it.0.eq_ignore_ascii_case(name));
        let (name, rule) = found.ok_or_else(|| Failure::missing(name))?;
        Ok(atom::response("entry", self.rule_entry(&store, name, &rule)))
    }

    pub(super) async fn put_rule(&self, path: &str, name: &str) -> Reply {
        let (store, description) = (self.store(path)?, xml::description(self.body)?);
        if description.name != "RuleDescription" {
            return Err(Condition::Argument.because("the description does not fit the path"));
        }
        let rule = read(&description)?;
        if self.is_update() {
            store.replace(name, &rule).await?;
        } else {
            store.add(name, &rule).await?;
        }
        Ok(self.written(self.rule_entry(&store, name, &rule)))
    }

    pub(super) async fn delete_rule(&self, path: &str, name: &str) -> Reply {
        self.store(path)?.remove(name).await?;
        Ok(Response::default())
    }
}

/// Returns the label of the rule with which a subscription is created.
pub(super) fn first_label(subscription: &Element) -> Result<(String, String), Failure> {
    let Some(rule) = subscription.child("DefaultRuleDescription") else {
        return Ok(default_label());
    };
    checked_label(&Settings::new(), rule.text_of("Name").unwrap_or(DEFAULT), &read(rule)?)
}

pub(super) fn read(description: &Element) -> Result<Rule, Failure> {
    let filter = match description.child("Filter").map(|it| (it.kind.as_str(), it)) {
        None | Some(("TrueFilter", _)) => Filter::True,
        Some(("FalseFilter", _)) => Filter::False,
        Some(("SqlFilter", it)) => Filter::Sql(read_sql(it)?),
        Some(("CorrelationFilter", it)) => {
            let system = CORRELATED
                .into_iter()
                .filter_map(|(name, _)| Some((name.to_owned(), it.text_of(name)?.to_owned())));
            Filter::Correlation(system.collect(), read_constants(it.child("Properties"))?)
        }
        Some((other, _)) => {
            return Err(Condition::Argument.because(format!("there is no filter type '{other}'")));
        }
    };
    Ok(Rule { filter, action: description.child("Action").map_or(Ok(None), read_action)? })
}

/// Clients send an `EmptyRuleAction` for a rule without an action.
fn read_action(element: &Element) -> Result<Option<Sql>, Failure> {
    let sql = read_sql(element)?;
    let has_expression = !sql.0.trim().is_empty();
    if element.kind == "SqlRuleAction" && !has_expression {
        return Err(Condition::Argument.because("a SqlRuleAction needs a SqlExpression"));
    }
    Ok(has_expression.then_some(sql))
}

fn read_sql(element: &Element) -> Result<Sql, Failure> {
    let text = element.text_of("SqlExpression").unwrap_or_default();
    Ok(Sql(text.to_owned(), read_constants(element.child("Parameters"))?))
}

fn read_constants(list: Option<&Element>) -> Result<Constants, Failure> {
    let pairs = list.into_iter().flat_map(|it| &it.children).map(|pair| {
        let Element { kind, text, .. } = pair.child("Value")?;
        let kind = if kind.is_empty() { "string" } else { kind.as_str() };
        Some((pair.text_of("Key")?.to_owned(), (kind.to_owned(), text.clone())))
    });
    pairs.collect::<Option<Constants>>().ok_or_else(|| {
        Condition::Argument.because("a parameter or property needs a Key and a Value")
    })
}

fn write(name: &str, rule: &Rule) -> String {
    let (kind, filter) = match &rule.filter {
        Filter::True => ("True", write_sql("1=1", &Constants::new())),
        Filter::False => ("False", write_sql("1=0", &Constants::new())),
        Filter::Sql(it) => ("Sql", write_sql(&it.0, &it.1)),
        Filter::Correlation(system, user) => {
            let system =
                CORRELATED.into_iter().filter_map(|(name, _)| Some(leaf(name, system.get(name)?)));
            ("Correlation", system.chain([write_constants("Properties", user)]).collect::<String>())
        }
    };
    let action = match &rule.action {
        Some(it) => {
            format!(r#"<Action i:type="SqlRuleAction">{}</Action>"#, write_sql(&it.0, &it.1))
        }
        None => r#"<Action i:type="EmptyRuleAction"/>"#.to_owned(),
    };
    let filter = format!(r#"<Filter i:type="{kind}Filter">{filter}</Filter>"#);
    [filter, action, leaf("CreatedAt", NO_TIME), leaf("Name", name)].concat()
}

fn write_sql(text: &str, parameters: &Constants) -> String {
    [
        leaf("SqlExpression", text),
        leaf("CompatibilityLevel", "20"),
        write_constants("Parameters", parameters),
    ]
    .concat()
}

fn write_constants(list: &str, all: &Constants) -> String {
    let pairs = all.iter().map(|(name, (kind, text))| {
        let (key, kind, text) = (leaf("Key", name), escape(kind), escape(text));
        format!(r#"<{PAIR}>{key}<Value i:type="d6p1:{kind}" {SCHEMA}>{text}</Value></{PAIR}>"#)
    });
    if all.is_empty() {
        String::new()
    } else {
        format!("<{list}>{}</{list}>", pairs.collect::<String>())
    }
}
