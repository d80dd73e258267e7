//! Chooses the binding of a consistent-hash exchange.
//!
//! Each binding draws a score for the message, and the highest one wins. So a new binding takes
//! messages only for itself, and a removed one moves only its own.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::change::Binding;

/// The part of a message that is hashed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hashed {
    /// The routing key.
    Key,
    /// The header with this name.
    Header(String),
    /// The property `message_id`.
    MessageId,
    /// The property `correlation_id`.
    CorrelationId,
    /// The property `timestamp`.
    Timestamp,
}

/// Returns the weight that the key of a binding stands for.
#[must_use]
pub fn weight(key: &str) -> Option<NonZeroU32> {
    key.parse().ok()
}

/// Returns the binding for a value.
pub fn choose<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    value: &[u8],
) -> Option<&'a Binding> {
    let seed = xxh3_64(value);
    let scores = bindings.filter_map(|binding| Some((score(binding, seed)?, binding)));
    scores.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, binding)| binding)
}

/// All nodes and versions must agree on this.
fn score(binding: &Binding, seed: u64) -> Option<f64> {
    let hash = xxh3_64_with_seed(binding.destination.name().as_bytes(), seed);
    let drawn = u32::try_from(hash >> 32).ok()?;
    let fraction = (f64::from(drawn) + 0.5) / (f64::from(u32::MAX) + 1.0);
    Some(fraction.ln() / f64::from(weight(&binding.key)?.get()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Destination;

    fn choices(weights: &[(&str, &str)]) -> Vec<String> {
        let binding = |(queue, key): &(&str, &str)| Binding {
            source: "x".into(),
            key: (*key).into(),
            destination: Destination::Queue((*queue).into()),
            arguments: Vec::new(),
        };
        let bindings: Vec<_> = weights.iter().map(binding).collect();
        let chosen = (0..4_000_u32).map(|it| choose(bindings.iter(), &it.to_be_bytes()).unwrap());
        chosen.map(|it| it.destination.name().to_owned()).collect()
    }

    #[test]
    fn shares_follow_the_weights_and_a_new_binding_moves_values_only_to_itself() {
        let before = choices(&[("a", "1"), ("b", "3")]);
        let share = before.iter().filter(|it| *it == "a").count();
        assert!((900..1_100).contains(&share), "{share}");
        let after = choices(&[("a", "1"), ("b", "3"), ("c", "1")]);
        assert!(before.iter().zip(&after).all(|(old, new)| old == new || new == "c"));
    }
}
