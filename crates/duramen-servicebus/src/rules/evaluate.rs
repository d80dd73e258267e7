//! Evaluates one rule for one message, with three-valued logic and limited work.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_amqp::Value;

use super::parse::{Expression, Property, Statement};
use super::scalar::{MISMATCH, Outcome, Scalar};
use super::system::System;
use crate::format::encode;
use crate::limits::{LOOKUP_WORK, PROPERTIES_BYTES_MAX, RULE_WORK_MAX, VALUE_BYTES};
use crate::message::Message;

/// The work of a time or a duration, for which the other operand may be parsed in several formats.
const TIME_WORK: usize = 2_048;

/// The sources of the time and of GUIDs.
pub(crate) trait Sources: Sync {
    fn now_ms(&self) -> i64;
    fn new_id(&self) -> String;
}

/// Sources that always give the same values.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) struct Fixed;

#[cfg(any(test, feature = "fuzz"))]
impl Sources for Fixed {
    fn now_ms(&self) -> i64 {
        0
    }

    fn new_id(&self) -> String {
        "01010101-0101-0101-0101-010101010101".to_owned()
    }
}

pub(crate) struct Evaluation<'a> {
    sources: &'a dyn Sources,
    work_left: usize,
    /// The work besides copying and comparing. It does not count against the limit of a rule.
    overhead: usize,
}

/// A property. The name of an existing one has the case that it has in the message.
enum Place<'a> {
    System(System),
    User(Cow<'a, str>),
}

/// A part of a `LIKE` pattern.
enum Part {
    Many,
    One,
    /// One byte of a character.
    Exact(u8),
}

impl<'a> Evaluation<'a> {
    pub(crate) const fn new(sources: &'a dyn Sources) -> Self {
        Self { sources, work_left: RULE_WORK_MAX, overhead: 0 }
    }

    /// Returns the work so far.
    pub(crate) const fn work(&self) -> usize {
        RULE_WORK_MAX - self.work_left + self.overhead
    }

    fn spend(&mut self, work: usize) -> Outcome<()> {
        if work > self.work_left {
            return Err("the rule needs too much work");
        }
        self.work_left -= work;
        Ok(())
    }

    fn charged(&mut self, value: Scalar) -> Outcome {
        self.overhead += match value {
            Scalar::Time(_) | Scalar::Span(_) => TIME_WORK,
            _ => LOOKUP_WORK,
        };
        self.spend(if let Scalar::Text(it) = &value { it.len() } else { 1 })?;
        Ok(value)
    }

    pub(super) fn value(&mut self, expression: &Expression, message: &Message) -> Outcome {
        let value = match expression {
            Expression::Constant(it) => it.clone(),
            Expression::Parameter(it) => Scalar::clone(it),
            Expression::Property(it) => self.get(it, message)?.unwrap_or(Scalar::Null),
            Expression::Exists(it) => {
                let found = self.get(it, message)?;
                if let Some(Scalar::Text(text)) = &found {
                    self.overhead += text.len();
                }
                Scalar::Bool(found.is_some())
            }
            Expression::NewId => Scalar::parse("guid", &self.sources.new_id()).ok_or(MISMATCH)?,
            Expression::Not(it) => of_truth(self.value(it, message)?.truth()?.map(|it| !it)),
            Expression::IsNull(it) => Scalar::Bool(self.value(it, message)? == Scalar::Null),
            Expression::In(left, items) => {
                let (left, mut found) = (self.value(left, message)?, Scalar::Bool(false));
                for item in items {
                    let equal =
                        combine(self.charged(left.clone())?, "=", self.value(item, message)?)?;
                    found = combine(found, "or", equal)?;
                }
                found
            }
            Expression::Like(text, pattern, escape) => {
                let escape = escape.as_ref().map(|it| self.value(it, message)).transpose()?;
                match (self.value(text, message)?, self.value(pattern, message)?) {
                    (Scalar::Text(text), Scalar::Text(pattern)) if escape != Some(Scalar::Null) => {
                        Scalar::Bool(self.is_like(&text, &parts(&pattern, escape)?)?)
                    }
                    _ => Scalar::Null,
                }
            }
            Expression::Chain(first, rest) => {
                let mut left = self.value(first, message)?;
                for (operator, right) in rest {
                    if matches!(
                        (*operator, &left),
                        ("and", Scalar::Bool(false)) | ("or", Scalar::Bool(true))
                    ) {
                        break;
                    }
                    left = combine(left, operator, self.value(right, message)?)?;
                }
                left
            }
        };
        self.charged(value)
    }

    fn get(&mut self, property: &Property, message: &Message) -> Outcome<Option<Scalar>> {
        Ok(match self.place(property, message)? {
            Place::System(it) => {
                self.overhead += message.annotations.len();
                Some(it.get(message, &|| self.sources.now_ms())).filter(|it| *it != Scalar::Null)
            }
            Place::User(name) => message.application.get(&*name).map(Scalar::of),
        })
    }

