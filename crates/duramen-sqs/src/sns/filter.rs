//! Filter policies, which select messages by their attributes or by their JSON body.

use std::cell::Cell;
use std::cmp::Ordering;
use std::net::IpAddr;

use duramen_types::label;
use serde_json::{Map, Number, Value};

use crate::limits;

/// SNS compares numbers to five decimal places.
const PRECISION: f64 = 0.000_005;

/// The text whose comparison counts as one step.
const STEP_BYTES: usize = 8;

/// Counts the comparisons for one request. After the limit, nothing matches.
#[derive(Debug, Default)]
pub(crate) struct Work(Cell<usize>);

impl Work {
    pub(super) fn is_exceeded(&self) -> bool {
        self.0.get() > limits::FILTER_STEPS_MAX
    }

    fn spend(&self, steps: usize) -> bool {
        self.0.set(self.0.get().saturating_add(steps));
        !self.is_exceeded()
    }
}

/// Accepts an object that meets all conditions.
#[derive(Debug, Default)]
pub(crate) struct Filter(Vec<Condition>);

#[derive(Debug)]
enum Condition {
    /// A value of the field passes one of the tests.
    Field(String, Vec<Test>),
    /// An object in the field passes the filter.
    Nested(String, Filter),
    Or(Vec<Filter>),
}

#[derive(Debug)]
enum Test {
    AnythingBut(Vec<Test>),
    Equals(Value),
    /// Has the text in lower case.
    EqualsIgnoringCase(String),
    Exists(bool),
    Network(IpAddr, u32),
    /// Each bound has the accepted results of a comparison with it.
    Numeric(Vec<(Number, &'static [Ordering])>),
    /// Has the texts between the stars.
    Wildcard(Vec<String>),
}

impl Filter {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > label::BYTES_MAX {
            return Err(format!("must have at most {} bytes", label::BYTES_MAX));
        }
        Self::of(&serde_json::from_str(text).map_err(|it| format!("must be a JSON object: {it}"))?)
    }

    fn of(fields: &Map<String, Value>) -> Result<Self, String> {
        fields
            .iter()
            .map(|(name, value)| Condition::of(name, value))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    fn inner(name: &str, value: &Value) -> Result<Self, String> {
        let fields = value.as_object().filter(|it| !it.is_empty());
        Self::of(
            fields
                .ok_or_else(|| format!("{name:?} needs an array or an object that is not empty"))?,
        )
    }

    pub(super) fn is_nested(&self) -> bool {
        self.0.iter().any(|condition| match condition {
            Condition::Field(..) => false,
            Condition::Nested(..) => true,
            Condition::Or(filters) => filters.iter().any(Self::is_nested),
        })
    }

    /// An empty filter accepts every message, and the others only objects.
    pub(crate) fn accepts(&self, message: &Value, work: &Work) -> bool {
        self.0.is_empty() || (message.is_object() && self.matches(message, work))
    }

    fn matches(&self, object: &Value, work: &Work) -> bool {
        self.0.iter().all(|condition| work.spend(1) && condition.matches(object, work))
    }
}

impl Condition {
    fn of(name: &str, value: &Value) -> Result<Self, String> {
        let Some(items) = value.as_array().filter(|it| !it.is_empty()) else {
            return Ok(Self::Nested(name.to_owned(), Filter::inner(name, value)?));
        };
        if name == "$or" {
            return items
                .iter()
                .map(|it| Filter::inner(name, it))
                .collect::<Result<_, _>>()
                .map(Self::Or);
        }
        let test =
            |it| Test::of(it).ok_or_else(|| format!("{name:?} has the invalid condition {it}"));
        Ok(Self::Field(name.to_owned(), items.iter().map(test).collect::<Result<_, _>>()?))
    }

    fn matches(&self, object: &Value, work: &Work) -> bool {
        match self {
            Self::Field(name, tests) => {
                let mut values = flatten(object.get(name), work);
                values.retain(|it| !it.is_object());
                tests.iter().any(|test| match test {
                    Test::Exists(is_wanted) => work.spend(1) && *is_wanted != values.is_empty(),
                    _ => work.spend(1) && values.iter().any(|value| test.passes(value, work)),
                })
            }
            Self::Nested(name, filter) => match flatten(object.get(name), work)[..] {
                [] => filter.matches(&Value::Null, work),
                ref values => values.iter().any(|value| filter.matches(value, work)),
            },
            Self::Or(filters) => filters.iter().any(|filter| filter.matches(object, work)),
        }
    }
}

/// Returns a value, or the values in an array and its inner arrays.
fn flatten<'a>(field: Option<&'a Value>, work: &Work) -> Vec<&'a Value> {
    let mut values = Vec::new();
    let mut pending = Vec::from_iter(field);
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) if work.spend(items.len()) => pending.extend(items),
            Value::Array(_) => {}
            _ => values.push(value),
        }
    }
    values
}

