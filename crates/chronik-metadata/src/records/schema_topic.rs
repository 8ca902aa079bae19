//! The topics that hold schemas, and the ownership of the schema registry's topic.

use std::sync::Arc;

use super::{ConfigResource, TopicImage};
use crate::image::MetadataImage;

/// The format in which the schema registry writes, and topics can require schemas.
pub const SCHEMA_REGISTRY_FORMAT: u32 = 11;
/// The topic config that makes this cluster's schema registry the only writer of a topic.
pub const SCHEMA_REGISTRY_MANAGED: &str = "schema.registry.managed";
/// The topic config that uploads a topic before all others, because it holds the schemas of their records.
pub const UPLOAD_FIRST: &str = "remote.upload.first";
/// A topic holds schemas if one of these configs is `true`.
pub(super) const SCHEMA_TOPIC_MARKS: [&str; 2] = [SCHEMA_REGISTRY_MANAGED, UPLOAD_FIRST];

impl MetadataImage {
    /// Whether this cluster's schema registry owns a topic. It owns a mirror only after the promotion.
    pub fn is_managed_schema_topic(&self, topic: &TopicImage) -> bool {
        self.has_managed_config(&topic.name) && self.read_only_mirror(topic).is_none()
    }

    pub(super) fn has_managed_config(&self, topic: &Arc<str>) -> bool {
        self.sections.configs.schema_topics.contains(topic)
            && self.config(&ConfigResource::Topic(Arc::clone(topic)), SCHEMA_REGISTRY_MANAGED) == Some("true")
    }

    /// The topics whose configs say that they hold schemas, by name. No other topic is visited.
    pub fn marked_schema_topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.sections.configs.schema_topics.iter().filter_map(|name| self.topic(name))
    }

    /// The topic that this cluster's schema registry owns.
    pub fn managed_schema_topic(&self) -> Option<&Arc<TopicImage>> {
        self.marked_schema_topics().find(|topic| self.is_managed_schema_topic(topic))
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::{LogIndex, Term, TopicId};

    use super::*;
    use crate::{Command, CommandBatch, CreateTopic, DeleteTopic, SetConfig, visited_count};

    fn apply(image: &MetadataImage, command: impl Into<Command>) -> MetadataImage {
        let index = LogIndex(image.applied_index().get() + 1);
        image.apply(index, Term(1), &CommandBatch::new(vec![command.into()])).unwrap().image
    }

    fn set(image: &MetadataImage, topic: &str, key: &str, value: &str) -> MetadataImage {
        apply(image, SetConfig::new(&ConfigResource::Topic(topic.into()), key, Some(value.to_owned())))
    }

    fn marked(image: &MetadataImage) -> Vec<&str> {
        assert_eq!(&MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), image);
        image.marked_schema_topics().map(|topic| &*topic.name).collect()
    }

    #[test]
    fn schema_topics_are_found_without_visiting_other_topics() {
        let mut image = MetadataImage::default();
        for (number, name) in (100..).zip(["a", "b", "c"]) {
            image = set(
                &apply(&image, CreateTopic::new(name, TopicId(number), 1, 1)),
                name,
                UPLOAD_FIRST,
                "false",
            );
        }
        image = set(&set(&image, "b", UPLOAD_FIRST, "true"), "c", SCHEMA_REGISTRY_MANAGED, "true");
        assert_eq!(marked(&image), ["b", "c"]);

        let before = visited_count();
        assert_eq!(image.managed_schema_topic().map(|topic| topic.id), Some(TopicId(102)));
        assert_eq!(visited_count(), before);

        image = set(&image, "b", UPLOAD_FIRST, "auto");
        assert_eq!(marked(&image), ["c"]);
        image =
            apply(&apply(&image, DeleteTopic::new(TopicId(102))), CreateTopic::new("c", TopicId(103), 1, 1));
        assert!(marked(&image).is_empty());
    }
}
