//! Limits of the HTTP API, each with its reason.

use std::time::Duration;

/// Size of a request's body: the largest schema, even if most of its characters are escaped.
pub const BODY_BYTES_MAX: usize = 3 * duramen_schema::limits::SCHEMA_BYTES_MAX;

/// Size of a request with settings. It is parsed into a tree, which needs much more memory.
pub const SETTINGS_BYTES_MAX: usize = 4 << 10;

/// Values in a request with a schema, whose text counts as one. All references need 300.
pub const SCHEMA_REQUEST_VALUES: usize = 10_000;

/// Size of the schemas in one list. A longer list must be read in pages.
pub const LIST_BYTES_MAX: usize = 8 << 20;

/// Size of the body of a login: the largest token and the JSON around it.
pub const LOGIN_BYTES_MAX: usize = 20 << 10;

/// Memory of all logins. They are anonymous, so they must not use the memory of other clients.
pub const LOGIN_MEMORY_BYTES: usize = 4 << 20;

/// Values in the JSON of a request under `/v1`. The body may have a million, which would need
/// fifty times its size in memory. This is enough for the reset of the largest topic.
pub const JSON_VALUES_MAX: usize = 100_000;

/// Lists and objects in such a request. A record with an empty list of headers has two.
pub const JSON_CONTAINERS_MAX: usize = 2 * JSON_VALUES_MAX + 2;

/// A larger body is parsed outside the async threads. This size takes about a millisecond.
pub const INLINE_PARSE_BYTES: usize = 64 << 10;

/// Memory per such value.
pub const MEMORY_PER_VALUE: usize = 60;

/// Further memory per list or object, which may become a record.
pub const MEMORY_PER_CONTAINER: usize = 200;

/// Rows of a list, and records of a read, if the request has no `limit`: a few screens.
pub const ROWS: usize = 100;

/// Rows of a list. Each row may need the state of many partitions.
pub const ROWS_MAX: usize = 1_000;

/// Lines of a finding. A lost node can affect every partition.
pub const FINDING_LINES: usize = 100;

/// Groups that are checked for problems. Their names are sent to every node in one message.
pub const CHECKED_GROUPS: usize = 5_000;

/// Rows of a list that can be sorted by a figure. The figures of all of them must be collected.
pub const SORTED_ROWS: usize = 5_000;

/// Connections that a node lists, in one message.
pub const LISTED_CONNECTIONS: usize = 5_000;

/// Requests that hold the answers of all nodes in memory at the same time. Others wait.
pub const SURVEYS_IN_PARALLEL: usize = 8;

/// Time that such a request waits for its turn. It covers several surveys with a silent node.
pub const SURVEY_WAIT: Duration = Duration::from_secs(10);

/// Time for the answer of a node. A node that is known to be down is not asked.
pub const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for the counts of the queues in a list. A partition without a leader takes much longer.
pub const QUEUES_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for work at another node, such as a reset or a search by time.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for finding a leader or a coordinator. It covers an election.
pub const LEADER_WAIT: Duration = Duration::from_secs(5);

/// Pause before such a search is repeated.
pub const LEADER_RETRY: Duration = Duration::from_millis(100);

/// Partitions of one read. Its position must fit an address, and each partition has a buffer.
pub const READ_PARTITIONS_MAX: usize = 256;

/// The `limit` and the `sample` of a read. A longer read continues at its `position`.
pub const READ_RECORDS_MAX: usize = 10_000;

/// Size of the formatted records that a read holds for all its partitions.
pub const READ_BUFFER_BYTES: usize = 2 << 20;

/// Size of a key, a value or all headers in a list of records. Large values freeze browsers.
pub const PREVIEW_BYTES: usize = 4 << 10;

/// Duration of a search, if the request has no `seconds`.
pub const SEARCH_SECONDS: u64 = 10;

/// Duration of a search. A longer one continues at its `position`.
pub const SEARCH_SECONDS_MAX: u64 = 60;

/// Stored bytes that a trace reads, if the request has no `max_bytes`.
pub const TRACE_BYTES: u64 = 4 << 30;
/// Messages of a trace. A page cannot show many more.
pub const TRACE_MESSAGES: usize = 1_000;
/// Questions of a trace to queues. Each reads a part of a partition's log.
pub const TRACE_FATES: usize = 2_000;
/// Gaps that a trace names. A lost node can affect every partition.
pub const TRACE_GAPS: usize = 20;
/// Size of a trace's id, and of each text that it shows.
pub const TRACE_TEXT_BYTES: usize = 512;
/// Threads that examine records, so that searches leave most of the CPU to producers and consumers.
pub const SEARCH_THREADS: usize = 2;

/// Time for examining one fetch. A value of a few bytes can decode to many kilobytes.
pub const EXAMINE_TIME: Duration = Duration::from_millis(100);

/// Size of a value whose fields a filter can examine.
pub const FILTERED_BYTES_MAX: usize = 1 << 20;

/// Memory of such a value when it is parsed. It is enough for the longest list of numbers.
pub const FILTERED_TREE_BYTES_MAX: usize = 52 << 20;

/// Schemas that one read looks up. Any binary value can look like the id of a schema.
pub const READ_SCHEMAS: usize = 32;

/// Time for looking up the schemas of one fetch. The read holds a search thread in the meantime.
pub const SCHEMAS_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a read asks an unavailable registry again, so that it rarely waits.
pub const SCHEMAS_RETRY: Duration = Duration::from_secs(5);

/// Reads and explanations at one node. They leave most HTTP connections to other requests.
pub const READS_MAX: usize = 256;

/// The same for one user, so that one user cannot keep all others from reading.
pub const USER_READS_MAX: usize = 64;

/// Time between two bursts of a read that follows a topic. A page cannot show more.
pub const BURST_INTERVAL: Duration = Duration::from_millis(250);

/// Time after which an idle read reports its progress, so that proxies keep its connection open.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Life of a login in a browser: a working day.
pub const SESSION_LIFE: Duration = Duration::from_secs(12 * 3_600);

/// Such logins at one node. A further one ends the oldest.
pub const SESSIONS_MAX: usize = 4_096;

/// The same for one user, so that one user cannot end the logins of others.
pub const USER_SESSIONS_MAX: usize = 32;

/// HTTP connections that a node always accepts, so that clients cannot keep health checks out.
pub const HTTP_CONNECTIONS: usize = 64;

/// HTTP connections while the node has files left for clients. Many applications may start together
/// and ask for their schemas.
pub const HTTP_CONNECTIONS_MAX: usize = 1_024;

/// Buffer of an HTTP connection. It must hold the head of a request with the largest token.
pub const HTTP_BUFFER_BYTES: usize = 64 << 10;

/// Time limit for receiving the head of an HTTP request.
pub const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of a request to RabbitMQ's management API: a definitions file with about 50,000 bindings.
pub const DEFINITIONS_BYTES: usize = 8 << 20;

/// Memory of such a request when it is parsed, by the estimate of `JsonSize`. A real file of the
/// largest size stays below it.
pub const DEFINITIONS_TREE_BYTES: usize = 128 << 20;
