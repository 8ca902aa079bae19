//! Feature flags that clients use, each with a finalized level (KIP-584).
//!
//! Unless an operator sets a level, the cluster uses the highest one that all its nodes support. For example, when
//! nodes on format 2 are upgraded and the format becomes 3, `transaction.version` becomes 2, and clients use it from
//! their next transaction.

use std::sync::Arc;

use chronik_types::LogIndex;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// A feature, and the levels that this build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedFeature {
    /// Kafka's name for the feature.
    pub name: &'static str,
    /// The lowest level.
    pub min_level: i16,
    /// The highest level, which is also the default.
    pub max_level: i16,
    /// The first metadata format in which all builds support `max_level`.
    pub format_version: u32,
}

/// The supported features. With `transaction.version` 2, the producer epoch is bumped for every transaction, and a
/// Produce adds its partitions to the transaction implicitly (KIP-890).
pub const SUPPORTED_FEATURES: [SupportedFeature; 1] =
    [SupportedFeature { name: "transaction.version", min_level: 0, max_level: 2, format_version: 3 }];

/// Sets a feature's finalized level.
#[derive(Clone, PartialEq, Message)]
pub struct SetFeatureLevel {
    /// The feature's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The level.
    #[prost(int32, tag = "2")]
    pub level: i32,
}

impl SetFeatureLevel {
    /// Creates a command that sets this level.
    pub fn new(name: impl Into<String>, level: i16) -> Self {
        Self { name: name.into(), level: level.into() }
    }
}

impl Record for SetFeatureLevel {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let unsupported = || CommandError::UnsupportedFeature { name: self.name.clone(), level: self.level };
        let feature = SUPPORTED_FEATURES.iter().find(|feature| feature.name == self.name);
        let feature = feature.ok_or_else(unsupported)?;
        let level = i16::try_from(self.level).ok();
        let level = level.filter(|level| (feature.min_level..=feature.max_level).contains(level));
        let level = level.ok_or_else(unsupported)?;
        if draft.next.feature_level(feature) != level {
            draft.next.sections.features.changed_at = draft.next.applied_index;
        }
        draft.next.sections.features.set.insert_mut(feature.name.into(), level);
        Ok(CommandOutput::Done)
    }
}

/// The feature section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Features {
    /// The levels that operators have set.
    set: RedBlackTreeMapSync<Arc<str>, i16>,
    /// The index of the last entry that changed a level.
    changed_at: LogIndex,
}

impl MetadataImage {
    /// A feature's finalized level.
    pub fn feature_level(&self, feature: &SupportedFeature) -> i16 {
        let is_known = feature.format_version <= self.format_version();
        let set = self.sections.features.set.get(feature.name).copied();
        set.unwrap_or(if is_known { feature.max_level } else { feature.min_level })
    }

    /// The index of the last entry that changed a level. Clients use it to tell which of two responses is newer.
    pub fn features_changed_at(&self) -> LogIndex {
        self.sections.features.changed_at
    }

    /// Records a feature change, because raising the format can raise the default levels.
    pub(super) fn on_format_raised(&mut self) {
        self.sections.features.changed_at = self.applied_index;
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FeaturesMessage {
    #[prost(message, repeated, tag = "12")]
    features: Vec<FeatureMessage>,
    #[prost(uint64, tag = "13")]
    changed_at: u64,
}

#[derive(Clone, PartialEq, Message)]
struct FeatureMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "2")]
    level: i32,
}

impl Section for Features {
    type Message = FeaturesMessage;

    fn to_message(&self) -> FeaturesMessage {
        let feature = |(name, level): (&Arc<str>, &i16)| FeatureMessage {
            name: name.to_string(),
            level: i32::from(*level),
        };
        FeaturesMessage {
            features: self.set.iter().map(feature).collect(),
            changed_at: self.changed_at.get(),
        }
    }

    fn from_message(message: FeaturesMessage) -> Result<Self, SnapshotError> {
        let mut set = RedBlackTreeMapSync::default();
        for FeatureMessage { name, level } in message.features {
            let level = i16::try_from(level)
                .map_err(|_| inconsistent(format!("feature {name} has the invalid level {level}")))?;
            set.insert_mut(name.into(), level);
        }
        Ok(Self { set, changed_at: LogIndex(message.changed_at) })
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::Term;

    use super::*;
    use crate::{Command, CommandBatch, SetFormatVersion};

    fn apply(image: &MetadataImage, command: impl Into<Command>) -> MetadataImage {
        let index = LogIndex(image.applied_index().get() + 1);
        image.apply(index, Term(1), &CommandBatch::new(vec![command.into()])).unwrap().image
    }

    #[test]
    fn the_level_defaults_to_the_highest_that_all_nodes_support() {
        let feature = &SUPPORTED_FEATURES[0];
        let level = |image: &MetadataImage| (image.feature_level(feature), image.features_changed_at().get());
        let image = MetadataImage::default();
        assert_eq!(level(&image), (0, 0));
        let image = apply(&image, SetFormatVersion::new(3));
        assert_eq!(level(&image), (2, 1));
        let image = apply(&image, SetFeatureLevel::new(feature.name, 2));
        assert_eq!(level(&image), (2, 1), "nothing changes");
        let image = apply(&image, SetFeatureLevel::new(feature.name, 1));
        assert_eq!(level(&image), (1, 3));
        for (name, wrong) in [(feature.name, 3), (feature.name, -1), ("metadata.version", 1)] {
            assert_eq!(level(&apply(&image, SetFeatureLevel::new(name, wrong))), (1, 3), "{name} {wrong}");
        }
    }
}
