//! Decides whether the consumer, share and streams group protocols are enabled.

use chronik_coordinator::GroupType;
use chronik_metadata::{GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION};
use chronik_types::ErrorCode;

use super::Groups;

impl Groups {
    /// Fails, with a message for the client, unless a protocol is enabled here and supported by all nodes. As in Kafka,
    /// share groups do not depend on `group.coordinator.rebalance.protocols`.
    pub(crate) fn check_protocol(&self, group_type: GroupType) -> Result<(), (ErrorCode, &'static str)> {
        let cluster = &self.partitions.cluster;
        let lacks = |feature| cluster.metadata.image().feature_level(feature) < 1;
        let message = match group_type {
            GroupType::Consumer if !cluster.config.group_coordinator_rebalance_protocols.consumer => {
                "The consumer group protocol is disabled. Add it to group.coordinator.rebalance.protocols, or use \
                 group.protocol=classic."
            }
            GroupType::Consumer if lacks(&GROUP_VERSION) => {
                "The consumer group protocol needs the feature group.version 1. Run 'chronik upgrade finalize', \
                 raise the feature if it was lowered, or use group.protocol=classic."
            }
            GroupType::Share if lacks(&SHARE_VERSION) => {
                "Share groups need the feature share.version 1 or higher. Run 'chronik upgrade finalize', or raise \
                 the feature if it was lowered."
            }
            GroupType::Streams if !cluster.config.group_coordinator_rebalance_protocols.streams => {
                "The streams group protocol is disabled. Add it to group.coordinator.rebalance.protocols, or use \
                 group.protocol=classic."
            }
            GroupType::Streams if lacks(&STREAMS_VERSION) => {
                "The streams group protocol needs the feature streams.version 1. Run 'chronik upgrade finalize', \
                 raise the feature if it was lowered, or use group.protocol=classic."
            }
            GroupType::Consumer | GroupType::Share | GroupType::Streams => return Ok(()),
        };
        Err((ErrorCode::UnsupportedVersion, message))
    }
}
