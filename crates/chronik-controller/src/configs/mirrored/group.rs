//! The configs of a group whose offsets a link copies.

use chronik_metadata::{ConfigMap, MetadataImage};

use super::{Difference, Followed, Origin, SourceConfig, changed_names};
use crate::configs::{BrokerConfigs, GroupConfigDef, kafka_broker_default, resource_type};

/// Plans the changes of a group's configs. `before` is what was last copied; any other local value stays, because the
/// group may belong to a local application. Inherited values count only if they apply to `group_type`.
pub fn follow_group(
    (configs, image): (&BrokerConfigs, &MetadataImage),
    (id, group_type): (&str, &str),
    source: &[SourceConfig],
    before: &ConfigMap,
) -> Followed {
    let (values, none) = (configs.values(), ConfigMap::new());
    let value_here =
        |def, own: &ConfigMap| configs.describe_group(def, own, &values).value.unwrap_or_default();
    let mut followed = Followed { copied: before.clone(), ..Followed::default() };
    let (mut wanted, mut compared) = (ConfigMap::new(), Vec::new());
    for config in source {
        let applies = config.name.split('.').next().is_some_and(|it| it.eq_ignore_ascii_case(group_type));
        if config.origin != Origin::Own && !applies {
            continue;
        }
        let Some(def) = GroupConfigDef::find(&config.name) else {
            followed.differences.extend(config.unknown());
            continue;
        };
        match def.allowed.normalize(def.name, &config.value) {
            Ok(value) => {
                let is_default =
                    def.broker_synonym().is_none_or(|it| kafka_broker_default(it) == Some(&value));
                // The timing of heartbeats and assignments is this cluster's, unless an operator has chosen it.
                if config.origin == Origin::Default && is_default && def.name.ends_with(".interval.ms") {
                    continue;
                }
                if config.origin == Origin::Own || value != value_here(def, &none) {
                    wanted.insert(def.name.to_owned(), value.clone());
                }
                compared.push((def, value));
            }
            Err(cause) => followed.differences.push(Difference::refused(def.name, &cause)),
        }
    }
    let current = image.group_configs(id).map_or(&none, |found| found);
    let mut names = changed_names(before, &wanted);
    names.retain(|name| [before.get(name), wanted.get(name)].contains(&current.get(name)));
    let next = followed.apply((configs, image), (resource_type::GROUP, id), current, &wanted, names);
    for (def, there) in compared {
        followed.compare(def.name, &value_here(def, &next), &there);
    }
    followed
}
