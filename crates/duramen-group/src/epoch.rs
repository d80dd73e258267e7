//! The two counters of a group.

use std::fmt;

/// Upper limit of the counters. No group reaches it, so a higher value in a snapshot is damage.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

macro_rules! epoch {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// The value before the first epoch.
            pub const ZERO: Self = Self(0);

            /// Creates an epoch from its number.
            #[must_use]
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            /// The raw number.
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }

            /// The next epoch. It stays at its upper limit, but reaching that would take 2^62
            /// changes.
            #[must_use]
            pub const fn next(self) -> Self {
                if self.0 < COUNTER_MAX { Self(self.0 + 1) } else { self }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

epoch! {
    /// Incremented by every change that requires a new target assignment: members, subscriptions
    /// and topics (KIP-848).
    GroupEpoch
}

epoch! {
    /// Used for fencing. Each group has one counter, and a member's epoch is its value when the
    /// member's assignment last changed. Members include their epoch in their requests.
    MemberEpoch
}

impl MemberEpoch {
    /// Later than all other epochs. No member can have it.
    pub const NEVER: Self = Self(u64::MAX);
}
