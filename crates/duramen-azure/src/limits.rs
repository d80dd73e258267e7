//! Limits of the Azure Storage Queue listener, each with its reason.

use std::time::Duration;

/// Size of a message's text, as in Azure.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Size of a request: the largest message, even if XML escapes each byte with six characters.
pub const BODY_BYTES_MAX: usize = 6 * MESSAGE_BYTES_MAX + (1 << 10);

/// Messages in one response, as in Azure.
pub const RESPONSE_MESSAGES_MAX: usize = 32;

/// Size of the messages in one response: 32 of the largest that Azure allows.
pub const RESPONSE_BYTES: usize = 2 << 20;

/// Pages that a peek reads before it returns fewer messages. A page takes about 10 ms.
pub const PEEK_PAGES: usize = 256;

/// Size of the names and values in a queue's metadata, as in Azure.
pub const METADATA_BYTES_MAX: usize = 8 << 10;

/// Queues in one response. Azure allows 5,000, but with their metadata those would have 40 MiB.
pub const LISTED_QUEUES_MAX: usize = 500;

/// Length of an error's text, which may quote the request.
pub const ERROR_BYTES_MAX: usize = 1_000;

/// The longest time for which a message is invisible, as in Azure.
pub const VISIBILITY_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The time to live of a message unless its sender chooses one, as in Azure.
pub const TTL_DEFAULT: Duration = VISIBILITY_MAX;

/// Size of the access policies of a queue, or of the service's properties.
pub const DOCUMENT_BYTES_MAX: usize = 16 << 10;

/// Nested elements in such a document. Azure's have four levels.
pub const DOCUMENT_DEPTH_MAX: usize = 6;

/// Stored access policies of a queue, as in Azure.
pub const POLICIES_MAX: usize = 5;

/// Length of a policy's id, as in Azure.
pub const POLICY_ID_CHARACTERS_MAX: usize = 64;

/// CORS rules of the service, as in Azure.
pub const CORS_RULES_MAX: usize = 5;

/// Length of a client's request id that is echoed, as in Azure.
pub const REQUEST_ID_BYTES_MAX: usize = 1_024;

/// A time to live that ends after the year 9999, the last that a response can show.
pub const TTL_FOREVER_SECONDS: u64 = 1 << 38;
