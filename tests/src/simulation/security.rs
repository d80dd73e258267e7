//! Lets the nodes of a run with [`Load::Rights`] enforce permissions.
//!
//! TLS is random and costly. Instead, a connection to a client port begins with a name, which the
//! node takes for a verified certificate. Only the users of that load are subject to ACLs. All other
//! clients have a node's certificate, which needs no set-up, even in an empty cluster.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use duramen_auth::Mode;
use duramen_broker::{Broker, BrokerError, Operation, Resource, SecurityOptions, Session};
use duramen_env::{Boxed, Connection, Listener, Net};
use duramen_net::{Acceptor, Alpn, Certificate, Handshake, Remote};
use duramen_types::NameKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::load::Load;
use super::plan::Plan;
use super::wires::{PEER_PORT, Wires};
use super::world::World;

/// The name of the clients that may do everything.
pub(super) const OPERATOR: &str = "node1";

/// No ACL names an address, so any will do.
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Returns the options of every node.
pub(super) fn options(plan: &Plan) -> SecurityOptions {
    if !plan.has(Load::Rights) {
        return SecurityOptions::default();
    }
    let clients = Acceptor::default().with_handshake(Arc::new(NameHandshake));
    SecurityOptions { mode: Mode::Enforce, clients, ..SecurityOptions::default() }
}

/// Returns the network of a node or a user.
pub(super) fn net(world: &World, name: &str) -> Arc<dyn Net> {
    let wires = world.wires.clone();
    if world.plan.has(Load::Rights) {
        Arc::new(NamedNet { wires, name: name.to_owned() })
    } else {
        Arc::new(wires)
    }
}

/// Returns a session that may do everything.
pub(super) fn operator(broker: &Broker) -> Result<Session, BrokerError> {
    if broker.gate().security_mode() == Mode::Off {
        return Ok(broker.gate().anonymous(ADDRESS));
    }
    broker.gate().login_with_certificate(&certified(ADDRESS, OPERATOR))
}

fn certified(address: IpAddr, name: &str) -> Remote {
    let certificate = Certificate {
        node: name.strip_prefix("node").and_then(|number| number.parse().ok()),
        names: vec![(NameKind::CommonName, name.to_owned())],
        expires_at_ms: i64::MAX,
    };
    Remote::encrypted(address, Some(certificate))
}

#[derive(Debug)]
struct NamedNet {
    wires: Wires,
    name: String,
}

impl Net for NamedNet {
    fn listen<'a>(&'a self, address: &'a str) -> Boxed<'a, io::Result<Box<dyn Listener>>> {
        self.wires.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> Boxed<'a, io::Result<Connection>> {
        Box::pin(async move {
            let mut connection = self.wires.connect(address).await?;
            if !address.ends_with(PEER_PORT) {
                let length = u8::try_from(self.name.len()).map_err(io::Error::other)?;
                connection.write_all(&[&[length], self.name.as_bytes()].concat()).await?;
            }
            Ok(connection)
        })
    }
}

/// Reads the name with which a connection begins.
pub(super) async fn read_name(connection: &mut Connection) -> io::Result<String> {
    let mut name = vec![0; connection.read_u8().await?.into()];
    connection.read_exact(&mut name).await?;
    Ok(String::from_utf8_lossy(&name).into_owned())
}

#[derive(Debug)]
struct NameHandshake;

impl Handshake for NameHandshake {
    fn certificate_expires_at_ms(&self) -> i64 {
        i64::MAX
    }

    fn run(
        &self,
        mut connection: Connection,
        address: IpAddr,
        _: Alpn,
    ) -> Boxed<'_, io::Result<(Connection, Remote)>> {
        Box::pin(async move {
            let name = read_name(&mut connection).await?;
            Ok((connection, certified(address, &name)))
        })
    }
}

/// The processes of the nodes. Each decides by its own copy of the ACLs. A clone does not get the
/// processes that start later.
#[derive(Clone, Default)]
pub(super) struct Processes(RefCell<Vec<Weak<Process>>>);

/// A process counts as running until this is dropped.
pub(super) struct Process(Arc<Broker>);

impl Processes {
    pub(super) fn add(&self, broker: &Arc<Broker>) -> Rc<Process> {
        let process = Rc::new(Process(Arc::clone(broker)));
        self.0.borrow_mut().push(Rc::downgrade(&process));
        process
    }

    /// Whether all that still run have ACLs with this decision about writing.
    pub(super) fn agree(&self, user: &str, topic: &str, is_allowed: bool) -> bool {
        self.0.borrow().iter().filter_map(Weak::upgrade).all(|process| {
            let broker = &process.0;
            let access =
                operator(broker).and_then(|it| broker.users().access(&it, Operation::Describe));
            access.is_ok_and(|it| {
                let decision = it.decide(user, ADDRESS, Operation::Write, Resource::Topic(topic));
                decision.is_allowed() == is_allowed
            })
        })
    }
}
