//! Serves a node's gRPC services on a listener.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, CallFaults};
use duramen_env::{Env, Listener};
use duramen_net::ServerOptions;
use duramen_net::grpc::{Beside, Metered};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_server::AdminServiceServer;
use duramen_proto::v1::discovery_service_server::DiscoveryServiceServer;
use duramen_proto::v1::group_service_server::GroupServiceServer;
use duramen_proto::v1::log_service_server::LogServiceServer;
use duramen_proto::v1::queue_service_server::QueueServiceServer;
use duramen_proto::v1::security_service_server::SecurityServiceServer;
use tonic::service::RoutesBuilder;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::admin::AdminApi;
use crate::discovery::DiscoveryApi;
use crate::faults::WithFaults;
use crate::gate::protect;
use crate::group::GroupApi;
use crate::handler::BrokerHandler;
use crate::limits;
use crate::queue::QueueApi;
use crate::security::SecurityApi;
use crate::service::{LogApi, LogHandler};

/// Interval at which the health service checks whether the node is ready.
const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// Serves clients on a listener until `shutdown` completes and the open calls have ended.
pub async fn serve<S>(env: &Env, listener: Arc<dyn Listener>, broker: Arc<Broker>, shutdown: S)
where
    S: Future<Output = ()> + Send,
{
    let handler = Box::new(BrokerHandler::new(env, &broker));
    serve_with(env, listener, broker, handler, shutdown).await;
}

/// Like [`serve`], but injects faults.
pub async fn serve_with_faults<S>(
    env: &Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    faults: Arc<dyn CallFaults>,
    shutdown: S,
) where
    S: Future<Output = ()> + Send,
{
    let handler = Box::new(WithFaults { inner: BrokerHandler::new(env, &broker), faults });
    serve_with(env, listener, broker, handler, shutdown).await;
}

async fn serve_with(
    env: &Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    handler: Box<dyn LogHandler>,
    shutdown: impl Future<Output = ()> + Send,
) {
    let (reporter, health) = tonic_health::server::health_reporter();
    let watched = env.tasks.critical("health", watch(Arc::clone(&broker), reporter));
    let mut routes = RoutesBuilder::default();
    let (request_bytes, response_bytes) =
        (limits::SMALL_REQUEST_BYTES_MAX, duramen_net::limits::MESSAGE_BYTES_MAX);
    let log = Arc::new(LogApi::new(handler));
    let log_service = LogServiceServer::from_arc(Arc::clone(&log))
        .max_decoding_message_size(request_bytes)
        .max_encoding_message_size(response_bytes);
    let groups = Arc::new(GroupApi::new(env.clone(), Arc::clone(&broker)));
    let group_service = GroupServiceServer::from_arc(Arc::clone(&groups))
        .max_decoding_message_size(request_bytes)
        .max_encoding_message_size(response_bytes);
    let queues = Arc::new(QueueApi::new(Arc::clone(&broker)));
    let queue_service = QueueServiceServer::from_arc(Arc::clone(&queues))
        .max_decoding_message_size(request_bytes)
        .max_encoding_message_size(response_bytes);
    let admin_service = AdminServiceServer::new(AdminApi::new(Arc::clone(&broker)))
        .max_decoding_message_size(request_bytes)
        .max_encoding_message_size(response_bytes);
    let discovery_service = DiscoveryServiceServer::new(DiscoveryApi::new(Arc::clone(&broker)))
        .max_decoding_message_size(request_bytes);
    let security_service = SecurityServiceServer::new(SecurityApi::new(Arc::clone(&broker)))
        .max_decoding_message_size(request_bytes)
        .max_encoding_message_size(response_bytes);
    routes
        .add_service(Beside::new(Metered::new(log_service), move |request| log.direct(request)))
        .add_service(Metered::new(admin_service))
        .add_service(Beside::new(Metered::new(group_service), move |request| {
            groups.direct(request)
        }))
        .add_service(Beside::new(Metered::new(queue_service), move |request| {
            queues.direct(request)
        }))
        .add_service(Metered::new(discovery_service))
        .add_service(Metered::new(security_service))
        .add_service(Metered::new(health));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(reflection) => {
            routes.add_service(Metered::new(reflection));
        }
        Err(error) => tracing::error!(%error, "could not build the reflection service"),
    }
    let routes = protect(routes.routes(), &broker);
    let acceptor = broker.acceptor().clone();
    let memory = Some(Arc::clone(broker.client_memory()));
    let connections_max = Arc::new(move || broker.connections_max());
    let options = ServerOptions { connections_max, memory, acceptor };
    duramen_net::serve(env.tasks.clone(), listener, routes, options, shutdown).await;
    drop(watched);
}

/// Updates the health service when the node's state changes.
async fn watch(broker: Arc<Broker>, reporter: HealthReporter) {
    let mut interval = tokio::time::interval(HEALTH_INTERVAL);
    loop {
        interval.tick().await;
        let status = match broker.ready() {
            Ok(()) => ServingStatus::Serving,
            Err(_) => ServingStatus::NotServing,
        };
        for service in [
            "",
            "duramen.v1.LogService",
            "duramen.v1.AdminService",
            "duramen.v1.GroupService",
            "duramen.v1.QueueService",
            "duramen.v1.SecurityService",
        ] {
            reporter.set_service_status(service, status).await;
        }
    }
}
