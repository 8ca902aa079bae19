//! The topic policy: rules for the names, sizes and configs of topics, in place of Kafka's policy classes.
//!
//! It checks effective values, so neither a default nor a manual assignment evades it. For an existing topic only
//! changed values count. Some roles are exempt, and links, restores and undeletions do not consult it.

use std::fmt;

use chronik_regex::WholePattern;
use chronik_types::ErrorCode;

use super::{BrokerValues, ConfigType, Settings, TopicConfigDef, TopicOverrides, effective};
use crate::api_error::ApiError;

const NAME_PATTERN: &str = "topic.policy.name.pattern";
const RANGES: &str = "topic.policy.ranges";
const PARTITIONS: &str = "partitions";
const REPLICAS: &str = "replicas";
/// The memory of one compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// The allowed values of one number. Integers are exact up to 2^53, far above any bound in use.
#[derive(Debug)]
struct Range {
    /// As the operator wrote it.
    text: String,
    name: String,
    min: f64,
    max: f64,
}

impl Range {
    fn parse(text: &str) -> Result<Self, String> {
        let invalid = |cause: &str| format!("Invalid value {text} for configuration {RANGES}: {cause}");
        let form = || invalid("expected NAME:MIN..MAX, such as partitions:1..64; one bound may be omitted");
        let (name, bounds) = text.split_once(':').ok_or_else(form)?;
        let (name, (min, max)) = (name.trim(), bounds.split_once("..").ok_or_else(form)?);
        let bound = |text: &str, open: f64| match text.trim() {
            "" => Ok(open),
            text => text.parse().ok().filter(|number: &f64| number.is_finite()).ok_or_else(form),
        };
        let (min, max) = (bound(min, f64::NEG_INFINITY)?, bound(max, f64::INFINITY)?);
        let is_number = |def: &TopicConfigDef| {
            matches!(def.config_type(), ConfigType::Int | ConfigType::Long | ConfigType::Double)
        };
        if ![PARTITIONS, REPLICAS].contains(&name) && !TopicConfigDef::find(name).is_some_and(is_number) {
            return Err(invalid("the name must be partitions, replicas or a numeric topic config"));
        }
        if max < min {
            return Err(invalid("the minimum exceeds the maximum"));
        }
        Ok(Self { text: text.to_owned(), name: name.to_owned(), min, max })
    }

    /// Checks a value. A negative retention is unlimited.
    fn check(&self, topic: &str, value: impl fmt::Display) -> Result<(), ApiError> {
        let Self { text, name, min, max } = self;
        let number: f64 = value.to_string().parse().unwrap_or(f64::NAN);
        let number = if number < 0.0 && name.contains("retention.") { f64::INFINITY } else { number };
        if (*min..=*max).contains(&number) {
            return Ok(());
        }
        Err(violation(format!("Topic '{topic}' would have {name}={value}, but {RANGES} requires {text}.")))
    }
}

fn violation(message: String) -> ApiError {
    ApiError::new(ErrorCode::PolicyViolation, message)
}

/// The rules in effect. The default allows everything.
#[derive(Debug, Default)]
pub struct TopicPolicy {
    /// The pattern of names, also as the operator wrote it.
    name: Option<(WholePattern, String)>,
    exempt: Option<WholePattern>,
    ranges: Vec<Range>,
}

impl TopicPolicy {
    /// Parses the settings, or returns the message for the operator.
    pub fn parse(settings: &Settings) -> Result<Self, String> {
        let compile = |name: &str, pattern: &Option<String>| {
            let compiled = pattern.as_deref().map(|text| WholePattern::stored(text, PATTERN_BYTES_MAX));
            compiled
                .transpose()
                .map_err(|cause| format!("Invalid regular expression for configuration {name}: {cause}"))
        };
        Ok(Self {
            name: compile(NAME_PATTERN, &settings.topic_policy_name_pattern)?
                .zip(settings.topic_policy_name_pattern.clone()),
            exempt: compile("topic.policy.exempt.pattern", &settings.topic_policy_exempt_pattern)?,
            ranges: settings
                .topic_policy_ranges
                .iter()
                .map(|text| Range::parse(text))
                .collect::<Result<_, _>>()?,
        })
    }

    fn applies_to(&self, topic: &str) -> bool {
        self.exempt.as_ref().is_none_or(|exempt| !exempt.is_match(topic))
    }

