//! The settings of the streams group protocol (KIP-1071).

use chronik_broker::config::{AllowedValues, StreamsGroupConfig};

use super::consumer_groups::items;
use super::options::Config;
use super::value::{Invalid, Value, ValueType};

impl Config {
    /// The `group.streams.*` settings.
    pub(super) fn streams_groups(&self) -> StreamsGroupConfig {
        StreamsGroupConfig {
            timing: self.group_timing("streams"),
            max_size: self.group_streams_max_size,
            standby_replicas: self.group_streams_num_standby_replicas,
            standby_replicas_max: self.group_streams_max_standby_replicas,
            initial_rebalance_delay_ms: self.group_streams_initial_rebalance_delay_ms,
            task_offset_interval_ms: self.group_streams_task_offset_interval_ms,
            task_offset_interval_min_ms: self.group_streams_min_task_offset_interval_ms,
            acceptable_recovery_lag: self.group_streams_acceptable_recovery_lag,
            rack_aware_tags: self.group_streams_rack_aware_assignment_tags.0.clone(),
        }
    }
}

/// Distinct keys of client tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagKeys(pub Vec<String>);

impl Value for TagKeys {
    const TYPE: ValueType = ValueType::Text;
    fn parse(text: &str, range: (i64, i64)) -> Result<Self, Invalid> {
        let text = Option::<String>::parse(text, range)?.unwrap_or_default();
        let keys = AllowedValues::TagKeys.normalize("the list", &text);
        let keys = keys.map_err(|_| Some("a tag key is empty or repeated; remove it".to_owned()))?;
        Ok(Self(items(&keys).map(str::to_owned).collect()))
    }
}