impl Test {
    fn of(value: &Value) -> Option<Self> {
        if !value.is_object() {
            return (!value.is_array()).then(|| Self::Equals(value.clone()));
        }
        let (operator, operand) = only_field(value)?;
        match operator {
            "anything-but" => Self::excluded(operand).map(Self::AnythingBut),
            "cidr" => network(operand.as_str()?),
            "exists" => operand.as_bool().map(Self::Exists),
            "numeric" => bounds(operand.as_array()?).map(Self::Numeric),
            _ => Self::of_text(operator, operand.as_str()?),
        }
    }

    fn of_text(operator: &str, text: &str) -> Option<Self> {
        match operator {
            "equals-ignore-case" => Some(Self::EqualsIgnoringCase(text.to_lowercase())),
            "prefix" => Some(Self::Wildcard(vec![text.to_owned(), String::new()])),
            "suffix" => Some(Self::Wildcard(vec![String::new(), text.to_owned()])),
            "wildcard" => split_at_stars(text).map(Self::Wildcard),
            _ => None,
        }
    }

    /// Reads the operand of `anything-but`.
    fn excluded(operand: &Value) -> Option<Vec<Self>> {
        if let Some((operator, texts)) = only_field(operand) {
            return one_or_more(texts)?
                .iter()
                .map(|it| Self::of_text(operator, it.as_str()?))
                .collect();
        }
        let exact =
            |it: &Value| (it.is_string() || it.is_number()).then(|| Self::Equals(it.clone()));
        one_or_more(operand)?.iter().map(exact).collect()
    }

    fn passes(&self, value: &Value, work: &Work) -> bool {
        let text = value.as_str();
        let scanned = match self {
            Self::EqualsIgnoringCase(_) => text.map_or(0, str::len),
            Self::Wildcard(parts) if parts.len() > 2 => {
                text.map_or(0, str::len) + parts.iter().map(String::len).sum::<usize>()
            }
            _ => 0,
        };
        if !work.spend(1 + scanned / STEP_BYTES) {
            return false;
        }
        match self {
            Self::AnythingBut(tests) => !tests.iter().any(|it| it.passes(value, work)),
            Self::Equals(wanted) => match (value, wanted) {
                (Value::Number(number), Value::Number(wanted)) => compare(number, wanted).is_eq(),
                _ => value == wanted,
            },
            Self::EqualsIgnoringCase(wanted) => text.is_some_and(|it| it.to_lowercase() == *wanted),
            Self::Exists(is_wanted) => *is_wanted,
            Self::Network(start, bits) => {
                text.and_then(|it| it.parse().ok()).is_some_and(|it| is_within(it, *start, *bits))
            }
            Self::Numeric(bounds) => value.as_number().is_some_and(|number| {
                bounds.iter().all(|(bound, accepted)| accepted.contains(&compare(number, bound)))
            }),
            Self::Wildcard(parts) => text.is_some_and(|it| has_parts(it, parts)),
        }
    }
}

fn only_field(value: &Value) -> Option<(&str, &Value)> {
    let fields = value.as_object().filter(|it| it.len() == 1)?;
    fields.iter().next().map(|(name, value)| (name.as_str(), value))
}

fn one_or_more(value: &Value) -> Option<&[Value]> {
    Some(value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
        .filter(|it| !it.is_empty())
}

fn compare(number: &Number, other: &Number) -> Ordering {
    // Beyond 53 bits, neighboring whole numbers have the same float.
    if let (Some(number), Some(other)) = (number.as_i128(), other.as_i128()) {
        return number.cmp(&other);
    }
    let number = number.as_f64().unwrap_or_default();
    let other = other.as_f64().unwrap_or_default();
    if (number - other).abs() < PRECISION { Ordering::Equal } else { number.total_cmp(&other) }
}

/// Reads one comparison, or a lower and then an upper bound.
fn bounds(items: &[Value]) -> Option<Vec<(Number, &'static [Ordering])>> {
    let bound = |operator: &Value, number: &Value| {
        let accepted: &[Ordering] = match operator.as_str()? {
            "<" => &[Ordering::Less],
            "<=" => &[Ordering::Less, Ordering::Equal],
            "=" => &[Ordering::Equal],
            ">=" => &[Ordering::Greater, Ordering::Equal],
            ">" => &[Ordering::Greater],
            _ => return None,
        };
        Some((number.as_number()?.clone(), accepted))
    };
    match items {
        [operator, number] => Some(vec![bound(operator, number)?]),
        [above, low, below, high] => {
            let low = bound(above, low)?;
            let high = bound(below, high)?;
            let is_range = low.1.contains(&Ordering::Greater) && high.1.contains(&Ordering::Less);
            (is_range && compare(&low.0, &high.0).is_lt()).then(|| vec![low, high])
        }
        _ => None,
    }
}

fn network(text: &str) -> Option<Test> {
    let (start, bits) = text.split_once('/')?;
    let start: IpAddr = start.parse().ok()?;
    let bits: u32 = bits.parse().ok()?;
    (bits <= if start.is_ipv4() { 32 } else { 128 }).then_some(Test::Network(start, bits))
}

fn is_within(address: IpAddr, start: IpAddr, bits: u32) -> bool {
    match (address, start) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= bits,
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= bits,
        _ => false,
    }
}

