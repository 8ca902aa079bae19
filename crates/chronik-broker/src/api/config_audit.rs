//! Audit logging of config changes: the key, the resource, the new value and the requester.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_metadata::SetConfig;

use crate::audit::Logger;
use crate::broker::Broker;
use crate::config::{LogLevel, resource_type};
use crate::context::RequestContext;

/// The maximum number of changes logged individually per request. The rest are only counted.
const LINES_PER_REQUEST_MAX: usize = 100;
/// The maximum number of characters logged of a value. Throttled replica lists can have thousands.
const VALUE_CHARS_MAX: usize = 500;

/// Logs the config changes of one request. When dropped, logs how many changes exceeded the limit.
pub(super) struct ConfigAudit {
    requester: String,
    change_count: AtomicUsize,
}

impl ConfigAudit {
    /// Creates the audit log for a request.
    pub(super) fn of(context: &RequestContext) -> Arc<Self> {
        Arc::new(Self::new(context.requester().to_string()))
    }

    fn new(requester: String) -> Self {
        Self { requester, change_count: AtomicUsize::new(0) }
    }

    /// Logs an applied config change.
    pub(super) fn log_change(&self, broker: &Broker, change: &SetConfig) {
        let is_sensitive = is_broker_config(change) && broker.cluster.configs.is_sensitive(&change.key);
        self.log(&text_of(change, is_sensitive));
    }

    /// Logs a change of a logger's level.
    pub(super) fn log_level_change(&self, logger: &str, level: Option<LogLevel>) {
        let logger = sanitize(logger, VALUE_CHARS_MAX);
        self.log(&match level {
            None => format!("Log level of {logger} removed"),
            Some(level) => format!("Log level of {logger} set to {}", level.name()),
        });
    }

    fn log(&self, what: &str) {
        if let Some(line) = self.line(what) {
            Logger::Configs.log(&line);
        }
    }

    /// Counts a change and returns its line, or `None` if the limit is reached.
    fn line(&self, what: &str) -> Option<String> {
        let is_logged = self.change_count.fetch_add(1, Ordering::Relaxed) < LINES_PER_REQUEST_MAX;
        is_logged.then(|| format!("{what} by {}", self.requester))
    }

    /// Returns the summary line for the changes beyond the limit.
    fn last_line(&self) -> Option<String> {
        let more = self.change_count.load(Ordering::Relaxed).saturating_sub(LINES_PER_REQUEST_MAX);
        (more > 0).then(|| format!("{more} more configs changed by {}", self.requester))
    }
}

impl Drop for ConfigAudit {
    fn drop(&mut self) {
        if let Some(line) = self.last_line() {
            Logger::Configs.log(&line);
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
        id if change.resource_type == i32::from(resource_type::GROUP) => {
            format!("group '{}'", sanitize(id, VALUE_CHARS_MAX))
        }
        name => format!("topic '{name}'"),
    };
    let name = sanitize(&change.key, VALUE_CHARS_MAX);
    match &change.value {
        None => format!("Config {name} of {resource} removed"),
        Some(_) if is_sensitive => format!("Config {name} of {resource} set to a value that is not shown"),
        Some(value) => format!("Config {name} of {resource} set to '{}'", sanitize(value, VALUE_CHARS_MAX)),
    }
}

/// Truncates client-supplied text and escapes it to fit on one line.
fn sanitize(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use chronik_metadata::ConfigResource;
    use chronik_types::NodeId;

    use super::*;

    #[test]
    fn change_is_logged_on_one_line_without_secrets() {
        let check = |resource: ConfigResource, value: Option<&str>, is_sensitive: bool, expected: &str| {
            let change = SetConfig::new(&resource, "a.b", value.map(str::to_owned));
            assert_eq!(text_of(&change, is_sensitive), expected);
        };
        check(ConfigResource::Topic("t".into()), Some("5"), false, "Config a.b of topic 't' set to '5'");
        check(ConfigResource::Group("g\n".into()), None, false, r"Config a.b of group 'g\n' removed");
        check(ConfigResource::Broker(NodeId(3)), None, false, "Config a.b of broker 3 removed");
        check(ConfigResource::BrokerDefault, Some("1\n2"), false, r"Config a.b of all brokers set to '1\n2'");
        let hidden = "Config a.b of all brokers set to a value that is not shown";
        check(ConfigResource::BrokerDefault, Some("hush"), true, hidden);
    }

    #[test]
    fn changes_beyond_the_limit_are_summarized() {
        let lines = ConfigAudit::new("client 'admin' at 10.0.0.1:77".to_owned());
        let logged: Vec<String> = (0..5_000).filter_map(|_| lines.line("Config x changed")).collect();
        assert_eq!(logged.len(), LINES_PER_REQUEST_MAX);
        assert_eq!(logged[0], "Config x changed by client 'admin' at 10.0.0.1:77");
        let last = lines.last_line().unwrap();
        assert_eq!(last, "4900 more configs changed by client 'admin' at 10.0.0.1:77");
    }
}
