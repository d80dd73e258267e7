//! Reads the frames of an open connection, and assembles the commands of its channels.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_net::Account;
use duramen_net::limits::MEMORY_PER_BYTE;
use tokio::io::AsyncRead;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Code, Failure};
use crate::format::{self, Head, Kind, method_id, nested_memory, split_header};
use crate::intake::{Intake, Share};
use crate::limits;

/// A method that is not decoded yet, with its content if it is `basic.publish`.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) method: Vec<u8>,
    /// The payload of the content header.
    pub(crate) header: Vec<u8>,
    /// Empty if the body exceeds the limit.
    pub(crate) body: Bytes,
    pub(crate) share: Share,
}

/// A message whose frames have not all arrived.
#[derive(Debug)]
struct Incomplete {
    command: Command,
    body: Vec<u8>,
    /// The size of the body and its missing bytes, once the content header has arrived.
    sizes: Option<(u64, u64)>,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct Reader<R> {
    stream: R,
    intake: Intake,
    /// How long the client may send nothing.
    silence_max: Duration,
    incomplete: BTreeMap<u16, Incomplete>,
    /// The memory of the messages in `incomplete`.
    incomplete_bytes: usize,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(crate) fn new(stream: R, account: &Account, heartbeat: Option<Duration>) -> Self {
        Self {
            stream,
            intake: Intake::new(account),
            silence_max: heartbeat.map_or(Duration::MAX, |interval| 2 * interval),
            incomplete: BTreeMap::new(),
            incomplete_bytes: 0,
        }
    }

    pub(crate) fn into_stream(self) -> R {
        self.stream
    }

    /// Returns the next complete command and its channel. Not cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<(u16, Command), Failure> {
        loop {
            let oldest = self.incomplete.values().map(|it| it.since).min();
            let left = oldest.map(|it| limits::TRANSFER_TIMEOUT.saturating_sub(it.elapsed()));
            if left == Some(Duration::ZERO) {
                return Err(too_slow());
            }
            let wait = left.map_or(self.silence_max, |left| left.min(self.silence_max));
            let head =
                timeout(wait, Head::read(&mut self.stream)).await.map_err(|_| too_slow())??;
            if let Some(command) = self.read(head).await? {
                return Ok((head.channel, command));
            }
        }
    }

    async fn read(&mut self, head: Head) -> Result<Option<Command>, Failure> {
        if head.kind == Kind::Heartbeat {
            return self.read_payload(head, &mut Vec::new()).await.map(|()| None);
        }
        if head.channel > limits::CHANNELS_MAX {
            return Err(Code::ChannelError.because("the channel's number is too high"));
        }
        let earlier = self.incomplete.remove(&head.channel);
        self.incomplete_bytes -= earlier.as_ref().map_or(0, |it| it.command.share.bytes());
        let message = match (head.kind, earlier) {
            (Kind::Method, None) => {
                let command = self.read_method(head).await?;
                if method_id(&command.method) != format::PUBLISH {
                    return Ok(Some(command));
                }
                Incomplete { command, body: Vec::new(), sizes: None, since: Instant::now() }
            }
            (_, Some(message)) => self.read_content(head, message).await?,
            (_, None) => return Err(unexpected()),
        };
        if matches!(message.sizes, Some((_, 0))) {
            return Ok(Some(Command { body: message.body.into(), ..message.command }));
        }
        self.incomplete_bytes += message.command.share.bytes();
        if self.incomplete_bytes > limits::INCOMPLETE_BYTES_MAX {
            return Err(Code::ResourceError.because("too many messages are incomplete"));
        }
        self.incomplete.insert(head.channel, message);
        Ok(None)
    }

    async fn read_method(&mut self, head: Head) -> Result<Command, Failure> {
        while self.intake.bytes() - self.incomplete_bytes >= limits::QUEUED_BYTES {
            sleep(limits::MEMORY_PAUSE).await;
        }
        let (mut share, mut method) = (self.intake.share(), Vec::new());
        share.grow(limits::COMMAND_BYTES + head.size * MEMORY_PER_BYTE).await?;
        self.read_payload(head, &mut method).await?;
        share.grow(nested_memory(&method)).await?;
        Ok(Command { method, header: Vec::new(), body: Bytes::new(), share })
    }

    async fn read_content(
        &mut self,
        head: Head,
        mut to: Incomplete,
    ) -> Result<Incomplete, Failure> {
        let Command { header, share, .. } = &mut to.command;
        to.sizes = match (head.kind, to.sizes) {
            (Kind::Header, None) => {
                share.grow(head.size * limits::PROPERTY_BYTES_FACTOR).await?;
                self.read_payload(head, header).await?;
                share.grow(nested_memory(header)).await?;
                let (size, _) = split_header(header)?;
                Some((size, size))
            }
            (Kind::Body, Some((size, missing))) if head.size as u64 <= missing => {
                if size <= limits::BODY_BYTES_MAX as u64 {
                    share.grow(head.size).await?;
                    self.read_payload(head, &mut to.body).await?;
                } else {
                    self.read_payload(head, &mut Vec::new()).await?;
                }
                Some((size, missing - head.size as u64))
            }
            _ => return Err(unexpected()),
        };
        Ok(to)
    }

