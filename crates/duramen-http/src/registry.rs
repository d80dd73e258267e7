//! The routes of the schema registry.

mod format;
mod levels;
mod modes;
mod schemas;
mod subjects;

use std::sync::Arc;

use axum::extract::Path;
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Extension, Router};
use http::{Method, StatusCode};

#[cfg(feature = "fuzz")]
pub use self::format::read_schema;
use crate::call::Call;
use crate::error::Failure;

/// The argument with which a handler receives its request.
type Admitted = Extension<Arc<Call>>;

/// A subject. `None` stands for all subjects without their own setting.
type Scope = Option<Path<String>>;

type Route = (Method, &'static str, MethodRouter);

/// The first parts of the registry's paths. Serializers ask for `associations`, and fall back to
/// the topic's name only after the status 404.
const ROOTS: [&str; 7] =
    ["associations", "compatibility", "config", "contexts", "mode", "schemas", "subjects"];

pub(crate) fn owns(path: &str) -> bool {
    path.split('/').nth(1).is_some_and(|root| ROOTS.contains(&root))
}

pub(crate) fn router() -> Router {
    let routes = routes().into_iter();
    routes
        .fold(Router::new(), |router, (_, path, handler)| router.route(path, handler))
        .fallback(async || Failure::from(StatusCode::NOT_FOUND))
        .method_not_allowed_fallback(async || Failure::from(StatusCode::METHOD_NOT_ALLOWED))
}

pub(crate) fn routes() -> Vec<Route> {
    use Method as M;
    vec![
        route(M::GET, "/schemas", schemas::list),
        route(M::GET, "/schemas/types", schemas::types),
        route(M::GET, "/schemas/ids/{id}", schemas::get),
        route(M::GET, "/schemas/ids/{id}/schema", schemas::text),
        route(M::GET, "/schemas/ids/{id}/subjects", schemas::subjects),
        route(M::GET, "/schemas/ids/{id}/versions", schemas::versions),
        route(M::GET, "/contexts", schemas::contexts),
        route(M::GET, "/subjects", subjects::list),
        route(M::POST, "/subjects/{subject}", subjects::look_up),
        route(M::DELETE, "/subjects/{subject}", subjects::delete),
        route(M::GET, "/subjects/{subject}/versions", subjects::versions),
        route(M::POST, "/subjects/{subject}/versions", subjects::register),
        route(M::GET, "/subjects/{subject}/versions/{version}", subjects::version),
        route(M::DELETE, "/subjects/{subject}/versions/{version}", subjects::delete_version),
        route(M::GET, "/subjects/{subject}/versions/{version}/schema", subjects::text),
        route(M::GET, "/subjects/{subject}/versions/{version}/referencedby", subjects::referrers),
        route(M::POST, "/compatibility/subjects/{subject}/versions", levels::check_subject),
        route(
            M::POST,
            "/compatibility/subjects/{subject}/versions/{version}",
            levels::check_version,
        ),
        route(M::GET, "/config", levels::get),
        route(M::PUT, "/config", levels::set),
        route(M::DELETE, "/config", levels::reset),
        route(M::GET, "/config/{subject}", levels::get),
        route(M::PUT, "/config/{subject}", levels::set),
        route(M::DELETE, "/config/{subject}", levels::reset),
        route(M::GET, "/mode", modes::get),
        route(M::PUT, "/mode", modes::set),
        route(M::DELETE, "/mode", modes::reset),
        route(M::GET, "/mode/{subject}", modes::get),
        route(M::PUT, "/mode/{subject}", modes::set),
        route(M::DELETE, "/mode/{subject}", modes::reset),
    ]
}

fn route<T: 'static>(method: Method, path: &'static str, handler: impl Handler<T, ()>) -> Route {
    let filter = MethodFilter::try_from(method.clone()).expect("the routes use standard methods");
    (method, path, on(filter, handler))
}
