//! Limits of the transport, each with its reason.

use std::time::Duration;

/// Maximum HTTP/2 frame size. With the default of 16 KiB, sending a byte costs about 50% more on
/// both sides.
pub const FRAME_BYTES_MAX: u32 = 2 << 20;

/// Maximum unread data of one HTTP/2 stream.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// Maximum unread data of one connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Maximum data that an HTTP/2 stream buffers before its sender has to wait.
pub const SEND_BUFFER_BYTES: usize = 4 << 20;

/// Maximum size of a received message: the largest fetch response or append request, with some
/// margin. A message with a larger length prefix is rejected before any memory is allocated.
pub const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// Maximum number of open streams per connection.
pub const CONCURRENT_STREAMS_MAX: u32 = 1_024;

/// Maximum size of a request's headers.
pub const HEADER_BYTES_MAX: u32 = 16 << 10;

/// A connection with open calls sends a ping after this long without data from the other side.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum time to answer a ping, unless the connection carries bytes meanwhile. A busy process answers
/// late, a frozen one never.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time to establish a connection, including the HTTP/2 handshake. Allows for one lost
/// packet, which is sent again after a second.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// After an attempt timed out, further calls fail immediately for this long.
pub const SILENT_WAIT: Duration = Duration::from_millis(500);

/// Delay after a failed accept, such as one with too many open files, to avoid a busy loop.
pub const ACCEPT_RETRY_WAIT: Duration = Duration::from_millis(50);

/// A client that sends no HTTP/2 preface, or whose socket accepts no data, is disconnected after
/// this time. Pings do not detect either case.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Memory for responses that clients have not read yet and for requests that are incomplete or
/// being handled. Enough for hundreds of fast consumers.
pub const CLIENT_BYTES_MAX: usize = 128 << 20;

/// The least such memory that holds the largest message. Requests or responses get three quarters.
pub const CLIENT_BYTES_MIN: usize = MESSAGE_BYTES_MAX / 3 * 4;

/// Maximum share of one connection, unless a single message is larger. A consumer does not get
/// faster with more.
pub const CONNECTION_BYTES_MAX: usize = 8 << 20;

/// Size of a response while memory is scarce. Large enough that most of it is data.
pub const SHORT_RESPONSE_BYTES: usize = 64 << 10;

/// A connection that has read nothing for this long can be closed while memory is scarce. A running
/// client reads a response within milliseconds.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);

/// A connection that holds more than this gets more time, at [`TRANSFER_RATE_MIN`].
pub const STALLED_BYTES: usize = 16 << 20;

/// The slowest rate at which a large message is expected to travel, in bytes per second.
pub const TRANSFER_RATE_MIN: u64 = 4 << 20;

/// A large request reserves all its memory once this much of it has arrived. Otherwise, half-read
/// requests could fill the memory, and none would complete.
pub const RESERVED_AFTER_BYTES: usize = 128 << 10;

/// Messages up to this size are not counted. Their number is limited by that of the open calls.
pub const UNCOUNTED_BYTES: usize = 16 << 10;

/// Memory per byte of a request without records. An empty submessage has two bytes on the wire and
/// up to a hundred in memory.
pub const MEMORY_PER_BYTE: usize = 32;

/// Maximum number of open calls of all clients: 10,000 connections with some streams each.
pub const CALLS_MAX: usize = 1 << 16;

/// Budget for data that clients have sent but the node has not read. The n-th oldest connection
/// gets at most 1/n of it, so 1,000 connections get about five times this in total.
pub const UNREAD_BYTES: usize = 64 << 20;

/// Maximum unread data of a client's connection: two of the largest frames.
pub const CLIENT_WINDOW_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX as usize;

/// Minimum unread data of a client's connection: the initial window of HTTP/2.
pub const CLIENT_WINDOW_BYTES_MIN: usize = 64 << 10;

/// Minimum interval between log entries about rejected connections, because clients retry quickly.
pub const REFUSED_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Open calls on a connection from another node, which forwards the waiting calls of its clients.
pub const NODE_STREAMS: u32 = 1 << 16;

/// Maximum time from accepting a connection to the end of its TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How many new TLS handshakes, and how many started ones, may compute before other tasks run. A
/// step takes a fraction of a millisecond.
pub const HANDSHAKE_STEPS_MAX: usize = 2;

/// How long a rejected client has to read the reason.
pub const REJECTION_LINGER: Duration = Duration::from_millis(500);

/// Maximum time from the TLS handshake until the client has authenticated.
pub const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes that are read from a client before it has authenticated: enough for the largest tokens.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 128 << 10;

/// Connections from one address to the peer listener of a secured node. Nodes of older versions
/// open one for each metadata change in flight.
pub const PEER_CONNECTIONS_MAX: usize = 4_096;

/// Encrypted bytes that one system call reads: four TLS records.
pub const TLS_READ_BYTES: usize = 64 << 10;

/// Encrypted bytes that one system call writes. A connection holds them while its socket is full.
pub const TLS_WRITE_BYTES: usize = 256 << 10;

/// How often a node reads its certificate files. A change takes effect at the second read.
pub const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size of a certificate file. A revocation list of this size has about 70,000 entries.
pub const TLS_FILE_BYTES_MAX: usize = 4 << 20;

/// The number of unfinished handshakes on the peer listener. Each holds a file that a replica may
/// need.
pub const PEER_HANDSHAKES_MAX: usize = 128;

/// Connections to the peer listener that have made no call yet and that use the node's reserve of
/// files. Further ones need the places of clients.
pub const PEER_SPARE_PLACES: usize = 32;

/// How long a node waits for the sockets of revoked connections to close. A connection that is
/// delayed by a quota notices this only when it continues.
pub const REVOCATION_WAIT: Duration = Duration::from_secs(1);

/// Time for the next request's head on an HTTP/1 connection. Clients keep idle ones for a minute.
pub const HTTP1_HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// Time for receiving a body, so that a stalled client does not hold memory.
pub const HTTP1_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a whole request: more than the longest poll, or a write that waits for a leader.
pub const HTTP1_ANSWER_TIMEOUT: Duration = Duration::from_secs(55);

/// Size of a connection's read buffer, which also limits the head of a request.
pub const HTTP1_BUFFER_BYTES: usize = 32 << 10;

/// Memory per byte of a body: the body in a growing buffer, its parsed form, and its batch.
pub const HTTP1_MEMORY_PER_BYTE: usize = 4;

/// Size of a `Host` header that responses repeat: the longest name in DNS, and a port.
pub const HOST_BYTES_MAX: usize = 260;

/// The head of a response from another server of HTTP/1.
pub const RESPONSE_HEAD_BYTES_MAX: usize = 64 << 10;
