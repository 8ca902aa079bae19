//! Group configs (KIP-848): their definitions, validation and limit.
//!
//! Each overrides a `group.consumer.*` broker config for one group, within bounds that are broker configs too.

use chronik_metadata::{ConfigMap, MetadataImage, group_weight};
use chronik_types::ErrorCode;

use super::broker::source_of;
use super::{
    AllowedValues, BrokerConfigs, BrokerValues, ConfigSource, DescribedConfig, PlannedConfigs, Synonym,
    kafka_broker_default, resource_type,
};
use crate::api_error::ApiError;

/// The maximum number of groups with configs, counted by [`group_weight`]. A group need not exist to have configs, and
/// they never expire. At this limit they add about 10 MB at most to each metadata snapshot.
pub const CONFIGURED_GROUPS_MAX: usize = 20_000;

/// The prefixes of the configs of the group types that Chronik does not have.
const UNSUPPORTED_GROUP_TYPES: [&str; 2] = ["share", "streams"];

/// One group config. All are 32-bit integers.
#[derive(Clone, Copy, Debug)]
pub struct GroupConfigDef {
    /// Kafka's name.
    pub name: &'static str,
    /// The broker config that supplies the default.
    pub broker_synonym: &'static str,
    /// The broker configs that hold the minimum and the maximum.
    bounds: [&'static str; 2],
    /// The values that are valid with any bounds.
    pub allowed: AllowedValues,
    /// The description, in a sentence or two.
    pub documentation: &'static str,
}

/// `consumer.assignment.interval.ms`.
pub const CONSUMER_ASSIGNMENT_INTERVAL: GroupConfigDef = GroupConfigDef {
    name: "consumer.assignment.interval.ms",
    broker_synonym: "group.consumer.assignment.interval.ms",
    bounds: ["group.consumer.min.assignment.interval.ms", "group.consumer.max.assignment.interval.ms"],
    allowed: AllowedValues::Int(0, i32::MAX),
    documentation: "The minimum time between two target assignments of the group, in milliseconds. If neither \
                    the group nor the broker sets it, groups of up to 20 members are assigned at once.",
};

/// `consumer.heartbeat.interval.ms`.
pub const CONSUMER_HEARTBEAT_INTERVAL: GroupConfigDef = GroupConfigDef {
    name: "consumer.heartbeat.interval.ms",
    broker_synonym: "group.consumer.heartbeat.interval.ms",
    bounds: ["group.consumer.min.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms"],
    allowed: AllowedValues::Int(1, i32::MAX),
    documentation: "The heartbeat interval of the group's members, in milliseconds. If neither the group nor \
                    the broker sets it, the coordinator chooses an interval of at most 5 s.",
};

/// `consumer.session.timeout.ms`.
pub const CONSUMER_SESSION_TIMEOUT: GroupConfigDef = GroupConfigDef {
    name: "consumer.session.timeout.ms",
    broker_synonym: "group.consumer.session.timeout.ms",
    bounds: ["group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms"],
    allowed: AllowedValues::Int(1, i32::MAX),
    documentation: "The time without a heartbeat after which a member is removed from the group, in milliseconds.",
};

/// Every group config, in the order in which Kafka checks their bounds.
pub const GROUP_CONFIGS: [GroupConfigDef; 3] =
    [CONSUMER_HEARTBEAT_INTERVAL, CONSUMER_SESSION_TIMEOUT, CONSUMER_ASSIGNMENT_INTERVAL];

impl GroupConfigDef {
    /// This config's value in a group's configs, if it is set.
    pub fn value_in(&self, configs: &ConfigMap) -> Option<i32> {
        configs.get(self.name)?.parse().ok()
    }

    fn find(name: &str) -> Result<&'static Self, String> {
        GROUP_CONFIGS.iter().find(|def| def.name == name).ok_or_else(|| match name.split_once('.') {
            Some((kind, _)) if UNSUPPORTED_GROUP_TYPES.contains(&kind) => format!(
                "Cannot set the group config {name}: {kind} groups are not supported. Remove it from the request."
            ),
            Some(_) | None => format!("Unknown group config name: {name}"),
        })
    }
}

impl BrokerConfigs {
    /// Validates all configs of a group. Returns them in canonical form, or an error in Kafka's wording.
    pub(super) fn normalize_group_configs(&self, configs: &ConfigMap) -> Result<ConfigMap, String> {
        let defs: Vec<_> = configs.keys().map(|name| GroupConfigDef::find(name)).collect::<Result<_, _>>()?;
        let mut normalized = ConfigMap::new();
        for (def, value) in defs.into_iter().zip(configs.values()) {
            normalized.insert(def.name.to_owned(), def.allowed.normalize(def.name, value)?);
        }
        let values = self.values();
        let own = |def: &GroupConfigDef| def.value_in(&normalized).map(i64::from);
        for def in &GROUP_CONFIGS {
            let Some(value) = own(def) else { continue };
            let (name, [min, max]) = (def.name, def.bounds);
            if self.number_or_default(min, &values).is_some_and(|min| value < min) {
                return Err(format!("{name} must be greater than or equal to {min}"));
            }
            if self.number_or_default(max, &values).is_some_and(|max| max < value) {
                return Err(format!("{name} must be less than or equal to {max}"));
            }
        }
        let (session, heartbeat) = (&CONSUMER_SESSION_TIMEOUT, &CONSUMER_HEARTBEAT_INTERVAL);
        let effective =
            |def: &GroupConfigDef| own(def).or_else(|| self.number_or_default(def.broker_synonym, &values));
        if effective(session)
            .zip(effective(heartbeat))
            .is_some_and(|(session, heartbeat)| session <= heartbeat)
        {
            return Err(format!("{} must be greater than {}", session.name, heartbeat.name));
        }
        Ok(normalized)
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
        let synonyms: Vec<Synonym> =
            own.into_iter().chain(self.synonyms(def.broker_synonym, values)).collect();
        let inherited =
            || self.number_or_default(def.broker_synonym, values).map(|number| number.to_string());
        let value = configs.get(def.name).cloned().or_else(inherited);
        DescribedConfig { value, source: source_of(&synonyms), synonyms }
    }

    /// A broker config's number, or Kafka's default if this broker has no entry for it.
    fn number_or_default(&self, name: &str, values: &BrokerValues) -> Option<i64> {
        self.number(name, values).or_else(|| kafka_broker_default(name)?.parse().ok())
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
                 the configs of unused groups, or set the group.consumer.* broker configs instead."
            );
            ApiError::new(ErrorCode::PolicyViolation, message)
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
