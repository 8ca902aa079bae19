//! The configs of a mirror.

use std::collections::BTreeMap;

use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigMap, ConfigResource, DELETION_FORMAT, MetadataImage,
    SCHEMA_REGISTRY_FORMAT, SCHEMA_REGISTRY_MANAGED,
};

use super::{Difference, Followed, Origin, SourceConfig, changed_names};
use crate::api_error::ApiError;
use crate::configs::managed::{check_unmanaged, is_managed, is_safe_change};
use crate::configs::remote_rules::SKIP_LOST;
use crate::configs::schemas::{check_schema_support, is_validation_config};
use crate::configs::table::{TABLE_MODE, check_table_constraints, is_table_config};
use crate::configs::topic::{COMPACTION_LAGS, number};
use crate::configs::{
    BrokerConfigs, BrokerValues, ConfigSource, DELETION_PROTECTION, MIN_INSYNC_REPLICAS, TopicConfigDef,
    UPLOAD_FIRST, check_config_support, check_remote_constraints, effective, resource_type,
};
use crate::ranking::LEADER_RACKS;
use crate::topics::check_configs;

const TIERED: &str = "remote.storage.enable";
const BACKUP: &str = "remote.backup.enable";
const COPY_DISABLED: &str = "remote.log.copy.disable";
const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
/// Before Kafka 4.0, it limits timestamps in each direction that has no limit of its own.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];

/// The source's valid values of the configs that Chronik has.
type Known = BTreeMap<&'static str, (&'static TopicConfigDef, String, Origin)>;

/// Validates the configs that a link sets on its mirrors, and returns them in canonical form.
pub fn check_link_configs(
    configs: &[(String, Option<String>)],
    image: &MetadataImage,
    values: &BrokerValues,
) -> Result<ConfigMap, ApiError> {
    let checked = check_configs(configs)?;
    check_unmanaged(&checked)?;
    // The other configs differ between mirrors, so they get the values that allow the most.
    let lenient = [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
    let lenient = lenient.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    let lenient = lenient.chain(checked.clone()).collect();
    check_remote_constraints(image, "", &lenient, values)
        .and_then(|()| check_table_constraints(image, "", &lenient, values))
        .and_then(|()| check_schema_support(image, &checked))
        .and_then(|()| check_config_support(image, &checked))
        .map_err(|message| ApiError::new(chronik_types::ErrorCode::InvalidConfig, message))?;
    Ok(checked)
}

/// What the configs of a link's mirrors depend on, besides their sources.
#[derive(Clone, Copy)]
pub struct TopicRules<'a> {
    /// This broker's configs.
    pub configs: &'a BrokerConfigs,
    /// The current metadata.
    pub image: &'a MetadataImage,
    /// The configs that the link sets.
    pub link_configs: &'a ConfigMap,
    /// The number of replicas that a new mirror gets.
    pub new_replica_count: usize,
}

