//! Runs a node: starts its listeners and the broker, and handles signals and the shutdown.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use duramen_broker::{
    Broker, GroupOptions, MemoryBudget, NodeOptions, SecurityOptions, StartOptions,
};
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::limits::STOP_TIMEOUT;
use duramen_command::logging;
use duramen_command::signals::Signals;
use duramen_env::{BufferedDisk, Env, Listener, RealNet, TaskHandle};
use duramen_grpc::GrpcOptions;
use duramen_http::{Api, Console, OpenedBroker, Pages};
use duramen_kafka::KafkaOptions;
use duramen_net::Acceptor;
use duramen_types::{FeatureLevel, NodeId};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use metrics_util::MetricKindMask;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::unix::pipe;
use tokio::signal::unix::SignalKind;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::Stdin;
use super::catalogs;
use super::config::ServerConfig;
use super::external::ExternalConfig;
use super::faults::{Faults, Orders};

use super::notify;
use super::panics;
use super::protocols::Protocol;
use super::security::Security;
use super::usage;
use crate::limits;

/// The node after its end. Threads may still write, so its data directory stays locked until the
/// process has ended.
static ENDED: OnceLock<Arc<Broker>> = OnceLock::new();

/// The buckets of all duration histograms, in seconds, from fast appends to slow elections.
const SECONDS: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// Gauges are removed if they are not updated within this time. This removes those of deleted
/// topics and groups, and those that another node reports now. All gauges are updated more often
/// than this.
const GAUGE_IDLE: Duration = Duration::from_secs(60);

/// How often histograms are cleaned up and the gauges of the process are updated.
const UPKEEP: Duration = Duration::from_secs(5);

/// A gauge with the version as a label. Its value is always 1.
const BUILD_INFO: &str = "duramen_build_info";

/// Logs the node's id and addresses.
fn announce(config: &ServerConfig) {
    tracing::info!(
        node = config.id,
        dir = %config.dir.display(),
        listen = config.listen,
        peer_listen = config.peer_listen,
        http_listen = config.http_listen,
        kafka_listen = config.kafka_listen,
        external_listen = config.external.listen,
        kafka_external_listen = config.external.kafka_listen,
        protocols = ?config.protocols,
        tier = config.tier.as_ref().map(|it| it.location.to_string()),
        security = ?config.security.mode,
        version = env!("CARGO_PKG_VERSION"),
        "the node is starting"
    );
}

