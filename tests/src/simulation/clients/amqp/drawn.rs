//! Draws the settings that a node applies to a queue. A seed has at most one detour and one lifetime.

use crate::simulation::rng::Rng;

/// How messages reach their queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detour {
    Rejected,
    /// They are requeued until they exceed this limit.
    Requeued(i32),
    /// An exchange keeps them for this many milliseconds. Every level of this load allows that.
    Delayed(i32),
}

/// What happens to a temporary queue. Only the first two end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    Consumed,
    Idle,
    NeverConsumed,
    AutoDeleteOff,
    IdleTimeoutOff,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Drawn {
    pub(super) detour: Option<Detour>,
    pub(super) lifetime: Option<Lifetime>,
    pub(super) expires_ms: i32,
    pub(super) idle_sends: &'static str,
    /// How much of the faults has passed when the temporary queue is used.
    pub(super) use_at_percent: u32,
    pub(super) has_stream: bool,
    /// Whether a policy gives a queue its detour, and changes all the time.
    pub(super) has_policy: bool,
    pub(super) has_hash: bool,
}

impl Drawn {
    pub(super) fn new(seed: u64) -> Self {
        let rng = Rng::new(seed, 1_400);
        let detours = [
            Detour::Rejected,
            Detour::Requeued(rng.pick(&[0, 1, 2])),
            Detour::Delayed(rng.pick(&[1, 700, 5_000])),
        ];
        let lifetimes = [
            Lifetime::Consumed,
            Lifetime::Idle,
            Lifetime::NeverConsumed,
            Lifetime::AutoDeleteOff,
            Lifetime::IdleTimeoutOff,
        ];
        Self {
            detour: rng.percent(75).then(|| rng.pick(&detours)),
            lifetime: rng.percent(85).then(|| rng.pick(&lifetimes)),
            expires_ms: rng.pick(&[3_000, 8_000]),
            idle_sends: rng.pick(&["count", "ignore"]),
            use_at_percent: rng.pick(&[0, 20, 40, 60, 80]),
            has_stream: seed.is_multiple_of(2),
            has_policy: seed.is_multiple_of(2),
            has_hash: seed.is_multiple_of(4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_setting_is_drawn() {
        for setting in duramen_queue::NODE_SETTINGS {
            let has_it = |it: Drawn| match setting.name {
                "dead.exchange" | "dead.routing.key" => it.detour == Some(Detour::Rejected),
                "auto.delete" | "usage" => it.lifetime == Some(Lifetime::Consumed),
                "idle.timeout" | "idle.sends" | "used.at" => it.lifetime == Some(Lifetime::Idle),
                _ => false,
            };
            assert!((0..100).map(Drawn::new).any(has_it), "no seed draws {}", setting.name);
        }
    }
}
