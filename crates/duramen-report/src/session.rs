//! Shows the state of a session. That of a saga also has its pending timeouts.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::spelling;

/// A session with a state. The fields are a stable interface.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SessionStateJson {
    /// The session's key.
    pub key: String,
    /// `base64` if the key is not UTF-8.
    pub key_encoding: Option<&'static str>,
    /// The state as text, so that a client does not round the numbers in it.
    pub state: String,
    /// `base64` if the state is not UTF-8.
    pub state_encoding: Option<&'static str>,
    /// The pending timeouts of a saga, the earliest first.
    pub timeouts: Vec<TimeoutJson>,
}

/// A timeout that has not been handled yet.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TimeoutJson {
    /// The type of its handler.
    pub name: String,
    /// When it is due, by the clock of the worker that has set it.
    pub due: i64,
}

/// What the SDKs store for a saga.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Saga {
    #[serde(rename = "state")]
    _state: IgnoredAny,
    timeouts: BTreeMap<String, Pending>,
}

#[derive(Deserialize)]
struct Pending {
    due: i64,
}

impl SessionStateJson {
    /// Describes a stored state.
    #[must_use]
    pub fn new(key: &[u8], stored: &[u8]) -> Self {
        let mut state = stored;
        let mut timeouts = Vec::new();
        // Serde would also take an array for a struct.
        if stored.starts_with(b"{")
            && let Ok(saga) = serde_json::from_slice::<Saga>(stored)
            && let Some(own) =
                str::from_utf8(stored).ok().and_then(|it| spelling::child(it, "state"))
        {
            state = own.as_bytes();
            let pending = saga.timeouts.into_iter();
            timeouts.extend(pending.map(|(name, it)| TimeoutJson { name, due: it.due }));
            timeouts.sort_by_key(|it| it.due);
        }
        let (key, key_encoding) = text(key);
        let (state, state_encoding) = text(state);
        Self { key, key_encoding, state, state_encoding, timeouts }
    }
}

/// Returns bytes as text, and `base64` if they are not UTF-8.
#[must_use]
pub fn text(bytes: &[u8]) -> (String, Option<&'static str>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (text.to_owned(), None),
        Err(_) => (BASE64.encode(bytes), Some("base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saga_shows_its_own_state_and_its_next_timeout_first() {
        let stored =
            br#"{"state":1.10,"timeouts":{"a":{"due":9,"offset":0},"b":{"due":5,"offset":0}}}"#;
        let shown = SessionStateJson::new(b"7", stored);
        assert_eq!(shown.state, "1.10");
        assert_eq!(shown.timeouts.iter().map(|it| it.due).collect::<Vec<_>>(), [5, 9]);
    }

    #[test]
    fn other_states_are_shown_whole() {
        for stored in [r#"{"state":1}"#, r#"{"state":1,"timeouts":{},"more":2}"#, "[1,{}]"] {
            assert_eq!(SessionStateJson::new(b"7", stored.as_bytes()).state, stored);
        }
        let binary = SessionStateJson::new(b"\xfe", b"\xff");
        assert_eq!((&*binary.key, &*binary.state), ("/g==", "/w=="));
    }
}
