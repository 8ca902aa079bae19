//! The keys that authorize changes in a cluster without logins. Each node prints its own, and accepts those of all.

use chronik_types::NodeId;

use super::key::Key;
use super::shared_state::SharedState;
use super::site::Site;

fn entry_name(node: NodeId) -> String {
    format!("console.key.{node}")
}

/// Replaces the key of this node's previous process.
pub(super) fn announce(state: &SharedState, node: NodeId, key: Option<&Key>) {
    state.stage([(entry_name(node), key.map(Key::digest))].into());
}

/// Whether a key authorizes changes on this node.
pub(super) fn accepts(site: &Site, key: &Key) -> bool {
    let Some(own) = &site.key else { return false };
    let digest = key.digest();
    own.digest() == digest
        || site.state.as_ref().is_some_and(|state| {
            let image = state.image();
            image.brokers().any(|broker| state.get(&entry_name(broker.id)).as_ref() == Some(&digest))
        })
}
