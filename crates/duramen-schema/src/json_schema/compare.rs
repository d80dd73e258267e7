//! Decides whether a reader accepts all that a writer's schema allows.
//!
//! A schema is a list of conditions: its own keywords, and those behind `$ref` and `allOf`. Each
//! condition of the reader must follow from the writer's. `oneOf` counts as `anyOf`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::keywords::{self, ANY, ARRAY, OBJECT, Types};
use super::{Documents, Node};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::{COMPARISON_DEPTH_MAX, PATTERN_BYTES, PATTERN_STEPS, PATTERN_STEPS_PER_BYTE};
use crate::pattern::{Pattern, PatternCost};

/// Returns a reason why a reader cannot read a writer's values.
pub(crate) fn read_problem(reader: &Documents, writer: &Documents, budget: &mut Budget) -> Found {
    let (results, assumed, patterns) = Default::default();
    let mut comparison = Comparison { budget, depth: 0, results, assumed, patterns };
    Ok(comparison.compare(reader.root(), &[writer.root()])?.map(|problem| format!("at #{problem}")))
}

/// A problem, as its path, a colon and its cause.
type Found = Result<Option<String>, RegistryError>;

/// The places of a reader and of its writers.
type Places = Vec<*const Value>;

/// What a value must fit.
struct Conditions<'a> {
    types: Types,
    /// Of these, only the own keywords count.
    plain: Vec<Node<'a>>,
    /// Lists of alternatives.
    choices: Vec<Node<'a>>,
}

/// Some children of an object or an array.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Child<'a> {
    Named(&'a str),
    Matching(&'a str),
    Additional,
    Item(usize),
}

struct Comparison<'a> {
    budget: &'a mut Budget,
    depth: usize,
    /// A comparison in progress counts as passed, so that recursive schemas end.
    results: BTreeMap<Places, Option<String>>,
    /// The comparisons that count as passed. Each may rely on those before it.
    assumed: Vec<Places>,
    patterns: BTreeMap<&'a str, Option<(Pattern, PatternCost)>>,
}

