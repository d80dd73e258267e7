//! Handshakes between correctly and wrongly configured clients and nodes.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::{Connection, Env, Net, RealNet, SimClock};
use duramen_proto::v1::ProduceResponse;
use duramen_types::{NameKind, Timestamp};
use futures::FutureExt as _;
use rustls::sign::SingleCertAndKey;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tonic::service::Routes;

use super::{
    Advertised, Authority, ClientTls, Issued, NodeTls, Plaintext, Subject, TlsNet, client, pem,
};
use crate::acceptor::{Acceptor, Alpn};
use crate::channel::Channel;
use crate::limits;
use crate::remote::Remote;
use crate::server::{ServerOptions, serve};
use crate::tls_error::TlsError;

const PATIENCE: Duration = Duration::from_secs(30);

fn day(day: i64) -> Timestamp {
    Env::real().clock.now().saturating_add_millis(day * 86_400_000)
}

fn valid() -> Range<Timestamp> {
    day(-1)..day(1)
}

fn node_subject(id: u64) -> Subject {
    Subject::Node { id, hosts: vec!["127.0.0.1".into()] }
}

struct Ca {
    own: Issued,
    authority: Authority,
}

impl Ca {
    fn new() -> Self {
        let own = Authority::generate(day(-9)..day(9)).unwrap();
        Self { authority: Authority::open(&own.certificate, &own.key).unwrap(), own }
    }

    fn issue(&self, subject: &Subject) -> Issued {
        self.authority.issue(subject, valid()).unwrap()
    }

    fn user(&self) -> Issued {
        self.issue(&Subject::Client("alice".into()))
    }

    fn client(&self, own: Option<&Issued>) -> TlsNet {
        let identity = own.map(|own| (own.certificate.as_bytes(), own.key.as_bytes()));
        let tls = ClientTls { ca: Some(self.own.certificate.as_bytes()), identity };
        TlsNet::new(Env::real().net, tls).unwrap()
    }

    fn node(&self, id: u64, plaintext: Plaintext) -> Node {
        let (dir, own) = (TempDir::new().unwrap(), self.issue(&node_subject(id)));
        std::fs::write(dir.path().join("ca.pem"), &self.own.certificate).unwrap();
        std::fs::write(dir.path().join("node.pem"), &own.certificate).unwrap();
        std::fs::write(dir.path().join("node.key"), &own.key).unwrap();
        Node { tls: NodeTls::open(&Env::real(), dir.path(), id, plaintext).unwrap(), dir, own }
    }

    fn crl(&self, revoked: &[&Issued]) -> String {
        let mut list = None;
        for one in revoked {
            list = Some(self.authority.revoke(list.as_deref(), &one.certificate, day(0)).unwrap());
        }
        list.unwrap()
    }
}

struct Node {
    tls: NodeTls,
    dir: TempDir,
    own: Issued,
}

impl Node {
    fn replace(&self, name: &str, text: &str) -> Result<(), TlsError> {
        std::fs::write(self.dir.path().join(name), text).unwrap();
        let (store, before) = (&self.tls.store, self.tls.store.trust());
        store.reload(&Advertised::default())?;
        assert!(Arc::ptr_eq(&before, &store.trust()), "the file may be incomplete");
        store.reload(&Advertised::default())?;
        store.close_untrusted();
        Ok(())
    }
}

fn cluster() -> (Ca, Node) {
    let ca = Ca::new();
    let node = ca.node(1, Plaintext::Rejected);
    (ca, node)
}

/// Returns the client's and the server's end of a new connection.
async fn pair(
    net: &dyn Net,
    acceptor: &Acceptor,
) -> io::Result<(Connection, Connection, Arc<Remote>)> {
    let listener = net.listen("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let accepting = async {
        let (socket, peer) = listener.accept().await?;
        acceptor.accept(socket, peer).await
    };
    let (client, (server, remote)) = tokio::try_join!(net.connect(&address), accepting)?;
    Ok((client, server, remote))
}

/// Makes a gRPC call. Succeeds if the server answers it.
async fn call(net: impl Net + 'static, acceptor: Acceptor) -> Result<(), TlsError> {
    let env = Env { net: Arc::new(net), ..Env::real() };
    let listener = env.net.listen("127.0.0.1:0").await.unwrap();
    let mut channel = Channel::new(&env, &listener.local_addr().unwrap().to_string());
    let (options, never) =
        (ServerOptions { acceptor, ..Default::default() }, std::future::pending());
    let serving = serve(env.tasks.clone(), listener.into(), Routes::default(), options, never);
    let _serving = env.tasks.request("test-server", serving);
    let nothing = futures::stream::empty::<ProduceResponse>();
    let called = crate::grpc::call::<_, _, _, ProduceResponse>(&mut channel, "/a/b", nothing).await;
    let status = called.err().unwrap();
    if status.code() == tonic::Code::Unimplemented {
        return Ok(());
    }
    Err(TlsError::of(&status).unwrap_or_else(|| panic!("{status:?}")))
}

