//! Reads the frames of a connection.
//!
//! Memory is allocated for received bytes, not for the length that a frame claims. A large frame
//! gets its own buffer, so that its batches can be stored without a copy.

mod parts;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use duramen_net::limits::{RESERVED_AFTER_BYTES, STALLED_BYTES};
use duramen_net::{Account, Charge};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::time::Instant;

use crate::api::Api;
use crate::format::DecodeError;
use crate::limits;
pub(crate) use parts::Parts;

thread_local! {
    /// Shared by the small reads of all connections, so that idle connections need no buffers.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; limits::READ_AHEAD_BYTES].into());
}

/// Size of the length and the API number. The API determines the maximum length of a frame.
const HEAD_BYTES: usize = 6;
const LENGTH_BYTES: usize = 4;
/// The start of a large frame that is reported. It contains any usual header.
const START_BYTES: usize = 512;

/// Why no further frame can be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    /// The connection failed, or ended within a frame.
    #[error("the connection failed")]
    Io(#[from] io::Error),
    /// The frame is longer than any valid request, or shorter than a header.
    #[error("a frame of {length} bytes is not a valid request")]
    Length {
        /// The claimed length.
        length: i32,
    },
    /// The frame did not arrive in time.
    #[error("a request did not arrive completely in time")]
    Timeout,
    /// A frame that is read in parts is invalid.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// The receiving side of a connection.
#[derive(Debug)]
pub(crate) struct Frames<R> {
    stream: R,
    account: Account,
    /// Received bytes after the last frame.
    ahead: BytesMut,
    /// An incomplete large frame.
    large: Option<Large>,
    /// When the first bytes of the current frame were received.
    begun: Option<Instant>,
    /// Whether the next frame belongs to a login. It must be small, and may have no header.
    pub(crate) is_login: bool,
}

#[derive(Debug)]
struct Large {
    bytes: BytesMut,
    length: usize,
    charge: Charge,
}

/// A request, with the charge for its memory.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Bytes,
    pub(crate) charge: Option<Charge>,
}

/// What a connection has received.
#[derive(Debug)]
pub(crate) enum Received {
    /// The first bytes of a large frame of this length. The complete frame follows.
    Start(Bytes, usize),
    Frame(Frame),
    /// A produce request of this length begins. It must be read with [`Parts`].
    Streamed(usize),
    /// The client has closed the connection.
    End,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(stream: R, account: Account) -> Self {
        Self { stream, account, ahead: BytesMut::new(), large: None, begun: None, is_login: false }
    }

