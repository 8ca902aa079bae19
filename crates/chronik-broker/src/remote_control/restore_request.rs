//! Handles a restore that not all nodes were given the settings for.
//!
//! A controller that cannot run it passes the Raft leadership to a voter that can. If there is none, or the requests
//! differ, all nodes wait and log the cause, so the operator restarts only those that are wrong.

use chronik_metadata::{MetadataImage, QuorumChange};
use chronik_remote::restore::{Request, check_agreement, is_pending};
use chronik_types::NodeId;

use super::RemoteControl;

const NO_VOTER: &str = "no running voter of the metadata quorum has its settings; set remote.storage.url \
    (CHRONIK_REMOTE_STORAGE_URL) and restore (CHRONIK_RESTORE) on all nodes, including dedicated controllers";

fn can_restore(image: &MetadataImage, node: NodeId) -> bool {
    match image.remote_state().filter(|state| state.restore.is_some()) {
        Some(state) => image.remote_location_of(node) == Some(&*state.location),
        None => Request::of(image, node).is_some(),
    }
}

impl RemoteControl {
    /// Removes or reports the obstacles to a restore.
    pub(super) async fn watch_restore_requests(&self) {
        loop {
            self.wait_until(is_pending).await;
            // Nodes that start together have registered by then.
            self.pause().await;
            let image = self.image();
            if is_pending(&image)
                && let Err(cause) =
                    check_agreement(&image).and_then(|()| self.find_restoring_controller(&image))
            {
                self.remote.report_failure("restore", cause);
            }
        }
    }

    fn find_restoring_controller(&self, image: &MetadataImage) -> Result<(), String> {
        let quorum = self.cluster.metadata.quorum();
        let leader = quorum.leader.filter(|leader| image.registration(*leader).is_some());
        if leader.is_none_or(|leader| can_restore(image, leader)) {
            return Ok(());
        }
        let mut voters =
            image.registrations().filter(|node| node.is_active() && quorum.voters.contains(&node.id));
        let successor = voters.find(|node| can_restore(image, node.id)).ok_or(NO_VOTER)?.id;
        if quorum.is_leader {
            tracing::warn!(
                "This node lacks the settings of the restore, so node {successor} becomes the controller"
            );
            self.cluster.metadata.change_quorum(
                quorum.term,
                QuorumChange::TransferLeadership(successor),
                Box::new(drop),
            );
        }
        Ok(())
    }
}
