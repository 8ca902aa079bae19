//! Reports the logins and logouts of the HTTP ports, and the requests to the console.

use std::net::IpAddr;

use chronik_broker::{Login, LoginOutcome};
use chronik_console::{Console, ConsoleResponse, Effect, RouteMatch};
use chronik_security::Principal;
use hyper::http::request::Parts;
use serde_json::Value;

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
            telemetry.node().map_or_default(|node| node.broker.cluster.named_groups(principal))
        });
    }
}

/// Writes the event of a request that is refused before it reaches the console.
pub(in crate::http) fn audit_route(site: &Site, request: &Parts, caller: Caller, status: u16) {
    report(site, request, caller, request.uri.path(), &ConsoleResponse::error(status, ""));
}

/// Writes the event of a request that the console has handled.
pub(in crate::http) fn audit_reply(site: &Site, request: &Parts, caller: Caller, reply: &ConsoleResponse) {
    report(site, request, caller, request.uri.path(), reply);
}

/// Writes the event of an event stream, as a read of the route that it sends. `want` may have a query.
pub(in crate::http) fn audit_stream(site: &Site, request: &Parts, caller: Caller, want: &str) {
    let path = format!("{}{}", Console::API, want.split('?').next().unwrap_or_default());
    if RouteMatch::find("GET", &path).is_some_and(|found| found.is_watchable()) {
        report(site, request, caller, &path, &ConsoleResponse::json(&()));
    }
}

/// The route's [`Effect`] decides the event, so no handler can omit it.
fn report(site: &Site, request: &Parts, caller: Caller, path: &str, reply: &ConsoleResponse) {
    let telemetry = site.telemetry.as_ref().filter(|telemetry| telemetry.audit_log().is_some());
    let Some(node) = telemetry.and_then(|telemetry| telemetry.node()) else { return };
    let (cluster, method) = (&node.broker.cluster, &request.method);
    let (found, session) = (RouteMatch::find(method.as_str(), path), request.extensions.get::<Session>());
    let api = match &found {
        Some(found) => format!("{method} {}{}", Console::API, found.template()),
        None => format!("{method} {path}"),
    };
    let user = session.map_or_else(Principal::anonymous, |it| it.visitor.principal.clone());
    let actor = (&user, caller.address);
    let unrouted = if method == hyper::Method::POST { Effect::Change } else { Effect::Describe };
    let effect = found.as_ref().map_or(unrouted, RouteMatch::effect);
    let is_change = matches!(effect, Effect::WriteRecords | Effect::Change);
    // If the console acts as the user, the broker's event of a read or change already names the user and the object.
    let acts_as_user = session.is_some() && site.transports.console_keys.is_some();
    let object = found
        .as_ref()
        .and_then(RouteMatch::object)
        .filter(|_| effect != Effect::Describe && (!acts_as_user || is_change && reply.status != 200));
    if is_change || matches!(reply.status, 401 | 403 | 405) {
        let object = object.filter(|_| reply.written.is_empty());
        let named = [("path", path)].into_iter().chain(object).map(|(kind, name)| (kind, name, Value::Null));
        let written = reply.written.iter().map(|(topic, data)| ("topic", topic.as_str(), data.clone()));
        cluster.report_route(actor, &api, reply.status, named.chain(written).collect());
    } else if reply.status == 200 && (session.is_some() || effect == Effect::ReadRecords) {
        // Without a session, the others come from nodes and monitoring.
        cluster.report_read(actor, &api, &[("path", path)].into_iter().chain(object).collect::<Vec<_>>());
    }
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
