//! Limits and timings of the client commands, with their reasons.

use std::time::Duration;

/// Time limit for asking leaders when a topic is described.
pub(crate) const DESCRIBE_LEADER: Duration = Duration::from_secs(2);

/// How often a command checks the progress of a move.
pub(crate) const MOVE_INTERVAL: Duration = Duration::from_millis(500);

/// Size of a read from the input.
pub(crate) const INPUT_BYTES: usize = 256 << 10;

/// How many times larger a record can be as JSON, where a control character takes six bytes.
pub(crate) const JSON_GROWTH: usize = 7;

/// Maximum number of buffered records of a group consumer. If it is killed, they are read again.
pub(crate) const GROUP_RECORDS: usize = 1_000;

/// How often a group member checks whether it has read all of its partitions.
pub(crate) const GROUP_LOOK: Duration = Duration::from_millis(200);

/// How often a reset is planned again because the group has changed.
pub(crate) const RESET_ATTEMPTS: u32 = 5;

/// Delay before a reset is planned again, because members often join or leave together.
pub(crate) const RESET_WAIT: Duration = Duration::from_millis(300);

/// Minimum interval between reports of an unreachable coordinator.
pub(crate) const DISCONNECTED_AGAIN: Duration = Duration::from_secs(10);

/// `produce` reports a delivery that takes this long. Most changes of leader take less.
pub(crate) const DELIVERY_SLOW: Duration = Duration::from_secs(2);

/// Extra time for `queue work`, whose last call for messages waits this long in an empty queue.
pub(crate) const WORK_GRACE: Duration = Duration::from_secs(1);

/// Default number of messages in a table.
pub(crate) const PEEK_ROWS: usize = 100;

/// Number of messages that a list reads at once.
pub(crate) const PEEK_PAGE: usize = 1_000;

/// How often a command checks the progress of a redrive or drop.
pub(crate) const JOB_INTERVAL: Duration = Duration::from_millis(200);

/// Time limit for the calls of `queue work`, whose `--timeout` applies to its command.
pub(crate) const WORK_CALL: Duration = Duration::from_secs(30);

/// Maximum size of a command's stdout as a reply or output. It fits a batch of 1 MiB.
pub(crate) const COMMAND_OUTPUT_BYTES_MAX: usize = 1_000_000;

/// Bytes kept from the end of a command's stderr. With the exit status, they fit the 1,024 bytes
/// that a queue keeps of an error.
pub(crate) const COMMAND_ERROR_BYTES: usize = 960;

/// Maximum size of a key in a command's environment. Linux refuses variables of 128 KiB.
pub(crate) const KEY_VARIABLE_BYTES_MAX: usize = 32 << 10;

/// How long `doctor` and `top` wait for a node, and for all consumer groups.
pub(crate) const SURVEY_CALL: Duration = Duration::from_secs(3);

/// Groups that are described at once. Each description makes a node ask the partitions' leaders.
pub(crate) const SURVEY_GROUPS_IN_PARALLEL: usize = 8;

/// Schemas that `consume --decode` keeps.
pub(crate) const CACHED_SCHEMAS: usize = 1_000;

/// Keys that `consume --decode` looks up in vain before it stops asking about keys.
pub(crate) const FALSE_KEYS: usize = 32;
