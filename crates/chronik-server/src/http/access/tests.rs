//! Tests that every route of a secured node is protected or listed as public.

use std::net::Ipv4Addr;

use axum::body::Body;
use chronik_client::Bootstrap;
use chronik_console::{Access, ClusterTarget};
use chronik_net::Clock;
use tower_service::Service as _;

use super::*;
use crate::http::identity::Providers;
use crate::http::login::Credentials;
use crate::http::routes::Routes;
use crate::http::shared_state::SharedState;
use crate::http::site::StandaloneEnvironment;
use crate::metrics::Telemetry;

const TOKEN: &str = "the-token";
const METHODS: [Method; 7] =
    [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE, Method::PATCH, Method::OPTIONS];

fn secured_site(has_console: bool, has_logins: bool) -> Arc<Site> {
    let clock = Clock::start();
    let telemetry = Telemetry::new(clock, 1);
    telemetry.set_token(TOKEN.into());
    let console = || {
        let bootstrap = Bootstrap { addresses: Vec::new(), origin: String::new(), security: Arc::default() };
        Console::new(
            ClusterTarget { bootstrap, node: None },
            Access::Write,
            Arc::new(StandaloneEnvironment(clock)),
        )
    };
    let logins =
        || Logins::new(SharedState::new(&telemetry), clock, Credentials::default(), console(), None, false);
    Arc::new(Site {
        console: has_console.then(console).map(Arc::new),
        logins: has_logins.then(logins).map(Arc::new),
        providers: Some(Arc::new(Providers::new(None, &[], &telemetry.claim_warnings))),
        telemetry: Some(telemetry),
        ..Site::default()
    })
}

/// Returns the status and the body of the response.
async fn send(site: &Arc<Site>, method: &Method, path: &str, token: Option<&str>) -> (u16, String) {
    let peer = Ipv4Addr::LOCALHOST.into();
    let caller = Caller { address: peer, peer, port: 9644, is_encrypted: false, is_node: false };
    let mut request = Request::builder().method(method).uri(path).extension(caller);
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let response =
        Routes::of(site).into_router(site).call(request.body(Body::empty()).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn every_route_rejects_an_anonymous_caller_or_is_listed_as_public() {
    for (has_console, has_logins) in [(true, true), (true, false), (false, false)] {
        let site = secured_site(has_console, has_logins);
        let paths: Vec<&str> = Routes::of(&site).paths().chain([FILES]).collect();
        assert!(
            !has_console || PUBLIC.iter().all(|(path, _)| paths.contains(path) || path.contains("/oidc/")),
            "a public route is gone"
        );
        for (route, method) in paths.iter().flat_map(|route| METHODS.map(|method| (*route, method))) {
            let path = if route == FILES { "/app.js".to_owned() } else { route.replace("{*path}", "topics") };
            let (status, body) = send(&site, &method, &path, None).await;
            let case = format!("{method} {path}, logins: {has_logins}: {status} {body}");
            match PUBLIC.into_iter().find(|(listed, _)| *listed == route).map(|(_, public)| public) {
                Some(Public::Status) if method == Method::HEAD => {
                    assert!(matches!(status, 200 | 503), "{case}");
                }
                Some(Public::Status) => {
                    assert!(
                        ["{\"status\":\"ok\"}", "{\"status\":\"not ok\"}"].contains(&body.trim()),
                        "{case}"
                    );
                }
                Some(Public::LoginPage) if has_logins => assert_ne!(status, 401, "{case}"),
                Some(Public::LoginForm) if has_logins && method == Method::POST => {
                    assert_eq!(status, 403, "{case}");
                }
                _ if has_logins && path.starts_with(Console::API) && !METHODS[..3].contains(&method) => {
                    assert_eq!(status, 405, "{case}");
                }
                _ => assert_eq!(status, 401, "{case}"),
            }
        }
    }
}

#[tokio::test]
async fn a_path_that_resembles_a_public_route_is_protected() {
    let site = secured_site(true, true);
    for path in [
        "/api/v1/session/",
        "/api/v1//session",
        "/api/v1/%73ession",
        "/api/v1/session/../topics",
        "/api/v1/%ff",
    ] {
        assert_eq!(send(&site, &Method::GET, path, None).await.0, 401, "{path}");
    }
    for path in ["//api/v1/topics", "/api/v1", "/%6detrics", "/metrics/", "/health/live/../../metrics"] {
        assert_eq!(send(&site, &Method::GET, path, None).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn the_token_opens_the_monitoring_routes_but_not_a_console_with_logins() {
    let site = secured_site(true, true);
    assert_eq!(send(&site, &Method::GET, "/metrics", Some(TOKEN)).await.0, 200);
    assert_eq!(send(&site, &Method::HEAD, "/metrics", Some(TOKEN)).await, (200, String::new()));
    assert_eq!(send(&site, &Method::POST, "/metrics", Some(TOKEN)).await.0, 405);
    assert_eq!(send(&site, &Method::DELETE, "/unknown", Some(TOKEN)).await.0, 405);
    assert_eq!(send(&site, &Method::GET, "/metrics", Some("another")).await.0, 401);
    assert_eq!(send(&site, &Method::GET, "/api/v1/topics", Some(TOKEN)).await.0, 401);
}
