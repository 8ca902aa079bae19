//! What the log says of configs that clients change: which, of what, to what, and who asked for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_metadata::SetConfig;

use super::requester::Requester;
use crate::broker::Broker;
use crate::config::{LogLevel, resource_type};
use crate::context::RequestContext;

/// A request that changes more than this tells the first changes one by one and the others by their number.
const LINES_PER_REQUEST_MAX: usize = 100;
/// How much of a value is told. Lists of throttled replicas run to thousands of characters.
const VALUE_CHARS_MAX: usize = 500;

/// The lines of one request. What is over their bound is told when the last part of the request is done.
pub(super) struct ConfigAudit {
    requester: String,
    change_count: AtomicUsize,
}

impl ConfigAudit {
    /// For the client that sent this request.
    pub(super) fn of(context: &RequestContext) -> Arc<Self> {
        Arc::new(Self::new(Requester::of(context).to_string()))
    }

    fn new(requester: String) -> Self {
        Self { requester, change_count: AtomicUsize::new(0) }
    }

    /// Tells of a config that has been changed.
    pub(super) fn log_change(&self, broker: &Broker, change: &SetConfig) {
        let is_sensitive = is_broker_config(change) && broker.cluster.configs.is_sensitive(&change.key);
        self.log(&text_of(change, is_sensitive));
    }

    /// Tells of a logger whose level has been changed.
    pub(super) fn log_level_change(&self, logger: &str, level: Option<LogLevel>) {
        let logger = sanitize(logger, VALUE_CHARS_MAX);
        self.log(&match level {
            None => format!("Log level of {logger} removed"),
            Some(level) => format!("Log level of {logger} set to {}", level.name()),
        });
    }

    fn log(&self, what: &str) {
        if let Some(line) = self.line(what) {
            tracing::info!(target: "audit::configs", "{line}");
        }
    }

    /// The line for one more change, unless there have been too many.
    fn line(&self, what: &str) -> Option<String> {
        let is_logged = self.change_count.fetch_add(1, Ordering::Relaxed) < LINES_PER_REQUEST_MAX;
        is_logged.then(|| format!("{what} by {}", self.requester))
    }

    /// The line for the changes that had none.
    fn last_line(&self) -> Option<String> {
        let more = self.change_count.load(Ordering::Relaxed).saturating_sub(LINES_PER_REQUEST_MAX);
        (more > 0).then(|| format!("{more} more configs changed by {}", self.requester))
    }
}

impl Drop for ConfigAudit {
    fn drop(&mut self) {
        if let Some(line) = self.last_line() {
            tracing::info!(target: "audit::configs", "{line}");
        }
    }
}

fn is_broker_config(change: &SetConfig) -> bool {
    change.resource_type == i32::from(resource_type::BROKER)
}

fn text_of(change: &SetConfig, is_sensitive: bool) -> String {
    let resource = match change.resource_name.as_str() {
        "" if is_broker_config(change) => "all brokers".to_owned(),
        id if is_broker_config(change) => format!("broker {id}"),
        name => format!("topic '{name}'"),
    };
    let name = sanitize(&change.key, VALUE_CHARS_MAX);
    match &change.value {
        None => format!("Config {name} of {resource} removed"),
        Some(_) if is_sensitive => format!("Config {name} of {resource} set to a value that is not shown"),
        Some(value) => format!("Config {name} of {resource} set to '{}'", sanitize(value, VALUE_CHARS_MAX)),
    }
}

/// The beginning of a client's text, on one line.
fn sanitize(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use chronik_metadata::ConfigResource;
    use chronik_types::NodeId;

    use super::*;

    #[test]
    fn a_change_is_one_line_without_secrets() {
        let check = |resource: ConfigResource, value: Option<&str>, is_sensitive: bool, expected: &str| {
            let change = SetConfig::new(&resource, "a.b", value.map(str::to_owned));
            assert_eq!(text_of(&change, is_sensitive), expected);
        };
        check(ConfigResource::Topic("t".into()), Some("5"), false, "Config a.b of topic 't' set to '5'");
        check(ConfigResource::Broker(NodeId(3)), None, false, "Config a.b of broker 3 removed");
        check(ConfigResource::BrokerDefault, Some("1\n2"), false, r"Config a.b of all brokers set to '1\n2'");
        let hidden = "Config a.b of all brokers set to a value that is not shown";
        check(ConfigResource::BrokerDefault, Some("hush"), true, hidden);
    }

    #[test]
    fn thousands_of_changes_are_few_lines() {
        let lines = ConfigAudit::new("client 'admin' at 10.0.0.1:77".to_owned());
        let logged: Vec<String> = (0..5_000).filter_map(|_| lines.line("Config x changed")).collect();
        assert_eq!(logged.len(), LINES_PER_REQUEST_MAX);
        assert_eq!(logged[0], "Config x changed by client 'admin' at 10.0.0.1:77");
        let last = lines.last_line().unwrap();
        assert_eq!(last, "4900 more configs changed by client 'admin' at 10.0.0.1:77");
    }
}
