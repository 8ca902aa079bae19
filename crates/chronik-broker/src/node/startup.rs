//! A node's way into service.
//!
//! | stage | left when |
//! |---|---|
//! | unregistered | the cluster has a name, or this node is the one to give it, and the logs are recovered |
//! | asked | the metadata log has answered; where it has refused, the node asks again |
//! | registered | the controller has heard of the broker, the cluster has begun, and this node knows all that was decided |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{MetadataLog as _, ProposeError};
use chronik_types::Now;
use parking_lot::Mutex;

use super::running::Node;

/// How far a node has come on its way into service.
#[derive(Default)]
pub struct Entry {
    stage: Stage,
    /// The cluster is asked at the moment for what it has decided.
    is_asking: Arc<AtomicBool>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Unregistered,
    Asked(Arc<Mutex<Option<Result<(), ProposeError>>>>),
    Registered,
    Serving,
}

impl Entry {
    /// Whether the node serves.
    pub fn is_serving(&self) -> bool {
        matches!(self.stage, Stage::Serving)
    }
}

impl Node {
    /// Takes the node a step further, and says whether it serves. An error means that it never will.
    pub fn enter_service(&self, entry: &mut Entry, now: Now) -> Result<bool, ProposeError> {
        let broker = &self.broker;
        if matches!(entry.stage, Stage::Unregistered) && broker.controller.may_register() {
            let outcome = Arc::new(Mutex::new(None));
            let told = Arc::clone(&outcome);
            broker.controller.register(Box::new(move |registered| *told.lock() = Some(registered.map(drop))));
            entry.stage = Stage::Asked(outcome);
        }
        if let Stage::Asked(outcome) = &entry.stage {
            let outcome = outcome.lock().take();
            match outcome {
                None => {}
                Some(Ok(())) => entry.stage = Stage::Registered,
                // Neither mends itself.
                Some(Err(error @ (ProposeError::Stopped { .. } | ProposeError::CannotApply(_)))) => {
                    return Err(error);
                }
                Some(Err(error)) => {
                    tracing::debug!("Registration failed; will retry: {error}");
                    entry.stage = Stage::Unregistered;
                }
            }
        }
        // Also where this node cannot register, for want of the room that deletions make.
        let are_settings_known = self.knows_newest_settings(entry);
        let is_in_contact = broker.cluster.is_in_contact(now.monotonic);
        if are_settings_known
            && matches!(entry.stage, Stage::Registered)
            && is_in_contact
            && broker.cluster.is_in_service()
            && broker.cluster.is_initialized()
        {
            // Only now is the image as new as the cluster's, and says what belongs to whom.
            broker.partitions.retire_strays();
            broker.groups.load(now);
            broker.transactions.load(now);
            entry.stage = Stage::Serving;
        }
        Ok(entry.is_serving())
    }

    /// Whether the cluster has said what it has decided, so that what may go of the logs goes by settings that are in force. Asks,
    /// unless a question is under way.
    fn knows_newest_settings(&self, entry: &Entry) -> bool {
        let are_known = !self.logs.holds_deletions();
        if !are_known && !entry.is_asking.swap(true, Ordering::AcqRel) {
            let (logs, is_asking) = (Arc::clone(&self.logs), Arc::clone(&entry.is_asking));
            self.metadata.barrier(Box::new(move |outcome| {
                if outcome.is_ok() {
                    logs.allow_deletions();
                }
                is_asking.store(false, Ordering::Release);
            }));
        }
        are_known
    }
}
