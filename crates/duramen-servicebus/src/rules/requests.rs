//! Answers the clients' rule managers, which use AMQP.

use duramen_broker::{Broker, Session};
use serde_amqp::Value;
use serde_amqp::described::Described;
use serde_amqp::descriptor::Descriptor;

use super::format::{CORRELATED, Constants, Filter, Rule, Sql, rules};
use super::scalar::Scalar;
use super::store::Store;
use crate::error::{Condition, Failure, persist};
use crate::format::{as_integer, as_text, field, map};

const RULE: u64 = 0x0137_0000_0004;
const NO_ACTION: u64 = 0x0137_0000_0005;
const SQL_ACTION: u64 = 0x0137_0000_0006;
// Microsoft's codes for filters have one digit less.
const SQL_FILTER: u64 = 0x0013_7000_0006;
const TRUE_FILTER: u64 = 0x0013_7000_0007;
const FALSE_FILTER: u64 = 0x0013_7000_0008;
const CORRELATION_FILTER: u64 = 0x0013_7000_0009;
const COMPATIBILITY_LEVEL: i32 = 20;

/// Executes `add-rule`, `remove-rule` or `enumerate-rules`. Returns the body of the reply.
pub(crate) async fn manage(
    broker: &Broker,
    user: &Session,
    queue: &str,
    operation: &str,
    body: &Value,
) -> Result<Value, Failure> {
    persist(|| broker.metadata().refresh()).await?;
    let store = Store::open(broker, user, queue)?;
    let name = field(body, "rule-name").and_then(as_text).unwrap_or_default();
    match operation {
        "add-rule" => {
            let rule = field(body, "rule-description").and_then(read).ok_or_else(|| {
                Condition::Argument.because("'rule-description' is missing or invalid")
            })?;
            store.add(name, &rule).await?;
        }
        "remove-rule" => store.remove(name).await?,
        _ => {
            let number = |name: &str| usize::try_from(as_integer(field(body, name)?)?).ok();
            let page = rules(&store.queue.settings)
                .skip(number("skip").unwrap_or(0))
                .take(number("top").unwrap_or(usize::MAX));
            let page =
                page.map(|(name, it)| map([("rule-description", write(name, it))])).collect();
            return Ok(map([("rules", Value::List(page))]));
        }
    }
    Ok(Value::Null)
}

pub(super) fn read(description: &Value) -> Option<Rule> {
    let sql = |name: &str| {
        let text = as_text(field(field(description, name)?, "expression")?)?;
        (!text.trim().is_empty()).then(|| Sql(text.to_owned(), Constants::new()))
    };
    let filter = match sql("sql-filter") {
        // Clients send their true and false filters as these texts.
        Some(it) if it.0 == "1=1" => Filter::True,
        Some(it) if it.0 == "1=0" => Filter::False,
        Some(it) => Filter::Sql(it),
        None => correlation(field(description, "correlation-filter")?)?,
    };
    Some(Rule { filter, action: sql("sql-rule-action") })
}

fn correlation(filter: &Value) -> Option<Filter> {
    let (mut system, mut user) = (std::collections::BTreeMap::new(), Constants::new());
    for (name, key) in CORRELATED {
        if let Some(value) = field(filter, key) {
            system.insert(name.to_owned(), as_text(value)?.to_owned());
        }
    }
    if let Some(Value::Map(properties)) = field(filter, "properties") {
        for (name, value) in properties {
            user.insert(as_text(name)?.to_owned(), Scalar::of(value).into_typed_text()?);
        }
    }
    Some(Filter::Correlation(system, user))
}

fn described(code: u64, fields: Vec<Value>) -> Value {
    Value::Described(Box::new(Described {
        descriptor: Descriptor::Code(code),
        value: Value::List(fields),
    }))
}

pub(super) fn write(name: &str, rule: Rule) -> Value {
    let sql =
        |code, it: Sql| described(code, vec![Value::String(it.0), Value::Int(COMPATIBILITY_LEVEL)]);
    let filter = match rule.filter {
        Filter::True => described(TRUE_FILTER, Vec::new()),
        Filter::False => described(FALSE_FILTER, Vec::new()),
        Filter::Sql(it) => sql(SQL_FILTER, it),
        Filter::Correlation(mut system, user) => {
            let mut fields = Vec::from(
                CORRELATED.map(|(name, _)| system.remove(name).map_or(Value::Null, Value::String)),
            );
            fields.push(map(user.iter().filter_map(|(name, (kind, text))| {
                let small = text.parse().ok().filter(|_| kind == "int").map(Value::Int);
                Some((name.as_str(), small.or_else(|| Scalar::parse(kind, text)?.into_value())?))
            })));
            described(CORRELATION_FILTER, fields)
        }
    };
    let action =
        rule.action.map_or_else(|| described(NO_ACTION, Vec::new()), |it| sql(SQL_ACTION, it));
    described(RULE, vec![filter, action, name.into(), Value::Timestamp(0_i64.into())])
}
