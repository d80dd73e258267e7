//! Limits of the AMQP listener, each with its reason.

use std::time::Duration;

/// Size of a frame, as in RabbitMQ. The properties of a message must fit into one.
pub(crate) const FRAME_BYTES_MAX: u32 = 128 << 10;

/// Size of a message's encoded properties: the largest frame without its 20 other bytes.
pub(crate) const PROPERTIES_BYTES_MAX: usize = FRAME_BYTES_MAX as usize - 20;

/// The smallest frame size that a client may choose, by the specification.
pub(crate) const FRAME_BYTES_MIN: u32 = 4 << 10;

/// Size of a method with its arguments. It has room for a login with a token.
pub(crate) const METHOD_BYTES_MAX: usize = 16 << 10;

/// Size of a message's body. With its headers, it stays below the size that a queue delivers.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

/// The same below feature level 9.
pub(crate) const EARLIER_BODY_BYTES: usize = 8 << 20;

/// What `max.message.bytes` of a queue's topic allows besides the largest body.
pub(crate) const HEADERS_BYTES: usize = 1 << 20;

/// Memory of the incomplete messages of a connection. Several channels can send at the same time.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 32 << 20;

/// Memory of the uncommitted messages of a connection.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 32 << 20;

/// Memory of the commands that wait for their channels. Above it, the connection is not read.
pub(crate) const QUEUED_BYTES: usize = 4 << 20;

/// Memory of a command apart from its bytes.
pub(crate) const COMMAND_BYTES: usize = 256;

/// Memory per byte of encoded properties, once they are the headers of a record.
pub(crate) const PROPERTY_BYTES_FACTOR: usize = 16;

/// Memory of a decoded value of a table, in a list that may be half empty.
pub(crate) const VALUE_BYTES: usize = 64;

/// Memory of a decoded table with one entry. It has room for eleven.
pub(crate) const TABLE_BYTES: usize = 660;

/// Unsent output above which a connection produces no more.
pub(crate) const OUTPUT_BYTES: usize = 256 << 10;

/// Channels of a connection, as in RabbitMQ.
pub(crate) const CHANNELS_MAX: u16 = 2_047;

/// Consumers of a connection. Each has a task, and a waiting call at the leader of its queue.
pub(crate) const CONSUMERS_MAX: usize = 2_047;

/// Unacknowledged messages of a channel: the largest prefetch count.
pub(crate) const UNACKNOWLEDGED_MAX: usize = 65_535;

/// For how long a refresh of the metadata proves that a node learns of all new bindings. A stream
/// of unroutable messages causes one refresh in this time.
pub(crate) const FRESH_FOR: Duration = Duration::from_secs(1);

/// Routing keys in the headers `CC` and `BCC`. Each is compared with every binding.
pub(crate) const COPY_KEYS_MAX: usize = 16;

/// Commands that a channel executes together, and messages that a consumer takes at once.
pub(crate) const BATCH_MESSAGES: usize = 1_000;

/// Copies after which a batch takes no further message.
pub(crate) const BATCH_COPIES: usize = 1 << 20;

/// Queues that one command calls at the same time.
pub(crate) const TOPICS_IN_PARALLEL: usize = 32;

/// The weights of a priority queue's topics below feature level 9, from the lowest priority. Each
/// topic is a Raft group, and no weight may exceed 100.
pub(crate) const PRIORITY_WEIGHTS: [u32; 3] = [1, 10, 100];

/// The heartbeat interval that the node proposes, as in RabbitMQ.
pub(crate) const HEARTBEAT_SECONDS: u16 = 60;

/// The lease of a delivery. If a node dies, the messages of its clients return after this time.
pub(crate) const LEASE: Duration = Duration::from_secs(20);

/// How often a channel extends its leases. Two attempts in a row may fail.
pub(crate) const LEASE_RENEWAL: Duration = Duration::from_secs(5);

/// Replaces a time to live of 0 where no single leader knows all consumers. A waiting consumer needs
/// this long to lease the message.
pub(crate) const TTL_OF_ZERO_MS: u64 = 100;

/// How often a queue with a dead-letter exchange is searched for expired messages.
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a call is repeated after temporary errors. An election takes a few seconds.
pub(crate) const RETRY_TIME: Duration = Duration::from_secs(30);

/// The pause before a call is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause of a consumer that could not take an announced message. A consumer that holds a
/// suspect message cannot take another one, but it is notified of it again and again.
pub(crate) const EMPTY_TAKE_PAUSE: Duration = Duration::from_millis(20);

/// The pause before a connection asks for memory again.
pub(crate) const MEMORY_PAUSE: Duration = Duration::from_millis(5);

/// How long a client may take to send one message, or to accept more output.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the channels of a closed connection may take to finish their commands.
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(120);

/// How long a client may go on sending after its own close. amqplib sends what it has buffered.
pub(crate) const LATE_FRAMES_WAIT: Duration = Duration::from_secs(10);

/// What a consumer of a stream reads at a time.
pub(crate) const STREAM_READ_BYTES: u64 = 256 << 10;

/// How long it keeps these records while its client takes none, and how long one read waits.
pub(crate) const STREAM_PATIENCE: Duration = Duration::from_secs(1);

/// Memory of the values in its filter. Nothing else counts it.
pub(crate) const STREAM_FILTER_BYTES: usize = 4 << 10;

/// The highest priority that a quorum queue treats as normal.
pub(crate) const HIGHEST_NORMAL_PRIORITY: u8 = 4;

/// Size of the pattern that filters a list of the management API.
pub(crate) const NAME_PATTERN_BYTES: usize = 1 << 10;

/// Memory of such a pattern when it is compiled.
pub(crate) const NAME_AUTOMATON_BYTES: usize = 1 << 20;

/// How long a client has to read the reason for the end of its connection.
pub(crate) const CLOSE_LINGER: Duration = Duration::from_secs(1);

/// How long a new connection waits for the node to be ready: half of the time for a login.
pub(crate) const READY_WAIT: Duration = Duration::from_secs(5);

/// How often such a connection checks the node.
pub(crate) const READY_INTERVAL: Duration = Duration::from_millis(50);

/// How long a consumer keeps its turn and its share between two calls to the leader of its queue.
pub(crate) const RETURN_TIME: Duration = Duration::from_secs(1);

/// How long a new consumer waits until that leader knows it.
pub(crate) const JOIN_WAIT: Duration = Duration::from_secs(5);

/// The default for the memory of a node's exclusive queues.
pub(crate) const EXCLUSIVE_BYTES: usize = 256 << 20;

/// How long the management API waits for the counts of queues.
pub(crate) const COUNT_WAIT: Duration = Duration::from_secs(5);

/// How often a node looks for clients that have lost their exclusive queue or their virtual host.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the acknowledgement of a client that polls waits for its next `basic.get`.
pub(crate) const NEXT_GET_WAIT: Duration = Duration::from_millis(1);

/// The JSON of one node's connections, channels or consumers in the management API.
pub(crate) const CLIENT_LIST_BYTES_MAX: usize = 8 << 20;
