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
    is_barrier_in_flight: Arc<AtomicBool>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Unregistered,
    Registering(Arc<Mutex<Option<Result<(), ProposeError>>>>),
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
    pub fn enter_service(&self, startup: &mut Entry, now: Now) -> Result<bool, ProposeError> {
        let broker = &self.broker;
        if matches!(startup.stage, Stage::Unregistered) && broker.controller.may_register() {
            let outcome = Arc::new(Mutex::new(None));
            let slot = Arc::clone(&outcome);
            broker.controller.register(Box::new(move |registered| *slot.lock() = Some(registered.map(drop))));
            startup.stage = Stage::Registering(outcome);
        }
        if let Stage::Registering(outcome) = &startup.stage {
            let outcome = outcome.lock().take();
            match outcome {
                None => {}
                Some(Ok(())) => startup.stage = Stage::Registered,
                // Neither mends itself.
                Some(Err(error @ (ProposeError::Stopped { .. } | ProposeError::CannotApply(_)))) => {
                    return Err(error);
                }
                Some(Err(error)) => {
                    tracing::debug!("Registration failed; will retry: {error}");
                    startup.stage = Stage::Unregistered;
                }
            }
        }
        // Also where this node cannot register, for want of the room that deletions make.
        let are_settings_known = self.has_current_configs(startup);
        let is_in_contact = broker.cluster.is_in_contact(now.monotonic);
        if are_settings_known
            && matches!(startup.stage, Stage::Registered)
            && is_in_contact
            && broker.cluster.is_in_service()
            && broker.cluster.is_initialized()
        {
            // Only now is the image as new as the cluster's, and says what belongs to whom.
            broker.partitions.clean_up_stray_logs();
            broker.groups.load(now);
            broker.transactions.load(now);
            startup.stage = Stage::Serving;
        }
        Ok(startup.is_serving())
    }

    /// Whether the cluster has said what it has decided, so that what may go of the logs goes by settings that are in force. Asks,
    /// unless a question is under way.
    fn has_current_configs(&self, startup: &Entry) -> bool {
        let are_known = !self.logs.holds_deletions();
        if !are_known && !startup.is_barrier_in_flight.swap(true, Ordering::AcqRel) {
            let (logs, is_barrier_in_flight) =
                (Arc::clone(&self.logs), Arc::clone(&startup.is_barrier_in_flight));
            self.metadata.barrier(Box::new(move |outcome| {
                if outcome.is_ok() {
                    logs.allow_deletions();
                }
                is_barrier_in_flight.store(false, Ordering::Release);
            }));
        }
        are_known
    }
}
