//! The topics whose logs sync every record.

use std::sync::Arc;

use crate::common::*;
use chronik_log::LogConfig;
use chronik_types::{Offset, TopicId, TopicPartition};

#[test]
fn only_newly_listed_topics_are_synced_until_the_list_is_persisted() {
    let node = Node::new(LogConfig::default());
    let logs = [("first", 1), ("second", 2)].map(|(name, id)| {
        let partition = TopicPartition::new(name, 0);
        node.manager.get_or_create(&partition, TopicId(id), Arc::clone(&node.config)).unwrap()
    });
    let append_and_list = |ids: &[u128], is_persisted| {
        for log in &logs {
            append(log, batch(BASE_MS, &[b"value"])).unwrap();
        }
        let topics = ids.iter().copied().map(TopicId).collect();
        assert_eq!(node.manager.set_synced_topics(&topics, || is_persisted).unwrap(), is_persisted);
        logs.each_ref().map(|log| log.recovery_point())
    };
    assert_eq!(append_and_list(&[1], true), [1, 0].map(Offset));
    assert_eq!(append_and_list(&[1, 2], false), [1, 2].map(Offset));
    assert_eq!(append_and_list(&[1, 2], true), [1, 3].map(Offset));
    assert_eq!(append_and_list(&[2], true), [1, 3].map(Offset));
    assert_eq!(logs.each_ref().map(|log| log.config().flush_messages), [None, Some(1)]);
    assert_eq!(append_and_list(&[1, 2], true), [5, 3].map(Offset));
}
