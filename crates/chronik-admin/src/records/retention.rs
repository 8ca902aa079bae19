//! Finds records whose timestamps a topic does not keep.

use chronik_client::{Client, Deadline};
use chronik_types::TimestampMs;

use super::topic_rules::TopicRules;
use crate::text::format_duration;

/// If the retention cannot be read, records of this age get a warning.
const UNCHECKED_AGE_MS: i64 = 3_600_000;

/// Checks the timestamps of the records for one topic, and warns once.
#[derive(Debug)]
pub struct TimestampCheck {
    client: Client,
    topic: String,
    /// The topic's configs, which are read for the first record that has a timestamp.
    rules: Option<Result<TopicRules, String>>,
    has_warned: bool,
}

impl TimestampCheck {
    /// Creates a check. It sends no request yet.
    pub fn new(client: Client, topic: &str) -> Self {
        Self { client, topic: topic.to_owned(), rules: None, has_warned: false }
    }

    /// Returns a warning for the first record that retention may delete at once, or whose timestamp is replaced.
    /// `remedy` says how to write a record with a new timestamp.
    pub fn warning(
        &mut self,
        timestamp: Option<TimestampMs>,
        now: TimestampMs,
        remedy: &str,
        deadline: Deadline,
    ) -> Option<String> {
        let timestamp = timestamp.filter(|time| time.0 >= 0 && !self.has_warned)?;
        let rules = self.rules.get_or_insert_with(|| TopicRules::fetch(&self.client, &self.topic, deadline));
        let warning = warning(&self.topic, rules, now.0.saturating_sub(timestamp.0), remedy);
        self.has_warned = warning.is_some();
        warning
    }
}

fn warning(topic: &str, rules: &Result<TopicRules, String>, age_ms: i64, remedy: &str) -> Option<String> {
    match rules {
        Ok(rules) if rules.sets_timestamps => {
            Some(format!("{topic} has message.timestamp.type=LogAppendTime, so the timestamps are replaced"))
        }
        Ok(rules) => rules.retention_ms.filter(|limit| age_ms >= *limit).map(|limit| {
            format!(
                "a record is {} old, and the retention of {topic} is {} (retention.ms={limit}), so the next retention \
                 check can delete it; {remedy}",
                format_duration(age_ms),
                format_duration(limit)
            )
        }),
        Err(reason) => (age_ms >= UNCHECKED_AGE_MS).then(|| {
            format!(
                "a record is {} old, and retention deletes it if retention.ms of {topic} is shorter, which cannot be \
                 read: {reason}; {remedy}",
                format_duration(age_ms)
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn only_records_that_the_topic_would_not_keep_get_a_warning() {
        let check = |configs: &[(&str, &str)], days: i64| {
            let rules =
                TopicRules::read(|name| configs.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()));
            warning("t", &Ok(rules), days * DAY_MS, "renew it").unwrap_or_default()
        };
        let week = ("retention.ms", "604800000");
        assert_eq!(
            check(&[week, ("cleanup.policy", "compact, delete")], 8),
            "a record is 8 days old, and the retention of t is 7 days (retention.ms=604800000), so the next retention \
             check can delete it; renew it"
        );
        assert_eq!(check(&[week, ("cleanup.policy", "delete")], 6), "");
        assert_eq!(check(&[week, ("cleanup.policy", "compact")], 8), "");
        assert_eq!(check(&[("retention.ms", "-1"), ("cleanup.policy", "delete")], 8), "");
        assert!(check(&[week, ("message.timestamp.type", "LogAppendTime")], 8).ends_with("are replaced"));
        let unknown = |age_ms| warning("t", &Err("denied".to_owned()), age_ms, "renew it");
        assert!(unknown(DAY_MS).is_some_and(|text| text.contains("denied")) && unknown(1_000).is_none());
    }
}
