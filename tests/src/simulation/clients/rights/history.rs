//! Records what the users have tried, and judges the records by it.
//!
//! The number of an attempt is its mark. It is the value of a record, the header that a rule sets, or
//! the error of a dead letter. A failed attempt may still take effect, at any later time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_queue::headers::{DEAD_ERROR, HOPS};
use duramen_record::PlainRecord;

use super::action::{Action, Change, Name, RULE_MARK, Setting};
use super::permissions::Permissions;
use crate::simulation::plan::GUARDED;

#[derive(Clone, Copy, Debug)]
struct Attempt {
    user: Name,
    action: Action,
    began: Duration,
    acknowledged: Option<Duration>,
}

pub(super) struct History<'a> {
    permissions: &'a Permissions,
    attempts: RefCell<Vec<Attempt>>,
    /// Forwarding from before an upgrade has no owner, so it outlasts a revocation.
    is_upgraded: bool,
}

fn mark_in(bytes: Option<&[u8]>) -> Option<usize> {
    str::from_utf8(bytes?).ok()?.parse().ok()
}

impl<'a> History<'a> {
    pub(super) fn new(permissions: &'a Permissions, is_upgraded: bool) -> Self {
        Self { permissions, is_upgraded, attempts: RefCell::default() }
    }

    /// Returns the mark of a new attempt.
    pub(super) fn begin(&self, user: Name, action: Action, now: Duration) -> usize {
        let mut attempts = self.attempts.borrow_mut();
        attempts.push(Attempt { user, action, began: now, acknowledged: None });
        attempts.len() - 1
    }

    pub(super) fn acknowledge(&self, mark: usize, now: Duration) {
        self.attempts.borrow_mut()[mark].acknowledged = Some(now);
    }

    /// Whether a user has all permissions for an action, whichever earlier attempts took effect.
    pub(super) fn must_succeed(&self, user: Name, action: Action, now: Duration) -> bool {
        let rights = |topic| self.permissions.of(user, topic);
        let writes = |topic| rights(topic).may_write(now, now);
        match action {
            Action::Produce { topic } => writes(topic),
            Action::Send { topic } => {
                GUARDED.into_iter().filter(|to| self.reaches(topic, to)).all(writes)
            }
            Action::Output { topic, to, .. } => rights(topic).receives && writes(to),
            Action::Reject { topic, .. } => rights(topic).receives,
            Action::Subscribe(change) => {
                let topic = change.topic;
                let mut needed: Vec<Name> = change.destinations().collect();
                for (attempt, earlier) in self.changes(topic).filter(|(it, _)| it.user == user) {
                    let may_be_set = |to: &Name| *to == topic || self.was_allowed(attempt, to);
                    needed.extend(earlier.destinations().filter(may_be_set));
                }
                rights(topic).manages && rights(topic).reads && needed.into_iter().all(writes)
            }
        }
    }

    /// Whether a user's permissions on the subscriptions allow an action. They never change.
    pub(super) fn may_use_queue(&self, user: Name, action: Action) -> bool {
        let rights = |topic| self.permissions.of(user, topic);
        match action {
            Action::Produce { .. } | Action::Send { .. } => true,
            Action::Output { topic, owner, .. } | Action::Reject { topic, owner } => {
                rights(topic).receives || (owner == user && rights(topic).manages)
            }
            Action::Subscribe(change) => rights(change.topic).manages,
        }
    }

