//! Turns the metadata leader's liveness changes into fencing commands.
//!
//! | change | command |
//! |---|---|
//! | `Silent`: no heartbeat for the session timeout | `FenceBroker` |
//! | `Gone`: the process has exited | `FenceBroker` |
//! | `Returned`: fenced, sending heartbeats and caught up | `UnfenceBroker` |

use chronik_metadata::{Command, FenceBroker, LivenessChange, MetadataImage, UnfenceBroker};

/// Returns the commands that apply these liveness changes to the image. Each requires the broker's current epoch,
/// because a later registration is a different process whose liveness is not known yet.
pub fn fencing_commands(image: &MetadataImage, changes: &[LivenessChange]) -> Vec<Command> {
    let mut commands = Vec::with_capacity(changes.len());
    // Unfencing comes last.
    let mut changes: Vec<&LivenessChange> = changes.iter().collect();
    changes.sort_by_key(|change| matches!(change, LivenessChange::Returned { .. }));
    for change in changes {
        let Some(broker) = image.registration(change.node()) else { continue };
        let epoch = Some(broker.epoch);
        match change {
            LivenessChange::Silent { node } if !broker.fenced => {
                tracing::info!("Fencing broker {node}: no heartbeat within the session timeout");
                commands.push(FenceBroker::new(*node, epoch).into());
            }
            LivenessChange::Gone { node } if !broker.fenced => {
                tracing::info!("Fencing broker {node}: its process has ended");
                commands.push(FenceBroker::new(*node, epoch).into());
            }
            LivenessChange::Returned { node } if broker.fenced => {
                tracing::info!("Unfencing broker {node}");
                commands.push(UnfenceBroker::new(*node, epoch).into());
            }
            LivenessChange::Silent { .. } | LivenessChange::Gone { .. } | LivenessChange::Returned { .. } => {
            }
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{Endpoint, RegisterBroker};
    use chronik_metadata::{InMemoryMetadata, MetadataLog as _};
    use chronik_types::NodeId;

    use std::sync::Arc;

    use chronik_metadata::CommandBatch;

    use super::*;

    fn image(brokers: &[(i32, bool)]) -> Arc<MetadataImage> {
        let log = InMemoryMetadata::new(NodeId(1));
        for (id, fenced) in brokers {
            let endpoint = Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "h".to_owned(),
                port: 1,
                security_protocol: 0,
            };
            let mut commands = vec![RegisterBroker::new(NodeId(*id), 1, vec![endpoint]).into()];
            if !fenced {
                commands.push(UnfenceBroker::new(NodeId(*id), None).into());
            }
            log.propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok())));
        }
        log.image()
    }

    fn check(change: LivenessChange, expected: &[&str]) {
        let image = image(&[(1, false), (2, true)]);
        let names: Vec<&str> = fencing_commands(&image, &[change]).iter().map(Command::name).collect();
        assert_eq!(names, expected, "{change:?}");
    }

    #[test]
    fn a_liveness_change_becomes_a_command_unless_the_image_already_reflects_it() {
        let node = NodeId;
        check(LivenessChange::Silent { node: node(1) }, &["FenceBroker"]);
        check(LivenessChange::Gone { node: node(1) }, &["FenceBroker"]);
        check(LivenessChange::Returned { node: node(2) }, &["UnfenceBroker"]);
        check(LivenessChange::Silent { node: node(2) }, &[]);
        check(LivenessChange::Gone { node: node(2) }, &[]);
        check(LivenessChange::Returned { node: node(1) }, &[]);
        check(LivenessChange::Gone { node: node(3) }, &[]);
    }

    #[test]
    fn simultaneous_changes_form_one_proposal_with_the_current_broker_epochs() {
        let image = image(&[(1, false), (2, true), (3, false)]);
        let changes = [
            LivenessChange::Gone { node: NodeId(1) },
            LivenessChange::Returned { node: NodeId(2) },
            LivenessChange::Silent { node: NodeId(3) },
        ];
        let epoch = |id| image.broker(NodeId(id)).map(|broker| broker.epoch);
        let expected: Vec<Command> = vec![
            FenceBroker::new(NodeId(1), epoch(1)).into(),
            FenceBroker::new(NodeId(3), epoch(3)).into(),
            UnfenceBroker::new(NodeId(2), epoch(2)).into(),
        ];
        assert_eq!(fencing_commands(&image, &changes), expected);
    }
}