/// Runs a node until a signal requests its shutdown, or it fails.
pub(super) async fn run(
    config: ServerConfig,
    context: Context,
    stdin: Stdin,
) -> Result<(), CliError> {
    let mut env = node_env(&config, &context);
    let security = Security::open(&config, &mut env).await?;
    let faults = match stdin {
        Stdin::Faults { seed } => Some(Faults::new(seed, &mut env)),
        Stdin::Life | Stdin::Unused => None,
    };
    let mut signals = Signals::new()?;
    let metrics = metrics()?;
    panics::install();
    let grpc = listen(&env, "listen", &config.listen).await?;
    let peers = listen(&env, "peer-listen", &config.peer_listen).await?;
    let web = listen_if_set(&env, "http-listen", config.http_listen.as_deref()).await?;
    let kafka = listen_if_set(&env, "kafka-listen", config.kafka_listen.as_deref()).await?;
    let (external, kafka_external) = listen_external(&env, &config.external).await?;
    let protocols = listen_for_protocols(&env, &config).await?;
    let (ending, ended) = watch::channel(false);
    let shutdown = || wait_for_shutdown(ended.clone());
    let (options, opened) = (security.options(&config), OpenedBroker::default());
    let pages = pages(&env, &config, &opened, &metrics);
    let web = web.map(|web| serve_http(&env, web, &options.clients, &opened, pages, shutdown()));
    let broker = tokio::select! {
        broker = open(&env, &config, options) => broker?,
        () = signals.next() => return Ok(()),
    };
    opened.get_or_init(|| Arc::clone(&broker));
    logging::name_topics(move |id| opened.get()?.topic_name(id));
    let notifying = env.tasks.critical("notify-ready", notify::until_ready(Arc::clone(&broker)));
    let securing = security.start(&config, &context.env, &broker);
    let options = GrpcOptions { external, faults: faults.as_ref().map(Faults::of_calls) };
    let serving = serve_grpc(env.clone(), grpc, Arc::clone(&broker), options, shutdown());
    let serving = env.tasks.critical("grpc-listener", serving);
    let kafka = kafka.map(|listener| {
        let options = KafkaOptions {
            auto_create_topics: config.auto_create_topics,
            default_partitions: config.default_partitions,
            external: kafka_external,
            faults: faults.as_ref().map(Faults::of_calls),
        };
        serve_kafka(&env, listener, Arc::clone(&broker), options, shutdown())
    });
    // Push endpoints are not nodes, so their connections have neither the node's TLS nor its source address.
    let outward = Env { net: Arc::clone(&context.env.net), ..env.clone() };
    let serve = |(it, listener)| {
        Protocol::serve(it, &outward, listener, Arc::clone(&broker), &config, shutdown())
    };
    let listeners: Vec<_> = protocols.into_iter().map(serve).chain(kafka).collect();
    let upkeep =
        env.tasks.critical("metrics-upkeep", upkeep(metrics, Arc::clone(&broker), config.memory));
    let _catalogs = catalogs::start(&env, &broker, &config.advertise);
    announce(&config);
    let (orders, reporting) = faults.map(|faults| faults.start(&env, Arc::clone(&broker))).unzip();
    let stop = Box::pin(stop_on_request(&broker, signals, (stdin, orders), config.stop_wait));
    let outcome = run_node(&broker, peers, stop).await?;
    ending.send_replace(true);
    let deadline = Instant::now() + STOP_TIMEOUT / 2;
    // Open client streams must not block the shutdown forever.
    if tokio::time::timeout_at(deadline, serving.join()).await.is_err() {
        tracing::info!("clients kept their streams open: stopping anyway");
    }
    for listener in listeners {
        drop(tokio::time::timeout_at(deadline, listener.join()).await);
    }
    drop((web, upkeep, reporting, securing, notifying));
    tracing::info!("the node has ended");
    outcome
}

fn node_env(config: &ServerConfig, context: &Context) -> Env {
    let mut env = context.env.clone();
    if let Some(source) = config.source() {
        env.net = Arc::new(RealNet::from_source(source));
    }
    if !config.direct_writes {
        env.disk = Arc::new(BufferedDisk(env.disk));
    }
    env
}

/// Returns the outcome of the node, or an error if its shutdown was abandoned.
async fn run_node(
    broker: &Arc<Broker>,
    peers: Arc<dyn Listener>,
    stop: impl Future<Output = (Signals, Asked)>,
) -> Result<Result<(), CliError>, CliError> {
    let ran = end(broker.run(peers), stop).await;
    ENDED.get_or_init(|| Arc::clone(broker));
    Ok(ran?.map_err(|error| CliError::Failed(full_text(&error))))
}

fn serve_kafka(
    env: &Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    options: KafkaOptions,
    over: impl Future<Output = ()> + Send + 'static,
) -> TaskHandle<()> {
    let own = env.clone();
    let serving =
        async move { duramen_kafka::serve(&own, listener, broker, options, Box::pin(over)).await };
    env.tasks.critical("kafka-listener", serving)
}

fn pages(
    env: &Env,
    config: &ServerConfig,
    broker: &OpenedBroker,
    metrics: &PrometheusHandle,
) -> Arc<Pages> {
    let node = Arc::clone(broker);
    let ready = Box::new(move || node.get().ok_or("opening the data directory")?.healthy());
    let (api, console) =
        (Api::new(config.schema_registry), Console::new(env, config.console.clone()));
    let metrics = metrics.clone();
    Arc::new(Pages { metrics: Box::new(move || metrics.render()), ready, api, console })
}

