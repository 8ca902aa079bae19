//! Reports audit events, with the time and the user's groups.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_security::Principal;
use chronik_types::ErrorCode;
use serde_json::{Value, json};

use super::Cluster;
use crate::audit::{Activity, AuditLog, Event, Login, LoginOutcome, Requester, Resources, Status};
use crate::config::Authorization;
use crate::connection::{Connection, ConnectionId};

impl Cluster {
    /// Enables the audit log. Call it before the first request.
    pub fn set_audit_log(&self, log: Arc<AuditLog>) {
        self.audit.events.get_or_init(|| log);
    }

    /// Those of a principal's groups that an ACL or `super.users` names.
    pub fn named_groups(&self, principal: &Principal) -> Vec<String> {
        let image = self.metadata.image();
        self.authorizer.named_groups(image.acls(), principal).into_iter().map(str::to_owned).collect()
    }

    /// Logs an event.
    pub(crate) fn report(&self, event: &Event<'_>) {
        self.audit.report(self.clock.now(), event, &|principal| self.named_groups(principal));
    }

    /// Logs the result of a SASL exchange.
    pub(crate) fn report_login(&self, connection: &Connection, protocol: &str, outcome: LoginOutcome<'_>) {
        self.login(connection, protocol, outcome).log_text(self.clock.now().monotonic, &self.audit.lines);
        self.record_login(connection, protocol, outcome);
    }

    /// Writes the event of an authentication on a listener, without a text line.
    pub fn record_login(&self, connection: &Connection, protocol: &str, outcome: LoginOutcome<'_>) {
        // An HTTP port writes its own event, because one login there may try several listeners.
        if let Some(log) = self.audit.events.get().filter(|_| connection.id != ConnectionId::HTTP) {
            log.record_login(self.clock.now(), self.login(connection, protocol, outcome), &|it| {
                self.named_groups(it)
            });
        }
    }

    /// Whether a user's reads are events. Those of a cluster without security would name no one.
    pub(crate) fn logs_accesses_of(&self, user: &Principal) -> bool {
        self.audit.is_on()
            && (self.config.security.authorization != Authorization::Off || !user.is_anonymous())
    }

    /// Logs a read that has succeeded, once an hour. `api` is Kafka's API, or an HTTP method and route. Each resource has its
    /// type and its name.
    pub fn report_read(&self, actor: (&Principal, IpAddr), api: &str, resources: &[(&str, &str)]) {
        if self.logs_accesses_of(actor.0) {
            self.report(&Event::Access { actor, api, activity: Activity::Read, resources });
        }
    }

    /// Logs an HTTP request for a change, or a refused one for a read. `api` is the method and the route, and `code` is
    /// the HTTP status. Each resource has its type, its name, and an object or null as its data.
    pub fn report_route(
        &self,
        actor: (&Principal, IpAddr),
        api: &str,
        code: u16,
        named: Vec<(&str, &str, Value)>,
    ) {
        let (text, mut resources) = (code.to_string(), Resources::default());
        let status = match code {
            ..400 => Status::Success,
            500.. => Status::Unknown(&text),
            _ => Status::Failure(&text),
        };
        for (kind, name, data) in named {
            resources.push(kind, name, data);
        }
        let is_read = api.starts_with("GET") || api.starts_with("HEAD");
        self.report(&Event::Change {
            actor,
            api,
            activity: if is_read { Activity::Read } else { Activity::Update },
            status,
            resources: &resources,
            // Pages poll, and an anonymous client must not fill the queue.
            is_counted: matches!(status, Status::Failure(_)) && (is_read || actor.0.is_anonymous()),
        });
    }

    /// Logs the creation of a topic as a side effect of a request.
    pub(crate) fn report_auto_creation(&self, requester: Option<&Requester>, topic: &str, error: ErrorCode) {
        if let Some(requester) =
            requester.filter(|_| self.audit.is_on() && error != ErrorCode::TopicAlreadyExists)
        {
            self.report(&Event::Change {
                actor: requester.actor(),
                api: requester.api_key.name(),
                activity: Activity::Create,
                status: error.into(),
                resources: &Resources::one("topic", topic, json!({ "auto_created": true })),
                is_counted: !error.is_none(),
            });
        }
    }

    fn login<'a>(
        &'a self,
        connection: &'a Connection,
        protocol: &'a str,
        outcome: LoginOutcome<'a>,
    ) -> Login<'a> {
        Login {
            service: connection.listener.as_deref().unwrap_or(&self.config.main_listener),
            protocol,
            peer: connection.peer,
            outcome,
        }
    }
}
