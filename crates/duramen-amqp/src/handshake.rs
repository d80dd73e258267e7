//! Opens a connection: the protocol's version, the login, the limits and the virtual host.

use std::net::SocketAddr;
use std::time::Duration;

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::{AMQPMethod as Method, OpenOk, Start, StartOk, Tune};
use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_auth::{Mode, Proof};
use duramen_broker::{Broker, Credential, Session};
use duramen_net::Remote;
use duramen_topology::names::DEFAULT_HOST;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::error::{Code, Failure};
use crate::format::{
    Head, Kind, PROTOCOL_HEADER, as_text, decode_method, lost, put_method, table, text_value,
};
use crate::limits;
use crate::node::Node;
use crate::node::client::{Agreement, Peer};

impl Peer {
    fn new(address: SocketAddr, said: &FieldTable) -> Self {
        Self {
            address: Some(address),
            name: said.inner().get("connection_name").and_then(as_text).map(str::to_owned),
            accepts_cancel: has_capability(said, "consumer_cancel_notify"),
            accepts_blocked: has_capability(said, "connection.blocked"),
        }
    }
}

/// Returns `None` if the client speaks another protocol. It is then told the supported version.
pub(crate) async fn run(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    header: [u8; 8],
    node: &Node,
    remote: &Remote,
    address: SocketAddr,
) -> Result<Option<Agreement>, Failure> {
    let broker = &node.broker;

    if header != PROTOCOL_HEADER {
        return write(stream, &PROTOCOL_HEADER).await.map(|()| None);
    }
    send(stream, start(remote)).await?;
    let Method::StartOk(mut login) = receive(stream).await? else { return Err(out_of_order()) };
    // The decoded table can have megabytes, so it must not wait for the login.
    let peer = Peer::new(address, &std::mem::take(&mut login.client_properties));
    wait_until_ready(broker).await?;
    let session = Box::pin(log_in(broker, remote, &login)).await?;
    let (channel_max, frame_max) = (limits::CHANNELS_MAX, limits::FRAME_BYTES_MAX);
    let tune = Tune { channel_max, frame_max, heartbeat: limits::HEARTBEAT_SECONDS };
    send(stream, Method::Tune(tune)).await?;
    let Method::TuneOk(tuned) = receive(stream).await? else { return Err(out_of_order()) };
    let Method::Open(open) = receive(stream).await? else { return Err(out_of_order()) };
    let frame_bytes = match tuned.frame_max {
        0 => frame_max,
        1..limits::FRAME_BYTES_MIN => {
            return Err(Code::NotAllowed.because("frame_max is too small"));
        }
        chosen => chosen.min(frame_max),
    };
    let host = Some(open.virtual_host.as_str()).filter(|it| !it.is_empty()).unwrap_or(DEFAULT_HOST);
    if !node.has_host(host).await? {
        return Err(Code::NotAllowed.because(format!("the virtual host '{host}' does not exist")));
    }
    send(stream, Method::OpenOk(OpenOk {})).await?;
    let heartbeat = (tuned.heartbeat > 0).then(|| Duration::from_secs(tuned.heartbeat.into()));
    Ok(Some(Agreement { session, frame_bytes, heartbeat, host: host.to_owned(), peer }))
}

fn start(remote: &Remote) -> Method {
    let capabilities = [
        "publisher_confirms",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "authentication_failure_close",
        "per_consumer_qos",
        "direct_reply_to",
        "connection.blocked",
        "consumer_priorities",
    ];
    let capabilities = table(capabilities.map(|name| (name, AMQPValue::Boolean(true))));
    Method::Start(Start {
        version_major: 0,
        version_minor: 9,
        server_properties: table([
            ("product", text_value("Duramen")),
            ("version", text_value(env!("CARGO_PKG_VERSION"))),
            ("capabilities", AMQPValue::FieldTable(capabilities)),
        ]),
        mechanisms: if remote.certificate.is_some() { "PLAIN EXTERNAL" } else { "PLAIN" }.into(),
        locales: "en_US".into(),
    })
}