    fn ranges_for(&self, topic: &str) -> &[Range] {
        if self.applies_to(topic) { &self.ranges } else { &[] }
    }

    /// Checks the name and the effective configs of a new topic.
    pub fn check_new(
        &self,
        topic: &str,
        configs: &TopicOverrides,
        values: &BrokerValues,
    ) -> Result<(), ApiError> {
        if let Some((pattern, text)) = &self.name
            && self.applies_to(topic)
            && !pattern.is_match(topic)
        {
            return Err(violation(format!("The topic name '{topic}' does not match {NAME_PATTERN}={text}.")));
        }
        self.check_configs(topic, None, configs, values)
    }

    /// Checks a topic's new number of partitions.
    pub fn check_partitions(&self, topic: &str, count: usize) -> Result<(), ApiError> {
        self.ranges_for(topic)
            .iter()
            .filter(|it| it.name == PARTITIONS)
            .try_for_each(|it| it.check(topic, count))
    }

    /// Checks a partition's new number of replicas.
    pub fn check_replicas(&self, topic: &str, count: usize) -> Result<(), ApiError> {
        self.ranges_for(topic)
            .iter()
            .filter(|it| it.name == REPLICAS)
            .try_for_each(|it| it.check(topic, count))
    }

    /// Checks the effective values that differ from those with the `current` overrides.
    pub(super) fn check_configs(
        &self,
        topic: &str,
        current: Option<&TopicOverrides>,
        next: &TopicOverrides,
        values: &BrokerValues,
    ) -> Result<(), ApiError> {
        for range in self.ranges_for(topic) {
            let value = value_of(&range.name, next, values);
            if let Some(value) = value
                && current.is_none_or(|current| value_of(&range.name, current, values) != Some(value))
            {
                range.check(topic, value)?;
            }
        }
        Ok(())
    }
}

/// The effective value of a topic config. A local retention of −2 stands for the total one.
fn value_of<'a>(name: &str, overrides: &'a TopicOverrides, values: &'a BrokerValues) -> Option<&'a str> {
    let (value, _) = effective(TopicConfigDef::find(name)?, overrides, values);
    match name.strip_prefix("local.") {
        Some(total) if value == "-2" => value_of(total, overrides, values),
        Some(_) | None => Some(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(pattern: &str, ranges: &str) -> Result<TopicPolicy, String> {
        let values = [(NAME_PATTERN, pattern), (RANGES, ranges), ("topic.policy.exempt.pattern", "_.*")];
        TopicPolicy::parse(&Settings::default().with(values))
    }

    fn overrides(name: &str, value: &str) -> TopicOverrides {
        [(name.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn whole_name_must_match_unless_exempt() {
        let policy = policy("[a-z]+[.].+|x", "").expect("valid");
        let is_allowed = |name| policy.check_new(name, &TopicOverrides::new(), &BrokerValues::new()).is_ok();
        assert_eq!(
            ["shop.orders", "x", "_tmp", "xy", "1shop.orders"].map(is_allowed),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn unlimited_and_default_values_count() {
        let (policy, values) = (policy("", "local.retention.ms:..1000").expect("valid"), BrokerValues::new());
        let is_allowed = |value| policy.check_new("t", &overrides("retention.ms", value), &values).is_ok();
        assert_eq!(["1000", "1001", "-1"].map(is_allowed), [true, false, false]);
        let error =
            policy.check_new("t", &TopicOverrides::new(), &values).expect_err("the default is a week");
        assert!(error.message.contains("local.retention.ms=604800000"), "{}", error.message);
    }

    #[test]
    fn unchanged_value_does_not_block_other_changes() {
        let (policy, values) = (policy("", "retention.ms:..1000").expect("valid"), BrokerValues::new());
        let (none, short) = (TopicOverrides::new(), overrides("retention.ms", "5"));
        assert!(policy.check_configs("t", Some(&none), &overrides("flush.ms", "1"), &values).is_ok());
        assert!(
            policy.check_configs("t", Some(&short), &none, &values).is_err(),
            "deleting restores the default"
        );
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for ranges in
            ["partitions", "partitions:3", "partitions:5..1", "cleanup.policy:1..", "x:1..", "replicas:nan.."]
        {
            assert!(policy("", ranges).is_err(), "{ranges}");
        }
        assert!(policy("a)|(b", "").is_err());
    }
}
