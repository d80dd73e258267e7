//! The requests about locked messages and sessions.

use std::sync::atomic::Ordering;

use duramen_broker::Receipt;
use duramen_env::panics::lock;
use duramen_queue::{Fate, Outcome, SessionLock};
use duramen_types::Timestamp;
use serde_amqp::Value;
use serde_amqp::primitives::Array;

use super::{Answer, Call, DONE, invalid};
use crate::client::Verdict;
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::{LAST_MILLIS, as_text, field, ids, map, time};
use crate::limits;
use crate::message::property_changes;
use crate::settle::{self, lock_lost};
use crate::shown::{DEAD_DESCRIPTION, DEAD_REASON, after};

impl Call<'_> {
    fn receipts(&self, entity: &Entity) -> Result<Vec<Receipt>, Failure> {
        let tokens = self.list("lock-tokens", |it| {
            if let Value::Uuid(it) = it { Some(*it.as_inner()) } else { None }
        })?;
        tokens
            .into_iter()
            .map(|it| ids::receipt(it, &entity.sources).ok_or_else(|| lock_lost(false)))
            .collect()
    }

    pub(super) async fn settle(
        &self,
        entity: &Entity,
        receipts: &[Receipt],
        outcome: &Verdict,
    ) -> Result<(), Failure> {
        if receipts.len() * outcome.bytes() > limits::CALL_BYTES {
            return Err(
                Condition::TooLarge.because("the properties are too large for so many messages")
            );
        }
        settle::all(
            self.client,
            &self.user,
            entity,
            receipts.iter().map(|it| (*it, outcome.clone())).collect(),
        )
        .await
        .into_iter()
        .collect()
    }

    pub(super) async fn update_disposition(&self, transaction: Option<&[u8]>) -> Answer {
        let entity = self.entity().await?;
        let mut properties = match field(self.body, "properties-to-modify") {
            Some(Value::Map(all)) => {
                all.iter().filter_map(|(key, value)| Some((as_text(key)?, value))).collect()
            }
            _ => Vec::new(),
        };
        let outcome = match self.text("disposition-status") {
            Some("completed") => Outcome::DONE,
            Some("abandoned") => Outcome::Return(property_changes(properties), Fate::Retry),
            Some("defered" | "deferred") => {
                Outcome::Return(property_changes(properties), Fate::Defer)
            }
            Some("suspended") => {
                let texts = [
                    (DEAD_REASON, "deadletter-reason"),
                    (DEAD_DESCRIPTION, "deadletter-description"),
                ];
                properties.extend(
                    texts
                        .into_iter()
                        .filter_map(|(name, given)| Some((name, field(self.body, given)?))),
                );
                settle::dead_letter(properties)
            }
            _ => return Err(invalid("disposition-status")),
        };
        if outcome.bytes() > 2 * limits::PROPERTIES_BYTES_MAX {
            return Err(Condition::TooLarge.because("the properties are too large"));
        }
        let receipts = self.receipts(&entity)?;
        match transaction {
            Some(id) => receipts.into_iter().try_for_each(|it| {
                lock(&self.client.transactions).settle(
                    self.client,
                    id,
                    self.path,
                    it,
                    outcome.clone(),
                )
            })?,
            None => self.settle(&entity, &receipts, &outcome).await?,
        }
        DONE
    }

    pub(super) async fn renew_locks(&self) -> Answer {
        let entity = self.entity().await?;
        if entity.policy.has_sessions {
            return Err(Condition::NotAllowed.because("renew the lock of the session instead"));
        }
        let (receipts, lease) = (self.receipts(&entity)?, entity.policy.lease);
        let until = time(after(self.client.now(), lease));
        self.settle(&entity, &receipts, &Outcome::Extend(Some(lease))).await?;
        Ok(Some(map([("expirations", Value::Array(Array(vec![until; receipts.len()])))])))
    }

    /// Returns the lock that a receiver of this connection has for the request's session.
    pub(super) fn held(&self, entity: &Entity) -> Result<SessionLock, Failure> {
        let name = self.text("session-id").ok_or_else(|| invalid("session-id"))?;
        let found = lock(&self.client.sessions)
            .get(&(entity.name().to_owned(), name.into()))
            .map(|it| it.lock.clone());
        found.ok_or_else(|| {
            Condition::SessionLost.because("no receiver of this connection holds the session")
        })
    }

    pub(super) async fn renew_session(&self) -> Answer {
        let entity = self.entity().await?;
        let (lock, started) = (self.held(&entity)?, self.client.now());
        let session = self.queues().held(&self.user, entity.name(), &lock);
        Ok(Some(map([("expiration", time(after(started, persist(|| session.renew()).await?)))])))
    }

    pub(super) async fn session_state(&self) -> Answer {
        let entity = self.entity().await?;
        let lock = self.held(&entity)?;
        let session = self.queues().held(&self.user, entity.name(), &lock);
        let state = persist(|| session.state()).await?;
        Ok(Some(map([(
            "session-state",
            state.map_or(Value::Null, |it| Value::Binary(it.to_vec().into())),
        )])))
    }

    pub(super) async fn set_session_state(&self, transaction: Option<&[u8]>) -> Answer {
        let entity = self.entity().await?;
        let state = match field(self.body, "session-state") {
            None => None,
            Some(Value::Binary(it)) => Some(bytes::Bytes::copy_from_slice(it)),
            Some(_) => return Err(invalid("session-state")),
        };
        let held = self.held(&entity)?;
        if let Some(id) = transaction {
            lock(&self.client.transactions).set_state(self.client, id, self.path, (held, state))?;
            return DONE;
        }
        let session = self.queues().held(&self.user, entity.name(), &held);
        let number = self.client.next_state.fetch_add(1, Ordering::Relaxed);
        persist(|| session.set_state(state.clone(), number)).await?;
        DONE
    }

    pub(super) async fn list_sessions(&self) -> Answer {
        let entity = self.entity().await?;
        // The end of time stands for the sessions with messages.
        let since = self
            .number("last-updated-time")
            .ok()
            .filter(|it| *it < LAST_MILLIS - 86_400_000)
            .map(Timestamp::from_millis);
        let mut skip: usize = self.number("skip")?;
        let top = self.number::<usize>("top")?.min(duramen_queue::limits::LISTED_SESSIONS);
        // Clients take a short page for the last one.
        let mut names = Vec::new();
        while names.len() < top {
            let part =
                persist(|| self.queues().list_sessions(&self.user, entity.name(), since, skip))
                    .await?;
            if part.is_empty() {
                break;
            }
            skip = skip.saturating_add(fill_page(&mut names, part, top));
        }
        let next = i32::try_from(skip).unwrap_or(i32::MAX);
        let names: Vec<_> =
            names.iter().map(|it| Value::from(&*String::from_utf8_lossy(it))).collect();
        Ok((!names.is_empty())
            .then(|| map([("skip", next.into()), ("sessions-ids", Value::Array(Array(names)))])))
    }
}

/// Adds a part to a page of at most `top` names. Returns how many names of the part were read.
fn fill_page(page: &mut Vec<Vec<u8>>, mut part: Vec<Vec<u8>>, top: usize) -> usize {
    part.truncate(top - page.len());
    let used = part.len();
    // Sessions come and go between the parts.
    part.retain(|name| !page.contains(name));
    page.extend(part);
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(letters: &str) -> Vec<Vec<u8>> {
        letters.bytes().map(|it| vec![it]).collect()
    }

    #[test]
    fn session_that_has_shifted_into_the_next_part_is_named_once() {
        let mut page = names("bc");
        assert_eq!(fill_page(&mut page, names("cd"), 4), 2);
        assert_eq!(page, names("bcd"));
        assert_eq!(fill_page(&mut page, names("ef"), 4), 1);
        assert_eq!(page, names("bcde"));
    }
}