/// A backslash escapes a star or a backslash. Two stars in a row are invalid.
fn split_at_stars(pattern: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' if part.is_empty() && !parts.is_empty() => return None,
            '*' => parts.push(std::mem::take(&mut part)),
            '\\' => part.push(characters.next().filter(|it| matches!(it, '*' | '\\'))?),
            _ => part.push(character),
        }
    }
    parts.push(part);
    Some(parts)
}

fn has_parts(text: &str, parts: &[String]) -> bool {
    let [first, middle @ .., last] = parts else {
        return parts.first().is_some_and(|it| it == text);
    };
    let inner = text.strip_prefix(first).and_then(|it| it.strip_suffix(last));
    let rest = inner.and_then(|inner| {
        middle.iter().try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))
    });
    rest.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn accepts(policy: &Value, message: &Value) -> bool {
        Filter::parse(&policy.to_string()).unwrap().accepts(message, &Work::default())
    }

    #[test]
    fn each_operator_accepts_and_rejects() {
        let cases = [
            (json!("a"), json!(["b", ["a"]]), json!("A")),
            (json!(100), json!(1e2), json!("100")),
            (
                json!(9_007_199_254_740_993_u64),
                json!(9_007_199_254_740_993_u64),
                json!(9_007_199_254_740_992_u64),
            ),
            (json!(null), json!(null), json!([])),
            (json!(true), json!(true), json!("true")),
            (json!({ "prefix": "a*" }), json!("a*b"), json!("ab")),
            (json!({ "suffix": "b" }), json!("ab"), json!("ba")),
            (json!({ "equals-ignore-case": "Éa" }), json!("éA"), json!("ea")),
            (json!({ "wildcard": "a*b*\\*" }), json!("aébb*"), json!("a*")),
            (json!({ "wildcard": "a*a" }), json!("aa"), json!("a")),
            (json!({ "anything-but": ["a", "b"] }), json!(["a", "c"]), json!(["a", "b"])),
            (json!({ "anything-but": { "suffix": ["a"] } }), json!("ab"), json!("ba")),
            (json!({ "numeric": [">", 0, "<=", 5] }), json!(5), json!(0)),
            (json!({ "cidr": "10.0.0.0/24" }), json!("10.0.0.255"), json!("10.0.1.0")),
            (json!({ "cidr": "1::/16" }), json!("1::2"), json!("0.1.0.0")),
            (json!({ "exists": true }), json!(0), json!({ "b": 1 })),
            (json!({ "exists": false }), json!([]), json!("")),
        ];
        for (test, good, bad) in cases {
            let policy = json!({ "a": [test] });
            assert!(accepts(&policy, &json!({ "a": good })), "{policy}");
            assert!(!accepts(&policy, &json!({ "a": bad })), "{policy}");
        }
    }

    #[test]
    fn nested_conditions_need_one_object_that_meets_them_all() {
        let policy = json!({ "a": { "b": [1], "$or": [{ "c": [2] }, { "d": [3] }] } });
        assert!(accepts(&policy, &json!({ "a": [{ "b": 0 }, { "b": 1, "d": 3 }] })));
        assert!(!accepts(&policy, &json!({ "a": [{ "b": 1 }, { "d": 3 }] })));
        let absent = json!({ "a": { "b": [{ "exists": false }] } });
        assert!(accepts(&absent, &json!({})) && !accepts(&absent, &Value::Null));
    }

    #[test]
    fn invalid_policy_is_rejected() {
        let tests = [
            json!([]),
            json!({}),
            json!("a"),
            json!([["a"]]),
            json!([{ "exists": 1 }]),
            json!([{ "unknown": "a" }]),
            json!([{ "anything-but": [] }]),
            json!([{ "numeric": [">", 2, "<", 1] }]),
            json!([{ "numeric": ["<", 1, ">", 2] }]),
            json!([{ "cidr": "10.0.0.0/33" }]),
            json!([{ "wildcard": "a**" }]),
        ];
        for test in tests {
            assert!(Filter::parse(&json!({ "a": test }).to_string()).is_err(), "{test}");
        }
    }

    #[test]
    fn filters_do_limited_work() {
        let filter = Filter::parse(&json!({ "a": vec![true; 1_000] }).to_string()).unwrap();
        let is_exceeded = |values| {
            let work = Work::default();
            assert!(!filter.accepts(&json!({ "a": vec![false; values] }), &work));
            work.is_exceeded()
        };
        assert!(!is_exceeded(100) && is_exceeded(limits::FILTER_STEPS_MAX / 1_000));
    }
}
