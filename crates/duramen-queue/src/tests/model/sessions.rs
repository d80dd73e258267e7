//! The locks and states of sessions, as `docs/use/sessions.md` describes them.

use std::collections::BTreeMap;

use ::bytes::Bytes;
use duramen_types::TopicPartition;

use super::*;

pub(super) struct Lock {
    pub(super) token: u64,
    pub(super) length: u64,
    pub(super) end: u64,
}

#[derive(Default)]
pub(super) struct Sessions {
    pub(super) locks: BTreeMap<u8, Lock>,
    pub(super) ended: Vec<SessionLock>,
    states: BTreeMap<u8, Option<Bytes>>,
}

impl Model {
    pub(super) fn holds(&self, lock: &SessionLock) -> bool {
        self.sessions.locks.get(&lock.name[0]).is_some_and(|it| it.token == lock.token)
    }

    pub(super) fn accept(&mut self, accept: &Accept) -> Response {
        let is_free = |key: &u8| !self.sessions.locks.contains_key(key);
        let key = match &accept.name {
            Some(name) if is_free(&name[0]) => Some(name[0]),
            Some(_) => return Err(QueueError::SessionLocked),
            None => self.deliverable().iter().map(|it| self.open[it].key.unwrap()).find(is_free),
        };
        self.assert_none_due();
        let Some(key) = key else {
            self.assert_examined();
            return Ok(Reply::Session(SessionReply::Granted(None)));
        };
        Ok(self.grant(key, accept.token, self.rules.lease(accept.lease)))
    }

    fn grant(&mut self, key: u8, token: u64, length: u64) -> Reply {
        self.sessions.locks.insert(key, Lock { token, length, end: self.now + length });
        let lock = SessionLock { name: vec![key], token };
        let granted = Granted { lock, lease: ms(length), waited: ms(0) };
        Reply::Session(SessionReply::Granted(Some(granted)))
    }

    /// Returns `None` if the call waits.
    pub(super) fn use_session(
        &mut self,
        ticket: Ticket,
        lock: &SessionLock,
        action: &SessionAction,
    ) -> Option<Response> {
        let key = lock.name[0];
        Some(Ok(match action {
            SessionAction::Release => {
                if self.holds(lock) {
                    self.unlock(key, false);
                }
                Reply::Done
            }
            _ if !self.holds(lock) => return Some(Err(QueueError::SessionLost)),
            SessionAction::Take(take, unsettled) => {
                for offset in
                    self.find(|it| it.key == Some(key) && it.is_leased() && !it.is_deferred)
                {
                    if !unsettled.contains(&self.receipt(offset)) {
                        self.reach("lost response");
                        self.abandon(offset, false);
                    }
                }
                self.wait(ticket, take.clone(), Series::Off, Some(lock.clone()));
                return None;
            }
            SessionAction::Watch(wait) => {
                let take = Take { wait: *wait, ..request("watcher", 0, 0) };
                self.wait(ticket, take, Series::Off, Some(lock.clone()));
                return None;
            }
            SessionAction::Renew => self.grant(key, lock.token, self.sessions.locks[&key].length),
            SessionAction::GetState => {
                let state = self.sessions.states.get(&key).cloned().flatten();
                if state.is_some() {
                    self.reach("state read");
                }
                Reply::Session(SessionReply::State(state))
            }
            SessionAction::SetState(state, _) => {
                self.sessions.states.insert(key, state.clone());
                Reply::Done
            }
        }))
    }

    pub(super) fn step(&mut self, offset: u64, step: &Step<TopicPartition>) -> Settled {
        let key = self.open[&offset].key;
        if self.find(|it| it.key == key && it.is_leased())[0] < offset {
            return Settled::OutboxFull;
        }
        let outputs = step.outputs.iter().map(|it| it.record.clone()).collect();
        let settled = self.finish(offset, outputs, None);
        if settled == Settled::Accepted {
            self.sessions.states.insert(key.unwrap(), step.state.clone());
        }
        settled
    }

    /// Returns the id of a message's latest delivery.
    pub(super) fn receipt(&self, offset: u64) -> DeliveryId {
        DeliveryId {
            resets: self.resets,
            offset: at(offset),
            number: self.open[&offset].deliveries,
        }
    }

    pub(super) fn expire_locks(&mut self) {
        let expired = self.sessions.locks.iter().filter(|(_, lock)| lock.end <= self.now);
        let mut keys: Vec<_> = expired.map(|(key, _)| *key).collect();
        // Any order is right, but it decides whether a failing message finds others to let pass.
        keys.sort_by_key(|key| policy::key_hash(&[*key]));
        for key in keys {
            self.reach("lock expired");
            self.unlock(key, true);
        }
    }

    fn unlock(&mut self, key: u8, has_expired: bool) {
        let token = self.sessions.locks.remove(&key).unwrap().token;
        self.sessions.ended.push(SessionLock { name: vec![key], token });
        let leased = self.find(|it| it.key == Some(key) && it.is_leased());
        for offset in &leased {
            self.abandon(*offset, has_expired && *offset == leased[0]);
        }
    }
}
