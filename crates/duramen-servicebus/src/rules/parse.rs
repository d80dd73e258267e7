//! Parses filters and actions by Microsoft's grammar.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::format::{Constants, Sql};
use super::scalar::Scalar;
use super::system::System;
use super::tokens::{self, Token};
use crate::limits::SQL_DEPTH_MAX;

const KEYWORDS: [&str; 9] = ["and", "or", "not", "is", "in", "like", "escape", "set", "remove"];
const COMPARISONS: [&str; 7] = ["=", "<>", "!=", "<", "<=", ">", ">="];

type Parsed<T = Expression> = Result<T, String>;

pub(super) enum Expression {
    Constant(Scalar),
    /// All uses share the value, which can be far longer than the expression.
    Parameter(Arc<Scalar>),
    Property(Property),
    Exists(Property),
    NewId,
    Not(Box<Self>),
    IsNull(Box<Self>),
    In(Box<Self>, Vec<Self>),
    /// The text, the pattern and the escape character.
    Like(Box<Self>, Box<Self>, Option<Box<Self>>),
    /// Operators of one precedence. A list keeps the tree shallow.
    Chain(Box<Self>, Vec<(&'static str, Self)>),
}

pub(super) enum Property {
    System(System),
    User(String),
    /// `property(NAME)`
    Computed(Box<Expression>),
}

pub(super) enum Statement {
    Set(Property, Expression),
    Remove(Property),
}

impl Expression {
    fn with(self, operator: &'static str, right: Self) -> Self {
        Self::Chain(Box::new(self), vec![(operator, right)])
    }

    fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Not(Box::new(self)) } else { self }
    }

    fn can_be_condition(&self) -> bool {
        match self {
            Self::Constant(it) => it.truth().is_ok(),
            Self::Parameter(it) => it.truth().is_ok(),
            Self::Chain(_, rest) => rest.iter().all(|it| !"+-*/%".contains(it.0)),
            Self::NewId => false,
            _ => true,
        }
    }
}

impl Property {
    fn system(name: &str) -> Parsed<Self> {
        System::named(name)
            .map(Self::System)
            .ok_or_else(|| format!("there is no system property '{name}'"))
    }
}

pub(super) fn filter(sql: &Sql) -> Parsed {
    let mut parser = Parser::new(sql)?;
    let expression = parser.expression()?;
    if !parser.tokens.is_empty() {
        return Err(parser.expected("the end"));
    }
    if expression.can_be_condition() {
        Ok(expression)
    } else {
        Err("a filter must be a condition".to_owned())
    }
}

pub(super) fn action(sql: &Sql) -> Parsed<Vec<Statement>> {
    let (mut parser, mut all) = (Parser::new(sql)?, Vec::new());
    while !parser.tokens.is_empty() {
        let verb =
            parser.take_any(&["set", "remove"]).ok_or_else(|| parser.expected("SET or REMOVE"))?;
        all.push(match (verb, parser.property()?) {
            ("set", property) => {
                parser.require("=")?;
                Statement::Set(property, parser.sum()?)
            }
            (_, Property::System(_)) => {
                return Err("a system property cannot be removed".to_owned());
            }
            (_, property) => Statement::Remove(property),
        });
        parser.take_any(&[";", ","]);
    }
    Ok(all)
}

/// Returns the condition that all properties have the given values.
pub(super) fn correlation(system: &BTreeMap<String, String>, user: &Constants) -> Parsed {
    let equal = |property, value| {
        ("and", Expression::Property(property).with("=", Expression::Constant(value)))
    };
    let mut all = Vec::new();
    for (name, text) in system {
        all.push(equal(Property::system(name)?, Scalar::Text(text.clone())));
    }
    for (name, typed) in user {
        all.push(equal(Property::User(name.clone()), constant(name, typed)?));
    }
    let (_, first) = all.pop().ok_or("a correlation filter needs at least one property")?;
    Ok(Expression::Chain(Box::new(first), all))
}

fn constant(name: &str, (kind, text): &(String, String)) -> Parsed<Scalar> {
    Scalar::parse(kind, text)
        .ok_or_else(|| format!("the value of '{name}' cannot be read as '{kind}'"))
}

