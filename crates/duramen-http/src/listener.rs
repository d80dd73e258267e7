//! The HTTP listener of a node: metrics, health checks, and the way to the APIs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use duramen_broker::{Broker, BrokerError, Operation, Resource};
use duramen_env::Boxed;
use duramen_env::{Connection, Env, Listener, TaskHandle, Tasks};
use duramen_net::http1::{self, HeadLimits, RequestBody};
use duramen_net::{Acceptor, Account, Remote, counted_address};
use duramen_net::{Admission, Admitted, Incoming};
use duramen_report::escape;
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::sync::watch;

use crate::api::{Api, Client};
use crate::console::Console;
use crate::limits;

const ROUTES: [(&str, Page); 3] =
    [("/metrics", Page::Metrics), ("/health/live", Page::Live), ("/health/ready", Page::Ready)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Page {
    Metrics,
    Live,
    Ready,
}

impl Page {
    fn at(path: &str) -> Option<Self> {
        ROUTES.iter().find(|(known, _)| *known == path).map(|(_, page)| *page)
    }

    /// Whether the page needs no identity. All others need Describe on the cluster.
    const fn is_open(self) -> bool {
        matches!(self, Self::Live | Self::Ready)
    }
}

/// The contents of the pages.
pub struct Pages {
    /// Returns the metrics in the text format of Prometheus.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
    /// Returns an error with the reason if the node is not ready.
    pub ready: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
    /// The schema registry.
    pub api: Api,
    /// The console and the JSON API.
    pub console: Console,
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").finish_non_exhaustive()
    }
}

/// The broker, once it has opened its data directory. Health checks are answered before that.
pub type OpenedBroker = Arc<OnceLock<Arc<Broker>>>;

/// An open connection. Dropping it closes the connection.
struct Place {
    address: IpAddr,
    /// Whether the last request had the permission for all pages.
    is_trusted: Arc<AtomicBool>,
    task: TaskHandle<()>,
    /// Counts the connection among those of clients, unless it uses a file that is kept for HTTP.
    reservation: Option<duramen_net::Place>,
}

/// Serves until `shutdown` completes. It does not wait for open requests, which may be endless.
pub async fn serve(
    env: Env,
    listener: Arc<dyn Listener>,
    acceptor: Acceptor,
    broker: OpenedBroker,
    pages: Arc<Pages>,
    mut shutdown: Boxed<'_>,
) {
    let (mut places, rendering) = (Vec::new(), Arc::new(Semaphore::new(1)));
    let mut incoming = Incoming::new(listener, None, Admission::Unlimited);
    while let Some(admitted) = incoming.next(&mut shutdown).await {
        let Admitted { connection, peer, stopping, .. } = admitted;
        let reservation = make_room(&mut places, || broker.get()?.take_place());
        let connection = match reservation.clone() {
            Some(place) => place.for_client("http", peer).occupy(connection),
            None => connection,
        };
        let (broker, pages, is_trusted) = (Arc::clone(&broker), Arc::clone(&pages), Arc::default());
        let requests = Requests {
            tasks: env.tasks.clone(),
            rendering: Arc::clone(&rendering),
            acceptor: acceptor.clone(),
            account: broker.get().map(|broker| Account::open(broker.client_memory())),
            broker,
            pages,
            is_trusted: Arc::clone(&is_trusted),
        };
        let task = env.tasks.request("http-connection", requests.serve(connection, peer, stopping));
        places.push(Place { address: peer.ip(), is_trusted, task, reservation });
        // A displaced connection keeps its file until its task runs.
        tokio::task::yield_now().await;
    }
    places.into_iter().for_each(|place| place.task.detach());
}

/// Returns the reservation for a new connection, if it needs one. If all places are taken, closes
/// the oldest connection of the address that has the most. Trusted connections are closed last.
fn make_room(
    places: &mut Vec<Place>,
    reserve: impl FnOnce() -> Option<duramen_net::Place>,
) -> Option<duramen_net::Place> {
    places.retain(|place| !place.task.is_finished());
    if places.len() < limits::HTTP_CONNECTIONS_MAX {
        if places.iter().filter(|it| it.reservation.is_none()).count() < limits::HTTP_CONNECTIONS {
            return None;
        }
        if let Some(reservation) = reserve() {
            return Some(reservation);
        }
    }
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    places.iter().for_each(|it| *counts.entry(counted_address(it.address)).or_default() += 1);
    let rank = |(_, place): &(usize, &Place)| {
        let of_address = counts.get(&counted_address(place.address));
        (place.is_trusted.load(Ordering::Relaxed), Reverse(of_address))
    };
    let (index, _) = places.iter().enumerate().min_by_key(rank)?;
    places.remove(index).reservation
}

