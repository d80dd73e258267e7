//! The limits of users, permissions and quotas. Every node keeps all of them in memory.

use std::time::Duration;

/// The number of users.
pub const USERS_MAX: usize = 10_000;

/// The number of API keys of all users.
pub const KEYS_MAX: usize = 20_000;

/// The number of ACLs.
pub const ACLS_MAX: usize = 20_000;

/// The ACLs in one item of a backup. A restore commits one command for each item.
pub const EXPORTED_ACLS: usize = 100;

/// The number of quotas.
pub const QUOTAS_MAX: usize = 10_000;

/// The length of a user name, a client id or a resource name. It is enough for an email address.
pub const NAME_BYTES_MAX: usize = 255;

/// The length of the shortest password that the cluster stores.
pub const PASSWORD_BYTES_MIN: usize = 8;

/// The length of a password.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// The number of unused setup tokens. Each start of a node adds one, and the oldest ones expire.
pub const SETUP_TOKENS_MAX: usize = 64;

/// An idle client accumulates unused quota for at most this long.
pub const BURST: Duration = Duration::from_secs(1);

/// The longest delay of one request. It is below the request timeouts of clients.
pub const DELAY_MAX: Duration = Duration::from_secs(10);

/// The number of clients whose usage a node tracks separately. Further client ids of a user share
/// their quota.
pub const THROTTLED_CLIENTS_MAX: usize = 20_000;

/// The number of users that a node tracks in addition. Further ones share their quota.
pub const THROTTLED_USERS_MAX: usize = 20_000;

/// The fewest iterations of a SCRAM credential that RFC 7677 recommends.
pub const ITERATIONS_MIN: u32 = 4096;

/// The iterations of a SCRAM credential, as in Kafka. A node repeats them to check a password.
pub const ITERATIONS_MAX: u32 = 16_384;

/// The length of a salt that a client chooses. It is twice that of the longest hash.
pub const SALT_BYTES_MAX: usize = 128;

/// The length of a SCRAM message. It is enough for two names in which every byte is escaped.
pub const SCRAM_MESSAGE_BYTES_MAX: usize = 4096;

/// The length of a JWT. Tokens that list many groups have several kilobytes.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The number of keys of an issuer. A JWT that names no key is checked against all of them.
pub const TOKEN_KEYS_MAX: usize = 64;

/// Distance between the time in a signature and the node's time, as in SQS and Azure Storage.
pub const SIGNATURE_SKEW_MAX: Duration = Duration::from_secs(15 * 60);
