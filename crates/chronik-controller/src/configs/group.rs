//! The validation of group configs (KIP-848), their description, and the limit on groups that have them.

use std::str::FromStr;

use chronik_metadata::{ConfigMap, MetadataImage, group_weight};
use chronik_types::ErrorCode;

use super::broker::source_of;
use super::group_configs::{
    CONSUMER_TIMING, DEAD_LETTER_TOPIC, GROUP_CONFIGS, SHARE_TIMING, STREAMS_ASSIGNOR, STREAMS_TIMING,
};
use super::{
    AllowedValues, BrokerConfigs, BrokerValues, ConfigSource, DescribedConfig, PlannedConfigs, Synonym,
    kafka_broker_default, resource_type,
};
use crate::api_error::ApiError;

/// The maximum number of groups with configs, counted by [`group_weight`]. A group need not exist to have configs, and
/// they never expire. At this limit they add about 50 MB at most to each metadata snapshot.
pub const CONFIGURED_GROUPS_MAX: usize = 20_000;

/// The maximum length of a value. It fits any topic name, and the five client tags that Kafka Streams allows.
const VALUE_BYTES_MAX: usize = 255;

/// The only task assignor.
pub(super) const STICKY_ASSIGNOR: &str = "sticky";

/// Where the value for a group without its own comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum GroupDefault {
    /// The broker config of this name.
    Broker(&'static str),
    /// This value, which is described as the default of the config `synonym`.
    Fixed { synonym: &'static str, value: &'static str },
}

/// One group config.
#[derive(Clone, Copy, Debug)]
pub struct GroupConfigDef {
    /// Kafka's name.
    pub name: &'static str,
    pub(super) default: GroupDefault,
    /// The broker configs that hold the minimum and the maximum.
    pub(super) bounds: [Option<&'static str>; 2],
    /// The values that are valid with any bounds.
    pub allowed: AllowedValues,
    /// Whether it is described only if the group or the broker sets it.
    pub is_internal: bool,
    /// The description, in a sentence or two.
    pub documentation: &'static str,
}

impl GroupConfigDef {
    /// This config's value in a group's configs, if it is set.
    pub fn value_in<T: FromStr>(&self, configs: &ConfigMap) -> Option<T> {
        configs.get(self.name)?.parse().ok()
    }

    /// The broker config that supplies the default.
    pub const fn broker_synonym(&self) -> Option<&'static str> {
        match self.default {
            GroupDefault::Broker(name) => Some(name),
            GroupDefault::Fixed { .. } => None,
        }
    }

    pub(super) fn find(name: &str) -> Option<&'static Self> {
        GROUP_CONFIGS.iter().find(|def| def.name == name)
    }

    fn normalize(&self, value: &str) -> Result<String, String> {
        let (name, value) = (self.name, self.allowed.normalize(self.name, value)?);
        if VALUE_BYTES_MAX < value.len() {
            Err(format!("{name} must not be longer than {VALUE_BYTES_MAX} bytes."))
        } else if name == STREAMS_ASSIGNOR.name && value != STICKY_ASSIGNOR {
            Err(format!(
                "{name} '{value}' is not a registered task assignor. Registered assignors are: [{STICKY_ASSIGNOR}]."
            ))
        } else if name == DEAD_LETTER_TOPIC.name && value.starts_with("__") {
            Err(format!("{name}: DLQ topic name must not start with '__'"))
        } else {
            Ok(value)
        }
    }
}

impl BrokerConfigs {
    /// Validates the configs of a group that differ from the `current` ones. Returns all configs, with those in canonical
    /// form, or an error in Kafka's wording.
    pub(super) fn normalize_group_configs(
        &self,
        current: &ConfigMap,
        mut next: ConfigMap,
    ) -> Result<ConfigMap, String> {
        let mut changed = Vec::new();
        for (name, value) in next.iter_mut().filter(|(name, value)| current.get(*name) != Some(&**value)) {
            let def =
                GroupConfigDef::find(name).ok_or_else(|| format!("Unknown group config name: {name}"))?;
            changed.push((def, value));
        }
        for (def, value) in changed {
            *value = def.normalize(value)?;
        }
        let is_changed = |def: &GroupConfigDef| current.get(def.name) != next.get(def.name);
        let values = self.values();
        let number = |name: Option<&str>| self.text_or_default(name?, &values)?.parse::<i64>().ok();
        for def in GROUP_CONFIGS {
            let Some(value) = def.value_in(&next).filter(|_| is_changed(def)) else { continue };
            check_bounds(def.name, value, def.bounds.map(number))?;
        }
        for timing in [&CONSUMER_TIMING, &SHARE_TIMING, &STREAMS_TIMING] {
            let defs = [&timing.session_timeout, &timing.heartbeat_interval];
            let is_set = defs.iter().any(|def| next.contains_key(def.name));
            let effective = defs.map(|def| def.value_in(&next).or_else(|| number(def.broker_synonym())));
            if is_set
                && defs.into_iter().any(is_changed)
                && matches!(effective, [Some(session), Some(heartbeat)] if session <= heartbeat)
            {
                let [session, heartbeat] = defs.map(|def| def.name);
                return Err(format!("{session} must be greater than {heartbeat}"));
            }
        }
        Ok(next)
    }

