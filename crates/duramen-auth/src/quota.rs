//! Quotas, and the delays that enforce them. The order of the variants is part of the format.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::AccessError;
use crate::identity::check_name;
use crate::limits::{BURST, DELAY_MAX, NAME_BYTES_MAX, THROTTLED_CLIENTS_MAX, THROTTLED_USERS_MAX};

/// What a quota limits, per second and node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaKind {
    /// Bytes that a client writes.
    ProduceBytes,
    /// Bytes that a client reads.
    FetchBytes,
    /// Requests of any kind.
    Requests,
}

impl fmt::Display for QuotaKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ProduceBytes => "produce-bytes",
            Self::FetchBytes => "fetch-bytes",
            Self::Requests => "requests",
        })
    }
}

/// The users or client ids that a quota applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selector {
    /// This one.
    Named(String),
    /// Each one separately. Kafka calls this the default.
    Each,
    /// All of them together.
    All,
}

/// The clients that a quota applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity {
    /// The users.
    pub user: Selector,
    /// The client ids. Clients choose them, so such a quota does not stop a hostile client.
    pub client_id: Selector,
}

/// The rate of each quota.
pub type Quotas = BTreeMap<(QuotaKind, QuotaEntity), u64>;

impl Selector {
    /// Returns the selectors that match a name, the most specific first.
    fn matching(name: &str) -> [Self; 3] {
        [Self::Named(name.to_owned()), Self::Each, Self::All]
    }

    fn resolve(&self, name: &str) -> Self {
        // Clients choose the length of their ids, and every bucket stores one.
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        if *self == Self::All { Self::All } else { Self::Named(name.to_owned()) }
    }
}

impl QuotaEntity {
    pub(crate) fn check(&self) -> Result<(), AccessError> {
        if self.user == Selector::All && self.client_id == Selector::All {
            return Err(AccessError::InvalidQuota);
        }
        [&self.user, &self.client_id].into_iter().try_for_each(|selector| match selector {
            Selector::Named(name) => check_name(name),
            Selector::Each | Selector::All => Ok(()),
        })
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |noun, selector: &Selector| match selector {
            Selector::Named(name) => format!("{noun} {name:?}"),
            Selector::Each => format!("each {noun}"),
            Selector::All => format!("all {noun}s"),
        };
        write!(f, "{} with {}", words("user", &self.user), words("client id", &self.client_id))
    }
}

/// The recent usage of a node's clients.
#[derive(Debug, Default)]
pub struct Throttle {
    buckets: BTreeMap<(QuotaKind, QuotaEntity), Bucket>,
    pruned_at: Duration,
}

#[derive(Debug, Default)]
struct Bucket {
    rate: u64,
    /// When the rate will have made up for all usage so far.
    empty_at: Duration,
}

