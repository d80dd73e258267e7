//! Tests how the client reacts to failures of TLS and authentication.

use std::io;
use std::time::Duration;

use duramen_env::{Connection, Env, Listener, Net};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::*;
use crate::cluster::Cluster;
use crate::fake::{Fake, Fault, FetchFault};
use crate::{
    Client, ClientOptions, Compression, Consumer, ConsumerOptions, ErrorCode, ErrorKind, Pem,
    Producer, ProducerOptions, ProducerRecord, Start, TlsError, TlsOptions, limits,
};

const AT_ONCE: Duration = Duration::from_secs(1);

/// Skips the validation of the options, because the fake has no TLS.
fn cluster(fake: &Fake, credentials: Credentials) -> Arc<Cluster> {
    let options = ClientOptions { credentials: Some(credentials), ..fake.options() };
    Arc::new(Cluster::new(fake.env.clone(), options))
}

fn replaceable() -> (watch::Sender<&'static str>, Credentials) {
    let (sender, token) = watch::channel("old");
    (sender, Credentials::provider(move || Credentials::token(&token.borrow()).unwrap()))
}

async fn deliver(producer: &Producer, value: &'static str) -> Result<(), ClientError> {
    producer.send(ProducerRecord::new(value)).await?.await.map(drop)
}

#[test]
fn headers_are_checked_and_hidden() {
    let password = Credentials::password("Aladdin", "open sesame").unwrap();
    assert_eq!(password.header(), "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
    assert!(Credentials::password("a:b", "c").is_err());
    assert!(["", "a\nb", "a b"].iter().all(|token| Credentials::token(token).is_err()));
    let token = Credentials::token("sesame\n").unwrap();
    assert_eq!(token.header(), "Bearer sesame");
    let tls = TlsOptions { ca: None, identity: Some((Pem::new(""), Pem::new("sesame"))) };
    assert!(!format!("{token:?} {:?} {tls:?}", token.header()).contains("sesame"));
}

#[tokio::test(start_paused = true)]
async fn secrets_are_never_sent_without_tls() {
    let fake = Fake::in_memory(1, 1).await;
    let options = ClientOptions { credentials: Credentials::token("a").ok(), ..fake.options() };
    let admin = fake.client().await.security();
    for result in [
        Client::with_env(fake.env.clone(), options).await.map(drop),
        admin.create_user("a", Some("password"), false).await,
        admin.set_password("a", "password").await,
        admin.create_key("a", false).await.map(drop),
    ] {
        assert!(matches!(result, Err(ClientError::InvalidOption { option: "tls", .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_credentials_fail_at_once() {
    let fake = Fake::in_memory(3, 1).await;
    fake.lock().authorization = Some("Bearer new");
    let cluster = cluster(&fake, replaceable().1);
    let error = timeout(AT_ONCE, cluster.describe_cluster()).await.unwrap().unwrap_err();
    assert!(matches!(error, ClientError::Unauthenticated { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn streams_continue_when_the_provider_has_new_credentials() {
    let (fake, (token, credentials)) = (Fake::in_memory(3, 1).await, replaceable());
    let cluster = cluster(&fake, credentials);
    let options = ProducerOptions::default();
    let producer = Producer::new(Arc::clone(&cluster), "t", options).await.unwrap();
    deliver(&producer, "a").await.unwrap();
    fake.lock().fetch_faults.push_back(FetchFault::Refuse(0, ErrorCode::Unauthenticated));
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = Consumer::new(cluster, "t", options).await.unwrap();
    fake.lock().authorization = Some("Bearer new");
    fake.lock().faults.push_back(Fault::StoreAndDrop);
    let mut delivery = Box::pin(deliver(&producer, "b"));
    assert!(timeout(limits::PROVIDER_WAIT / 2, &mut delivery).await.is_err());
    token.send_replace("new");
    delivery.await.unwrap();
    assert_eq!(fake.values(0), ["a", "b"]);
    for offset in 0..2 {
        assert_eq!(consumer.next().await.unwrap().unwrap().offset.get(), offset);
    }
}

#[tokio::test(start_paused = true)]
async fn consumer_fails_if_the_provider_has_no_new_credentials() {
    let fake = Fake::in_memory(3, 1).await;
    fake.store(0, &["a"], Compression::None);
    fake.lock().fetch_faults.push_back(FetchFault::Refuse(0, ErrorCode::Unauthenticated));
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = Consumer::new(cluster(&fake, replaceable().1), "t", options).await.unwrap();
    fake.lock().authorization = Some("Bearer new");
    let next = timeout(limits::PROVIDER_WAIT + AT_ONCE, consumer.next()).await.unwrap();
    assert_eq!(next.unwrap().unwrap_err().code(), Some(ErrorCode::Unauthenticated));
}

#[tokio::test(start_paused = true)]
async fn rejected_producer_reports_an_unknown_outcome_only_for_sent_records() {
    let fake = Fake::in_memory(3, 1).await;
    let cluster = cluster(&fake, Credentials::token("old").unwrap());
    let producer = Producer::new(cluster, "t", ProducerOptions::default()).await.unwrap();
    deliver(&producer, "a").await.unwrap();
    fake.lock().authorization = Some("Bearer new");
    fake.lock().faults.push_back(Fault::StoreAndDrop);
    let start = Instant::now();
    assert_eq!(deliver(&producer, "b").await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
    assert_eq!(deliver(&producer, "c").await.unwrap_err().code(), Some(ErrorCode::Unauthenticated));
    assert!(start.elapsed() < AT_ONCE);
    fake.lock().authorization = Some("Bearer old");
    deliver(&producer, "d").await.unwrap();
    assert_eq!(fake.values(0), ["a", "b", "d"]);
}

/// A network in which TLS fails for some addresses.
#[derive(Debug)]
struct PartlyPlain(Arc<dyn Net>, Vec<String>);

impl Net for PartlyPlain {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.0.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        if self.1.iter().any(|plain| plain == address) {
            return Box::pin(async { Err(TlsError::NotTls.into()) });
        }
        self.0.connect(address)
    }
}

#[tokio::test(start_paused = true)]
async fn failure_of_tls_is_final_only_on_several_nodes() {
    let fake = Fake::in_memory(3, 1).await;
    let connect = |plain: usize| {
        let net = PartlyPlain(Arc::clone(&fake.env.net), fake.options().seeds[..plain].to_vec());
        Client::with_env(Env { net: Arc::new(net), ..fake.env.clone() }, fake.options())
    };
    let admin = connect(1).await.unwrap().admin();
    fake.lock().admin_faults.extend(vec![Fault::Refuse(ErrorCode::Unavailable); 10]);
    admin.create_topic(crate::NewTopic::new("other")).await.unwrap();
    let error = timeout(AT_ONCE, connect(3)).await.unwrap().unwrap_err();
    assert!(matches!(error, ClientError::Tls { source: TlsError::NotTls, .. }), "{error}");
}
