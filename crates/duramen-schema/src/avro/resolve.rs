//! Decides whether a reader's schema can read all data of a writer's schema, by the section "Schema
//! Resolution" of Avro's specification.
//!
//! A reader chooses the branch of a union by its name or kind alone. So every pair of types that
//! can meet must fit, and a list of pending pairs replaces recursion.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use super::{Field, Named, Shape, Type, TypeIndex, Types, split};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::PROBLEMS_MAX;

/// The steps for each pair of types. This bounds the memory of the set of pairs.
const PAIR_STEPS: usize = 8;

/// The reader's record and field in which a pair was found; `None` at the top.
type Place<'a> = Option<(&'a str, &'a str)>;

/// How well the kinds and names of two types agree. The best one is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Same,
    Renamed,
    Promoted,
}

struct Resolver<'a> {
    reader: &'a Types,
    writer: &'a Types,
    budget: &'a mut Budget,
    seen: BTreeSet<(TypeIndex, TypeIndex)>,
    pending: Vec<(TypeIndex, TypeIndex, Place<'a>)>,
    problems: Vec<String>,
}

/// Returns some of the reasons why the reader cannot read data of the writer.
pub(crate) fn read_problems(
    reader: &Types,
    writer: &Types,
    budget: &mut Budget,
) -> Result<Vec<String>, RegistryError> {
    let (seen, pending, problems) = Default::default();
    let mut resolver = Resolver { reader, writer, budget, seen, pending, problems };
    resolver.add(reader.root, writer.root, None)?;
    while let Some((read, written, place)) = resolver.pending.pop() {
        resolver.compare(read, written, place)?;
    }
    Ok(resolver.problems)
}

impl<'a> Resolver<'a> {
    fn add(
        &mut self,
        read: TypeIndex,
        written: TypeIndex,
        place: Place<'a>,
    ) -> Result<(), RegistryError> {
        if !self.seen.insert((read, written)) {
            return self.budget.spend(1);
        }
        self.pending.push((read, written, place));
        self.budget.spend(PAIR_STEPS)
    }

    fn report(&mut self, place: Place<'_>, problem: std::fmt::Arguments<'_>) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(match place {
                Some((record, field)) => format!("field {field} of {record}: {problem}"),
                None => problem.to_string(),
            });
        }
    }

    fn compare(
        &mut self,
        read: TypeIndex,
        written: TypeIndex,
        place: Place<'a>,
    ) -> Result<(), RegistryError> {
        let (reader, writer) = (self.reader, self.writer);
        match (&reader.table[read], &writer.table[written]) {
            (_, Type::Union(branches)) => {
                branches.iter().try_for_each(|branch| self.add(read, *branch, place))?;
            }
            (Type::Union(branches), theirs) => {
                self.budget.spend(branches.len())?;
                let rank = |it: &TypeIndex| Some((matching(&reader.table[*it], theirs)?, *it));
                match branches.iter().filter_map(rank).min_by_key(|(rank, _)| *rank) {
                    Some((_, branch)) => self.add(branch, written, place)?,
                    None => {
                        self.report(place, format_args!("the union has no branch for {theirs}"))
                    }
                }
            }
            (ours, theirs) if matching(ours, theirs).is_none() => {
                self.report(place, format_args!("{theirs} cannot be read as {ours}"));
            }
            (Type::Array(ours), Type::Array(theirs)) | (Type::Map(ours), Type::Map(theirs)) => {
                self.add(*ours, *theirs, place)?;
            }
            (Type::Named(ours), Type::Named(theirs)) => self.compare_named(ours, theirs, place)?,
            _ => {}
        }
        Ok(())
    }

    fn compare_named(
        &mut self,
        ours: &'a Named,
        theirs: &Named,
        place: Place<'a>,
    ) -> Result<(), RegistryError> {
        let name = ours.name.as_str();
        match (&ours.shape, &theirs.shape) {
            (Shape::Record(read), Shape::Record(written)) => {
                self.compare_fields(name, read, written)?;
            }
            (
                Shape::Enum { symbols, has_default: false, .. },
                Shape::Enum { symbols: written, .. },
            ) => {
                self.budget.spend(symbols.len() + written.len())?;
                if let Some(symbol) = written.difference(symbols).next() {
                    self.report(place, format_args!("enum {name} lacks {symbol} and a default"));
                }
            }
            (Shape::Fixed(size), Shape::Fixed(written)) if size != written => {
                self.report(place, format_args!("fixed {name} has {size} bytes, not {written}"));
            }
            _ => {}
        }
        Ok(())
    }

    fn compare_fields(
        &mut self,
        record: &'a str,
        read: &'a BTreeMap<String, Field>,
        written: &BTreeMap<String, Field>,
    ) -> Result<(), RegistryError> {
        for (name, field) in read {
            self.budget.spend(1 + field.aliases.len())?;
            let place = Some((record, name.as_str()));
            match [name].into_iter().chain(&field.aliases).find_map(|name| written.get(name)) {
                Some(theirs) => self.add(field.kind, theirs.kind, place)?,
                None if field.has_default => {}
                None => self.report(
                    place,
                    format_args!("it is not written and has no default of its type"),
                ),
            }
        }
        Ok(())
    }
}

/// Compares two types that are not unions, without their contents.
fn matching(reader: &Type, writer: &Type) -> Option<Match> {
    match (reader, writer) {
        (Type::Primitive(ours), Type::Primitive(theirs)) => match (*theirs, *ours) {
            _ if ours == theirs => Some(Match::Same),
            ("int", "long" | "float" | "double")
            | ("long", "float" | "double")
            | ("float", "double")
            | ("string", "bytes")
            | ("bytes", "string") => Some(Match::Promoted),
            _ => None,
        },
        (Type::Array(_), Type::Array(_)) | (Type::Map(_), Type::Map(_)) => Some(Match::Same),
        (Type::Named(ours), Type::Named(theirs))
            if discriminant(&ours.shape) == discriminant(&theirs.shape) =>
        {
            if ours.name == theirs.name {
                return Some(Match::Same);
            }
            let is_renamed =
                ours.aliases.contains(&theirs.name) || split(&ours.name).1 == split(&theirs.name).1;
            is_renamed.then_some(Match::Renamed)
        }
        _ => None,
    }
}