impl Throttle {
    /// Counts usage against the most specific quota, in Kafka's order. Returns how long the client
    /// must wait. `now` is a monotonic time.
    pub fn charge(
        &mut self,
        quotas: &Quotas,
        (user, client_id): (&str, &str),
        kind: QuotaKind,
        amount: u64,
        now: Duration,
    ) -> Duration {
        let mut entities = Selector::matching(user).into_iter().flat_map(|user| {
            Selector::matching(client_id)
                .map(|client_id| QuotaEntity { user: user.clone(), client_id })
        });
        let Some(((_, entity), &rate)) =
            entities.find_map(|entity| quotas.get_key_value(&(kind, entity)))
        else {
            return Duration::ZERO;
        };
        if now > self.pruned_at + BURST {
            self.buckets.retain(|_, bucket| bucket.empty_at > now);
            self.pruned_at = now;
        }
        let client_id = entity.client_id.resolve(client_id);
        let mut key = (kind, QuotaEntity { user: entity.user.resolve(user), client_id });
        let fits = |key: &_, limit| self.buckets.len() < limit || self.buckets.contains_key(key);
        // One user can invent any number of client ids, so they get only a part of the buckets.
        if entity.client_id == Selector::Each && !fits(&key, THROTTLED_CLIENTS_MAX) {
            key.1 = QuotaEntity { user: Selector::Each.resolve(user), client_id: Selector::Each };
        }
        if !fits(&key, THROTTLED_CLIENTS_MAX + THROTTLED_USERS_MAX) {
            key.1 = entity.clone();
        }
        let bucket = self.buckets.entry(key).or_default();
        if bucket.rate != rate {
            *bucket = Bucket { rate, empty_at: now };
        }
        let nanos = (u128::from(amount) * 1_000_000_000).div_ceil(u128::from(rate.max(1)));
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        bucket.empty_at = bucket.empty_at.max(now).saturating_add(cost);
        bucket.empty_at.saturating_sub(now + BURST).min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use Selector::{All, Each, Named};

    const KIND: QuotaKind = QuotaKind::FetchBytes;

    #[derive(Default)]
    struct Node {
        quotas: Quotas,
        throttle: Throttle,
        now: Duration,
    }

    impl Node {
        fn with(mut self, user: Selector, client_id: Selector, rate: u64) -> Self {
            self.quotas.insert((KIND, QuotaEntity { user, client_id }), rate);
            self
        }

        fn delay_ms(&mut self, user: &str, client_id: &str, amount: u64) -> u128 {
            self.throttle
                .charge(&self.quotas, (user, client_id), KIND, amount, self.now)
                .as_millis()
        }
    }

    #[test]
    fn usage_beyond_one_burst_delays_only_its_user() {
        let mut node = Node::default().with(Each, All, 1000);
        assert_eq!(node.delay_ms("ada", "a", 1000), 0);
        assert_eq!(node.delay_ms("ada", "b", 3000), 3000);
        assert_eq!(node.delay_ms("bob", "a", 1000), 0);
        node.now += Duration::from_secs(2);
        assert_eq!(node.delay_ms("ada", "a", 0), 1000);
        node.now += Duration::from_secs(3600);
        assert_eq!(node.delay_ms("ada", "a", 1001), 1);
    }

    #[test]
    fn most_specific_quota_applies() {
        let (ada, app) = (|| Named("ada".into()), || Named("app".into()));
        let mut node = Node::default();
        assert_eq!(node.delay_ms("ada", "app", u64::MAX), 0);
        let order = [
            (All, Each),
            (All, app()),
            (Each, All),
            (Each, Each),
            (Each, app()),
            (ada(), All),
            (ada(), Each),
            (ada(), app()),
        ];
        for (seconds, (user, client_id)) in (1..).zip(order) {
            node = node.with(user, client_id, 2520 / (seconds + 1));
            assert_eq!(node.delay_ms("ada", "app", 2520), u128::from(seconds) * 1000);
        }
    }

    #[test]
    fn extreme_rates_and_amounts_have_limited_effects() {
        let mut node = Node::default().with(Each, All, u64::MAX);
        node.now = Duration::from_secs(1 << 40);
        assert_eq!(node.delay_ms("ada", "", u64::MAX), 0);
        assert_eq!(node.delay_ms("ada", "", u64::MAX), 1000);
        // Only damaged metadata can contain the rate 0.
        for rate in [1, 0] {
            node = node.with(Each, All, rate);
            assert_eq!(node.delay_ms("ada", "", u64::MAX), DELAY_MAX.as_millis());
            assert_eq!(node.delay_ms("ada", "", u64::MAX), DELAY_MAX.as_millis());
        }
        assert_eq!(node.with(Each, All, 2).delay_ms("ada", "", 4), 1000);
    }

    #[test]
    fn long_debt_is_not_forgiven() {
        let mut node = Node::default().with(Each, All, 1);
        assert_eq!(node.delay_ms("ada", "", 3602), DELAY_MAX.as_millis());
        node.now += Duration::from_secs(3600);
        assert_eq!(node.delay_ms("ada", "", 0), 1000);
    }

    #[test]
    fn clients_beyond_the_limit_share_a_quota() {
        let mut node = Node::default().with(All, Each, 1);
        for client in 0..=THROTTLED_CLIENTS_MAX {
            assert_eq!(node.delay_ms("ada", &client.to_string(), 1), 0);
        }
        assert_eq!(node.delay_ms("ada", "late", 1), 1000);
        assert_eq!(node.throttle.buckets.len(), THROTTLED_CLIENTS_MAX + 1);
        node.now += 3 * BURST;
        assert_eq!(node.delay_ms("ada", "late", 1), 0);
        assert_eq!(node.throttle.buckets.len(), 1);
    }

    #[test]
    fn only_the_start_of_a_long_client_id_is_stored() {
        let mut node = Node::default().with(All, Each, 1);
        assert_eq!(node.delay_ms("ada", &"é".repeat(NAME_BYTES_MAX), 1), 0);
        assert_eq!(node.delay_ms("ada", &"é".repeat(16_000), 1), 1000);
    }

    #[test]
    fn client_ids_of_one_user_do_not_make_other_users_share_a_quota() {
        for (user, client_id) in [(Each, All), (Each, Each), (All, Each)] {
            let mut node =
                Node::default().with(user, client_id, 1).with(Named("eve".into()), Each, 1);
            for client in 0..THROTTLED_CLIENTS_MAX + THROTTLED_USERS_MAX {
                node.delay_ms("eve", &client.to_string(), 1);
            }
            assert_eq!(
                ["ada", "bob", "ada"].map(|name| node.delay_ms(name, name, 1)),
                [0, 0, 1000]
            );
        }
    }

    #[test]
    fn users_beyond_the_limit_share_a_quota() {
        let mut node = Node::default().with(Each, All, 1);
        for user in 0..=THROTTLED_CLIENTS_MAX + THROTTLED_USERS_MAX {
            assert_eq!(node.delay_ms(&user.to_string(), "", 1), 0);
        }
        assert_eq!(node.delay_ms("late", "", 1), 1000);
    }
}
