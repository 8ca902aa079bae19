//! Rebuilds a lost cluster's metadata from its checkpoints. `source` chooses them, and `plan` turns them into commands.
//! The leaders then download or serve the records of their heads.

mod plan;
mod request;
pub mod retention;
mod source;
mod time;
mod warnings;

pub use plan::{LEADER_EPOCH_MARGIN, Place, has_user_topics, next_batch, settings_batches};
pub(crate) use plan::{is_restored_config, next_leader_epoch};
pub use request::{Request, check_agreement, is_pending};
pub use source::{Source, SourceError, check_cluster_id};
pub use time::{format_time, parse_time};

/// The topics with the positions of groups. They come from an older checkpoint than the others.
const POSITION_TOPICS: [&str; 2] = ["__consumer_offsets", "__share_group_state"];
/// The topics that a restored cluster recreates: it has other nodes, and no open transactions.
const SKIPPED_TOPICS: [&str; 2] = ["__meta", "__transaction_state"];

/// Whether a restore creates a topic.
pub fn is_restored_topic(name: &str) -> bool {
    !SKIPPED_TOPICS.contains(&name)
}

/// Whether a topic belongs to the brokers.
pub(crate) fn is_internal_topic(name: &str) -> bool {
    POSITION_TOPICS.contains(&name) || SKIPPED_TOPICS.contains(&name)
}
