//! Limits of the SQS listener, each with its reason.

use std::time::Duration;

/// Size of a message with its attributes, and of all messages in a batch, as in SQS.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Size of a request: the largest batch, even if JSON escapes each byte with six characters.
pub const BODY_BYTES_MAX: usize = 6 * MESSAGE_BYTES_MAX + (64 << 10);

/// Size of all bodies that a node reads from connections without a verified signature. The id of a
/// key is enough to send such a body. The largest request fits.
pub const UNVERIFIED_BYTES_MAX: usize = 8 << 20;

/// A body up to this size does not count for [`UNVERIFIED_BYTES_MAX`], so that a client can log in
/// during an attack. It needs less memory than the buffer of its connection.
pub const SMALL_BODY_BYTES: usize = 4 << 10;

/// A larger body is parsed outside the async threads. This size takes about a millisecond.
pub const INLINE_PARSE_BYTES: usize = 256 << 10;

/// Values in a request. A parsed one is much larger than its text. A full batch has about 500.
pub const JSON_VALUES_MAX: usize = 1_000;

/// Messages that one request sends, receives or settles, as in SQS.
pub const BATCH_ENTRIES_MAX: usize = 10;

/// Attributes of a sent message, as in SQS.
pub const ATTRIBUTES_MAX: usize = 10;

/// Headers of a record from another protocol that are shown as attributes.
pub const SHOWN_ATTRIBUTES_MAX: usize = 256;

/// Length of an attribute's name and of its type, as in SQS.
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 256;

/// Length of a group id or a deduplication id, as in SQS.
pub const ID_BYTES_MAX: usize = 128;

/// Length of a new queue's name and of the id of a batch's entry, as in SQS.
pub const NAME_BYTES_MAX: usize = 80;

/// Queues in one response, as in SQS.
pub const LISTED_QUEUES_MAX: usize = 1_000;

/// Length of an error's text, which may quote the request.
pub const ERROR_BYTES_MAX: usize = 1_000;

/// Move tasks that one node runs at the same time. Each holds one batch in memory.
pub const MOVE_TASKS_MAX: usize = 16;

/// Messages that a move task settles with one call.
pub const MOVE_BATCH_MESSAGES: usize = 500;

/// How often a move task stores its progress. Each time changes the cluster's metadata.
pub const MOVE_SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// A move task that has stored no progress for this long counts as failed.
pub const MOVE_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Size of a `Policy` or a `RedriveAllowPolicy`. SQS allows 8 KiB, without white space.
pub const POLICY_BYTES_MAX: usize = 20 << 10;

/// Actions in one statement of `AddPermission`, as in SQS.
pub const STATEMENT_ACTIONS_MAX: usize = 7;

/// Queues that a `RedriveAllowPolicy` lists, as in SQS.
pub const ALLOWED_SOURCES_MAX: usize = 10;

/// Size of a published message with its attributes, and of all messages in a batch, as in SNS.
pub const PUBLISH_BYTES_MAX: usize = 256 << 10;

/// Attributes of a published message. SNS allows more than SQS, and all must be shown by a receive.
pub const PUBLISHED_ATTRIBUTES_MAX: usize = 100;

/// Length of a published message's subject, as in SNS.
pub const SUBJECT_CHARS_MAX: usize = 100;

/// Parameters of a request to SNS. A full batch has about 3,000.
pub const QUERY_PARAMETERS_MAX: usize = 4_000;

/// Length of the name of an SNS topic. With its prefix, it must be the name of a topic.
pub const TOPIC_NAME_BYTES_MAX: usize = 245;

/// Tags of an SNS topic, as in SNS.
pub const TOPIC_TAGS_MAX: usize = 50;

/// Topics or subscriptions in one response, as in SNS.
pub const SNS_PAGE_ITEMS_MAX: usize = 100;

/// Comparisons of all filter policies for one request, so that it cannot keep a thread for long.
/// Each of 150 policies can compare 10 values with an array of 1,000.
pub const FILTER_STEPS_MAX: usize = 4_000_000;

/// Queues in which one publish stores its copies at the same time. Each needs a batch in memory.
pub const PARALLEL_COPIES: usize = 16;

/// For how long a publish trusts fresh metadata that lacks a subscribed queue. `CreateQueue` waits longer
/// for a node that does not answer.
pub const MISSING_QUEUE_TRUST: Duration = Duration::from_millis(500);
