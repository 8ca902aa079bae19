//! Client metrics subscriptions (KIP-714): which clients push which metrics, and how often.

use chronik_metadata::ConfigMap;
use chronik_regex::Regex;
use chronik_types::ErrorCode;

use super::{AllowedValues, list_items};
use crate::api_error::ApiError;

/// The push interval of a subscription that sets none, in milliseconds.
pub const PUSH_INTERVAL_MS: i32 = 300_000;
/// The maximum number of subscriptions. Each new client is matched against all of them.
pub(super) const SUBSCRIPTIONS_MAX: usize = 100;
/// The size of one compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The steps for matching one pattern. A property that needs more does not match.
const MATCH_STEPS_MAX: u64 = 100_000;

/// The configs of a subscription: name, default, valid values and description.
pub const SUBSCRIPTION_CONFIGS: [(&str, &str, AllowedValues, &str); 3] = [
    (
        "interval.ms",
        "300000",
        AllowedValues::Int(i32::MIN, i32::MAX),
        "How often clients push, in milliseconds.",
    ),
    (
        "match",
        "",
        AllowedValues::TextList,
        "The patterns that a client must match, such as client_id=app-.*.",
    ),
    ("metrics", "", AllowedValues::TextList, "The prefixes of the metrics to push, or * for all."),
];

/// The properties of a client that a subscription can match.
const SELECTORS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// One subscription.
#[derive(Debug)]
pub struct Subscription {
    /// The prefixes of the requested metrics, or `*`.
    pub metrics: Vec<String>,
    /// The push interval in milliseconds.
    pub interval_ms: i32,
    patterns: Vec<(&'static str, Regex)>,
}

impl Subscription {
    /// Validates a subscription's configs, with Kafka's errors.
    pub fn parse(configs: &ConfigMap) -> Result<Self, ApiError> {
        let invalid_request = |message| ApiError::new(ErrorCode::InvalidRequest, message);
        let invalid_config = |message| ApiError::new(ErrorCode::InvalidConfig, message);
        for (name, value) in configs {
            let Some((_, _, allowed, _)) = SUBSCRIPTION_CONFIGS.iter().find(|(known, ..)| known == name)
            else {
                return Err(invalid_request(format!("Unknown client metrics configuration: {name}")));
            };
            allowed.normalize(name, value).map_err(invalid_config)?;
        }
        let items = |name: &str| list_items(configs.get(name).map_or("", String::as_str));
        let interval_ms = items("interval.ms").find_map(|text| text.parse().ok()).unwrap_or(PUSH_INTERVAL_MS);
        if !(100..=3_600_000).contains(&interval_ms) {
            return Err(invalid_request(format!(
                "Invalid value {interval_ms} for interval.ms, interval must be between 100 and 3600000 (1 hour)"
            )));
        }
        let pattern = |text: &str| {
            let parsed = text.split_once('=').filter(|(_, it)| !it.is_empty() && !it.contains('='));
            let parsed = parsed.and_then(|(name, pattern)| {
                Some((
                    SELECTORS.into_iter().find(|it| *it == name.trim())?,
                    Regex::java_whole(pattern.trim()).filter(|it| it.size_bytes() <= PATTERN_BYTES_MAX)?,
                ))
            });
            parsed.ok_or_else(|| invalid_config(format!("Illegal client matching pattern: {text}")))
        };
        let patterns = items("match").map(pattern).collect::<Result<_, _>>()?;
        Ok(Self { metrics: items("metrics").map(str::to_owned).collect(), interval_ms, patterns })
    }

    /// Whether the subscription applies to a client with these properties.
    pub fn matches(&self, properties: &[(&str, String)]) -> bool {
        self.patterns.iter().all(|(selector, pattern)| {
            let mut steps_left = MATCH_STEPS_MAX;
            let mut values = properties.iter().filter(|(name, _)| name == selector);
            values.any(|(_, value)| pattern.is_match(value, &mut steps_left) == Ok(true))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_javas_syntax() {
        for (pattern, matching, other) in
            [("client_id=(?!test).*", "app", "test-1"), (r"client_id=\Qa.b\E-\d", "a.b-1", "axb-1")]
        {
            let configs = ConfigMap::from([("match".to_owned(), pattern.to_owned())]);
            let subscription = Subscription::parse(&configs).unwrap();
            let matches = |id: &str| subscription.matches(&[("client_id", id.to_owned())]);
            assert!(matches(matching) && !matches(other), "{pattern}");
        }
    }
}