    /// A group config's value and where it comes from. As in Kafka, a stored value is shown even if the bounds have
    /// since changed to exclude it.
    pub fn describe_group(
        &self,
        def: &GroupConfigDef,
        configs: &ConfigMap,
        values: &BrokerValues,
    ) -> DescribedConfig {
        let own = configs.get(def.name).map(|value| Synonym {
            name: def.name.to_owned(),
            value: Some(value.clone()),
            source: ConfigSource::DynamicGroup,
        });
        let (default, inherited) = match def.default {
            GroupDefault::Broker(name) => (self.text_or_default(name, values), self.synonyms(name, values)),
            GroupDefault::Fixed { synonym, value } => {
                let (name, source) = (synonym.to_owned(), ConfigSource::Default);
                (Some(value), vec![Synonym { name, value: Some(value.to_owned()), source }])
            }
        };
        let synonyms: Vec<Synonym> = own.into_iter().chain(inherited).collect();
        let value = configs.get(def.name).map(String::as_str).or(default);
        DescribedConfig { value: value.map(str::to_owned), source: source_of(&synonyms), synonyms }
    }

    /// A broker config's value, or Kafka's default if this broker has no entry for it.
    fn text_or_default<'a>(&'a self, name: &str, values: &'a BrokerValues) -> Option<&'a str> {
        values.get(name).or_else(|| self.entry(name)?.value.as_deref()).or_else(|| kafka_broker_default(name))
    }
}

fn check_bounds(name: &str, value: i64, bounds: [Option<i64>; 2]) -> Result<(), String> {
    match bounds {
        [Some(min), Some(max)] if !(min..=max).contains(&value) => {
            Err(format!("{name} must be in the range {min} to {max} inclusive."))
        }
        [Some(min), None] if value < min => Err(format!("{name} must be greater than or equal to {min}")),
        [None, Some(max)] if max < value => Err(format!("{name} must be less than or equal to {max}")),
        _ => Ok(()),
    }
}

/// Enforces [`CONFIGURED_GROUPS_MAX`] across the resources of one request, which are all planned on the same image.
/// Concurrent requests do not see each other's groups, and can exceed the limit together.
#[derive(Debug)]
pub struct GroupCapacity<'a> {
    image: &'a MetadataImage,
    remaining: usize,
}

impl<'a> GroupCapacity<'a> {
    /// The capacity that is left in `image`.
    pub fn of(image: &'a MetadataImage) -> Self {
        Self { image, remaining: CONFIGURED_GROUPS_MAX.saturating_sub(image.configured_groups_weight()) }
    }

    /// Reserves capacity if the plan gives a group its first config.
    pub fn reserve(&mut self, plan: &PlannedConfigs) -> Result<(), ApiError> {
        let PlannedConfigs::Changes(changes) = plan else { return Ok(()) };
        let Some(change) = changes.first() else { return Ok(()) };
        let group_id = &change.resource_name;
        if change.resource_type != i32::from(resource_type::GROUP)
            || self.image.group_configs(group_id).is_some()
        {
            return Ok(());
        }
        self.remaining = self.remaining.checked_sub(group_weight(group_id)).ok_or_else(|| {
            let message = format!(
                "Cannot add configs to this group: at most {CONFIGURED_GROUPS_MAX} groups can have configs. Delete \
                 the configs of unused groups, or set the group.* broker configs instead."
            );
            ApiError::new(ErrorCode::PolicyViolation, message)
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
