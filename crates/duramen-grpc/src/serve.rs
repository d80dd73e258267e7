//! Serves a node's gRPC services on a listener.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, CallFaults};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::grpc::{Beside, Metered};
use duramen_net::{Admission, ServerOptions, Share};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_server::AdminServiceServer;
use duramen_proto::v1::backup_service_server::BackupServiceServer;
use duramen_proto::v1::discovery_service_server::DiscoveryServiceServer;
use duramen_proto::v1::group_service_server::GroupServiceServer;
use duramen_proto::v1::log_service_server::LogServiceServer;
use duramen_proto::v1::queue_service_server::QueueServiceServer;
use duramen_proto::v1::security_service_server::SecurityServiceServer;
use duramen_proto::v1::session_service_server::SessionServiceServer;
use duramen_proto::v1::transaction_service_server::TransactionServiceServer;
use tonic::service::RoutesBuilder;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::admin::AdminApi;
use crate::anywhere::Anywhere;
use crate::backup::BackupApi;
use crate::discovery::DiscoveryApi;
use crate::faults::WithFaults;
use crate::gate::protect;
use crate::group::GroupApi;
use crate::handler::BrokerHandler;
use crate::limits;
use crate::queue::QueueApi;
use crate::security::SecurityApi;
use crate::service::{LogApi, LogHandler};
use crate::session::SessionApi;
use crate::transaction::TransactionApi;

/// Interval at which the health service checks whether the node is ready.
const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// The configuration of the listener.
#[derive(Debug, Default)]
pub struct GrpcOptions {
    /// A second listener, whose clients receive the external addresses of the nodes.
    pub external: Option<Arc<dyn Listener>>,
    /// Faults to inject, for tests of clients.
    pub faults: Option<Arc<dyn CallFaults>>,
}

/// Serves clients on a listener until `shutdown` completes and the open calls have ended.
pub async fn serve<S>(env: &Env, listener: Arc<dyn Listener>, broker: Arc<Broker>, shutdown: S)
where
    S: Future<Output = ()> + Send,
{
    serve_with(env, listener, broker, GrpcOptions::default(), Box::pin(shutdown)).await;
}

/// Like [`serve`], with options.
pub fn serve_with<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    GrpcOptions { external, faults }: GrpcOptions,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let (reporter, health) = tonic_health::server::health_reporter();
        let watched = env.tasks.critical("health", watch(Arc::clone(&broker), reporter));
        let mut routes = RoutesBuilder::default();
        let (request_bytes, response_bytes) =
            (limits::SMALL_REQUEST_BYTES_MAX, duramen_net::limits::MESSAGE_BYTES_MAX);
        let name_bytes = limits::NAME_REQUEST_BYTES_MAX;
        let log = Arc::new(log_api(env, &broker, faults.as_ref()));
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
        let sessions = Arc::new(SessionApi::new(Arc::clone(&broker)));
        let session_service = SessionServiceServer::from_arc(Arc::clone(&sessions))
            .max_decoding_message_size(request_bytes);
        let transactions = Arc::new(TransactionApi::new(Arc::clone(&broker)));
        let transaction_service = TransactionServiceServer::from_arc(Arc::clone(&transactions))
            .max_decoding_message_size(request_bytes);
        let admin_service = AdminServiceServer::new(AdminApi::new(Arc::clone(&broker)))
            .max_decoding_message_size(request_bytes)
            .max_encoding_message_size(response_bytes);
        let discovery_service = DiscoveryServiceServer::new(DiscoveryApi::new(Arc::clone(&broker)))
            .max_decoding_message_size(request_bytes);
        let backups = Arc::new(BackupApi::new(Arc::clone(&broker)));
        let backup_service = BackupServiceServer::from_arc(Arc::clone(&backups))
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
            .add_service(Beside::new(Metered::new(backup_service), move |it| backups.direct(it)))
            .add_service(Beside::new(Metered::new(session_service), move |it| sessions.direct(it)))
            .add_service(Beside::new(Metered::new(transaction_service), move |request| {
                transactions.direct(request)
            }))
            .add_service(Metered::new(discovery_service))
            .add_service(Metered::new(security_service))
            // Health needs no identity, so it must not take memory from users. Its messages are small.
            .add_service(health.max_decoding_message_size(name_bytes));
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
            .build_v1();
        match reflection {
            Ok(reflection) => {
                routes.add_service(Metered::new(reflection.max_decoding_message_size(name_bytes)));
            }
            Err(error) => tracing::error!(%error, "could not build the reflection service"),
        }
        let routes = protect(Anywhere::start(env, &broker, routes.routes()), &broker);
        let acceptor = broker.gate().acceptor().clone();
        let memory = Some(Arc::clone(broker.client_memory()));
        let admission = Admission::Clients(Arc::clone(broker.places()), Share::All, "grpc");
        let options = ServerOptions { admission, memory, acceptor, external, guest: None };
        duramen_net::serve(env.tasks.clone(), listener, routes, options, shutdown).await;
        drop(watched);
    })
}

fn log_api(env: &Env, broker: &Arc<Broker>, faults: Option<&Arc<dyn CallFaults>>) -> LogApi {
    let handler = |is_routed| -> Box<dyn LogHandler> {
        let inner = BrokerHandler::new(env, broker, is_routed);
        match faults.cloned() {
            None => Box::new(inner),
            Some(faults) => Box::new(WithFaults { inner, faults }),
        }
    };
    let shared_fetches = Arc::new(tokio::sync::Semaphore::new(limits::SHARED_FETCHES_MAX));
    LogApi {
        broker: Arc::clone(broker),
        handler: handler(false),
        routing: handler(true),
        shared_fetches,
    }
}

/// Updates the health service when the node's state changes.
async fn watch(broker: Arc<Broker>, reporter: HealthReporter) {
    let mut interval = tokio::time::interval(HEALTH_INTERVAL);
    loop {
        interval.tick().await;
        let status = match broker.healthy() {
            Ok(()) => ServingStatus::Serving,
            Err(_) => ServingStatus::NotServing,
        };
        for service in [
            "",
            "duramen.v1.LogService",
            "duramen.v1.AdminService",
            "duramen.v1.BackupService",
            "duramen.v1.ConsumerService",
            "duramen.v1.GroupService",
            "duramen.v1.QueueService",
            "duramen.v1.SecurityService",
            "duramen.v1.SessionService",
            "duramen.v1.TransactionService",
        ] {
            reporter.set_service_status(service, status).await;
        }
    }
}
