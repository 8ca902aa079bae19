//! Takes a started node through registration until it can serve clients.
//!
//! | stage | ends when |
//! |---|---|
//! | unregistered | the cluster has an id or this node can assign one, and the logs are recovered |
//! | registering | the proposal completes; if it fails, the node retries |
//! | registered | the broker is unfenced, the cluster is bootstrapped, the local image is current, and no restore is due |
//!
//! Retention and compaction are suspended until the local image is current (`LogManager::pause_deletions`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::holds_replicas;
use chronik_metadata::{MetadataLog as _, ProposeError, Roles};
use chronik_types::Now;
use parking_lot::Mutex;

use super::running::Node;

/// The progress of a node's startup.
#[derive(Default)]
pub struct Startup {
    stage: Stage,
    /// Whether a metadata read barrier is in flight.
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

impl Startup {
    /// Returns whether startup is complete.
    pub fn is_serving(&self) -> bool {
        matches!(self.stage, Stage::Serving)
    }
}

impl Node {
    /// Advances the startup, and returns whether the node can serve clients. An error is permanent.
    pub fn advance_startup(&self, startup: &mut Startup, now: Now) -> Result<bool, ProposeError> {
        let broker = &self.broker;
        // Only a current image shows whether a former broker still holds replicas.
        let are_roles_possible = || {
            broker.cluster.roles() != Roles::Controller
                || self.has_current_configs(startup) && !self.is_controller_with_replicas()
        };
        if matches!(startup.stage, Stage::Unregistered)
            && are_roles_possible()
            && broker.controller.may_register()
            && broker.remote_control.admits_registration()
        {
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
                // These errors are permanent.
                Some(Err(error @ (ProposeError::Stopped { .. } | ProposeError::CannotApply(_)))) => {
                    return Err(error);
                }
                Some(Err(error)) => {
                    tracing::debug!("Registration failed; will retry: {error}");
                    startup.stage = Stage::Unregistered;
                }
            }
        }
        // This runs even if the node cannot register yet, because it may need the disk space that deletions free.
        let are_settings_known = self.has_current_configs(startup);
        let is_in_contact = broker.cluster.has_quorum_lease(now.monotonic);
        if are_settings_known
            && matches!(startup.stage, Stage::Registered)
            && is_in_contact
            && broker.cluster.is_unfenced()
            && broker.cluster.is_initialized()
            && broker.remote_control.admits_clients()
        {
            // The image is now current, so it shows which logs belong to this broker.
            broker.partitions.clean_up_stray_logs();
            broker.groups.load(now);
            broker.transactions.load(now);
            broker.share_states.load(now);
            startup.stage = Stage::Serving;
        }
        Ok(startup.is_serving())
    }

    /// Returns whether the startup waits for a restore from the bucket.
    pub fn is_restoring(&self) -> bool {
        self.broker.remote_control.is_restoring()
    }

    /// Returns why this node cannot start with its bucket, if so. The text gives the remedy.
    pub fn remote_refusal(&self) -> Option<String> {
        self.broker.remote_control.refusal()
    }

    /// Returns whether this node is configured as a controller only, but the current metadata has replicas on it. It
    /// never registers then, because its partitions would have a replica that is not a broker.
    pub fn is_controller_with_replicas(&self) -> bool {
        let cluster = &self.broker.cluster;
        cluster.roles() == Roles::Controller
            && !self.logs.are_deletions_paused()
            && holds_replicas(&self.image(), cluster.node_id())
    }

    /// Returns whether the image is known to be current, so that retention and compaction use the right topic configs.
    /// If not, starts a read barrier unless one is in flight.
    fn has_current_configs(&self, startup: &Startup) -> bool {
        let are_known = !self.logs.are_deletions_paused();
        if !are_known && !startup.is_barrier_in_flight.swap(true, Ordering::AcqRel) {
            let (logs, is_barrier_in_flight) =
                (Arc::clone(&self.logs), Arc::clone(&startup.is_barrier_in_flight));
            self.metadata.barrier(Box::new(move |outcome| {
                if outcome.is_ok() {
                    logs.resume_deletions();
                }
                is_barrier_in_flight.store(false, Ordering::Release);
            }));
        }
        are_known
    }
}