    /// Waits for the next frame, or for its start if it is large. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Received, FrameError> {
        loop {
            if let Some(received) = self.take()? {
                self.begun = None;
                return Ok(received);
            }
            if self.begun.is_none() && (self.large.is_some() || !self.ahead.is_empty()) {
                self.begun = Some(Instant::now());
            }
            let Some(begun) = self.begun else {
                if self.read_ahead().await? == 0 {
                    return Ok(Received::End);
                }
                continue;
            };
            self.read_until(begun + limits::FRAME_TIMEOUT).await?;
        }
    }

    /// Reads more of a frame that has begun.
    async fn read_until(&mut self, deadline: Instant) -> Result<(), FrameError> {
        let read = tokio::time::timeout_at(deadline, self.read());
        if read.await.map_err(|_| FrameError::Timeout)?? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    /// Charges the memory of the whole large frame now. Returns `false` if there is no room.
    pub(crate) fn reserve(&mut self) -> bool {
        self.large.as_mut().is_some_and(|large| large.charge.resize(large.length))
    }

    fn take_large(&mut self) -> Option<Frame> {
        let large = self.large.take_if(|large| large.bytes.len() == large.length)?;
        Some(Frame { bytes: large.bytes.freeze(), charge: Some(large.charge) })
    }

    /// Takes a complete frame, or the start of a large one.
    fn take(&mut self) -> Result<Option<Received>, FrameError> {
        if let Some(frame) = self.take_large() {
            return Ok(Some(Received::Frame(frame)));
        }
        if self.large.is_some() || self.ahead.len() < HEAD_BYTES {
            return Ok(None);
        }
        let length = check_length(&self.ahead, self.is_login)?;
        if length > limits::BUFFERED_PRODUCE_BYTES {
            self.ahead.advance(LENGTH_BYTES);
            return Ok(Some(Received::Streamed(length)));
        }
        if self.ahead.len() >= LENGTH_BYTES + length {
            self.ahead.advance(LENGTH_BYTES);
            let bytes = self.ahead.split_to(length).freeze();
            return Ok(Some(Received::Frame(Frame { bytes, charge: None })));
        }
        if length > limits::READ_AHEAD_BYTES / 2 && self.ahead.len() >= LENGTH_BYTES + START_BYTES {
            let bytes = BytesMut::from(&self.ahead[LENGTH_BYTES..]);
            let start = Bytes::copy_from_slice(&bytes[..START_BYTES]);
            self.ahead.clear();
            self.large = Some(Large { bytes, length, charge: self.account.empty() });
            return Ok(Some(Received::Start(start, length)));
        }
        Ok(None)
    }

    /// Reads more of the current frame. Returns the number of bytes.
    async fn read(&mut self) -> io::Result<usize> {
        let Some(large) = &mut self.large else { return self.read_ahead().await };
        let missing = large.length - large.bytes.len();
        if large.bytes.capacity() == large.bytes.len() {
            // The buffer grows in steps at first, so that a length alone allocates little memory.
            let step = large.bytes.len().max(limits::READ_AHEAD_BYTES) * 3;
            let more =
                if large.bytes.len() >= RESERVED_AFTER_BYTES { missing } else { missing.min(step) };
            let needed = large.charge.bytes().max(large.bytes.len() + more);
            while !large.charge.resize(needed) {
                // Smaller requests can be so many that they wait for each other.
                if needed > STALLED_BYTES {
                    self.account.note_waiting();
                }
                tokio::time::sleep(limits::MEMORY_RETRY).await;
            }
            large.bytes.reserve(more);
        }
        (&mut self.stream).take(missing as u64).read_buf(&mut large.bytes).await
    }

    /// Reads a limited number of bytes. Returns their number, or 0 at the end of the connection.
    async fn read_ahead(&mut self) -> io::Result<usize> {
        if self.ahead.is_empty() {
            // An idle connection keeps no buffer.
            self.ahead = BytesMut::new();
        }
        poll_fn(|context| {
            SCRATCH.with_borrow_mut(|scratch| {
                let mut buffer = ReadBuf::new(scratch);
                ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
                self.ahead.extend_from_slice(buffer.filled());
                Poll::Ready(Ok(buffer.filled().len()))
            })
        })
        .await
    }

    /// Waits until the client closes the connection. Buffers a limited part of the next requests.
    /// Cancel-safe.
    pub(crate) async fn closed(&mut self) {
        while self.ahead.len() < limits::READ_AHEAD_BYTES {
            match self.read_ahead().await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
        std::future::pending().await
    }
}

/// Returns the length of the frame that begins with these bytes.
fn check_length(ahead: &[u8], is_login: bool) -> Result<usize, FrameError> {
    let mut head = &ahead[..HEAD_BYTES];
    let (length, api) = (head.get_i32(), head.get_i16());
    let is_produce = api == Api::Produce.key();
    let most = if is_produce { usize::MAX } else { limits::FRAME_BYTES_MAX };
    let lengths = if is_login { 1..=limits::LOGIN_FRAME_BYTES_MAX } else { HEAD_BYTES..=most };
    let valid = usize::try_from(length).ok().filter(|bytes| lengths.contains(bytes));
    valid.ok_or(FrameError::Length { length })
}

#[cfg(test)]
mod tests {
    use bytes::BufMut as _;
    use duramen_net::ClientMemory;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    fn frame(api: i16, length: usize) -> BytesMut {
        let mut frame = BytesMut::new();
        frame.put_i32(i32::try_from(length).unwrap());
        frame.put_i16(api);
        frame.put_bytes(7, length - 2);
        frame
    }

    fn account() -> Account {
        Account::open(&ClientMemory::new(64 << 20))
    }

    #[tokio::test]
    async fn frames_arrive_whole_and_in_order() {
        let (mut client, server) = tokio::io::duplex(3_000);
        let lengths = [10, 20_000, 100, 9_000, 3 << 20, 6, 12_000];
        let sent = async {
            for length in lengths {
                client.write_all(&frame(0, length)).await.unwrap();
            }
            drop(client);
        };
        let received = async {
            let mut frames = Frames::new(server, account());
            for length in lengths {
                let mut received = frames.next().await.unwrap();
                if let Received::Start(start, claimed) = received {
                    assert_eq!(
                        (&start[..], claimed),
                        (&frame(0, length)[4..][..START_BYTES], length)
                    );
                    received = frames.next().await.unwrap();
                }
                let Received::Frame(read) = received else { panic!("{received:?}") };
                assert_eq!(read.bytes, frame(0, length)[4..], "{length} bytes");
            }
            assert!(matches!(frames.next().await, Ok(Received::End)));
        };
        tokio::join!(sent, received);
    }

    #[tokio::test]
    async fn claimed_length_allocates_no_memory() {
        let (mut client, server) = tokio::io::duplex(1_000);
        let mut frames = Frames::new(server, account());
        let head = frame(0, limits::BUFFERED_PRODUCE_BYTES);
        client.write_all(&head[..1_000]).await.unwrap();
        assert!(matches!(frames.next().await, Ok(Received::Start(..))));
        let waited = std::time::Duration::from_millis(50);
        assert!(tokio::time::timeout(waited, frames.next()).await.is_err());
        let large = frames.large.unwrap();
        assert!(large.bytes.capacity() <= 4 * limits::READ_AHEAD_BYTES, "{large:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_and_endless_frames_end_the_connection() {
        for length in [-1, 5, i32::MAX] {
            let (mut client, server) = tokio::io::duplex(100);
            client.write_i32(length).await.unwrap();
            client.write_i16(3).await.unwrap();
            let read = Frames::new(server, account()).next().await;
            assert!(matches!(read, Err(FrameError::Length { .. })), "{length}: {read:?}");
        }
        let (mut client, server) = tokio::io::duplex(100);
        client.write_i32(50).await.unwrap();
        let read = Frames::new(server, account()).next().await;
        assert!(matches!(read, Err(FrameError::Timeout)), "{read:?}");
    }
}
