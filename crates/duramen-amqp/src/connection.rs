//! Serves one connection: passes its commands to its channels, and cleans up when it ends.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::{AMQPMethod as Method, Close, CloseOk, UpdateSecretOk};
use duramen_env::{Connection, TaskHandle};
use duramen_net::limits::AUTHENTICATION_TIMEOUT;
use duramen_net::{Account, Guest, Opened, Remote};
use tokio::io::{AsyncRead, AsyncReadExt as _, BufReader};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::channel::Channel;
use crate::error::{Code, Failure};
use crate::format::{self, decode_method, lost, method_id, short};
use crate::node::Node;
use crate::node::client::{Agreement, Client, Phase};
use crate::reader::{Command, Reader};
use crate::{handshake, limits};

/// Admits a connection, and serves it unless it speaks the guest's protocol.
pub(crate) async fn accept(
    node: Arc<Node>,
    guest: Arc<dyn Guest>,
    stream: Connection,
    peer: SocketAddr,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let opening = async {
        let (mut connection, remote) = node.broker.gate().acceptor().accept(stream, peer).await?;
        let mut start = [0; 8];
        timeout(AUTHENTICATION_TIMEOUT, connection.read_exact(&mut start)).await??;
        Ok(Opened { start, connection, remote })
    };
    let opened = tokio::select! {
        opened = opening => opened.map_err(lost)?,
        () = stopped(&mut stopping) => return Ok(()),
    };
    if !guest.claims(opened.start) {
        return Box::pin(serve(node, opened, peer, stopping)).await;
    }
    guest.serve(opened, stopping).await;
    Ok(())
}

/// Serves a connection until the client closes it, an error occurs, or the node stops.
async fn serve(
    node: Arc<Node>,
    stream: Opened,
    peer: SocketAddr,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let opened = tokio::select! {
        opened = Box::pin(open(&node, stream, peer)) => opened?,
        () = stopped(&mut stopping) => None,
    };
    let Some((stream, remote, agreement)) = opened else { return Ok(()) };
    let heartbeat = agreement.heartbeat;
    let client = Arc::new(Client::new(Arc::clone(&node), agreement));
    let _open = node.connections.open(&client);
    let _holding = node.broker.queues().open_holder(client.owner);
    // After a failure, the user's next connection tries again.
    drop(
        timeout(
            limits::READY_WAIT,
            node.broker.queues().resume_delayed(&client.session(), &client.host),
        )
        .await,
    );
    let (input, output) = tokio::io::split(stream);
    let writing = Arc::clone(&client);
    let writer = node.env.tasks.request("amqp-writer", async move {
        // After other errors, the reader still gets what the client has sent before it left.
        if writing
            .outbox
            .write(output, heartbeat)
            .await
            .is_err_and(|it| it.kind() == ErrorKind::TimedOut)
        {
            writing.fail(Code::ConnectionForced.because("the client reads nothing"));
        }
    });
    let requests = Account::open(node.broker.client_memory());
    let mut reader = Reader::new(input, &requests, heartbeat);
    let mut channels =
        Channels { client: &client, remote: &remote, open: BTreeMap::new(), closing: Vec::new() };
    let stalled = || Code::ResourceError.because("the client uses memory that others need");
    // After these errors, the channels discard their remaining commands.
    let abort = |failure: Failure| Err(failure).inspect_err(|it| client.fail(it.clone()));
    let ended = tokio::select! {
        biased;
        () = client.closing() => Ok(()),
        () = stopped(&mut stopping) => Err(Code::ConnectionForced.because("the node is stopping")),
        reason = node.broker.until_clients_should_move() => Err(Code::ConnectionForced.because(reason)),
        () = requests.must_close() => abort(stalled()),
        () = client.account.must_close() => abort(stalled()),
        failure = client.logged_out() => abort(failure),
        ended = channels.run(&mut reader) => ended,
    };
    client.phase.send_if_modified(|phase| {
        (*phase == Phase::Open).then(|| *phase = Phase::Closing).is_some()
    });
    drop(timeout(limits::CLOSE_WAIT, channels.finish()).await);
    client.delete_exclusive_queues().await;
    // The client must learn if one of its last commands has failed.
    let ended = client.failure().map_or(ended, Err);
    let last = ended.as_ref().map_or_else(close, |()| Method::CloseOk(CloseOk {}));
    client.outbox.send(0, &AMQPClass::Connection(last));
    client.outbox.close();
    drop(timeout(limits::CLOSE_LINGER, writer.finished()).await);
    let wait = if ended.is_ok() { limits::LATE_FRAMES_WAIT } else { limits::CLOSE_LINGER };
    linger(reader.into_stream(), wait).await;
    ended
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    drop(stopping.wait_for(|stop| *stop).await);
}

