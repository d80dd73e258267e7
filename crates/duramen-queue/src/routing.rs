//! Remembers the offsets to which rules and forwarding apply, so that a change spares the backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use duramen_types::Offset;

use crate::format::{Routing, RoutingChange, Rule};
use crate::limits;

/// The end of the offsets of a rule that the queue still has.
const OPEN_END: Offset = Offset::new(u64::MAX);

/// The messages that a queue forwards.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Forwarded {
    Nothing,
    New,
    All,
}

impl Rule {
    /// Stands for the time after the last rule was removed, in which the queue gets every record.
    const ABSENT: Self = Self { name: String::new(), text: String::new(), has_action: false };

    fn is_absent(&self) -> bool {
        *self == Self::ABSENT
    }
}

impl Routing {
    /// Applies a definition to the records from an offset on.
    pub(crate) fn define(&mut self, rules: Option<&[Rule]>, forwarded: Forwarded, from: Offset) {
        self.forward_from = match forwarded {
            Forwarded::Nothing => None,
            Forwarded::New => self.forward_from.or(Some(from)),
            Forwarded::All => Some(Offset::ZERO),
        };
        if rules.is_none() && self.rules_from.is_none() {
            return;
        }
        let absent = [Rule::ABSENT];
        let rules = rules.unwrap_or(&absent);
        self.rules_from.get_or_insert(from);
        let mut missing: BTreeSet<&Rule> = rules.iter().collect();
        for (rule, offsets) in &mut self.rules {
            if offsets.end == OPEN_END && !missing.remove(&*rule) {
                offsets.end = from;
            }
        }
        self.add(missing.into_iter().map(|it| (it.clone(), from..OPEN_END)));
    }

    fn add(&mut self, rules: impl Iterator<Item = (Rule, Range<Offset>)>) {
        self.rules.extend(rules);
        self.rules.sort_by(|one, other| one.0.name.cmp(&other.0.name));
    }

    /// Returns the change that turns this routing into another one.
    pub(crate) fn change_to(&self, mut new: Self) -> RoutingChange {
        let mut places = BTreeMap::new();
        for (place, (rule, offsets)) in self.rules.iter().enumerate() {
            places.insert((rule, offsets.start, offsets.end), place);
        }
        let mut removed: BTreeSet<usize> = (0..self.rules.len()).collect();
        new.rules.retain(|(rule, offsets)| {
            let place = places.get(&(rule, offsets.start, offsets.end));
            !place.is_some_and(|it| removed.remove(it))
        });
        RoutingChange { removed, added: new }
    }

    pub(crate) fn apply(&mut self, RoutingChange { removed, added }: &RoutingChange) {
        let before = std::mem::take(&mut self.rules).into_iter().enumerate();
        self.rules = before.filter(|(place, _)| !removed.contains(place)).map(|it| it.1).collect();
        self.add(added.rules.iter().cloned());
        self.rules_from = added.rules_from;
        self.forward_from = added.forward_from;
        self.seal = added.seal;
    }

    /// Whether [`Self::define`] would change nothing. The rules are ordered by name.
    pub(crate) fn has(&self, rules: Option<&[Rule]>, forwarded: Forwarded) -> bool {
        let current = self.rules.iter().filter(|it| it.1.end == OPEN_END).map(|it| &it.0);
        let has_rules = match self.rules_from {
            Some(_) => current.eq(rules.unwrap_or(&[Rule::ABSENT])),
            None => rules.is_none(),
        };
        let has_forwarding = match forwarded {
            Forwarded::Nothing => self.forward_from.is_none(),
            Forwarded::New => self.forward_from.is_some(),
            Forwarded::All => self.forward_from == Some(Offset::ZERO),
        };
        has_rules && has_forwarding
    }

    /// Returns the routing after a reset, which replays by the current definition.
    pub(crate) fn after_reset(mut self) -> Self {
        self.rules.retain(|(_, offsets)| offsets.end == OPEN_END);
        for (_, offsets) in &mut self.rules {
            offsets.start = Offset::ZERO;
        }
        self.rules_from = self.rules_from.and(Some(Offset::ZERO));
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
        if offset < self.rules_from? {
            return None;
        }
        let rules = self.rules.iter().filter(|it| it.1.contains(&offset)).map(|it| &it.0);
        let rules: Vec<&Rule> = rules.collect();
        if rules.iter().any(|it| it.is_absent()) { None } else { Some(rules) }
    }

    pub(crate) fn has_actions(&self) -> bool {
        self.rules.iter().any(|(rule, _)| rule.has_action)
    }

    /// Whether a record may become several messages.
    pub(crate) fn multiplies(&self) -> bool {
        self.rules.iter().filter(|it| !it.0.is_absent()).nth(1).is_some() && self.has_actions()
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