    async fn read_payload(&mut self, head: Head, to: &mut Vec<u8>) -> Result<(), Failure> {
        let reading = head.read_payload(&mut self.stream, to);
        timeout(limits::TRANSFER_TIMEOUT, reading).await.map_err(|_| too_slow())?
    }
}

fn too_slow() -> Failure {
    Code::ConnectionForced.because("the client missed its heartbeats or did not finish a message")
}

fn unexpected() -> Failure {
    Code::UnexpectedFrame.because("a message must be a method, a content header and its body")
}

#[cfg(test)]
mod tests {
    use duramen_net::ClientMemory;
    use futures::FutureExt as _;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::format::{Content, put_content, put_frame};

    fn reader<R: AsyncRead + Unpin>(stream: R) -> Reader<R> {
        Reader::new(stream, &Account::open(&ClientMemory::new(128 << 20)), None)
    }

    fn publish(channel: u16, body_bytes: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, Kind::Method, channel, &[b"\0\x3c\0\x28\0\0\0\x01q\0"]);
        let content = Content { properties: &[0, 0], body: &vec![7; body_bytes] };
        put_content(&mut bytes, channel, content, limits::FRAME_BYTES_MAX);
        bytes
    }

    /// Splits the frames of a message before the last one.
    fn split(channel: u16, body_bytes: usize) -> (Vec<u8>, Vec<u8>) {
        let mut start = publish(channel, body_bytes);
        let end =
            start.split_off(start.len() - 8 - body_bytes % (limits::FRAME_BYTES_MAX as usize - 8));
        (start, end)
    }

    #[tokio::test(start_paused = true)]
    async fn largest_messages_of_two_channels_may_be_interleaved() {
        let (start, end) = split(1, limits::BODY_BYTES_MAX);
        let bytes = [start, publish(limits::CHANNELS_MAX, limits::BODY_BYTES_MAX), end].concat();
        let mut reader = reader(&bytes[..]);
        for expected in [limits::CHANNELS_MAX, 1] {
            let (channel, command) = reader.next().await.unwrap();
            assert_eq!((channel, command.body.len()), (expected, limits::BODY_BYTES_MAX));
        }
        assert_eq!(reader.intake.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn channels_bodies_and_incomplete_messages_are_limited() {
        let bytes = publish(limits::CHANNELS_MAX + 1, 1);
        assert_eq!(reader(&bytes[..]).next().await.unwrap_err().code, Code::ChannelError);
        let bytes = publish(1, limits::BODY_BYTES_MAX + 1);
        assert!(reader(&bytes[..]).next().await.unwrap().1.body.is_empty());
        let bytes =
            [1, 2, 3, 4, 5].map(|channel| split(channel, limits::BODY_BYTES_MAX).0).concat();
        assert_eq!(reader(&bytes[..]).next().await.unwrap_err().code, Code::ResourceError);
    }

    #[tokio::test(start_paused = true)]
    async fn nested_tables_are_charged_with_their_decoded_size() {
        let tables = b"\0F\0\0\0\x02\0V".repeat(1_000);
        let mut bytes = Vec::new();
        put_frame(&mut bytes, Kind::Method, 1, &[b"\0\x32\0\x0a", &tables]);
        put_frame(&mut bytes, Kind::Method, 1, &[b"\0\x3c\0\x28\0\0\0\x01q\0"]);
        let content = Content { properties: &tables, body: &[] };
        put_content(&mut bytes, 1, content, limits::FRAME_BYTES_MAX);
        let mut reader = reader(&bytes[..]);
        for _ in 0..2 {
            assert!(reader.next().await.unwrap().1.share.bytes() > 1_000 * limits::TABLE_BYTES);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reading_pauses_while_commands_wait() {
        let bytes = [publish(1, limits::QUEUED_BYTES), publish(1, 1)].concat();
        let mut reader = reader(&bytes[..]);
        let first = reader.next().await.unwrap();
        let mut second = Box::pin(reader.next());
        assert!(timeout(Duration::from_secs(1), &mut second).await.is_err());
        drop(first);
        assert_eq!(second.await.unwrap().1.body.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_do_not_keep_an_incomplete_message() {
        let (mut client, stream) = tokio::io::duplex(1 << 10);
        client.write_all(&split(1, 10).0).await.unwrap();
        let beating = async {
            for _ in 0..2 * limits::TRANSFER_TIMEOUT.as_secs() {
                client.write_all(b"\x08\0\0\0\0\0\0\xce").await.unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        };
        let mut reader = reader(stream);
        tokio::select! {
            () = beating => panic!("the message was kept"),
            read = reader.next() => assert_eq!(read.unwrap_err(), too_slow()),
        }
    }

    proptest! {
        #[test]
        fn damaged_frames_cause_no_panic(damage in prop::collection::vec((0..100_usize, any::<u8>()), 0..4)) {
            let mut bytes = [publish(1, 3), publish(2, 3)].concat();
            damage.into_iter().for_each(|(place, byte)| bytes[place] = byte);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let _entered = runtime.enter();
            let mut reader = reader(&bytes[..]);
            while reader.next().now_or_never().unwrap().is_ok() {}
        }
    }
}