async fn open(
    node: &Node,
    Opened { start, connection, remote }: Opened,
    peer: SocketAddr,
) -> Result<Option<(BufReader<Connection>, Arc<Remote>, Agreement)>, Failure> {
    let mut stream = BufReader::new(connection);
    let agreed =
        timeout(AUTHENTICATION_TIMEOUT, handshake::run(&mut stream, start, node, &remote, peer));
    match agreed.await.map_err(|elapsed| lost(elapsed.into()))? {
        Ok(agreed) => Ok(agreed.map(|agreement| (stream, remote, agreement))),
        Err(failure) => {
            drop(
                timeout(limits::CLOSE_LINGER, handshake::send(&mut stream, close(&failure))).await,
            );
            linger(stream, limits::CLOSE_LINGER).await;
            Err(failure)
        }
    }
}

fn close(failure: &Failure) -> Method {
    let (reply_code, reply_text) = (failure.code as u16, short(&failure.to_string()));
    Method::Close(Close { reply_code, reply_text, class_id: 0, method_id: 0 })
}

/// Discards further input. Closing a socket with unread input could destroy the last frames.
async fn linger(mut stream: impl AsyncRead + Unpin, wait: Duration) {
    drop(timeout(wait, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await);
}

/// The tasks of a connection's channels.
struct Channels<'a> {
    client: &'a Arc<Client>,
    remote: &'a Remote,
    open: BTreeMap<u16, (mpsc::Sender<Command>, TaskHandle<()>)>,
    /// The channels that have received their last command.
    closing: Vec<TaskHandle<()>>,
}

impl Channels<'_> {
    /// Returns successfully when the client closes the connection.
    async fn run(&mut self, reader: &mut Reader<impl AsyncRead + Unpin>) -> Result<(), Failure> {
        loop {
            let (number, command) = reader.next().await?;
            if number != 0 {
                self.pass(number, command).await?;
                continue;
            }
            match decode_method(&command.method)? {
                AMQPClass::Connection(Method::Close(_)) => return Ok(()),
                AMQPClass::Connection(Method::UpdateSecret(it)) => {
                    Box::pin(self.update_secret(it.new_secret.as_bytes())).await?
                }
                _ => {
                    return Err(
                        Code::CommandInvalid.because("the method is not valid on channel 0")
                    );
                }
            }
        }
    }

    async fn update_secret(&self, secret: &[u8]) -> Result<(), Failure> {
        let (client, old) = (self.client, self.client.session());
        client.outbox.room().await;
        old.requests().pay(1).await;
        let new = handshake::renew(&client.node.broker, self.remote, &old, secret).await?;
        client.login.send_replace(new.self_metered());
        client.outbox.send(0, &AMQPClass::Connection(Method::UpdateSecretOk(UpdateSecretOk {})));
        Ok(())
    }

    async fn pass(&mut self, number: u16, command: Command) -> Result<(), Failure> {
        let id = method_id(&command.method);
        match (self.open.get(&number), id) {
            (None, format::CHANNEL_OPEN) => self.start(number).await,
            // Both sides have closed the channel at the same time.
            (None, format::CHANNEL_CLOSE_OK) => {}
            (None, _) => return Err(Code::ChannelError.because("expected 'channel.open'")),
            (Some(_), format::CHANNEL_OPEN) => {
                return Err(Code::ChannelError.because("the channel is already open"));
            }
            (Some((commands, _)), _) => {
                let sent = commands.send(command).await;
                sent.map_err(|_| Code::InternalError.because("the channel has ended"))?;
            }
        }
        if matches!(id, format::CHANNEL_CLOSE | format::CHANNEL_CLOSE_OK) {
            self.closing.extend(self.open.remove(&number).map(|(_, task)| task));
        }
        Ok(())
    }

    async fn start(&mut self, number: u16) {
        // A client can open channels faster than they close, or never read the answers.
        self.client.outbox.room().await;
        loop {
            self.closing.retain(|task| !task.is_finished());
            if self.closing.len() < limits::CHANNELS_MAX.into() {
                break;
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
        let (commands, received) = mpsc::channel(limits::BATCH_MESSAGES);
        let running = Channel::run(Arc::clone(self.client), number, received);
        let task = self.client.node.env.tasks.request("amqp-channel", Box::pin(running));
        self.open.insert(number, (commands, task));
    }

    /// Waits until the channels have executed their commands and requeued their messages.
    async fn finish(mut self) {
        self.closing.extend(self.open.into_values().map(|(_, task)| task));
        for task in self.closing {
            drop(task.finished().await);
        }
    }
}
