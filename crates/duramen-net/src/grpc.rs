//! gRPC streams that do not copy payloads. They are compatible with all other gRPC implementations.
//!
//! For messages with payloads of many kilobytes, copying each message into one buffer would cost
//! more than all other work. [`Outgoing`] therefore passes payloads to the connection in their
//! original memory, and [`Messages`] returns payloads as slices of the received data. [`call()`]
//! and [`respond`] use both for a stream at a given path. [`Beside`] serves such a path next to a
//! generated service.

mod beside;
mod call;
mod chunks;
mod encoded;
mod gathered;
mod messages;
mod metered;
mod outgoing;

#[cfg(test)]
mod tests;

pub use beside::{Beside, Direct};
pub use call::{call, respond};
pub use encoded::Encoded;
pub use gathered::gathered;
pub use messages::Messages;
pub use metered::Metered;
pub use outgoing::{Charged, Outgoing, Parcel};

/// Whether a request is a call of gRPC.
#[must_use]
pub fn is_call<B>(request: &http::Request<B>) -> bool {
    let kind = request.headers().get(http::header::CONTENT_TYPE);
    request.version() == http::Version::HTTP_2
        && kind.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Length of the prefix of each message: a compression flag and the message's length, big-endian.
const PREFIX_BYTES: usize = 5;
