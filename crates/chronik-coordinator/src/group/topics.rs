//! The group coordinator's view of the cluster's topics.

use std::sync::Arc;

use chronik_types::TopicId;

/// The topic lookups that the coordinator needs from the metadata image.
pub trait Topics {
    /// The name of the topic with this id, if it exists.
    fn name_of(&self, id: TopicId) -> Option<Arc<str>>;
    /// The id of the topic with this name, if it exists.
    fn id_of(&self, name: &str) -> Option<TopicId>;
    /// Whether the client is authorized for the topic with this name and for its offsets, whether or not the topic
    /// exists. The coordinator checks this before it reveals anything about the topic.
    fn is_allowed(&self, name: &str) -> bool {
        let _: &str = name;
        true
    }
    /// The topic's partition count; 0 if it does not exist.
    fn partition_count(&self, name: &str) -> i32;
}
