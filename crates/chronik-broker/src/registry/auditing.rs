//! The audit events of the registry's reads and changes. The node that has received the request logs them.

use chronik_registry::{Operation, Response};
use serde_json::{Value, json};

use super::requests::Call;
use super::{Registry, RegistryCaller};
use crate::audit::{Activity, Event, Resources, Status};

/// The members of a response that an event shows. A schema, and its metadata and rules, may contain secrets.
const SHOWN: [&str; 12] = [
    "id",
    "version",
    "compatibility",
    "normalize",
    "mode",
    "alias",
    "aliasForDeks",
    "compatibilityPolicy",
    "compatibilityGroup",
    "validateFields",
    "validateNewSchemas",
    "validateRules",
];

impl Registry {
    /// Logs a request that has succeeded without a write.
    pub(super) fn audit_unchanged(
        &self,
        Call { request, operation, caller, .. }: &Call,
        response: &Response,
    ) {
        if 400 <= response.status || !self.cluster.audit.is_on() || operation.name() == "info" {
            return;
        }
        // Producers register known schemas all the time, which only looks them up.
        if operation.changed_resource().is_some() && request.method != "POST" {
            return self.audit(caller, operation, response, true);
        }
        let path = request.target.split('?').next().unwrap_or_default();
        self.cluster.report_read((&caller.principal, caller.address), operation.route(), &[("path", path)]);
    }

    /// Logs an operation if it is a change. `was_attempted` is whether it may have reached the writer.
    pub(crate) fn audit(
        &self,
        caller: &RegistryCaller,
        operation: &Operation,
        response: &Response,
        was_attempted: bool,
    ) {
        let Some(resource) = operation.changed_resource().filter(|_| self.cluster.audit.is_on()) else {
            return;
        };
        let (route, body) = (operation.route(), parse(response));
        let (activity, data) = if route.starts_with("DELETE") {
            let versions = if body.is_number() { json!([body]) } else { json!(body.as_array()) };
            let data = json!({ "versions": versions, "permanent": operation.is_permanent() });
            (Activity::Delete, if versions.is_null() { versions } else { data })
        } else {
            let shown = SHOWN.iter().filter_map(|name| Some((*name, body.get(name)?.clone())));
            (if route.starts_with("POST") { Activity::Create } else { Activity::Update }, shown.collect())
        };
        self.report(
            caller,
            (route, activity),
            &Resources::one(resource.0, resource.1, data),
            response,
            was_attempted,
        );
    }

    pub(super) fn report(
        &self,
        caller: &RegistryCaller,
        (api, activity): (&str, Activity),
        resources: &Resources,
        response: &Response,
        was_attempted: bool,
    ) {
        let code = parse(response)["error_code"].to_string();
        let status = match response.status {
            ..400 => Status::Success,
            // The denial has its own event.
            403 => return,
            500.. if was_attempted => Status::Unknown(&code),
            _ => Status::Failure(&code),
        };
        let actor = (&caller.principal, caller.address);
        self.cluster.report(&Event::Change { actor, api, activity, status, resources, is_counted: false });
    }
}

fn parse(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}
