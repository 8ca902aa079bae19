//! TIER-6: no image has an uploaded record without the schemas that were committed before it.

use std::collections::BTreeMap;

use chronik_metadata::MetadataImage;

use crate::cluster::checkers::{Checkers, PartitionKey, Rule};
use crate::cluster::node::Node;
use crate::cluster::remote::SCHEMAS_TOPIC;

fn schemas_key(image: &MetadataImage) -> Option<PartitionKey> {
    image.topic(SCHEMAS_TOPIC).map(|topic| PartitionKey { topic: topic.id, partition: 0 })
}

impl Checkers {
    /// Notes the committed schemas, and the offsets that no replica has yet. That needs the logs of all nodes.
    pub(in crate::cluster) fn observe_schemas(&mut self, nodes: &[Node]) {
        let Some(image) = self.newest_image() else { return };
        let Some(schemas) = schemas_key(&image) else { return };
        let (mut ends, mut committed) = (BTreeMap::new(), 0);
        for node in nodes.iter().filter(|node| !node.membership.is_gone()) {
            let Some(process) = node.serving().filter(|it| it.logs.failed().is_empty()) else { return };
            for log in process.logs.logs() {
                let key =
                    PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
                if key == schemas {
                    committed = log.committed_below().get().max(committed);
                } else {
                    let end = ends
                        .entry(key)
                        .or_insert_with(|| image.remote_head(key.into()).map_or(0, |it| it.end_offset()));
                    *end = log.log_end_offset().get().max(*end);
                }
            }
        }
        for (key, end) in ends {
            self.remote.uploads.entry(key).or_default().schemas_before.insert(end, committed);
        }
    }

    /// Checks a head that ends at `end`.
    pub(super) fn check_schemas(&mut self, image: &MetadataImage, key: PartitionKey, end: i64) {
        let Some((schemas, uploads)) = schemas_key(image).zip(self.remote.uploads.get(&key)) else { return };
        let uploaded = image.remote_head(schemas.into()).map_or(0, |head| head.end_offset());
        if let Some((offset, needed)) =
            uploads.schemas_before.range(..end).next_back().filter(|(_, it)| uploaded < **it)
        {
            let name = self.name_of(key);
            let text = format!(
                "{name} offset {offset} follows {needed} schemas, but is uploaded with only {uploaded}"
            );
            self.report(Rule::Schemas, text);
        }
    }
}
