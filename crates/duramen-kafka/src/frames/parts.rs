//! Reads a frame field by field, so that it need not fit into memory.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::AsyncRead;
use tokio::time::Instant;

use super::{Frame, FrameError, Frames, Large};
use crate::api::Api;
use crate::format::{DecodeError, Reader, RequestHeader};
use crate::limits;

/// The unread part of a produce request. After an error or a cancellation, the connection must end.
pub(crate) struct Parts<'a, R> {
    frames: &'a mut Frames<R>,
    left: usize,
    version: i16,
    /// How much longer the node waits for bytes and for their memory.
    patience: Duration,
}

impl<'a, R: AsyncRead + Unpin> Parts<'a, R> {
    /// Reads the header of a request of this length.
    pub(crate) async fn open(
        frames: &'a mut Frames<R>,
        length: usize,
    ) -> Result<(RequestHeader, Self), FrameError> {
        let mut parts = Self { frames, left: length, version: 0, patience: limits::FRAME_TIMEOUT };
        let header = parts.parse(RequestHeader::read).await?;
        parts.version = header.version;
        Ok((header, parts))
    }

    /// Reads a small field.
    pub(crate) async fn field<T>(
        &mut self,
        read: fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<T, FrameError> {
        let version = self.version;
        self.parse(move |bytes| {
            let mut from = Reader::new(bytes, version, Api::Produce.is_flexible(version));
            Ok((read(&mut from)?, from))
        })
        .await
    }

    /// Shows `read` ever more bytes, until they suffice.
    async fn parse<T>(
        &mut self,
        read: impl Fn(Bytes) -> Result<(T, Reader), DecodeError>,
    ) -> Result<T, FrameError> {
        let most = self.left.min(limits::FIELD_BYTES_MAX);
        let mut shown = most.min(64);
        loop {
            self.fill(shown).await?;
            match read(Bytes::copy_from_slice(&self.frames.ahead[..shown])) {
                Ok((value, rest)) => {
                    self.advance(shown - rest.bytes_left());
                    return Ok(value);
                }
                Err(DecodeError::Truncated) if shown < most => shown = most.min(4 * shown),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads bytes into a buffer of their own, which counts as the memory of a request.
    pub(crate) async fn bytes(&mut self, length: usize) -> Result<Frame, FrameError> {
        self.left = self.left.checked_sub(length).ok_or(DecodeError::Truncated)?;
        let Frames { ahead, large, account, .. } = &mut *self.frames;
        let bytes = BytesMut::from(&ahead[..length.min(ahead.len())]);
        ahead.advance(bytes.len());
        *large = Some(Large { bytes, length, charge: account.empty() });
        loop {
            if let Some(frame) = self.frames.take_large() {
                // A long request may take long, as long as records arrive.
                if length >= limits::READ_AHEAD_BYTES {
                    self.patience = limits::FRAME_TIMEOUT;
                }
                return Ok(frame);
            }
            self.receive().await?;
        }
    }

    /// Discards bytes.
    pub(crate) async fn skip(&mut self, length: usize) -> Result<(), FrameError> {
        let after = self.left.checked_sub(length).ok_or(DecodeError::Truncated)?;
        while self.left > after {
            self.fill(1).await?;
            self.advance(self.frames.ahead.len().min(self.left - after));
        }
        Ok(())
    }

    /// Discards the rest of the request.
    pub(crate) async fn close(mut self) -> Result<(), FrameError> {
        self.skip(self.left).await
    }

    fn advance(&mut self, bytes: usize) {
        self.frames.ahead.advance(bytes);
        self.left -= bytes;
    }

    async fn fill(&mut self, bytes: usize) -> Result<(), FrameError> {
        while self.frames.ahead.len() < bytes {
            self.receive().await?;
        }
        Ok(())
    }

    async fn receive(&mut self) -> Result<(), FrameError> {
        let deadline = Instant::now() + self.patience;
        self.frames.read_until(deadline).await?;
        self.patience = deadline.saturating_duration_since(Instant::now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use duramen_net::{Account, ClientMemory};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// The header of a produce request of version 9.
    const HEADER: [u8; 11] = [0, 0, 0, 9, 0, 0, 0, 7, 255, 255, 0];

    fn frames<R: AsyncRead + Unpin>(stream: R) -> Frames<R> {
        Frames::new(stream, Account::open(&ClientMemory::new(1 << 20)))
    }

    #[tokio::test]
    async fn request_may_be_larger_than_the_memory_and_ends_at_its_length() {
        let body: Vec<u8> = (0..251).cycle().take(5_000_000).collect();
        let sent = [&HEADER[..], &body, b"next"].concat();
        let mut frames = frames(&sent[..]);
        let (header, mut parts) = Parts::open(&mut frames, sent.len() - 4).await.unwrap();
        assert_eq!(header.correlation_id, 7);
        for expected in body.chunks(500_000).take(9) {
            parts.skip(3).await.unwrap();
            assert_eq!(parts.bytes(2).await.unwrap().bytes, expected[3..5]);
            assert_eq!(parts.bytes(499_995).await.unwrap().bytes, expected[5..]);
        }
        assert!(matches!(parts.bytes(500_001).await, Err(FrameError::Decode(_))));
        parts.close().await.unwrap();
        assert_eq!(frames.ahead, b"next"[..]);
    }

    #[tokio::test(start_paused = true)]
    async fn endless_fields_and_requests_end_the_connection() {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        // One tagged field of 64 KiB.
        client
            .write_all(&[&HEADER[..], &[1, 0, 128, 128, 4], &vec![0; 64 << 10]].concat())
            .await
            .unwrap();
        let mut frames = frames(server);
        let (_, mut parts) = Parts::open(&mut frames, 1 << 30).await.unwrap();
        assert!(matches!(parts.field(Reader::skip_tags).await, Err(FrameError::Decode(_))));
        assert!(matches!(parts.close().await, Err(FrameError::Timeout)));
    }
}
