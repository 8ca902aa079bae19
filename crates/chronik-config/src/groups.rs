//! The value types of the settings of groups.

use crate::{AllowedValues, Invalid, Value, ValueType, list_items};

/// The protocols that Kafka accepts in `group.coordinator.rebalance.protocols`.
const PROTOCOLS: &[&str] = &["classic", "consumer", "share", "streams"];

/// The optional group protocols that are enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebalanceProtocols {
    /// The consumer protocol.
    pub consumer: bool,
    /// The streams protocol.
    pub streams: bool,
}

impl Value for RebalanceProtocols {
    const TYPE: ValueType = ValueType::ListOf(PROTOCOLS);
    fn parse(text: &str) -> Result<Self, Invalid> {
        let text = text.to_ascii_lowercase();
        let has = |protocol: &str| list_items(&text).any(|item| item == protocol);
        if !list_items(&text).all(|item| PROTOCOLS.contains(&item)) {
            Err(None)
        } else if has("classic") {
            Ok(Self { consumer: has("consumer"), streams: has("streams") })
        } else {
            Err(Some("the classic protocol cannot be disabled; add it".to_owned()))
        }
    }
}

/// A value of `group.consumer.assignors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Gives each member an even share, and moves as few partitions as possible.
    Uniform,
    /// Gives each member a contiguous range of each topic, so that topics of equal size are co-partitioned.
    Range,
}

impl Assignor {
    /// The name that clients use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

/// At least one assignor, without duplicates.
impl Value for Vec<Assignor> {
    const TYPE: ValueType = ValueType::ListOf(&["uniform", "range"]);
    fn parse(text: &str) -> Result<Self, Invalid> {
        let mut assignors = Vec::new();
        for item in list_items(text) {
            let assignor = match item {
                "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
                    Assignor::Uniform
                }
                "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Assignor::Range,
                _ => {
                    let item = item.escape_debug();
                    return Err(Some(format!(
                        "{item} is not built in, and Chronik cannot run Java plugins; remove it"
                    )));
                }
            };
            if !assignors.contains(&assignor) {
                assignors.push(assignor);
            }
        }
        if assignors.is_empty() { Err(None) } else { Ok(assignors) }
    }
}

/// Distinct keys of client tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagKeys(pub Vec<String>);

impl Value for TagKeys {
    fn parse(text: &str) -> Result<Self, Invalid> {
        if text.contains(char::is_control) {
            return Err(None);
        }
        let keys = AllowedValues::TagKeys.normalize("the list", text);
        let keys = keys.map_err(|_| Some("a tag key is empty or repeated; remove it".to_owned()))?;
        Ok(Self(list_items(&keys).map(str::to_owned).collect()))
    }
}

/// The minimum time between two target assignments of a group, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignmentInterval {
    /// The default, which applies only to large groups.
    Default(i32),
    /// A value that an operator has set.
    Set(i32),
}

impl Value for AssignmentInterval {
    const TYPE: ValueType = ValueType::Integer;
    fn parse(text: &str) -> Result<Self, Invalid> {
        i32::parse(text).map(Self::Set)
    }

    fn parse_default(text: &str) -> Result<Self, Invalid> {
        i32::parse(text).map(Self::Default)
    }
}

/// Clamps a group config to the broker's bounds, which may have changed since it was stored.
pub fn clamped(own: Option<i32>, [min, max]: [i32; 2]) -> Option<i32> {
    own.map(|value| value.min(max).max(min))
}
