//! Expressions that select records by their key and headers.
//!
//! ```text
//! any   = all { "||" all }
//! all   = term { "&&" term }
//! term  = "!" term | "(" any ")" | "exists" field | field test
//! test  = ("==" | "!=" | "starts_with") value | "in" "(" value { "," value } ")" | "exists"
//! field = "key" | "header." NAME
//! value = a word, or text in single or double quotes
//! ```
//!
//! A search also has the fields `value` and `value.PATH`, the tests `contains` and `icontains`, comparisons
//! and plain words. The filters of queues are stored, so they must remain valid for older nodes.

mod search;

use std::cmp::Ordering::{self, Equal, Greater, Less};

use bytes::Bytes;
use duramen_record::PlainRecord;

use crate::error::QueueError;
use crate::limits;

/// A parsed filter. The default one matches every record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter(Option<Expression>);

/// A part of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Key,
    Header(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Expression {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Test(Operand, Test),
    Words(Vec<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Field(Field),
    /// A part of the value, or with an empty path the whole value.
    Value(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Test {
    OneOf(Vec<String>),
    StartsWith(String),
    Contains(String),
    /// The part is in lower case.
    ContainsInAnyCase(String),
    /// The accepted results of a comparison with a value.
    Compares(&'static [Ordering], String),
}

const COMPARISONS: [(&str, &[Ordering]); 4] =
    [("<=", &[Less, Equal]), (">=", &[Greater, Equal]), ("<", &[Less]), (">", &[Greater])];

/// Returns the part of a record's value at a path, or the whole value for an empty path.
type ValueAt<'a> = &'a dyn Fn(&str) -> Option<Bytes>;

impl Filter {
    /// Parses a filter. Empty text matches every record.
    ///
    /// # Errors
    /// [`QueueError::Invalid`], which names the position of the mistake.
    pub fn parse(text: &str) -> Result<Self, QueueError> {
        Self::parse_as(text, false, false)
    }

    /// Parses the filter of a search, which may also examine values. With `equates_numbers`, 2.0 equals 2 in them.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_search(text: &str, equates_numbers: bool) -> Result<Self, QueueError> {
        Self::parse_as(text, true, equates_numbers)
    }

    fn parse_as(text: &str, is_search: bool, equates_numbers: bool) -> Result<Self, QueueError> {
        if text.len() > limits::SETTING_BYTES_MAX {
            let rule = format!("must have at most {} bytes", limits::SETTING_BYTES_MAX);
            return Err(QueueError::invalid("filter", rule));
        }
        let mut parser = Parser { rest: text.trim(), is_search, equates_numbers };
        if parser.rest.is_empty() {
            return Ok(Self::default());
        }
        let parsed = parser.any(0).and_then(|expression| match parser.rest {
            "" => Ok(expression),
            _ => Err(parser.expected("&& or ||")),
        });
        let words =
            |error| search::words(text).filter(|_| is_search).map(Expression::Words).ok_or(error);
        parsed.or_else(words).map(|expression| Self(Some(expression)))
    }

    /// Whether the record matches.
    #[must_use]
    pub fn matches(&self, record: &PlainRecord) -> bool {
        self.matches_with(record, &|_| None)
    }

    /// Whether the record matches a search. `value` returns the part of its value at a path, or the
    /// whole value for an empty path.
    #[must_use]
    pub fn matches_with(&self, record: &PlainRecord, value: ValueAt<'_>) -> bool {
        self.0.as_ref().is_none_or(|expression| expression.matches(record, value))
    }

    /// Returns the number of tests.
    pub(crate) fn tests(&self) -> usize {
        self.0.as_ref().map_or(0, Expression::tests)
    }

    pub(crate) const fn matches_all(&self) -> bool {
        self.0.is_none()
    }
}

impl Field {
    pub(crate) fn of<'a>(&self, record: &'a PlainRecord) -> Option<&'a Bytes> {
        match self {
            Self::Key => record.key.as_ref(),
            Self::Header(name) => record.header(name),
        }
    }
}

impl Expression {
    fn matches(&self, record: &PlainRecord, value: ValueAt<'_>) -> bool {
        match self {
            Self::Any(terms) => terms.iter().any(|term| term.matches(record, value)),
            Self::All(terms) => terms.iter().all(|term| term.matches(record, value)),
            Self::Not(term) => !term.matches(record, value),
            Self::Words(words) => search::has_words(words, record, value("").as_ref()),
            Self::Test(Operand::Field(field), test) => {
                field.of(record).is_some_and(|found| test.accepts(found))
            }
            Self::Test(Operand::Value(path), test) => {
                value(path).is_some_and(|found| test.accepts(&found))
            }
        }
    }

    fn tests(&self) -> usize {
        match self {
            Self::Any(terms) | Self::All(terms) => terms.iter().map(Self::tests).sum(),
            Self::Not(term) => term.tests(),
            Self::Test(..) | Self::Words(_) => 1,
        }
    }

    const fn exists(field: Operand) -> Self {
        Self::Test(field, Test::StartsWith(String::new()))
    }
}

impl Test {
    fn accepts(&self, found: &[u8]) -> bool {
        match self {
            Self::OneOf(values) => values.iter().any(|value| found == value.as_bytes()),
            Self::StartsWith(prefix) => found.starts_with(prefix.as_bytes()),
            Self::Compares(accepted, value) => {
                search::compare(found, value).is_some_and(|it| accepted.contains(&it))
            }
            Self::ContainsInAnyCase(part) => search::lower_case(found).contains(part.as_str()),
            Self::Contains(part) => memchr::memmem::find(found, part.as_bytes()).is_some(),
        }
    }
}

struct Parser<'a> {
    /// The text that is not parsed yet, without leading spaces.
    rest: &'a str,
    is_search: bool,
    equates_numbers: bool,
}

impl<'a> Parser<'a> {
    fn any(&mut self, depth: usize) -> Result<Expression, QueueError> {
        let all = |parser: &mut Self| parser.list("&&", |it| it.term(depth)).map(Expression::All);
        self.list("||", all).map(Expression::Any)
    }

    fn term(&mut self, depth: usize) -> Result<Expression, QueueError> {
        if depth > limits::FILTER_DEPTH_MAX {
            return Err(self.expected("fewer nested expressions"));
        }
        if self.skip("!") {
            Ok(Expression::Not(Box::new(self.term(depth + 1)?)))
        } else if self.rest.starts_with('(') {
            self.enclosed(|parser| parser.any(depth + 1))
        } else if self.skip("exists") {
            self.enclosed(Self::field).map(Expression::exists)
        } else {
            let field = self.field()?;
            self.test(field)
        }
    }

    fn test(&mut self, field: Operand) -> Result<Expression, QueueError> {
        let test = if self.skip("==") {
            self.equality(&field)?
        } else if self.skip("!=") {
            let equal = self.equality(&field)?;
            return Ok(Expression::Not(Box::new(Expression::Test(field, equal))));
        } else if self.skip("starts_with") {
            Test::StartsWith(self.enclosed(Self::value)?)
        } else if self.skip("in") {
            Test::OneOf(self.enclosed(|parser| parser.list(",", Self::value))?)
        } else if self.skip("exists") {
            return Ok(Expression::exists(field));
        } else if !self.is_search {
            return Err(self.expected("==, !=, in, starts_with or exists"));
        } else if self.skip("contains") {
            Test::Contains(self.enclosed(Self::value)?)
        } else if self.skip("icontains") {
            Test::ContainsInAnyCase(search::lower_case(self.enclosed(Self::value)?.as_bytes()))
        } else if let Some((_, accepted)) = COMPARISONS.into_iter().find(|it| self.skip(it.0)) {
            Test::Compares(accepted, self.value()?)
        } else {
            return Err(self
                .expected("==, !=, <, <=, >, >=, in, starts_with, contains, icontains or exists"));
        };
        Ok(Expression::Test(field, test))
    }

    /// In a value, a number without quotes equals its other spellings.
    fn equality(&mut self, field: &Operand) -> Result<Test, QueueError> {
        if self.equates_numbers
            && matches!(field, Operand::Value(_))
            && !self.rest.starts_with(['"', '\''])
        {
            return Ok(Test::Compares(&[Equal], self.value()?));
        }
        Ok(Test::OneOf(vec![self.value()?]))
    }

    fn field(&mut self) -> Result<Operand, QueueError> {
        if self.skip("header.") {
            self.value().map(|name| Operand::Field(Field::Header(name)))
        } else if self.skip("key") {
            Ok(Operand::Field(Field::Key))
        } else if !self.is_search {
            Err(self.expected("key or header.NAME"))
        } else if self.skip("value.") {
            self.value().map(Operand::Value)
        } else if self.skip("value") {
            Ok(Operand::Value(String::new()))
        } else {
            Err(self.expected("key, header.NAME, value or value.FIELD"))
        }
    }

    fn value(&mut self) -> Result<String, QueueError> {
        let quoted = |quote| self.rest.strip_prefix(quote)?.split_once(quote);
        let found = quoted('"').or_else(|| quoted('\'')).or_else(|| self.word());
        let (value, rest) = found.ok_or_else(|| self.expected("a word or quoted text"))?;
        self.rest = rest.trim_start();
        Ok(value.to_owned())
    }

    fn word(&self) -> Option<(&'a str, &'a str)> {
        let is_end = |letter: char| !letter.is_alphanumeric() && !"._-:/".contains(letter);
        let end = self.rest.find(is_end).unwrap_or(self.rest.len());
        (end > 0).then(|| self.rest.split_at(end))
    }

    fn list<T>(
        &mut self,
        separator: &str,
        item: impl Fn(&mut Self) -> Result<T, QueueError>,
    ) -> Result<Vec<T>, QueueError> {
        let mut items = vec![item(self)?];
        while self.skip(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses an item that may be enclosed in parentheses or brackets.
    fn enclosed<T>(
        &mut self,
        item: impl FnOnce(&mut Self) -> Result<T, QueueError>,
    ) -> Result<T, QueueError> {
        let pair = [("(", ")"), ("[", "]")].into_iter().find(|(open, _)| self.skip(open));
        let item = item(self)?;
        match pair {
            Some((_, close)) if !self.skip(close) => Err(self.expected(close)),
            _ => Ok(item),
        }
    }

    fn skip(&mut self, token: &str) -> bool {
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest).trim_start();
        rest.is_some()
    }

    fn expected(&self, what: &str) -> QueueError {
        let rule = match self.rest {
            "" => format!("expected {what} at the end"),
            rest => format!("expected {what} at {rest:?}"),
        };
        QueueError::invalid("filter", rule)
    }
}
