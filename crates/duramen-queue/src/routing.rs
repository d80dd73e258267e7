//! Remembers the offsets to which rules and forwarding apply, so that a change spares the backlog.

use duramen_types::Offset;

use crate::format::{Routing, Rule};
use crate::limits;

/// The end of the offsets of a rule that the queue still has.
const OPEN_END: Offset = Offset::new(u64::MAX);

impl Routing {
    /// Applies a definition to the records from an offset on.
    pub(crate) fn define(&mut self, rules: Option<&[Rule]>, forwards: bool, from: Offset) {
        self.forward_from = forwards.then(|| self.forward_from.unwrap_or(from));
        let Some(rules) = rules else {
            self.rules_from = None;
            return self.rules.clear();
        };
        self.rules_from.get_or_insert(from);
        for (rule, offsets) in &mut self.rules {
            if offsets.end == OPEN_END && !rules.contains(rule) {
                offsets.end = from;
            }
        }
        for rule in rules {
            if !self.rules.iter().any(|(it, offsets)| offsets.end == OPEN_END && it == rule) {
                self.rules.push((rule.clone(), from..OPEN_END));
            }
        }
        self.rules.sort_by(|one, other| one.0.name.cmp(&other.0.name));
    }

    /// Whether [`Self::define`] would change nothing. The rules are ordered by name.
    pub(crate) fn has(&self, rules: Option<&[Rule]>, forwards: bool) -> bool {
        let current = self.rules.iter().filter(|it| it.1.end == OPEN_END).map(|it| &it.0);
        self.forward_from.is_some() == forwards
            && self.rules_from.is_some() == rules.is_some()
            && current.eq(rules.unwrap_or_default())
    }

    /// Returns the routing after a reset, which replays by the current definition.
    pub(crate) fn after_reset(mut self) -> Self {
        self.rules.retain(|(_, offsets)| offsets.end == OPEN_END);
        for (_, offsets) in &mut self.rules {
            offsets.start = Offset::ZERO;
        }
        self.forward_from = self.forward_from.and(Some(Offset::ZERO));
        self
    }

    /// Moves each change that is beyond the end of a restored log to that end.
    pub(crate) fn cut_at(&mut self, end: Offset) {
        let bounds = self.rules.iter_mut().flat_map(|(_, it)| [&mut it.start, &mut it.end]);
        for bound in bounds
            .filter(|it| **it != OPEN_END)
            .chain(&mut self.rules_from)
            .chain(&mut self.forward_from)
        {
            *bound = end.min(*bound);
        }
    }

    /// Returns the rules for a record, or `None` if the queue gets it without any.
    pub(crate) fn rules_at(&self, offset: Offset) -> Option<Vec<&Rule>> {
        let rules = self.rules.iter().filter(|it| it.1.contains(&offset)).map(|it| &it.0);
        (offset >= self.rules_from?).then(|| rules.collect())
    }

    pub(crate) fn has_actions(&self) -> bool {
        self.rules.iter().any(|(rule, _)| rule.has_action)
    }

    /// Whether a record may become several messages.
    pub(crate) fn multiplies(&self) -> bool {
        self.rules.len() > 1 && self.has_actions()
    }

    /// The end of the oldest rule that was removed or replaced.
    pub(crate) fn first_end(&self) -> Option<Offset> {
        self.rules.iter().map(|it| it.1.end).min().filter(|end| *end != OPEN_END)
    }

    /// Its size in open messages.
    pub(crate) fn load(&self) -> usize {
        let bytes = self.rules.iter().map(|(it, _)| it.name.len() + it.text.len() + 32);
        bytes.sum::<usize>() / limits::RULE_BYTES_PER_MESSAGE
    }
}