impl<'a> Comparison<'a> {
    fn compare(&mut self, reader: Node<'a>, writers: &[Node<'a>]) -> Found {
        let (read, written) = (self.conditions(&[reader])?, self.conditions(writers)?);
        // All references to a definition share one comparison.
        let is_reference = |it: &Node<'_>| {
            it.value.as_object().is_some_and(|all| all.len() == 1) && it.target().is_some()
        };
        let compared = read.plain.iter().chain(&written.plain).filter(|it| !is_reference(it));
        let places: Places = compared.map(|it| it.place()).collect();
        if let Some(known) = self.results.get(&places) {
            return Ok(known.clone());
        }
        let earlier = self.assumed.len();
        self.results.insert(places.clone(), None);
        self.assumed.push(places.clone());
        let problem = self.all_follow(&read, &written)?;
        if let Some(text) = &problem {
            self.budget.spend(text.len() / 4)?;
            for places in self.assumed.drain(earlier..) {
                self.results.remove(&places);
            }
            self.results.insert(places, problem.clone());
        }
        Ok(problem)
    }

    fn conditions(&mut self, schemas: &[Node<'a>]) -> Result<Conditions<'a>, RegistryError> {
        let mut found = Conditions { types: ANY, plain: Vec::new(), choices: Vec::new() };
        let (mut waiting, mut seen) = (schemas.to_vec(), BTreeSet::new());
        while let Some(schema) = waiting.pop() {
            self.budget.spend(keywords::steps(schema.value))?;
            if seen.insert(schema.place()) {
                found.types &= keywords::types(schema.value);
                found.plain.push(schema);
                found.choices.extend(schema.get("anyOf").into_iter().chain(schema.get("oneOf")));
                waiting.extend(
                    schema.get("allOf").into_iter().flat_map(Node::elements).chain(schema.target()),
                );
            }
        }
        Ok(found)
    }

    fn all_follow(&mut self, read: &Conditions<'a>, written: &Conditions<'a>) -> Found {
        first(read.plain.iter().chain(&read.choices), |condition| self.follows(*condition, written))
    }

    /// A condition follows from the writer's keywords, or from each alternative of its choices.
    fn follows(&mut self, condition: Node<'a>, written: &Conditions<'a>) -> Found {
        if self.depth == COMPARISON_DEPTH_MAX {
            return Err(RegistryError::invalid("its references are nested too deeply"));
        }
        self.depth += 1;
        let mut problem = match condition.value {
            _ if written.types == 0 => None,
            Value::Array(_) => self.choice_follows(condition, written)?,
            _ => self.keywords_follow(condition, written)?,
        };
        // One choice is usually enough. Combinations come last, because there are many.
        let combined = written.choices.split_first().filter(|(_, others)| !others.is_empty());
        for (choice, others) in written.choices.iter().map(|it| (it, &[][..])).chain(combined) {
            if problem.is_none() {
                break;
            }
            problem = first(choice.elements(), |alternative| {
                let mut narrowed = self.conditions(&[alternative])?;
                self.budget.spend(written.plain.len() + others.len())?;
                narrowed.types &= written.types;
                narrowed.plain.extend(&written.plain);
                narrowed.choices.extend(others);
                self.follows(condition, &narrowed)
            })?;
        }
        self.depth -= 1;
        Ok(problem)
    }

    /// Each written type must fit an alternative.
    fn choice_follows(&mut self, choice: Node<'a>, written: &Conditions<'a>) -> Found {
        let each_type =
            (0..Types::BITS).map(|bit| written.types & (1 << bit)).filter(|it| *it != 0);
        first(each_type, |types| {
            self.budget.spend(written.plain.len() + written.choices.len())?;
            let narrowed = Conditions {
                types,
                plain: written.plain.clone(),
                choices: written.choices.clone(),
            };
            let mut problem = Some(": no alternative has a written type".to_owned());
            for alternative in choice.elements() {
                let read = self.conditions(&[alternative])?;
                if read.types & types != 0 {
                    problem = self.all_follow(&read, &narrowed)?;
                }
                if problem.is_none() {
                    break;
                }
            }
            Ok(problem)
        })
    }

    fn keywords_follow(&mut self, reader: Node<'a>, written: &Conditions<'a>) -> Found {
        let own_steps = keywords::steps(reader.value);
        self.budget
            .spend(written.plain.iter().map(|it| own_steps + keywords::steps(it.value)).sum())?;
        if let Some(problem) = keywords::problem(reader, &written.plain, written.types) {
            return Ok(Some(format!(": {problem}")));
        }
        if let Some(problem) = self.branches_follow(reader, &written.plain)? {
            return Ok(Some(problem));
        }
        let all = written.plain.iter().chain([&reader]);
        let all: Vec<_> = all.flat_map(|it| children(*it, written.types)).collect();
        self.budget.spend(all.len())?;
        first(BTreeSet::from_iter(all), |child| {
            let readers = self.schemas_of(&[reader], child)?;
            let problem = first(readers, |reader| {
                let writers = self.schemas_of(&written.plain, child)?;
                self.compare(reader, &writers)
            })?;
            Ok(problem.map(|problem| match child {
                Child::Named(name) | Child::Matching(name) => format!("/{name:.100}{problem}"),
                Child::Additional => format!("/*{problem}"),
                Child::Item(index) => format!("/{index}{problem}"),
            }))
        })
    }

    /// Compares `then` and `else` with those of the writers that have the same `if`.
    fn branches_follow(&mut self, reader: Node<'a>, writers: &[Node<'a>]) -> Found {
        let Some(condition) = reader.value.get("if") else { return Ok(None) };
        first(["then", "else"], |keyword| {
            let same = writers.iter().filter(|it| it.value["if"] == *condition);
            let branches: Vec<_> = same.filter_map(|it| it.get(keyword)).collect();
            first(reader.get(keyword), |branch| self.compare(branch, &branches))
        })
    }

    /// Returns the schemas that the parents apply to a child.
    fn schemas_of(
        &mut self,
        parents: &[Node<'a>],
        child: Child<'_>,
    ) -> Result<Vec<Node<'a>>, RegistryError> {
        self.budget.spend(parents.len())?;
        let mut found = Vec::new();
        for parent in parents {
            let (before, mut rest) = (found.len(), "additionalProperties");
            match child {
                Child::Named(name) => {
                    self.budget.read(name)?;
                    found.extend(parent.get("properties").and_then(|it| it.get(name)));
                    for (pattern, schema) in parent.members("patternProperties") {
                        found.extend(self.matches(pattern, name)?.then_some(schema));
                    }
                }
                Child::Matching(pattern) => {
                    self.budget.read(pattern)?;
                    found.extend(parent.get("patternProperties").and_then(|it| it.get(pattern)));
                }
                Child::Additional => {}
                Child::Item(index) => {
                    let leading;
                    (leading, rest) = item_keywords(*parent);
                    found.extend(parent.get(leading).and_then(|it| it.get(index)));
                }
            }
            if found.len() == before {
                found.extend(parent.get(rest).or_else(|| unevaluated(*parent, child)));
            }
        }
        Ok(found)
    }

    /// A pattern that cannot be compiled matches nothing.
    fn matches(&mut self, pattern: &'a str, name: &str) -> Result<bool, RegistryError> {
        self.budget.spend(1 + pattern.len())?;
        if !self.patterns.contains_key(pattern) {
            let compiled = self.compile(pattern)?;
            self.patterns.insert(pattern, compiled);
        }
        let Some((compiled, cost)) = &self.patterns[pattern] else { return Ok(false) };
        self.budget.spend(cost.byte_steps.saturating_mul(1 + name.len()))?;
        Ok(compiled.is_match(name))
    }

    fn compile(&mut self, pattern: &str) -> Result<Option<(Pattern, PatternCost)>, RegistryError> {
        let too_costly = |_| {
            RegistryError::invalid(format_args!(
                "checking it takes too many steps, at the pattern {pattern:.100}"
            ))
        };
        let steps = PATTERN_STEPS.max(pattern.len() * PATTERN_STEPS_PER_BYTE);
        self.budget.spend(steps).map_err(too_costly)?;
        let Ok(cost) = PatternCost::of(pattern) else { return Ok(None) };
        self.budget.spend(cost.class_steps).map_err(too_costly)?;
        Ok(Pattern::compile(pattern, PATTERN_BYTES).ok().map(|it| (it, cost)))
    }
}

