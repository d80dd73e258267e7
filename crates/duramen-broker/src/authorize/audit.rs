//! The audit log: events with the target `audit`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Mutex;

use duramen_env::panics::lock;
use tokio::time::Instant;

use super::caller::Caller;
use crate::limits::{
    AUDIT_CALLER_EVENTS_MAX, AUDIT_EVENTS_MAX, AUDIT_TEXT_BYTES_MAX, AUDIT_WINDOW,
};
use crate::metrics::AUDIT_EVENTS;

/// The kind of an event. Each has its own budget, so that failed logins cannot hide other events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// Users, ACLs or quotas were changed. These events are never omitted.
    Changed,
    /// An administrative operation was authorized.
    Allowed,
    Refused,
    /// A permissive node served a call that it would otherwise refuse.
    Tolerated,
    LoginFailed,
}

impl Event {
    const fn name(self) -> &'static str {
        match self {
            Self::Changed => "changed",
            Self::Allowed => "allowed",
            Self::Refused => "refused",
            Self::Tolerated => "tolerated",
            Self::LoginFailed => "login_failed",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    windows: Mutex<BTreeMap<Event, Window>>,
}

/// The recent events of one kind.
#[derive(Debug, Default)]
struct Window {
    started: Option<Instant>,
    written: usize,
    texts: BTreeMap<(String, IpAddr), BTreeSet<String>>,
    /// Events that were omitted since the last written one.
    omitted: u64,
}

impl AuditLog {
    pub(crate) fn write(&self, kind: Event, caller: &Caller, text: &dyn fmt::Display) {
        let event = kind.name();
        metrics::counter!(AUDIT_EVENTS, "event" => event).increment(1);
        let text = text.to_string();
        let text = &text[..text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX)];
        let Some(omitted) = self.reserve(kind, caller, text) else { return };
        let (user, address, credential) =
            (caller.name(), caller.address(), caller.identity().proof.to_string());
        tracing::info!(target: "audit", event, user, %address, credential, omitted, "{text}");
    }

    /// Returns the number of omitted events before this one, or `None` if this one is omitted.
    fn reserve(&self, event: Event, caller: &Caller, text: &str) -> Option<u64> {
        if event == Event::Changed {
            return Some(0);
        }
        let mut windows = lock(&self.windows);
        let window = windows.entry(event).or_default();
        if window.started.is_none_or(|started| started.elapsed() >= AUDIT_WINDOW) {
            *window = Window {
                started: Some(Instant::now()),
                omitted: window.omitted,
                ..Window::default()
            };
        }
        if window.written < AUDIT_EVENTS_MAX {
            let texts =
                window.texts.entry((caller.name().to_owned(), caller.address())).or_default();
            if texts.len() < AUDIT_CALLER_EVENTS_MAX && texts.insert(text.to_owned()) {
                window.written += 1;
                return Some(std::mem::take(&mut window.omitted));
            }
        }
        window.omitted += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flood(log: &AuditLog, event: Event, host: u8) -> usize {
        let caller = Caller::anonymous([10, 0, 0, host].into());
        (0..500).filter_map(|number| log.reserve(event, &caller, &number.to_string())).count()
    }

    #[tokio::test(start_paused = true)]
    async fn flood_hides_neither_other_callers_nor_other_kinds_of_events() {
        let log = AuditLog::default();
        let written: Vec<usize> = (0..50).map(|host| flood(&log, Event::Refused, host)).collect();
        assert_eq!(written[..2], [AUDIT_CALLER_EVENTS_MAX; 2]);
        assert_eq!(written.iter().sum::<usize>(), AUDIT_EVENTS_MAX);
        assert_eq!(flood(&log, Event::Allowed, 0), AUDIT_CALLER_EVENTS_MAX);
        assert_eq!(flood(&log, Event::Changed, 0), 500);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_event_is_written_once_per_window_and_counted() {
        let log = AuditLog::default();
        let reserve = || log.reserve(Event::Refused, &Caller::default(), "read");
        assert_eq!([reserve(), reserve(), reserve()], [Some(0), None, None]);
        tokio::time::advance(AUDIT_WINDOW).await;
        assert_eq!(reserve(), Some(2));
    }
}
