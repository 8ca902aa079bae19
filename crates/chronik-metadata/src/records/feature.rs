//! Features of the cluster that clients go by, each with a level in force (KIP-584).
//!
//! A cluster has the newest level that all of its builds know, until an operator sets another one. Say that nodes of format 2 are upgraded
//! to this build: with format 3 `transaction.version` is 2, and clients begin their next transactions so.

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
    /// Kafka's name of it.
    pub name: &'static str,
    /// The lowest level.
    pub min_level: i16,
    /// The highest level, which a cluster has unless an operator sets another one.
    pub max_level: i16,
    /// The first format whose builds all support that.
    pub format_version: u32,
}

/// The features that there are. With `transaction.version` 2 the epoch of a producer rises with each transaction, and partitions
/// are added to transactions by writing to them (KIP-890).
pub const SUPPORTED_FEATURES: [SupportedFeature; 1] =
    [SupportedFeature { name: "transaction.version", min_level: 0, max_level: 2, format_version: 3 }];

/// Puts a level of a feature in force.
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
    /// This level of the feature is in force from now on.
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

/// What the image says of features.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Features {
    /// The levels that operators have set.
    set: RedBlackTreeMapSync<Arc<str>, i16>,
    /// The entry that has last changed a level.
    changed_at: LogIndex,
}

impl MetadataImage {
    /// The level of a feature that is in force.
    pub fn feature_level(&self, feature: &SupportedFeature) -> i16 {
        let is_known = feature.format_version <= self.format_version();
        let set = self.sections.features.set.get(feature.name).copied();
        set.unwrap_or(if is_known { feature.max_level } else { feature.min_level })
    }

    /// The entry that has last changed a level: of two answers the one with the higher index is the newer.
    pub fn features_changed_at(&self) -> LogIndex {
        self.sections.features.changed_at
    }

    /// Levels rise with the format.
    pub(super) fn note_format_raised(&mut self) {
        self.sections.features.changed_at = self.applied_index;
    }
}

/// These fields of a snapshot.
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
                .map_err(|_| inconsistent(format!("the level {level} of the feature {name}")))?;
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
    fn a_cluster_has_the_newest_level_that_all_know_unless_another_is_set() {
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
