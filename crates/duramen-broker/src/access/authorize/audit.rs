//! The audit log: events with the target `audit`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_net::counted_address;
use tokio::time::Instant;

use super::caller::Caller;
use crate::error::BrokerError;
use crate::limits::{
    AUDIT_CALLER_EVENTS_MAX, AUDIT_EVENTS_MAX, AUDIT_TEXT_BYTES_MAX, AUDIT_USER_ACTS_MAX,
    AUDIT_WINDOW,
};
use crate::metrics::AUDIT_EVENTS;

/// The kind of an event. Each has its own budget, so that failed logins cannot hide other events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// A change of users, ACLs or quotas is proposed. It and its outcome are never omitted.
    Requested,
    Changed,
    /// The change was refused, or its outcome is unknown.
    Unconfirmed,
    /// An administrative operation was authorized. Only repetitions are omitted.
    Allowed,
    Refused,
    /// A permissive node served a call that it would otherwise refuse.
    Tolerated,
    LoginFailed,
    Throttled,
}

impl Event {
    const fn name(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Changed => "changed",
            Self::Unconfirmed => "unconfirmed",
            Self::Allowed => "allowed",
            Self::Refused => "refused",
            Self::Tolerated => "tolerated",
            Self::LoginFailed => "login_failed",
            Self::Throttled => "throttled",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    windows: Mutex<BTreeMap<Event, Window>>,
}

type Texts = BTreeSet<(IpAddr, String)>;

/// The recent events of one kind.
#[derive(Debug, Default)]
struct Window {
    end: Option<Instant>,
    written: usize,
    /// The written events, by user and counted address. Administrative operations count by user.
    texts: BTreeMap<(String, Option<IpAddr>), Texts>,
    /// Events that were omitted since the last written one.
    omitted: u64,
}

impl AuditLog {
    pub(crate) fn write(&self, kind: Event, caller: &Caller, text: &dyn fmt::Display) {
        drop(self.try_write(kind, caller, text));
    }

    /// Fails if the event is omitted although it is not a repetition.
    pub(super) fn try_write(
        &self,
        kind: Event,
        caller: &Caller,
        text: &dyn fmt::Display,
    ) -> Result<(), BrokerError> {
        let event = kind.name();
        metrics::counter!(AUDIT_EVENTS, "event" => event).increment(1);
        let text = text.to_string();
        let text = &text[..text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX)];
        let Some(omitted) = self.reserve(kind, caller, text)? else { return Ok(()) };
        let (user, address, credential) =
            (caller.name(), caller.address(), caller.identity().proof.to_string());
        tracing::info!(target: "audit", event, user, %address, credential, omitted, "{text}");
        Ok(())
    }

    /// Returns the number of omitted events before this one, or `None` for a repetition. Fails if
    /// the budget is used up.
    fn reserve(
        &self,
        event: Event,
        caller: &Caller,
        text: &str,
    ) -> Result<Option<u64>, BrokerError> {
        let (all_max, own_max, address) = match event {
            Event::Requested | Event::Changed | Event::Unconfirmed => return Ok(Some(0)),
            // A shared budget would let one user stop the operations of all others.
            Event::Allowed => (usize::MAX, AUDIT_USER_ACTS_MAX, None),
            _ => {
                (AUDIT_EVENTS_MAX, AUDIT_CALLER_EVENTS_MAX, Some(counted_address(caller.address())))
            }
        };
        let mut windows = lock(&self.windows);
        let (window, now) = (windows.entry(event).or_default(), Instant::now());
        if window.end.is_none_or(|end| now >= end) {
            *window = Window { omitted: window.omitted, ..Window::default() };
        }
        let end = *window.end.get_or_insert(now + AUDIT_WINDOW);
        let mut outcome = Err(BrokerError::Throttled(end - now));
        if window.written < all_max {
            let texts = window.texts.entry((caller.name().to_owned(), address)).or_default();
            let text = (caller.address(), text.to_owned());
            if texts.contains(&text) {
                outcome = Ok(None);
            } else if texts.len() < own_max {
                texts.insert(text);
                window.written += 1;
                return Ok(Some(std::mem::take(&mut window.omitted)));
            }
        }
        window.omitted += 1;
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flood(log: &AuditLog, event: Event, host: u8) -> usize {
        let caller = Caller::anonymous([10, 0, 0, host].into());
        (0..500).filter_map(|number| log.reserve(event, &caller, &number.to_string()).ok()?).count()
    }

    #[tokio::test(start_paused = true)]
    async fn flood_hides_neither_other_callers_nor_other_kinds_of_events() {
        let log = AuditLog::default();
        let written: Vec<usize> = (0..50).map(|host| flood(&log, Event::Refused, host)).collect();
        assert_eq!(written[..2], [AUDIT_CALLER_EVENTS_MAX; 2]);
        assert_eq!(written.iter().sum::<usize>(), AUDIT_EVENTS_MAX);
        assert_eq!(flood(&log, Event::LoginFailed, 0), AUDIT_CALLER_EVENTS_MAX);
        assert_eq!(flood(&log, Event::Allowed, 0), 500);
        assert_eq!(flood(&log, Event::Changed, 0), 500);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_event_is_written_once_per_window_and_counted() {
        let log = AuditLog::default();
        let reserve = || log.reserve(Event::Refused, &Caller::default(), "read").unwrap();
        assert_eq!([reserve(), reserve(), reserve()], [Some(0), None, None]);
        tokio::time::advance(AUDIT_WINDOW).await;
        assert_eq!(reserve(), Some(2));
    }
}