    fn place<'p>(&mut self, property: &'p Property, message: &Message) -> Outcome<Place<'p>> {
        let name: Cow<'p, str> = match property {
            Property::System(it) => return Ok(Place::System(*it)),
            Property::User(name) => Cow::Borrowed(name.as_str()),
            Property::Computed(name) => {
                let Scalar::Text(name) = self.value(name, message)? else { return Err(MISMATCH) };
                match name.split_once('.') {
                    Some((scope, own)) if scope.eq_ignore_ascii_case("sys") => {
                        return System::named(own)
                            .map(Place::System)
                            .ok_or("a system property does not exist");
                    }
                    Some((scope, own)) if scope.eq_ignore_ascii_case("user") => {
                        Cow::Owned(own.to_owned())
                    }
                    _ => Cow::Owned(name),
                }
            }
        };
        if !message.application.contains_key(&*name) {
            for key in message.application.keys() {
                self.overhead += LOOKUP_WORK / 8;
                self.spend(1 + key.len().min(name.len()))?;
                if key
                    .chars()
                    .flat_map(char::to_lowercase)
                    .eq(name.chars().flat_map(char::to_lowercase))
                {
                    return Ok(Place::User(Cow::Owned(key.clone())));
                }
            }
        }
        Ok(Place::User(name))
    }

    /// After a mismatch, only the latest `%` needs to take another character.
    fn is_like(&mut self, text: &str, pattern: &[Part]) -> Outcome<bool> {
        let bytes = text.as_bytes();
        let mut at = 0;
        let mut next = 0;
        // The places in the text and in the pattern after the latest `%`.
        let mut latest: Option<(usize, usize)> = None;
        loop {
            let part = pattern.get(next);
            // A character counts once, so its continuation bytes are free.
            if !matches!(part, Some(Part::Exact(0x80..=0xBF))) {
                self.spend(1)?;
            }
            next += 1;
            match part {
                Some(Part::Many) => latest = Some((at, next)),
                _ if at == bytes.len() => return Ok(part.is_none()),
                Some(Part::One) => at = text.ceil_char_boundary(at + 1),
                Some(Part::Exact(byte)) if *byte == bytes[at] => at += 1,
                _ => {
                    let Some((start, after)) = latest else { return Ok(false) };
                    at = text.ceil_char_boundary(start + 1);
                    next = after;
                    latest = Some((at, next));
                }
            }
        }
    }

    /// Returns a copy of the message after all statements of an action.
    pub(super) fn changed(&mut self, action: &[Statement], message: &Message) -> Outcome<Message> {
        let mut copy = message.clone();
        for statement in action {
            self.overhead += LOOKUP_WORK + copy.application.len();
            let (property, value) = match statement {
                Statement::Set(property, value) => (property, Some(self.value(value, &copy)?)),
                Statement::Remove(property) => (property, None),
            };
            match (self.place(property, &copy)?, value) {
                (Place::System(it), value) => it.set(&mut copy, value.unwrap_or(Scalar::Null))?,
                (Place::User(name), None) => drop(copy.application.shift_remove(&*name)),
                (Place::User(name), Some(value)) => {
                    let value = replacement(copy.application.get(&*name), value).ok_or(MISMATCH)?;
                    copy.application.insert(name.into_owned(), value);
                }
            }
        }
        let sections =
            [encode(&copy.annotations), encode(&copy.properties), encode(&copy.application)];
        let bytes: usize = sections.iter().map(|it| it.len()).sum();
        copy.memory_bytes += bytes + action.len() * VALUE_BYTES;
        if bytes > PROPERTIES_BYTES_MAX {
            return Err("the changed properties are too large");
        }
        Ok(copy)
    }
}

/// A property keeps its type if the new value can be converted to it.
fn replacement(old: Option<&Value>, new: Scalar) -> Option<Value> {
    match (old, new) {
        (Some(Value::Int(_)), Scalar::Integer(it)) => {
            Some(i32::try_from(it).map_or(Value::Long(it), Value::Int))
        }
        (_, new) => new.promoted(&old.map_or(Scalar::Null, Scalar::of)).into_value(),
    }
}

fn of_truth(truth: Option<bool>) -> Scalar {
    truth.map_or(Scalar::Null, Scalar::Bool)
}

fn combine(left: Scalar, operator: &str, right: Scalar) -> Outcome {
    let test: fn(Ordering) -> bool = match operator {
        "and" | "or" => {
            let (left, right, decisive) = (left.truth()?, right.truth()?, Some(operator == "or"));
            return Ok(of_truth(if left == decisive || right == decisive {
                decisive
            } else {
                left.and(right)
            }));
        }
        "=" => Ordering::is_eq,
        "<>" | "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return left.calculate(operator, right),
    };
    Ok(of_truth(left.compare(right).map(test)))
}

fn parts(pattern: &str, escape: Option<Scalar>) -> Outcome<Vec<Part>> {
    let escape = match escape {
        None => None,
        Some(Scalar::Text(it)) if it.chars().count() == 1 => it.chars().next(),
        Some(_) => return Err("ESCAPE needs one character"),
    };
    let (mut rest, mut all) = (pattern.chars(), Vec::new());
    while let Some(next) = rest.next() {
        match next {
            _ if Some(next) == escape => {
                push_exact(
                    &mut all,
                    rest.next().ok_or("a pattern ends with its escape character")?,
                );
            }
            '%' => all.push(Part::Many),
            '_' => all.push(Part::One),
            _ => push_exact(&mut all, next),
        }
    }
    Ok(all)
}

fn push_exact(parts: &mut Vec<Part>, character: char) {
    parts.extend(character.encode_utf8(&mut [0; 4]).bytes().map(Part::Exact));
}
