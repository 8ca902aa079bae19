//! The topics of the cluster, as far as groups need them.

use std::sync::Arc;

use chronik_types::TopicId;

/// What the coordinator asks of the metadata image.
pub trait Topics {
    /// The name of the topic with this id, if it exists.
    fn name_of(&self, id: TopicId) -> Option<Arc<str>>;
    /// The id of the topic with this name, if it exists.
    fn id_of(&self, name: &str) -> Option<TopicId>;
    /// Whether the client may know of the topic with this name, if there is one, and of offsets in it. It is asked before anything else
    /// is said of the topic.
    fn is_allowed(&self, name: &str) -> bool {
        let _: &str = name;
        true
    }
    /// How many partitions the topic has; 0 where it does not exist.
    fn partition_count(&self, name: &str) -> i32;
}
