//! Limits of the listener and the reasons for them.

use std::time::Duration;

/// Size of a frame, as in Azure. Each connection may buffer one.
pub(crate) const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The smallest limit on frames that AMQP lets a client ask for.
pub(crate) const FRAME_BYTES_MIN: u32 = 512;

/// Size of a message of a WebSocket. Clients put at most a few frames into one.
pub(crate) const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX as usize;

/// Bytes between a WebSocket and its connection, in each direction.
pub(crate) const WEBSOCKET_PIPE_BYTES: usize = 16 << 10;

/// Size of the request for a WebSocket. It has no token, and is parsed again after each read.
pub(crate) const UPGRADE_BYTES_MAX: usize = 4 << 10;

/// Headers of that request. Clients send fewer than ten.
pub(crate) const UPGRADE_HEADERS_MAX: usize = 64;

/// Size of a message or a batch, as in Azure's premium tier by default.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Size of all that precedes the body of a message, as in Azure.
pub(crate) const PROPERTIES_BYTES_MAX: usize = 64 << 10;

/// Messages in a batch, as in Azure.
pub(crate) const BATCH_MESSAGES_MAX: usize = 4_500;

/// Nesting of values. Their decoder is recursive.
pub(crate) const DEPTH_MAX: usize = 16;

/// Values and sections of one message or request.
pub(crate) const VALUES_MAX: usize = 50_000;

/// Values of a performative. The largest has the properties that a settlement changes.
pub(crate) const FRAME_VALUES_MAX: usize = 4_096;

/// Values of a performative before a login, and of a request for a login or a transaction.
pub(crate) const CONTROL_VALUES_MAX: usize = 256;

/// Elements without a size, such as `true`, in the arrays of one section. They take no bytes on the wire.
pub(crate) const EMPTY_ELEMENTS_MAX: usize = 1_000;

/// Memory of a decoded value. A list with one element has room for four, of 72 bytes each.
pub(crate) const VALUE_BYTES: usize = 320;

/// Memory of a running request without its values and its reply.
pub(crate) const REQUEST_BYTES: usize = 8 << 10;

/// Memory that a client without a login can take even while the node is busy: two links and a token.
pub(crate) const LOGIN_BYTES: usize = 32 << 10;

/// Memory of a channel, a transaction or a token, without its texts.
pub(crate) const ENTRY_BYTES: usize = 512;

/// Work that counts as one request, and after which other tasks run. It takes about a millisecond.
pub(crate) const SLICE_WORK: usize = 256 << 10;

/// The work of finding a value or a subscription's rules, or of parsing a byte of a rule.
pub(crate) const LOOKUP_WORK: usize = 64;

/// Routing up to this much work always finishes, even on a slow node or after its link has closed.
pub(crate) const LONG_WORK: usize = 64 * SLICE_WORK;

/// How long the slices of longer routing may take together. Waits do not count.
pub(crate) const ROUTING_TIME: Duration = Duration::from_secs(2);

/// Memory that routing may hold while it waits for its charge. Ordinary messages add less in a slice.
pub(crate) const WAITING_BYTES: usize = 256 << 10;

/// Memory of the parsed rules that a node keeps: about 15,000 ordinary ones.
pub(crate) const PARSED_RULES_BYTES_MAX: usize = 16 << 20;

/// Tokens and compared properties in the rules of one queue. They take a third of a node's parsed rules.
pub(crate) const RULE_PARTS_MAX: usize = 20_000;

/// Memory of a parsed token of a rule, without its text.
pub(crate) const RULE_PART_BYTES: usize = 256;

/// Memory of the records that one transfer becomes, with the copies of rules and forwarding.
pub(crate) const ROUTED_BYTES_MAX: usize = 32 << 20;

/// Memory of the records that a link stores in one step.
pub(crate) const STEP_BYTES: usize = 2 << 20;

/// Entities through which a message is forwarded, as in Azure.
pub(crate) const HOPS_MAX: usize = 4;

/// Links of a connection, and also its channels and its tokens. Azure allows about as many.
pub(crate) const LINKS_MAX: u16 = 5_000;

/// Links before a login, which needs two.
pub(crate) const LINKS_BEFORE_LOGIN: usize = 16;

/// Memory of a link without its messages.
pub(crate) const LINK_BYTES: usize = 4 << 10;

/// Length of an address, or of the name of a link.
pub(crate) const ADDRESS_BYTES_MAX: usize = 1_024;

/// Unanswered transfers on a link that sends messages.
pub(crate) const SEND_CREDIT: u32 = 1_000;