/// Answers the requests of one connection.
struct Requests {
    tasks: Tasks,
    /// Allows one page of metrics at a time.
    rendering: Arc<Semaphore>,
    acceptor: Acceptor,
    broker: OpenedBroker,
    pages: Arc<Pages>,
    is_trusted: Arc<AtomicBool>,
    /// The connection's memory; `None` if the connection is older than the broker.
    account: Option<Account>,
}

impl Requests {
    async fn serve(
        self,
        connection: Connection,
        peer: SocketAddr,
        stopping: watch::Receiver<bool>,
    ) {
        let Ok((connection, remote)) = self.acceptor.accept(connection, peer).await else {
            return;
        };
        let head =
            HeadLimits { timeout: limits::HTTP_HEAD_TIMEOUT, bytes: limits::HTTP_BUFFER_BYTES };
        let answer = |request| self.answer(&remote, request);
        http1::serve_connection(connection, head, self.account.as_ref(), stopping, answer).await;
    }

    async fn answer(&self, remote: &Arc<Remote>, request: Request<RequestBody>) -> Response<Body> {
        let path = request.uri().path();
        let Some(broker) = self.broker.get() else {
            if Page::at(path).is_some_and(Page::is_open) {
                return respond(&self.pages, request.method(), path, false);
            }
            return text(StatusCode::SERVICE_UNAVAILABLE, "the node is starting\n".into());
        };
        let header = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let session = broker.gate().login_with_header(remote, header).await;
        let (operation, cluster) = (Operation::Describe, Resource::Cluster);
        let is_trusted = session.as_ref().is_ok_and(|it| it.allows(operation, cluster));
        self.is_trusted.store(is_trusted, Ordering::Relaxed);
        let is_console = Console::serves(path);
        if is_console || self.pages.api.serves(path) {
            let open = || Account::open(broker.client_memory());
            let account = self.account.clone().unwrap_or_else(open);
            let client = Client { session, is_encrypted: remote.is_encrypted, account };
            let request = request.map(Body::new);
            if is_console {
                return self.pages.console.answer(broker, (remote, client), request).await;
            }
            return self.pages.api.answer(broker, client, request).await;
        }
        if !Page::at(path).is_some_and(Page::is_open)
            && let Err(error) = session.and_then(|it| it.authorize(operation, cluster))
        {
            return refusal(&error);
        }
        if Page::at(path) != Some(Page::Metrics) {
            return respond(&self.pages, request.method(), path, is_trusted);
        }
        // With thousands of partitions, this takes long enough to cost a node its leaderships.
        let permit = Arc::clone(&self.rendering).acquire_owned().await;
        let (pages, method, path) =
            (Arc::clone(&self.pages), request.method().clone(), path.to_owned());
        let rendering = move || {
            let _permit = permit;
            respond(&pages, &method, &path, is_trusted)
        };
        self.tasks.compute("metrics-page", rendering).await
    }
}

fn refusal(error: &BrokerError) -> Response<Body> {
    let status = match error {
        BrokerError::Unauthenticated { .. } => StatusCode::UNAUTHORIZED,
        BrokerError::Denied { .. } => StatusCode::FORBIDDEN,
        BrokerError::TooManyConnections { .. } => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = text(status, format!("{error}\n"));
    if status == StatusCode::UNAUTHORIZED {
        for scheme in [r#"Basic realm="duramen""#, r#"Bearer realm="duramen""#] {
            response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
        }
    }
    response
}

fn index(api: &Api) -> String {
    let registry = Some("/subjects").filter(|path| api.serves(path));
    let paths = ["/"].into_iter().chain(ROUTES.map(|(path, _)| path)).chain(registry);
    paths.flat_map(|path| [path, "\n"]).collect()
}

fn respond(pages: &Pages, method: &Method, path: &str, is_trusted: bool) -> Response<Body> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n".into());
    }
    match Page::at(path) {
        Some(Page::Metrics) => {
            text(StatusCode::OK, escape::metrics(&(pages.metrics)()).into_owned())
        }
        Some(Page::Live) => text(StatusCode::OK, "live\n".into()),
        Some(Page::Ready) => match (pages.ready)() {
            Ok(()) => text(StatusCode::OK, "ready\n".into()),
            Err(_) if !is_trusted => text(StatusCode::SERVICE_UNAVAILABLE, "not ready\n".into()),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
        },
        None => text(
            StatusCode::NOT_FOUND,
            format!("there is no page {path}; the pages are\n{}", index(&pages.api)),
        ),
    }
}

