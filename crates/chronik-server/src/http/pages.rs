//! The routes for `/` and the console's static files.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use hyper::header::{ACCEPT, HeaderMap};
use hyper::{StatusCode, Uri};

use super::console::{self, NO_CONSOLE};
use super::response::{TEXT, respond};
use super::routes::{Routes, get};
use super::site::Site;
use super::transport::Caller;

const LIST: &str = "/cluster\n/health/in-sync\n/health/live\n/health/ready\n/metrics\n/metrics/clients\n";
const NOT_FOUND: &str =
    "Not found. The paths are /cluster, /health/in-sync, /health/live, /health/ready and /metrics.\n";

pub(super) fn routes(site: &Arc<Site>) -> Routes {
    Routes::new(site, [("/", get(index))])
}

async fn index(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if let Some(response) = console::enter(&site, &uri, &headers, caller) {
        return response;
    }
    let accepts_pages = headers
        .get_all(ACCEPT)
        .iter()
        .any(|accepted| accepted.to_str().is_ok_and(|accepted| accepted.contains("text/html")));
    match &site.console {
        // Callers other than browsers get the list of paths.
        _ if !accepts_pages => respond(StatusCode::OK, TEXT, LIST.to_owned()),
        Some(console) => console::handle(console, &uri, |_| ()).await,
        None => respond(StatusCode::OK, TEXT, format!("{LIST}\n{NO_CONSOLE}\n")),
    }
}

/// Handles the paths without a route.
pub(super) async fn file(State(site): State<Arc<Site>>, uri: Uri) -> Response {
    match &site.console {
        Some(console) => console::handle(console, &uri, |_| ()).await,
        None => respond(StatusCode::NOT_FOUND, TEXT, NOT_FOUND.to_owned()),
    }
}
