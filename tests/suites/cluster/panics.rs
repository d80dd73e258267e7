//! Tests that a panic in the handling of a request ends only that request. The node continues to
//! serve other clients.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{
    Broker, BrokerError, Call, CallFaults, FetchFault, GroupOptions, NodeOptions, ProduceFault,
    StartOptions,
};
use duramen_env::{Env, Listener};
use duramen_proto::v1;
use duramen_tests::processes::{Outcome, Wire};
use duramen_types::{FeatureLevel, NodeId};
use futures::StreamExt as _;

/// A topic whose name causes a panic in the node.
const CURSED: &str = "cursed";

/// Set in the process that runs the test alone.
const ALONE: &str = "DURAMEN_TEST_ALONE";

/// Panics in every call that names this topic.
#[derive(Debug)]
struct Panics;

impl CallFaults for Panics {
    fn refusal(&self, _: Call, partition: Option<(&str, u32)>) -> Option<BrokerError> {
        assert!(partition.is_none_or(|(topic, _)| topic != CURSED), "on purpose");
        None
    }

    fn produce(&self, _: &str, _: u32) -> ProduceFault {
        ProduceFault::default()
    }

    fn fetch(&self, _: &str, _: u32, _: bool) -> FetchFault {
        FetchFault::default()
    }

    fn records_again(&self, _: &str, _: u32) -> u64 {
        0
    }
}

/// Opens a node in this process and serves clients. Also returns its listener for other nodes.
pub(super) async fn open(env: &Env, dir: &Path) -> Outcome<(Arc<Broker>, Arc<dyn Listener>)> {
    let clients = env.net.listen("127.0.0.1:0").await?;
    let peers = env.net.listen("127.0.0.1:0").await?;
    let address = clients.local_addr()?.to_string();
    let options = StartOptions {
        node: NodeOptions {
            id: NodeId::new(1),
            dir: dir.to_owned(),
            seeds: vec![address.clone()],
            client_address: address,
            peer_address: peers.local_addr()?.to_string(),
            http_address: String::new(),
            external: Default::default(),
            kafka_address: String::new(),
            rack: String::new(),
            version: String::new(),
            level: FeatureLevel::NEWEST,
            files_max: usize::MAX,
            disk_reserve_bytes: 0,
            balance_bytes_per_second: 0,
            security: duramen_broker::SecurityOptions::default(),
            scale: duramen_env::Scale::FULL,
            snapshot_entries: None,
            memory: duramen_broker::MemoryBudget::default(),
            journal_bytes: None,
        },
        groups: GroupOptions {
            initial_delay: Duration::ZERO,
            retention: Duration::MAX,
            shards: Some(1),
            assignor: &duramen_group::UniformSticky,
        },
        formats: duramen_broker::Formats::default(),
        compaction_bytes_per_second: 0,
        tier: None,
    };
    let broker = Broker::open(env, options)?;
    let (serving, served) = (env.clone(), Arc::clone(&broker));
    let serving = async move {
        let faults = Arc::new(Panics);
        let never = std::future::pending();
        let options = duramen_grpc::GrpcOptions { external: None, faults: Some(faults) };
        duramen_grpc::serve_with(&serving, clients.into(), served, options, Box::pin(never)).await;
    };
    env.tasks.critical("clients", serving).detach();
    Ok((broker, peers.into()))
}

pub(super) fn request(topic: &str) -> v1::ProduceRequest {
    let record = v1::Record { value: Some("heartwood".into()), ..v1::Record::default() };
    let payload = v1::produce_request::Payload::Records(v1::RecordList::new(vec![record]));
    v1::ProduceRequest { topic: topic.into(), payload: Some(payload), ..Default::default() }
}

/// Sends requests that panic while another client produces.
async fn panic_beside_a_bystander(broker: &Broker) -> Outcome {
    while broker.ready().is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let address = broker.identify().seeds.remove(0);
    let mut wire = Wire::new(&address);
    let topic = v1::CreateTopicRequest { name: "rings".into(), ..Default::default() };
    wire.admin.create_topic(topic).await?;
    let (mut bystander, requests) = futures::channel::mpsc::channel(4);
    bystander.try_send(request("rings"))?;
    let mut stream = wire.log.produce_stream(requests).await?.into_inner();
    assert!(stream.next().await.unwrap().is_ok());

    // A unary call and a stream on the same connection.
    wire.log.produce(request(CURSED)).await.unwrap_err();
    let cursed = futures::stream::iter([request(CURSED)]).chain(futures::stream::pending());
    let mut answers = wire.log.produce_stream(cursed).await?.into_inner();
    let status = answers.next().await.expect("an answer").unwrap_err();
    assert_eq!(status.code(), tonic::Code::Internal, "{status}");

    bystander.try_send(request("rings"))?;
    assert!(stream.next().await.unwrap().is_ok(), "the other stream continues");
    wire.log.produce(request("rings")).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_a_request_ends_only_that_request() {
    // The next line affects the whole process, so the test needs one of its own.
    if std::env::var_os(ALONE).is_none() {
        let test = "cluster::panics::panic_in_a_request_ends_only_that_request";
        let mut again = Command::new(std::env::current_exe().unwrap());
        let ended = again.args(["--exact", test]).env(ALONE, "1").output().unwrap();
        assert!(String::from_utf8_lossy(&ended.stdout).contains("ok. 1 passed"), "{ended:?}");
        return;
    }
    // As in a release, a panic that endangers shared state would end this process.
    duramen_env::panics::end_process_on_panic();
    let dir = tempfile::tempdir().unwrap();
    let (broker, peers) = open(&Env::real(), dir.path()).await.unwrap();
    tokio::select! {
        ended = broker.run(peers) => panic!("the node ended: {ended:?}"),
        outcome = panic_beside_a_bystander(&broker) => outcome.unwrap(),
    }
}