fn has_capability(properties: &FieldTable, name: &str) -> bool {
    matches!(properties.inner().get("capabilities"), Some(AMQPValue::FieldTable(all))
        if all.inner().get(name) == Some(&AMQPValue::Boolean(true)))
}

/// A node that has not caught up may not know all users and bindings. Most clients do not repeat a
/// refused connection, so a node that has just started lets them wait.
async fn wait_until_ready(broker: &Broker) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + limits::READY_WAIT;
    while let Err(reason) = broker.ready() {
        let is_final = broker.peers().is_stopping() || broker.is_cut_off();
        if is_final || tokio::time::Instant::now() >= deadline {
            return Err(Code::ConnectionForced.because(reason));
        }
        tokio::time::sleep(limits::READY_INTERVAL).await;
    }
    Ok(())
}

async fn log_in(broker: &Broker, remote: &Remote, login: &StartOk) -> Result<Session, Failure> {
    // AMQP has no anonymous login, so these clients send a password that nothing can check.
    if broker.gate().security_mode() == Mode::Off || !remote.is_encrypted {
        let session = broker.gate().anonymous(remote.address);
        return Ok(session.require_identity().map(|()| session)?);
    }
    let fields = str::from_utf8(login.response.as_bytes()).map(|it| it.splitn(4, '\0'));
    let fields: Vec<_> = fields.into_iter().flatten().collect();
    let session = match (login.mechanism.as_str(), fields.as_slice()) {
        ("EXTERNAL", _) => broker.gate().login_with_certificate(remote)?,
        ("PLAIN", &["", "", token]) => {
            broker.gate().login(remote, Credential::Bearer(token)).await?
        }
        ("PLAIN", &[acts_as, user, password]) if acts_as.is_empty() || acts_as == user => {
            broker.gate().login(remote, Credential::Password(user, password)).await?
        }
        _ => {
            return Err(broker
                .gate()
                .reject_login(remote, "", "the SASL message is invalid")
                .into());
        }
    };
    session.require_identity()?;
    Ok(session)
}

/// Logs the user of a session in again, with a new token, password or API key.
pub(crate) async fn renew(
    broker: &Broker,
    remote: &Remote,
    old: &Session,
    secret: &[u8],
) -> Result<Session, Failure> {
    if old.is_anonymous() {
        return Ok(old.clone());
    }
    let secret = String::from_utf8_lossy(secret);
    let credential = match old.identity().proof {
        Proof::Token(_) => Credential::Bearer(&secret),
        _ => Credential::Password(old.name(), &secret),
    };
    let refused = |reason: &dyn std::fmt::Display| {
        Code::NotAllowed.because(format!("the new secret was refused: {reason}"))
    };
    let new = broker.gate().login(remote, credential).await.map_err(|error| refused(&error))?;
    if new.name() == old.name() { Ok(new) } else { Err(refused(&"it belongs to another user")) }
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> Result<Method, Failure> {
    loop {
        let (head, mut payload) = (Head::read(stream).await?, Vec::new());
        if head.channel != 0 || !matches!(head.kind, Kind::Method | Kind::Heartbeat) {
            return Err(out_of_order());
        }
        head.read_payload(stream, &mut payload).await?;
        if head.kind == Kind::Method {
            let AMQPClass::Connection(method) = decode_method(&payload)? else {
                return Err(out_of_order());
            };
            return Ok(method);
        }
    }
}

pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    it: Method,
) -> Result<(), Failure> {
    let mut frame = Vec::new();
    put_method(&mut frame, 0, &AMQPClass::Connection(it));
    write(stream, &frame).await
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), Failure> {
    stream.write_all(bytes).await.map_err(lost)?;
    stream.flush().await.map_err(lost)
}

fn out_of_order() -> Failure {
    Code::CommandInvalid.because("the methods of the handshake are out of order")
}