/// Unanswered requests on a link. All of them run at the same time.
pub(crate) const REQUEST_CREDIT: u32 = 16;

/// Messages that a link leases or settles in one call.
pub(crate) const CALL_MESSAGES: usize = 1_000;

/// Size of the messages that a link leases in one call.
pub(crate) const CALL_BYTES: usize = 1 << 20;

/// Messages in the answer to a peek, as in Azure.
pub(crate) const PEEKED_MESSAGES: usize = 250;

/// Deliveries that a connection remembers until they are settled. Beyond that, it forgets the
/// oldest of its lowest channel.
pub(crate) const UNSETTLED_MAX: usize = 100_000;

/// Unwritten bytes of a connection above which messages wait.
pub(crate) const UNWRITTEN_BYTES: usize = 256 << 10;

/// Open transactions of a connection.
pub(crate) const TRANSACTIONS_MAX: usize = 1_000;

/// Transfers in a transaction, as in Azure.
pub(crate) const TRANSACTION_SENDS_MAX: usize = 100;

/// How long a transaction may be open, as in Azure.
pub(crate) const TRANSACTION_TIME: Duration = Duration::from_secs(120);

/// A silent connection is closed after this time. Clients are told half of it. Python's client is
/// silent while the program works on a message, which may take a lock's five minutes.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(600);

/// The shortest interval between heartbeats, whatever a client asks for.
pub(crate) const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

/// How often a connection checks its logins and transactions.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a call is repeated while there is no leader or no memory. Clients wait for a minute.
pub(crate) const PATIENCE: Duration = Duration::from_secs(25);

/// The pause before such a repetition.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long a batch deletion leases messages. It outlasts the search, its last round and the release,
/// each of which may use up the patience.
pub(crate) const PURGE_LEASE: Duration = PATIENCE.saturating_mul(4);

/// How long the counts of an entity wait for its dead letters to arrive.
pub(crate) const COPY_WAIT: Duration = Duration::from_secs(1);

/// How long a link waits at a leader in one call that it cannot cancel.
pub(crate) const WAIT_SLICE: Duration = Duration::from_secs(1);

/// How long a receiver waits for any session if it names no time, and at most.
pub(crate) const SESSION_WAIT: Duration = Duration::from_secs(55);

/// How long the links of an ending connection may take to finish their work.
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(5);

/// Characters of a SQL filter or action, as in Azure.
pub(crate) const SQL_CHARS_MAX: usize = 1_024;

/// Nesting of a SQL expression. Its parser and its evaluation are recursive.
pub(crate) const SQL_DEPTH_MAX: usize = 32;

/// Bytes that a rule may copy or compare for one message. `LIKE` takes quadratic time, and each
/// statement of an action can double a string.
pub(crate) const RULE_WORK_MAX: usize = 1 << 20;

/// Characters of a rule's name, as in Azure.
pub(crate) const RULE_NAME_CHARS_MAX: usize = 50;

/// Rules with actions in a subscription. Each can copy the properties of a message.
pub(crate) const RULE_ACTIONS_MAX: usize = 32;

/// Size of an XML request. The largest useful one has a rule that fills the labels of a queue.
pub(crate) const XML_BYTES_MAX: usize = 64 << 10;

/// Tags of an XML request. A parameter of a rule has six, in at least 80 bytes.
pub(crate) const XML_TAGS_MAX: usize = 5_000;

/// Size of a page of a list. Only labels that another protocol has set can exceed it.
pub(crate) const PAGE_BYTES_MAX: usize = 8 << 20;

/// Nesting of XML. The parameters of a subscription's first rule are at level 8.
pub(crate) const XML_DEPTH_MAX: usize = 12;

/// Characters of `UserMetadata`, as in Azure.
pub(crate) const USER_METADATA_CHARS_MAX: usize = 1_024;

/// Entries in a page of a list. Clients ask for 100 by default.
pub(crate) const PAGE_ENTRIES_MAX: usize = 1_000;

/// Entities of a page whose messages are counted at the same time.
pub(crate) const PARALLEL_COUNTS: usize = 16;

/// The longest time between two extensions of the leases at an address of RabbitMQ.
pub(crate) const RENEWAL_MAX: Duration = Duration::from_secs(5);

/// The authorization rules of an entity, and the name of one, as in Azure.
pub(crate) const AUTHORIZATION_RULES_MAX: usize = 12;
pub(crate) const KEY_NAME_BYTES_MAX: usize = 256;
