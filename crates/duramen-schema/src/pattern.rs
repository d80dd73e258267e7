//! Regular expressions of clients, and what they cost.
//!
//! The library limits only the compiled form. Before that, it expands each class, and with the flag
//! `i` it visits each character of a class. Both costs are estimated from the syntax.

use std::convert::Infallible;

use regex::{RegexSet, RegexSetBuilder};
use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{
    self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, RepetitionKind, RepetitionRange,
};

/// The steps for a class such as `\w`, which has hundreds of ranges.
const CLASS_STEPS: usize = 256;

/// Characters whose other cases are found in one step.
const FOLDED_PER_STEP: usize = 32;

const ALL_CHARACTERS: usize = char::MAX as usize;

/// The characters in those ranges of `\w` that have cases, rounded up.
const WORD_CHARACTERS: usize = 16 << 10;

/// States of an automaton that examine a byte in one step.
const STATES_PER_STEP: usize = 16;

/// A compiled pattern. It is a set of one, because a set has no captures. They would need memory
/// for each pair of a group and a state.
#[derive(Debug)]
pub struct Pattern(RegexSet);

impl Pattern {
    /// Compiles a pattern whose [`PatternCost`] the caller has accepted.
    ///
    /// # Errors
    /// Why it is invalid, or that it needs more than `bytes_max` of memory.
    pub fn compile(text: &str, bytes_max: usize) -> Result<Self, String> {
        let built =
            RegexSetBuilder::new([text]).size_limit(bytes_max).dfa_size_limit(bytes_max).build();
        built.map(Self).map_err(|error| error.to_string())
    }

    /// Whether it matches any part of a text.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        self.0.is_match(text)
    }
}

/// The work for a pattern, in the steps of a [`Budget`](crate::Budget).
#[derive(Clone, Copy, Debug)]
pub struct PatternCost {
    /// For compiling its classes.
    pub class_steps: usize,
    /// For each byte of a text that it examines.
    pub(crate) byte_steps: usize,
}

impl PatternCost {
    /// Estimates the cost of a pattern. The caller must have limited its length.
    ///
    /// # Errors
    /// Why its syntax is invalid.
    pub fn of(text: &str) -> Result<Self, String> {
        let syntax = Parser::new().parse(text).map_err(|error| error.to_string())?;
        let Ok(class_steps) = ast::visit(&syntax, Classes::default());
        let active = anchored_states(&syntax).unwrap_or_else(|| states(&syntax));
        Ok(Self { class_steps, byte_steps: 1 + active / STATES_PER_STEP })
    }
}

/// Counts the states of a pattern like `^x-[a-z]{1,255}$`. Its repetition begins at a fixed place, so
/// only one copy is active.
fn anchored_states(syntax: &Ast) -> Option<usize> {
    let Ast::Concat(all) = syntax else { return None };
    let [Ast::Assertion(first), rest @ ..] = &all.asts[..] else { return None };
    let is_character = |it: &Ast| {
        matches!(it, Ast::Literal(_) | Ast::Dot(_) | Ast::ClassPerl(_) | Ast::ClassBracketed(_))
    };
    let others: Vec<_> =
        rest.iter().filter(|it| !is_character(it) && !matches!(it, Ast::Assertion(_))).collect();
    let [Ast::Repetition(only)] = others[..] else { return None };
    (first.kind == ast::AssertionKind::StartLine && is_character(&only.ast))
        .then_some(all.asts.len())
}

/// Counts the states that can be active together. The parser has limited the depth.
fn states(syntax: &Ast) -> usize {
    let sum = |parts: &[Ast]| parts.iter().map(states).fold(1, usize::saturating_add);
    match syntax {
        Ast::Group(group) => states(&group.ast),
        Ast::Alternation(all) => sum(&all.asts),
        Ast::Concat(all) => sum(&all.asts),
        Ast::Repetition(repetition) => {
            let copies = match repetition.op.kind {
                RepetitionKind::Range(
                    RepetitionRange::Exactly(count)
                    | RepetitionRange::AtLeast(count)
                    | RepetitionRange::Bounded(_, count),
                ) => count.max(1),
                _ => 1,
            };
            states(&repetition.ast).saturating_add(1).saturating_mul(copies as usize)
        }
        _ => 1,
    }
}

/// Sums the steps for the classes of a pattern.
#[derive(Default)]
struct Classes {
    steps: usize,
    /// Whether the flag `i` was set anywhere before.
    ignores_case: bool,
    /// The inner brackets and operators around the current item. Each folds its cases again.
    depth: usize,
}

impl Classes {
    fn note(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    fn fold(&mut self, characters: usize) {
        if self.ignores_case {
            self.steps += (1 + self.depth) * characters / FOLDED_PER_STEP;
        }
    }

    fn expand(&mut self, folded_characters: usize) {
        self.steps += CLASS_STEPS;
        self.fold(folded_characters);
    }
}

impl ast::Visitor for Classes {
    type Output = usize;
    type Err = Infallible;

    fn finish(self) -> Result<usize, Infallible> {
        Ok(self.steps)
    }

    fn visit_pre(&mut self, syntax: &Ast) -> Result<(), Infallible> {
        match syntax {
            Ast::Flags(set) => self.note(&set.flags),
            Ast::Group(group) => group.flags().into_iter().for_each(|it| self.note(it)),
            Ast::ClassPerl(_) => self.expand(0),
            Ast::ClassUnicode(_) => self.expand(ALL_CHARACTERS),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            ClassSetItem::Range(range) => self.fold(range.end.c as usize - range.start.c as usize),
            ClassSetItem::Ascii(class) if class.negated => self.fold(ALL_CHARACTERS),
            ClassSetItem::Perl(class) if !class.negated => self.expand(WORD_CHARACTERS),
            ClassSetItem::Perl(_) | ClassSetItem::Unicode(_) => self.expand(ALL_CHARACTERS),
            ClassSetItem::Bracketed(class) => {
                if class.negated {
                    self.fold(ALL_CHARACTERS);
                }
                self.depth += 1;
            }
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_post(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        if matches!(item, ClassSetItem::Bracketed(_)) {
            self.depth -= 1;
        }
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        self.depth += 1;
        Ok(())
    }

    fn visit_class_set_binary_op_post(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        self.depth -= 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetition_is_cheap_only_if_it_begins_at_a_fixed_place() {
        let steps = |pattern| PatternCost::of(pattern).unwrap().byte_steps;
        assert_eq!(steps("^x-[a-z0-9_]{1,255}$"), 1);
        for pattern in ["a{1,255}$", "^.*a{1,255}", "(?m)^a{1,255}", "^(a|aa){1,255}"] {
            assert!(steps(pattern) > 30, "{pattern}");
        }
    }

    #[test]
    fn each_pass_over_all_characters_is_counted() {
        for (pattern, passes) in [
            (r"[\s\S]\p{Any}", 0),
            (r"(?i)^[a-z\w]+[^.]\S.*$", 0),
            (r"(?i)[\s\S][\s\S]", 2),
            (r"(?i:\p{Any})", 1),
            (r"(?i)[\x00-\x{10FFFF}]", 1),
            (r"(?i)[a[^b]][a[:^digit:]]", 2),
            (r"(?i)[a[b[c\S]]]", 3),
            (r"(?i)[\S--a]", 2),
        ] {
            let steps = PatternCost::of(pattern).unwrap().class_steps;
            assert_eq!(steps / (ALL_CHARACTERS / FOLDED_PER_STEP), passes, "{pattern}");
        }
    }
}