/// Returns why a client rejects a server with this certificate.
async fn rejection_of(net: &dyn Net, own: &Issued) -> TlsError {
    let identity = pem::identity("test", own.certificate.as_bytes(), own.key.as_bytes()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(pem::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let listener = net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let accepting = async { acceptor.accept(listener.accept().await.unwrap().0).await };
    let (connected, _) = tokio::join!(net.connect(&address), accepting);
    TlsError::of(&connected.err().unwrap()).unwrap()
}

fn self_signed() -> Issued {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    Issued { certificate: made.cert.pem(), key: made.signing_key.serialize_pem() }
}

async fn assert_aborted(connection: &mut Connection) {
    let read = tokio::select! {
        biased;
        () = tokio::time::sleep(PATIENCE) => panic!("the reader was not woken"),
        read = connection.read_u8() => read,
    };
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    assert!(connection.write_u8(1).await.is_err());
}

#[tokio::test]
async fn bad_server_certificates_are_told_apart() {
    let ca = Ca::new();
    let node = ca.node(1, Plaintext::Allowed);
    let expired = ca.authority.issue(&node_subject(2), day(-2)..day(-1)).unwrap();
    let elsewhere = ca.issue(&Subject::Node { id: 2, hosts: vec!["example.org".into()] });
    let foreign = Ca::new().issue(&node_subject(2));
    for net in [&ca.client(None) as &dyn Net, &node.tls] {
        assert_eq!(rejection_of(net, &expired).await, TlsError::Expired);
        assert_eq!(rejection_of(net, &foreign).await, TlsError::UnknownCa);
        assert_eq!(rejection_of(net, &self_signed()).await, TlsError::UnknownCa);
        assert!(matches!(rejection_of(net, &elsewhere).await, TlsError::WrongHost(_)));
        assert!(matches!(rejection_of(net, &ca.user()).await, TlsError::Invalid(_)));
    }
    assert_eq!(rejection_of(&node.tls, &ca.issue(&node_subject(0))).await, TlsError::NotNode);
}

#[tokio::test]
async fn bad_client_certificates_are_told_apart() {
    let (ca, node) = cluster();
    let (revoked, expired) = (ca.user(), ca.authority.issue(&node_subject(2), day(-2)..day(-1)));
    node.replace("crl.pem", &ca.crl(&[&revoked, &ca.user()])).unwrap();
    for (own, reason) in [
        (expired.unwrap(), "has expired"),
        (revoked, "was revoked"),
        (Ca::new().user(), "does not trust"),
        (self_signed(), "does not trust"),
    ] {
        let error = call(ca.client(Some(&own)), node.tls.clients()).await.unwrap_err();
        assert!(matches!(&error, TlsError::Rejected(text) if text.contains(reason)), "{error}");
    }
    call(ca.client(Some(&ca.user())), node.tls.clients()).await.unwrap();
    call(ca.client(None), node.tls.clients()).await.unwrap();
}

#[tokio::test]
async fn only_node_certificates_of_the_cluster_open_the_peer_listener() {
    let ((ca, node), client_ca) = (cluster(), Ca::new());
    node.replace("client-ca.pem", &client_ca.own.certificate).unwrap();
    let (peers, clients) = (node.tls.peers(), node.tls.clients());
    let other = ca.node(2, Plaintext::Rejected);
    assert_eq!(pair(&other.tls, &peers).await.unwrap().2.node(), Some(2));
    assert_eq!(pair(&other.tls, &clients).await.unwrap().2.node(), Some(2));
    let forged = client_ca.issue(&node_subject(2));
    for own in [None, Some(&ca.user()), Some(&forged)] {
        assert!(pair(&ca.client(own), &peers).await.is_err());
        assert_eq!(pair(&ca.client(own), &clients).await.unwrap().2.node(), None);
    }
    assert_eq!(rejection_of(&node.tls, &forged).await, TlsError::UnknownCa);
}

#[tokio::test]
async fn plaintext_and_tls_mix_only_where_allowed() {
    let (ca, strict) = cluster();
    let lenient = ca.node(2, Plaintext::Allowed).tls;
    assert_eq!(call(RealNet::default(), strict.tls.clients()).await, Err(TlsError::TlsRequired));
    assert_eq!(call(RealNet::default(), strict.tls.peers()).await, Err(TlsError::TlsRequired));
    assert_eq!(call(ca.client(None), Acceptor::default()).await, Err(TlsError::NotTls));
    assert_eq!(call(strict.tls.clone(), Acceptor::default()).await, Err(TlsError::NotTls));
    call(RealNet::default(), lenient.peers()).await.unwrap();
    call(lenient.clone(), Acceptor::default()).await.unwrap();
    call(lenient.clone(), strict.tls.peers()).await.unwrap();
    call(strict.tls.clone(), lenient.peers()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn kafka_clients_and_stalled_handshakes_are_closed_without_a_response() {
    let acceptor = cluster().1.tls.clients();
    for (request, expected) in [("\0\0\0\x10", ""), ("", ""), ("\x16", ""), ("GET /", "HTTP/1.0")] {
        let (mut client, socket) = tokio::io::duplex(1_000);
        client.write_all(request.as_bytes()).await.unwrap();
        assert!(acceptor.accept(Box::new(socket), ([127, 0, 0, 1], 1).into()).await.is_err());
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(response.split(' ').next(), Some(expected));
    }
}

#[tokio::test]
async fn only_grpc_listeners_select_http2_and_no_session_is_resumed() {
    let ((ca, node), net) = (cluster(), RealNet::default());
    let listener = net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for version in rustls::ALL_VERSIONS {
        let mut config = rustls::ClientConfig::builder_with_provider(pem::provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(pem::roots("test", ca.own.certificate.as_bytes()).unwrap())
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let config = Arc::new(config);
        let http2 = (Alpn::Http2, Some(client::HTTP2));
        for (alpn, expected) in [http2, http2, (Alpn::Both, http2.1), (Alpn::None, None)] {
            let accepting = async {
                let (socket, peer) = listener.accept().await?;
                node.tls.clients().accept_with(socket, peer, alpn).await?.0.shutdown().await
            };
            let connecting = client::connect(&net, &config, &address);
            let (mut stream, ()) = tokio::try_join!(connecting, accepting).unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
            assert_eq!(stream.get_ref().1.alpn_protocol(), expected);
            assert_eq!(stream.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
        }
    }
}

#[tokio::test]
async fn reload_keeps_the_old_certificates_until_all_files_are_valid() {
    let ((old, node), new) = (cluster(), Ca::new());
    let (acceptor, own) = (node.tls.clients(), new.issue(&node_subject(1)));
    let (_client, mut server, _) = pair(&old.client(Some(&old.user())), &acceptor).await.unwrap();
    let huge = node.own.certificate.clone() + &"\n".repeat(limits::TLS_FILE_BYTES_MAX);
    for (name, text) in [
        ("node.pem", huge.as_str()),
        ("node.pem", ""),
        ("node.pem", &own.certificate[..200]),
        ("node.pem", own.certificate.as_str()),
        ("node.key", own.key.as_str()),
    ] {
        node.replace(name, text).unwrap_err();
        call(old.client(None), acceptor.clone()).await.unwrap();
    }
    node.replace("ca.pem", &(old.own.certificate.clone() + &new.own.certificate)).unwrap();
    call(new.client(None), acceptor.clone()).await.unwrap();
    assert_eq!(call(old.client(None), acceptor).await, Err(TlsError::UnknownCa));
    server.write_u8(1).await.unwrap();
    node.replace("ca.pem", &new.own.certificate).unwrap();
    assert_aborted(&mut server).await;
}

#[tokio::test]
async fn revocation_ends_open_connections_in_both_directions() {
    let (ca, node) = cluster();
    let (other, user) = (ca.node(2, Plaintext::Rejected), ca.user());
    let mut incoming = pair(&ca.client(Some(&user)), &node.tls.clients()).await.unwrap();
    let mut kept = pair(&ca.client(Some(&ca.user())), &node.tls.clients()).await.unwrap();
    let mut outgoing = pair(&node.tls, &other.tls.peers()).await.unwrap();
    incoming.2.mark_authenticated();
    kept.2.mark_authenticated();
    std::fs::write(node.dir.path().join("crl.pem"), ca.crl(&[&user, &other.own])).unwrap();
    let watch = node.tls.clone().watch(Advertised::default());
    let _watching = Env::real().tasks.request("test-watch", watch);
    assert_aborted(&mut incoming.1).await;
    assert_aborted(&mut outgoing.0).await;
    kept.1.write_u8(1).await.unwrap();
    assert_eq!(rejection_of(&node.tls, &other.own).await, TlsError::Revoked);
}

#[tokio::test]
async fn connection_ends_when_its_certificate_expires() {
    let (ca, node) = cluster();
    let later = Env { clock: Arc::new(SimClock::new(day(2))), ..Env::real() };
    let tls = NodeTls::open(&later, node.dir.path(), 1, Plaintext::Rejected).unwrap();
    let mut open = pair(&ca.client(Some(&ca.user())), &tls.clients()).await.unwrap();
    let names = &open.2.certificate.as_ref().unwrap().names;
    assert_eq!(names[..], [(NameKind::CommonName, "alice".to_owned())]);
    tls.store.close_untrusted();
    assert_aborted(&mut open.1).await;
}

#[test]
fn certificate_of_another_node_is_refused() {
    let error = NodeTls::open(&Env::real(), cluster().1.dir.path(), 2, Plaintext::Rejected);
    assert!(error.unwrap_err().to_string().contains("of node 1, but this is node 2"));
}

#[tokio::test]
async fn unauthenticated_connection_gets_few_bytes_and_little_time() {
    let (ca, node) = cluster();
    let (mut client, mut server, remote) =
        pair(&ca.client(None), &node.tls.clients()).await.unwrap();
    let sent: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    let mut received = vec![0; sent.len()];
    let writing = async {
        assert!(client.is_write_vectored());
        client.write_all_buf(&mut bytes::Buf::chain(&sent[..9], &sent[9..])).await?;
        client.flush().await
    };
    let reading = async {
        let (first, rest) = received.split_at_mut(limits::UNAUTHENTICATED_BYTES_MAX);
        server.read_exact(first).await?;
        assert!(tokio::task::unconstrained(server.read_u8()).now_or_never().is_none());
        remote.mark_authenticated();
        server.read_exact(rest).await
    };
    tokio::try_join!(writing, reading).unwrap();
    assert!(sent == received);
    let mut silent = pair(&ca.client(None), &node.tls.clients()).await.unwrap();
    tokio::time::pause();
    let read = timeout(PATIENCE, silent.1.read_u8()).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert!(timeout(PATIENCE, server.read_u8()).await.is_err(), "no deadline after authentication");
}

#[tokio::test]
async fn peer_listener_closes_its_oldest_unfinished_handshake() {
    let (_ca, node) = cluster();
    let (acceptor, mut silent) = (node.tls.peers(), Vec::new());
    for _ in 0..=limits::PEER_HANDSHAKES_MAX {
        let (client, server) = tokio::io::duplex(1);
        let mut accepting = Box::pin(acceptor.accept(Box::new(server), ([10, 0, 0, 1], 1).into()));
        assert!(accepting.as_mut().now_or_never().is_none());
        silent.push((client, accepting));
    }
    assert!(matches!(silent[0].1.as_mut().now_or_never(), Some(Err(_))));
    assert!(silent[1].1.as_mut().now_or_never().is_none());
}

#[tokio::test]
async fn nodes_that_share_a_directory_use_the_files_with_their_id() {
    let (ca, first) = cluster();
    let dir = first.dir.path();
    let open = |id| NodeTls::open(&Env::real(), dir, id, Plaintext::Rejected);
    let second = ca.issue(&node_subject(2));
    std::fs::write(dir.join("node-2.pem"), &second.certificate).unwrap();
    std::fs::write(dir.join("node-2.key"), &second.key).unwrap();
    assert_eq!([1, 2, 3].map(|id| open(id).is_ok()), [true, true, false]);
}

#[test]
fn appended_revocation_list_is_used() {
    let ca = Ca::new();
    let (node, first, second) = (ca.node(1, Plaintext::Rejected), ca.user(), ca.user());
    node.replace("crl.pem", &[ca.crl(&[&first]), ca.crl(&[&first, &second])].concat()).unwrap();
    let chain = pem::sections("chain", second.certificate.as_bytes()).unwrap();
    let verified = super::trust::verify(&*node.tls.store.trust().client_verifier, &chain);
    assert_eq!(verified, Err(rustls::CertificateError::Revoked.into()));
}

#[test]
fn ca_cannot_revoke_itself() {
    let ca = Ca::new();
    assert!(ca.authority.revoke(None, &ca.own.certificate, day(0)).is_err());
}