impl TopicRules<'_> {
    /// Like [`Self::follow`], for a cluster whose registry uses `schema_topic`. Validation is omitted unless this cluster
    /// gets the source's schemas, because the promoted topic would reject every record. Only `schema_topic` may become
    /// managed, because no other could be released.
    pub fn follow_with_schemas(
        &self,
        (schema_topic, has_schemas): (&str, bool),
        topic: &str,
        source: &[SourceConfig],
        before: &ConfigMap,
    ) -> Followed {
        let is_omitted = |it: &SourceConfig| {
            !has_schemas && is_validation_config(&it.name)
                || topic != schema_topic && it.name == SCHEMA_REGISTRY_MANAGED
        };
        if !source.iter().any(is_omitted) {
            return self.follow(topic, source, before);
        }
        let (omitted, kept): (Vec<_>, Vec<_>) = source.iter().cloned().partition(is_omitted);
        let mut followed = self.follow(topic, &kept, before);
        let is_validated = omitted.iter().any(|it| crate::configs::enables_validation(&it.name, &it.value));
        followed.differences.extend(is_validated.then_some(Difference::NotValidated));
        followed
    }

    /// Plans the configs of a mirror. `before` is what was last copied; only changes since then are applied, so that
    /// local changes stay. A topic that does not exist yet is to be created with [`Followed::copied`].
    pub fn follow(&self, topic: &str, source: &[SourceConfig], before: &ConfigMap) -> Followed {
        let (values, none) = (self.values_for(topic), ConfigMap::new());
        let current = self.image.configs(&ConfigResource::Topic(topic.into())).map_or(&none, |found| found);
        let mut followed = Followed { copied: before.clone(), ..Followed::default() };
        let known = known_configs(source, &mut followed.differences);
        let is_source_tiered = known.get(TIERED).is_some_and(|(_, value, _)| value == "true");
        let copies_tiering =
            is_source_tiered && (values.has_remote_storage() || number(TIERED, current, &values));
        let mut wanted = ConfigMap::new();
        for (&name, (def, value, origin)) in &known {
            let is_wanted = match name {
                COPY_DISABLED => false,
                DELETION_PROTECTION if self.image.format_version() < DELETION_FORMAT => false,
                UPLOAD_FIRST if self.image.format_version() < CONSISTENT_RESTORE_FORMAT => false,
                _ if (name == SCHEMA_REGISTRY_MANAGED || is_validation_config(name))
                    && self.image.format_version() < SCHEMA_REGISTRY_FORMAT =>
                {
                    false
                }
                _ if is_tiering(name) && !copies_tiering => false,
                _ if *origin == Origin::Own || before.get(name) == Some(value) => true,
                _ if *origin == Origin::Default && is_validation_config(name) => false,
                _ if current.contains_key(name) && !before.contains_key(name) => false,
                _ => is_inherited_value_needed(def, value, &values),
            };
            wanted.extend(is_wanted.then(|| (name.to_owned(), value.clone())));
        }
        let is_managed = is_managed(&wanted);
        let overrides = self.link_configs.clone().into_iter();
        wanted.extend(overrides.filter(|(name, value)| !is_managed || is_safe_change(name, Some(value))));
        // Turning tiering off deletes the records that are only in the bucket.
        if before.get(TIERED).is_some_and(|it| it == "true") && !wanted.contains_key(TIERED) {
            let kept = before
                .iter()
                .filter(|(name, _)| is_tiering(name))
                .map(|(name, it)| (name.clone(), it.clone()));
            wanted = kept.chain(wanted).collect();
        }
        fit_tiering(&mut wanted, number(TIERED, current, &values), &values);
        // A default at the source may have changed since the topic got its own lag. As there, the minimum prevails.
        let [min_lag, max_lag] = COMPACTION_LAGS.map(|name| number::<i64>(name, &wanted, &values));
        if max_lag < min_lag && !self.link_configs.contains_key(COMPACTION_LAGS[1]) {
            wanted.insert(COMPACTION_LAGS[1].to_owned(), min_lag.to_string());
        }
        let next = if self.image.topic(topic).is_some() {
            let names = changed_names(before, &wanted);
            followed.apply((self.configs, self.image), (resource_type::TOPIC, topic), current, &wanted, names)
        } else {
            // A table that the link asks for must not prevent the copy.
            if let Err(cause) = check_table_constraints(self.image, topic, &wanted, &values) {
                wanted.remove(TABLE_MODE);
                followed.differences.push(Difference::refused(TABLE_MODE, &cause));
            }
            followed.copied.clone_from(&wanted);
            wanted
        };
        let is_tiered: bool = number(TIERED, &next, &values);
        followed.differences.extend((is_source_tiered && !is_tiered).then_some(Difference::NotTiered));
        for (name, (def, there, origin)) in known {
            // The platforms differ in how they spell the defaults of validation.
            let is_unset = origin != Origin::Own && is_validation_config(name) && !next.contains_key(name);
            let (here, source) = effective(def, &next, &values);
            // Otherwise each link from a cluster with Kafka's default would advise to give up the safer one.
            let is_safer_default = name == MIN_INSYNC_REPLICAS
                && source == ConfigSource::Default
                && origin != Origin::Own
                && there == def.default;
            if !is_unset
                && !is_safer_default
                && !self.link_configs.contains_key(name)
                && (!is_tiering(name) || is_source_tiered && is_tiered)
            {
                followed.compare(name, here, &there);
            }
        }
        followed
    }

    /// The values that a mirror inherits, or will inherit once it exists.
    fn values_for(&self, topic: &str) -> BrokerValues {
        match self.image.topic(topic) {
            Some(_) => self.configs.values().for_topic(self.image, topic),
            None => self.configs.values().for_new_topic(self.image, self.new_replica_count),
        }
    }
}