fn serve_http(
    env: &Env,
    listener: Arc<dyn Listener>,
    acceptor: &Acceptor,
    broker: &OpenedBroker,
    pages: Arc<Pages>,
    over: impl Future<Output = ()> + Send + 'static,
) -> TaskHandle<()> {
    let serving = duramen_http::serve(
        env.clone(),
        listener,
        acceptor.clone(),
        Arc::clone(broker),
        pages,
        Box::pin(over),
    );
    env.tasks.critical("http-listener", serving)
}

/// What has requested the shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    BySignal,
    ByStdin,
}

/// Waits until the shutdown is requested, and stops the broker. After a signal, the node first
/// hands over to the others, until it receives another request. A closed stdin means that the
/// whole local cluster ends, so there is nothing to hand over.
async fn stop_on_request(
    broker: &Broker,
    mut signals: Signals,
    (stdin, orders): (Stdin, Option<Orders>),
    stop_wait: Duration,
) -> (Signals, Asked) {
    let mut closed = std::pin::pin!(stdin_closed(orders));
    let signal = tokio::select! {
        signal = signals.next_kind() => Some(signal),
        () = &mut closed, if stdin != Stdin::Unused => None,
    };
    notify::stopping();
    let Some(signal) = signal else {
        tracing::info!("stdin was closed: stopping the node");
        broker.stop();
        return (signals, Asked::ByStdin);
    };
    tracing::info!("received a signal to stop the node");
    tokio::select! {
        () = broker.prepare_stop((signal == SignalKind::terminate()).then_some(stop_wait)) => {}
        () = signals.next() => tracing::info!("received another signal: stopping now"),
        () = closed, if stdin != Stdin::Unused => {}
    }
    broker.stop();
    (signals, Asked::BySignal)
}

/// Waits for the shutdown. A further signal stops the process immediately.
async fn end<T>(
    node: impl Future<Output = T>,
    stop: impl Future<Output = (Signals, Asked)>,
) -> Result<T, CliError> {
    tokio::pin!(node);
    tokio::pin!(stop);
    let (mut signals, asked) = tokio::select! {
        outcome = &mut node => return Ok(outcome),
        stopped = &mut stop => stopped,
    };
    let impatient = async move {
        // After stdin was closed, the first signal is not a second request.
        if asked == Asked::ByStdin {
            signals.next().await;
        }
        signals.next().await;
    };
    tokio::select! {
        outcome = &mut node => Ok(outcome),
        () = impatient => Err(CliError::Interrupted),
        () = tokio::time::sleep(limits::CLOSE_TIMEOUT) => Err(CliError::Failed(format!(
            "the node did not end within {}s",
            limits::CLOSE_TIMEOUT.as_secs()
        ))),
    }
}

/// Waits until the node has shut down.
async fn wait_for_shutdown(mut ended: watch::Receiver<bool>) {
    drop(ended.wait_for(|ended| *ended).await);
}

async fn open(
    env: &Env,
    config: &ServerConfig,
    security: SecurityOptions,
) -> Result<Arc<Broker>, CliError> {
    usage::check_budget(config.memory);
    let files_max = duramen_env::open_files_max();
    let options = StartOptions {
        node: NodeOptions {
            id: NodeId::new(config.id),
            dir: config.dir.clone(),
            seeds: config.seeds.clone(),
            client_address: config.advertise.clone(),
            peer_address: config.advertise_peer.clone(),
            http_address: config.advertise_http.clone(),
            external: config.external.advertised.clone(),
            kafka_address: config.advertise_kafka.clone(),
            rack: config.rack.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: FeatureLevel::NEWEST,
            disk_reserve_bytes: config.disk_reserve_bytes,
            balance_bytes_per_second: config.balance_bytes_per_second,
            memory: config.memory,
            files_max,
            scale: duramen_env::Scale::FULL,
            snapshot_entries: None,
            journal_bytes: None,
            security,
        },
        groups: GroupOptions {
            initial_delay: config.group_initial_delay,
            retention: config.group_retention,
            shards: None,
            assignor: config.group_assignor,
        },
        formats: crate::FORMATS,
        compaction_bytes_per_second: config.compaction_bytes_per_second,
        tier: config.tier.as_ref().map(|tier| tier.open(env)).transpose()?,
    };
    let opening = env.clone();
    let opened = env.tasks.blocking("broker-open", move || Broker::open(&opening, options)).await;
    opened.inspect(Console::answer_other_nodes).map_err(|error| CliError::Failed(full_text(&error)))
}

