//! Limits of the listener and the reasons for them.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Largest publish request in bytes: Google's 10 MB, which some clients take for 10 MiB.
pub(crate) const PUBLISH_BYTES_MAX: usize = 10 << 20;

/// Messages in a publish request, as at Google.
pub(crate) const PUBLISH_MESSAGES_MAX: usize = 1_000;

/// Attributes of a message, as at Google.
pub(crate) const ATTRIBUTES_MAX: usize = 100;

/// Length of an attribute's name, as at Google.
pub(crate) const ATTRIBUTE_NAME_BYTES_MAX: usize = 256;

/// Length of an attribute's value or of an ordering key, as at Google.
pub(crate) const ATTRIBUTE_VALUE_BYTES_MAX: usize = 1_024;

/// Largest request with ack ids, in bytes. Google accepts 512 KB.
pub(crate) const ACK_BYTES_MAX: usize = 1 << 20;

/// Ack ids in one request: as many as the broker settles in one call.
pub(crate) const ACK_IDS_MAX: usize = duramen_queue::limits::CALL_MESSAGES_MAX;

/// Largest other request in bytes: a subscription with the most labels, and room to spare.
pub(crate) const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Room in a request of JSON for the names of its fields and for indentation.
pub(crate) const JSON_SPARE_BYTES: usize = 16 << 10;

/// Room in a request of JSON for nested values, which the limit of a request's fields does not count.
pub(crate) const JSON_SPARE_VALUES: usize = 100;

/// Lists and objects in a request of JSON: two for each message of a publication, and room to spare.
pub(crate) const JSON_CONTAINERS_MAX: usize = 4 * PUBLISH_MESSAGES_MAX;

/// Memory for a decoded field of a request, without its data.
pub(crate) const FIELD_BYTES: usize = 128;

/// Length of a filter, as at Google. This also limits the recursion of the parser.
pub(crate) const FILTER_BYTES_MAX: usize = 256;

/// Labels of a topic, a subscription or a snapshot, as at Google.
pub(crate) const LABELS_MAX: usize = 64;

/// Length of a label's key or value. Google allows as many characters.
pub(crate) const LABEL_BYTES_MAX: usize = 63;

/// Length of a project, or of the last part of a name, as at Google.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// Items in one page of a list, as at Google.
pub(crate) const PAGE_ITEMS_MAX: usize = 1_000;

/// Size at which a list is cut, well below the 4 MiB that gRPC clients accept.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// Messages in one response, as at Google.
pub(crate) const PULL_MESSAGES: usize = 1_000;

/// Bytes of messages in one response. With ack ids and Base64 they still fit into 4 MiB.
pub(crate) const PULL_BYTES: usize = 2 << 20;

/// How long a pull waits for messages. It is shorter than the default timeout of every client.
pub(crate) const PULL_WAIT: Duration = Duration::from_secs(10);

/// Unacknowledged messages of one stream: as many as the broker checks in one call.
pub(crate) const STREAM_OUTSTANDING_MAX: usize = duramen_queue::limits::CALL_MESSAGES_MAX;

/// Unacknowledged messages of all streams of a node. Each takes about 200 bytes.
pub(crate) const NODE_OUTSTANDING_MAX: usize = 250_000;

/// Unacknowledged messages that a stream may have even if other streams have filled the node.
pub(crate) const STREAM_OUTSTANDING_RESERVED: usize = 4;

/// Intervals at which a full stream looks for acknowledgements that other nodes have received. The
/// interval doubles while there are none.
pub(crate) const CHECK_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);

/// Longest ack deadline in seconds, as at Google.
pub(crate) const DEADLINE_SECONDS_MAX: u64 = 600;

/// The ack deadline of a subscription that does not specify one, as at Google.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);

/// The delays of a retry policy that does not specify them. The second one is also the longest.
pub(crate) const BACKOFFS: RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(600);

/// The valid attempts of a dead-letter policy, as at Google. The first number is the default.
pub(crate) const ATTEMPTS: RangeInclusive<i32> = 5..=100;

/// The valid retention of a topic or a subscription, as at Google.
pub(crate) const RETENTIONS: RangeInclusive<Duration> =
    Duration::from_secs(10 * 60)..=Duration::from_secs(31 * 24 * 60 * 60);

/// The default retention of a subscription, and the longest life of a snapshot, as at Google.
pub(crate) const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The longest duration that has a form in JSON: 10,000 years.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(315_576_000_000);

/// Length at which the message of a failed call is cut. Escaping may triple it, and gRPC clients
/// accept 8 KiB of trailers.
pub(crate) const STATUS_MESSAGE_BYTES: usize = 1_024;

/// The ack deadline with exactly-once delivery, unless the subscription has one, as at Google.
pub(crate) const EXACTLY_ONCE_DEADLINE: Duration = Duration::from_secs(60);

/// Revisions of a schema, as at Google. A message may be checked against each.
pub(crate) const REVISIONS_MAX: usize = 20;

/// Length of a push endpoint.
pub(crate) const ENDPOINT_BYTES_MAX: usize = 2_048;

/// How often a node looks for new push subscriptions, and the pause after it could not receive.
pub(crate) const PUSH_INTERVAL: Duration = Duration::from_secs(1);

/// Open push requests of one subscription at one node.
pub(crate) const SUBSCRIPTION_PUSHES: usize = 16;

/// Open push requests of a node, and also its idle connections to endpoints.
pub(crate) const NODE_PUSHES: usize = 256;

/// How long a connection to an endpoint is reused after a request. Servers close it a little later.
pub(crate) const PUSH_IDLE_TIME: Duration = Duration::from_millis(500);

/// Memory for the messages that a node pushes. It is separate, so that no endpoint holds up clients.
pub(crate) const PUSH_MEMORY_BYTES: usize = 64 << 20;

/// Size of an endpoint's response body that is read to keep the connection.
pub(crate) const PUSH_RESPONSE_BYTES: usize = 64 << 10;

/// How long that body is awaited.
pub(crate) const PUSH_BODY_TIME: Duration = Duration::from_millis(100);

/// How much longer than its request a pushed message is leased, so that the outcome arrives in time.
pub(crate) const PUSH_LEASE_MARGIN: Duration = Duration::from_secs(5);

/// The first and the longest delay after a failed push without a retry policy, as at Google.
pub(crate) const PUSH_BACKOFFS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(60);

/// The pause of a subscription for each push that has failed in a row, and its longest pause.
pub(crate) const PUSH_PAUSES: RangeInclusive<Duration> =
    Duration::from_millis(20)..=Duration::from_secs(5);

/// Failed ack ids that fit into 8 KiB of trailers.
pub(crate) const LISTED_FAILURES: usize = 40;

/// Pushes that fail in a row before the log has a warning.
pub(crate) const PUSH_FAILURES_UNLOGGED: u32 = 5;

/// How long a refused request of the REST API may go on sending, so that its client gets the answer.
pub(crate) const DISCARD_TIME: Duration = Duration::from_secs(1);