    /// Checks that each acknowledged write has its record.
    pub(super) fn check_stored(&self, records: &[(Name, PlainRecord)]) -> Result<(), String> {
        let stored: BTreeSet<_> =
            records.iter().map(|(topic, it)| (*topic, mark_in(it.value.as_deref()))).collect();
        for (mark, attempt) in self.attempts.borrow().iter().enumerate() {
            if let Some(topic) = attempt.action.destination()
                && attempt.acknowledged.is_some()
                && !stored.contains(&(topic, Some(mark)))
            {
                return Err(format!("{topic} lacks the record {mark} of {attempt:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the authors of a record may write to its topic. Returns the kind of record.
    pub(super) fn check_authors(
        &self,
        to: Name,
        record: &PlainRecord,
    ) -> Result<&'static str, String> {
        let unknown = || format!("nobody has caused {record:?}");
        let attempt_of = |mark: Option<&[u8]>| {
            mark_in(mark).and_then(|it| self.attempts.borrow().get(it).copied()).ok_or_else(unknown)
        };
        let check = |mark: Option<&[u8]>| {
            let attempt = attempt_of(mark)?;
            if self.may_cause(attempt, to) {
                Ok(attempt.action)
            } else {
                Err(format!("{to}/{} was written without permission by {attempt:?}", record.offset))
            }
        };
        let header = |key: &str| record.header(key).map(|it| &it[..]);
        if let Some(hops) = header(HOPS) {
            let hops = mark_in(Some(hops)).ok_or_else(unknown)?;
            // A rejection resets the number of hops.
            let origin = match header(DEAD_ERROR) {
                Some(error) => attempt_of(Some(error))?,
                None => attempt_of(record.value.as_deref())?,
            };
            if !self.may_arrive(origin, hops, to) {
                return Err(format!("{to}/{} was forwarded without permission", record.offset));
            }
            return Ok("guarded_forwards");
        }
        // The authors of a message have no say in where its dead letter goes.
        if let Some(error) = header(DEAD_ERROR) {
            return check(Some(error)).map(|_| "guarded_dead_letters");
        }
        let action = check(record.value.as_deref())?;
        if let Some(rule) = header(RULE_MARK) {
            return check(Some(rule)).map(|_| "guarded_copies");
        }
        Ok(match action {
            Action::Output { .. } => "guarded_outputs",
            Action::Send { topic } if topic != to => "guarded_forwards",
            _ => "guarded_writes",
        })
    }

    /// Whether queues may bring the record of an attempt to a topic in exactly `hops` hops. Each queue
    /// forwards with the current permission of the setting's owner.
    fn may_arrive(&self, origin: Attempt, hops: usize, to: Name) -> bool {
        if hops == 0 {
            return self.may_cause(origin, to);
        }
        let may_write = |owner: Name| {
            self.is_upgraded
                || self.permissions.of(owner, to).may_write(origin.began, Duration::MAX)
        };
        GUARDED.into_iter().any(|from| {
            self.forwards(from).any(|(owner, next)| next == to && may_write(owner))
                && self.may_arrive(origin, hops - 1, from)
        })
    }

    /// Whether a record with the mark of an attempt may be in a topic.
    fn may_cause(&self, attempt: Attempt, to: Name) -> bool {
        let since =
            |user, topic| self.permissions.of(user, topic).may_write(attempt.began, Duration::MAX);
        match attempt.action {
            Action::Produce { topic } | Action::Output { to: topic, .. } => {
                topic == to && self.was_allowed(attempt, to)
            }
            // Before level 14, a sender also writes the forwarded records.
            Action::Send { topic } => {
                (topic == to || (self.is_upgraded && self.reaches(topic, to)))
                    && self.was_allowed(attempt, topic)
                    && self.was_allowed(attempt, to)
            }
            // The copy needs the current permission of the setting's owner.
            Action::Reject { topic, owner } => {
                let is_set = self.changes(topic).any(|(it, change)| {
                    it.user == owner
                        && change.dead_letters == Setting::To(to)
                        && self.was_allowed(it, to)
                });
                is_set && since(owner, to)
            }
            // A rule outlasts a revocation. It is checked again when its forwarding changes.
            Action::Subscribe(Change { topic, .. }) if topic == to => since(attempt.user, to),
            Action::Subscribe(Change { topic, .. }) => self.forwards(topic).any(|(user, next)| {
                user == attempt.user && since(user, next) && self.reaches(next, to)
            }),
        }
    }

    fn was_allowed(&self, attempt: Attempt, topic: Name) -> bool {
        let ended = attempt.acknowledged.unwrap_or(Duration::MAX);
        self.permissions.of(attempt.user, topic).may_write(attempt.began, ended)
    }

    /// Returns the attempts to change a subscription of a topic.
    fn changes(&self, topic: Name) -> impl Iterator<Item = (Attempt, Change)> {
        self.attempts.borrow().clone().into_iter().filter_map(move |it| match it.action {
            Action::Subscribe(change) if change.topic == topic => Some((it, change)),
            _ => None,
        })
    }

    /// Returns the author and the destination of each forwarding that was allowed when it was set.
    fn forwards(&self, topic: Name) -> impl Iterator<Item = (Name, Name)> {
        self.changes(topic).filter_map(|(attempt, change)| {
            let next = change.forward.topic().filter(|it| self.was_allowed(attempt, it))?;
            Some((attempt.user, next))
        })
    }

    fn reaches(&self, from: Name, to: Name) -> bool {
        from == to || self.forwards(from).any(|(_, next)| self.reaches(next, to))
    }
}

#[cfg(test)]
mod tests {
    use super::super::action::USERS;
    use super::*;
    use crate::simulation::rng::Rng;

    #[test]
    fn forwarded_record_needs_a_route_from_a_permitted_sender() {
        let permissions = Permissions::draw(&Rng::new(1, 1));
        let history = History::new(&permissions, false);
        let [first, second, third] = GUARDED;
        let now = Duration::ZERO;
        let act_as_writer = |topic, action| {
            let user = USERS.into_iter().find(|it| permissions.of(it, topic).may_write(now, now));
            let mark = history.begin(user.unwrap(), action, now);
            history.attempts.borrow()[mark]
        };
        let forward = |topic, to| {
            let change = Change {
                topic,
                copy: Setting::Keep,
                forward: Setting::To(to),
                dead_letters: Setting::Keep,
            };
            act_as_writer(to, Action::Subscribe(change));
        };
        let sent = act_as_writer(first, Action::Send { topic: first });
        let arrives = || [0, 1, 2].map(|hops| history.may_arrive(sent, hops, third));
        forward(second, third);
        assert_eq!(arrives(), [false; 3]);
        forward(first, second);
        assert_eq!(arrives(), [false, false, true]);
        for user in USERS {
            let attempt = Attempt { user, ..sent };
            let may_send = permissions.of(user, first).may_write(now, now);
            assert_eq!(history.may_arrive(attempt, 2, third), may_send);
        }
    }
}