fn text(status: StatusCode, body: String) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn pages(ready: Result<(), String>) -> Pages {
        let metrics = Box::new(|| "asked_total 3\n".to_owned());
        let console = Console::new(&Env::real(), Default::default());
        Pages { metrics, ready: Box::new(move || ready.clone()), api: Api::new(false), console }
    }

    async fn get(pages: &Pages, path: &str) -> (u16, String) {
        let response = respond(pages, &Method::GET, path, true);
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn waiting_node_is_live_but_not_ready() {
        let pages = pages(Err("no leader".into()));
        assert_eq!(get(&pages, "/health/live").await, (200, "live\n".into()));
        assert_eq!(get(&pages, "/health/ready").await, (503, "not ready: no leader\n".into()));
    }

    #[tokio::test]
    async fn metrics_use_the_prometheus_text_format() {
        let (status, body) = get(&pages(Ok(())), "/metrics").await;
        assert_eq!(status, 200);
        assert!(body.lines().any(|line| line == "asked_total 3"), "{body}");
    }

    #[tokio::test]
    async fn other_paths_and_methods_are_rejected() {
        let pages = pages(Ok(()));
        assert_eq!(get(&pages, "/nowhere").await.0, 404);
        let post = respond(&pages, &Method::POST, "/metrics", true);
        assert_eq!(post.status(), StatusCode::METHOD_NOT_ALLOWED);
    }

    #[tokio::test]
    async fn reason_is_hidden_from_callers_without_permission() {
        let response =
            respond(&pages(Err("no leader".into())), &Method::GET, "/health/ready", false);
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "not ready\n");
    }

    #[tokio::test]
    async fn flood_of_connections_displaces_only_its_own() {
        let (tasks, mut places) = (Env::real().tasks, Vec::new());
        for (host, is_trusted) in [(1, false), (2, true)].into_iter().chain([(2, false); 200]) {
            let reservation = make_room(&mut places, || None);
            places.push(Place {
                reservation,
                address: [10, 0, 0, host].into(),
                is_trusted: Arc::new(is_trusted.into()),
                task: tasks.request("test", std::future::pending()),
            });
        }
        assert_eq!(places.len(), limits::HTTP_CONNECTIONS);
        assert_eq!(places[0].address, IpAddr::from([10, 0, 0, 1]));
        assert!(places[1].is_trusted.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn further_http_connections_count_among_those_of_clients() {
        let (tasks, mut places, shared) =
            (Env::real().tasks, Vec::new(), duramen_net::Places::new(10_000));
        let take = || shared.take(duramen_net::Share::All);
        for _ in 0..limits::HTTP_CONNECTIONS_MAX + 100 {
            let reservation = make_room(&mut places, take);
            let (address, task) =
                ([10, 0, 0, 1].into(), tasks.request("test", std::future::pending()));
            places.push(Place { address, is_trusted: Arc::default(), task, reservation });
        }
        assert_eq!(places.len(), limits::HTTP_CONNECTIONS_MAX);
        let free: Vec<_> = std::iter::from_fn(take).collect();
        assert_eq!(10_000 - free.len(), places.len() - limits::HTTP_CONNECTIONS);
    }

    #[tokio::test]
    async fn flood_from_one_ipv6_network_displaces_only_its_own() {
        let (tasks, mut places) = (Env::real().tasks, Vec::new());
        let probe = IpAddr::from([10, 0, 0, 1]);
        let flood = (0..200_u16).map(|host| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]));
        for address in [probe].into_iter().chain(flood) {
            let reservation = make_room(&mut places, || None);
            let task = tasks.request("test", std::future::pending());
            places.push(Place { address, is_trusted: Arc::default(), task, reservation });
        }
        assert_eq!(places[0].address, probe);
    }
}