async fn listen(
    env: &Env,
    flag: &'static str,
    address: &str,
) -> Result<Arc<dyn Listener>, CliError> {
    let listener = env.net.listen(address).await.map_err(|error| {
        CliError::Failed(format!("could not listen on {address}: {error}; choose another --{flag}"))
    })?;
    let bound: Option<SocketAddr> = listener.local_addr().ok();
    tracing::debug!(flag, ?bound, "listening");
    Ok(Arc::from(listener))
}

async fn listen_if_set(
    env: &Env,
    flag: &'static str,
    address: Option<&str>,
) -> Result<Option<Arc<dyn Listener>>, CliError> {
    let Some(address) = address else { return Ok(None) };
    listen(env, flag, address).await.map(Some)
}

/// Opens the external listeners for gRPC and for Kafka.
async fn listen_external(
    env: &Env,
    config: &ExternalConfig,
) -> Result<(Option<Arc<dyn Listener>>, Option<Arc<dyn Listener>>), CliError> {
    let grpc = listen_if_set(env, "external-listen", config.listen.as_deref()).await?;
    Ok((grpc, listen_if_set(env, "kafka-external-listen", config.kafka_listen.as_deref()).await?))
}

async fn listen_for_protocols(
    env: &Env,
    config: &ServerConfig,
) -> Result<Vec<(Protocol, Arc<dyn Listener>)>, CliError> {
    let mut listeners = Vec::new();
    for (protocol, address) in &config.protocols {
        listeners.push((*protocol, listen(env, protocol.flag(), address).await?));
    }
    Ok(listeners)
}

/// Starts collecting metrics.
fn metrics() -> Result<PrometheusHandle, CliError> {
    let failed = |error| CliError::Failed(format!("could not collect metrics: {error}"));
    let builder = PrometheusBuilder::new()
        .idle_timeout(MetricKindMask::GAUGE, Some(GAUGE_IDLE))
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &SECONDS)
        .map_err(failed)?;
    builder.install_recorder().map_err(failed)
}

async fn upkeep(metrics: PrometheusHandle, broker: Arc<Broker>, budget: MemoryBudget) {
    let mut interval = tokio::time::interval(UPKEEP);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        metrics::gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        usage::report(broker.places(), budget);
        metrics.run_upkeep();
    }
}

/// Waits until stdin is closed. Until then, it only contains orders for fault injection, if any.
async fn stdin_closed(orders: Option<Orders>) {
    use std::os::fd::AsFd;
    let Ok(fd) = std::io::stdin().as_fd().try_clone_to_owned() else { return };
    match pipe::Receiver::from_owned_fd(fd) {
        Ok(pipe) => read_out(pipe, orders).await,
        // Stdin is a terminal or a file, so reads may block.
        Err(_) => read_out(tokio::io::stdin(), orders).await,
    }
}

async fn read_out(mut stdin: impl AsyncRead + Unpin, orders: Option<Orders>) {
    if let Some(orders) = orders {
        return orders.follow(stdin).await;
    }
    let mut buffer = [0; 64];
    while stdin.read(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {}
}

async fn serve_grpc(
    env: Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    options: GrpcOptions,
    shutdown: impl Future<Output = ()> + Send,
) {
    duramen_grpc::serve_with(&env, listener, broker, options, Box::pin(shutdown)).await;
}