/// Returns the children that a schema tells apart.
fn children(schema: Node<'_>, types: Types) -> Vec<Child<'_>> {
    let mut found = Vec::new();
    if types & OBJECT != 0 {
        found.extend(schema.members("properties").map(|(name, _)| Child::Named(name)));
        found.extend(schema.members("patternProperties").map(|(name, _)| Child::Matching(name)));
        found.push(Child::Additional);
    }
    if types & ARRAY != 0 {
        let leading = schema.value[item_keywords(schema).0].as_array().map_or(0, Vec::len);
        found.extend((0..=leading).map(Child::Item));
    }
    found
}

/// Returns the schema for unevaluated children, if no other schema can evaluate any.
fn unevaluated<'a>(parent: Node<'a>, child: Child<'_>) -> Option<Node<'a>> {
    let keyword =
        if matches!(child, Child::Item(_)) { "unevaluatedItems" } else { "unevaluatedProperties" };
    let others = ["$ref", "allOf", "anyOf", "oneOf", "if", "contains", "dependentSchemas"];
    parent.get(keyword).filter(|_| others.iter().all(|it| parent.get(it).is_none()))
}

/// Returns the keywords for the leading items of an array, and for the others.
fn item_keywords(schema: Node<'_>) -> (&'static str, &'static str) {
    if schema.value["items"].is_array() {
        ("items", "additionalItems")
    } else {
        ("prefixItems", "items")
    }
}

/// Returns the first problem.
fn first<T>(all: impl IntoIterator<Item = T>, mut check: impl FnMut(T) -> Found) -> Found {
    for it in all {
        if let Some(problem) = check(it)? {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}