struct Parser<'a> {
    tokens: VecDeque<(Token, &'a str)>,
    parameters: BTreeMap<String, Arc<Scalar>>,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn new(Sql(text, given): &'a Sql) -> Parsed<Self> {
        let mut parameters = BTreeMap::new();
        for (name, typed) in given {
            parameters.insert(
                name.trim_start_matches('@').to_lowercase(),
                Arc::new(constant(name, typed)?),
            );
        }
        Ok(Self { tokens: tokens::split(text)?.into(), parameters, depth: 0 })
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what}, but found {}", self.tokens.front().map_or("the end", |it| it.1))
    }

    /// Consumes all of these keywords and signs, or none.
    fn take(&mut self, texts: &[&str]) -> bool {
        let is_next = texts.len() <= self.tokens.len()
            && self.tokens.iter().zip(texts).all(|(it, text)| it.1.eq_ignore_ascii_case(text));
        if is_next {
            self.tokens.drain(..texts.len());
        }
        is_next
    }

    fn take_any(&mut self, texts: &[&'static str]) -> Option<&'static str> {
        texts.iter().copied().find(|it| self.take(&[*it]))
    }

    fn require(&mut self, text: &str) -> Parsed<()> {
        if self.take(&[text]) { Ok(()) } else { Err(self.expected(text)) }
    }

    fn nested(&mut self, read: fn(&mut Self) -> Parsed) -> Parsed {
        if self.depth == SQL_DEPTH_MAX {
            return Err(format!("an expression may have {SQL_DEPTH_MAX} levels"));
        }
        self.depth += 1;
        let inner = read(self);
        self.depth -= 1;
        inner
    }

    fn chain(&mut self, operators: &[&'static str], read: fn(&mut Self) -> Parsed) -> Parsed {
        let (first, mut rest) = (read(self)?, Vec::new());
        while let Some(operator) = self.take_any(operators) {
            rest.push((operator, read(self)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn expression(&mut self) -> Parsed {
        self.chain(&["or"], |it| it.chain(&["and"], Self::predicate))
    }

    fn predicate(&mut self) -> Parsed {
        if self.take(&["not"]) {
            return Ok(Expression::Not(Box::new(self.nested(Self::predicate)?)));
        }
        let left = self.sum()?;
        if let Some(operator) = self.take_any(&COMPARISONS) {
            return Ok(left.with(operator, self.sum()?));
        }
        let (tests_null, is_negated) = (self.take(&["is"]), self.take(&["not"]));
        let test = if tests_null {
            self.require("NULL")?;
            Expression::IsNull(Box::new(left))
        } else if self.take(&["in", "("]) {
            let mut items = vec![self.sum()?];
            while self.take(&[","]) {
                items.push(self.sum()?);
            }
            self.require(")")?;
            Expression::In(Box::new(left), items)
        } else if self.take(&["like"]) {
            let pattern = Box::new(self.sum()?);
            let escape = if self.take(&["escape"]) { Some(Box::new(self.sum()?)) } else { None };
            Expression::Like(Box::new(left), pattern, escape)
        } else if is_negated {
            return Err(self.expected("IN or LIKE"));
        } else {
            left
        };
        Ok(test.negated_if(is_negated))
    }

    fn sum(&mut self) -> Parsed {
        self.chain(&["+", "-"], |it| it.chain(&["*", "/", "%"], Self::operand))
    }

    fn operand(&mut self) -> Parsed {
        if let Some(sign) = self.take_any(&["+", "-"]) {
            return Ok(
                Expression::Constant(Scalar::Integer(0)).with(sign, self.nested(Self::operand)?)
            );
        }
        let inner = if self.take(&["("]) {
            self.nested(Self::expression)?
        } else if self.take(&["exists", "("]) {
            Expression::Exists(self.property()?)
        } else if self.take(&["newid", "("]) {
            Expression::NewId
        } else {
            return self.leaf();
        };
        self.require(")")?;
        Ok(inner)
    }

    fn leaf(&mut self) -> Parsed {
        if let Some(word) = self.take_any(&["true", "false", "null"]) {
            return Ok(Expression::Constant(word.parse().map_or(Scalar::Null, Scalar::Bool)));
        }
        let value = match self.tokens.front() {
            Some((Token::Constant(it), _)) => Expression::Constant(it.clone()),
            Some((Token::Parameter, name)) => {
                let found = self.parameters.get(&name[1..].to_lowercase());
                let value = found.ok_or_else(|| format!("the parameter {name} has no value"))?;
                Expression::Parameter(Arc::clone(value))
            }
            _ => return self.property().map(Expression::Property),
        };
        self.tokens.pop_front();
        Ok(value)
    }

    fn property(&mut self) -> Parsed<Property> {
        if self.take(&["property", "("]) || self.take(&["p", "("]) {
            let name = self.nested(Self::sum)?;
            self.require(")")?;
            return Ok(Property::Computed(Box::new(name)));
        }
        let is_system = self.take(&["sys", "."]);
        let has_scope = is_system || self.take(&["user", "."]);
        let name = match self.tokens.front() {
            Some((Token::Delimited(name), _)) => name.clone(),
            Some((Token::Word, name))
                if has_scope || !KEYWORDS.iter().any(|it| it.eq_ignore_ascii_case(name)) =>
            {
                (*name).to_owned()
            }
            _ => return Err(self.expected("a property or a value")),
        };
        self.tokens.pop_front();
        if is_system { Property::system(&name) } else { Ok(Property::User(name)) }
    }
}
