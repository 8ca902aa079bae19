//! Reports the logins and logouts of the HTTP ports, and the console's requests that no other event attributes.

use std::net::IpAddr;

use chronik_broker::{Login, LoginOutcome};
use chronik_console::{Console, RouteMatch};
use chronik_security::Principal;
use hyper::http::request::Parts;

use super::{Logins, Method, Session};
use crate::config::CONSOLE_LISTENER;
use crate::http::site::Site;
use crate::http::transport::Caller;
use crate::metrics::Telemetry;

/// Writes an event to the audit log, if there is one.
pub(in crate::http) fn audit(
    telemetry: &Telemetry,
    service: &str,
    protocol: &str,
    address: IpAddr,
    outcome: LoginOutcome<'_>,
) {
    if let Some(log) = telemetry.audit_log() {
        let login = Login { service, protocol, peer: (address, 0).into(), outcome };
        log.record_login(telemetry.clock().now(), login, &|principal| {
            telemetry.node().map(|node| node.broker.cluster.named_groups(principal)).unwrap_or_default()
        });
    }
}

/// Writes the event of a request to the console, given its HTTP status.
pub(in crate::http) fn audit_route(site: &Site, request: &Parts, caller: Caller, status: u16) {
    let Some(node) = site.telemetry.as_ref().and_then(|telemetry| telemetry.node()) else { return };
    let path = request.uri.path();
    let template = RouteMatch::find(request.method.as_str(), path)
        .map_or_else(|| path.to_owned(), |found| format!("{}{}", Console::API, found.template()));
    let api = format!("{} {template}", request.method);
    let user = request
        .extensions
        .get::<Session>()
        .map_or_else(Principal::anonymous, |it| it.visitor.principal.clone());
    node.broker.cluster.report_route((&user, caller.address), &api, path, status);
}

impl Logins {
    /// Logs a login to the console or a logout, as text and as an event.
    pub(in crate::http) fn report(&self, caller: Caller, method: Method, outcome: LoginOutcome<'_>) {
        let protocol = if method == Method::Password { Login::PASSWORD } else { Login::OPEN_ID };
        let login = Login { service: CONSOLE_LISTENER, protocol, peer: (caller.address, 0).into(), outcome };
        login.log_text(self.clock.monotonic(), &self.failure_lines);
        // `Passwords` writes the event of a rejected password.
        if method != Method::Password || !matches!(outcome, LoginOutcome::Failed { .. }) {
            audit(&self.state.telemetry, CONSOLE_LISTENER, protocol, caller.address, outcome);
        }
    }
}