fn is_tiering(name: &str) -> bool {
    ![BACKUP, UPLOAD_FIRST].contains(&name)
        && (name.starts_with("remote.") || name.starts_with("local.retention."))
}

fn known_configs(source: &[SourceConfig], differences: &mut Vec<Difference>) -> Known {
    let find = |name: &str| source.iter().find(|it| it.name == name);
    let unlimited = TIMESTAMP_LIMITS
        .into_iter()
        .filter(|name| find(name).is_none_or(|it| it.value.parse() == Ok(i64::MAX)));
    let translated = unlimited.filter_map(|name| Some((name, find(TIMESTAMP_DIFFERENCE)?)));
    let mut known = Known::new();
    for (name, config) in source.iter().map(|it| (it.name.as_str(), it)).chain(translated) {
        // Throttles and racks name the source's brokers, and tables and consent to a loss apply only to the source's bucket.
        if name.ends_with(".throttled.replicas")
            || is_table_config(name)
            || [TIMESTAMP_DIFFERENCE, DELETE_ON_DISABLE, SKIP_LOST, LEADER_RACKS].contains(&name)
        {
            continue;
        }
        match TopicConfigDef::find(name).map(|def| (def, def.normalize(&config.value))) {
            Some((def, Ok(value))) => drop(known.insert(def.name, (def, value, config.origin))),
            Some((_, Err(cause))) => differences.push(Difference::refused(name, &cause)),
            None => differences.extend(config.unknown()),
        }
    }
    known
}

/// Whether a value that the source's topic inherits must be set on the mirror.
fn is_inherited_value_needed(def: &TopicConfigDef, there: &str, values: &BrokerValues) -> bool {
    let none = ConfigMap::new();
    let (here, origin) = effective(def, &none, values);
    let (local, at_source) = (here.parse::<i64>().ok(), there.parse::<i64>().ok());
    // A cluster keeps its own backup policy, and the durability that its operator has raised.
    let stays_local = match def.name {
        BACKUP => true,
        MIN_INSYNC_REPLICAS => at_source < local,
        "flush.messages" | "flush.ms" => local < at_source,
        _ => false,
    };
    // The other nodes may lack a setting of this one.
    let is_same_everywhere = here == there
        && (here == def.default
            || matches!(origin, ConfigSource::Default | ConfigSource::DynamicDefaultBroker));
    !stays_local && !is_same_everywhere
}

/// Adapts tiering configs, which a link sets on all its mirrors alike, to one topic.
fn fit_tiering(wanted: &mut ConfigMap, is_tiered_now: bool, values: &BrokerValues) {
    if !is_tiered_now && number::<String>("cleanup.policy", wanted, values).contains("compact") {
        wanted.retain(|name, _| !is_tiering(name));
    }
    if !number::<bool>(TIERED, wanted, values) {
        return;
    }
    for unit in ["bytes", "ms"] {
        let names = ["retention", "local.retention", "remote.copy.lag"].map(|name| format!("{name}.{unit}"));
        let [total, mut local, lag] = names.each_ref().map(|name| number::<i64>(name, wanted, values));
        let [_, local_name, lag_name] = names;
        if 0 <= total && (local == -1 || total < local) {
            local = total;
            wanted.insert(local_name, total.to_string());
        }
        let local = if local == -2 { total } else { local };
        if 0 <= local && local < lag {
            wanted.insert(lag_name, local.to_string());
        }
    }
}
