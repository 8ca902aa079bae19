//! Assembles a broker. The server, the simulator and the tests all use this code.
//!
//! 1. Read the registration file. This comes first because recovery invalidates the file if it finds corruption.
//! 2. Recover the logs, with their topic configs from the metadata.
//! 3. Create the broker and subscribe it to the metadata log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::Disk;
use chronik_log::{LogError, LogManager, ManagerOptions, StartingLogManager};
use chronik_metadata::MetadataImage;
use chronik_types::{BrokerEpoch, LogIndex, Now, Term};

use crate::broker::{Broker, BrokerParts};
use crate::config::{BrokerConfig, log_format, topic_log_config};
use crate::controller::RestartState;
use crate::registration_file::{self, PreviousRegistration, RegistrationFile};

/// The metadata log's directory in the data directory. It cannot collide with a partition directory, whose name ends in
/// a dash and a number.
pub const METADATA_DIR: &str = "raft";

/// A data directory whose logs are locked and listed, but not recovered yet.
pub struct Recovery {
    logs: StartingLogManager,
    registration_file: RegistrationFile,
    previous_registration: Option<PreviousRegistration>,
    disk_epoch: Option<BrokerEpoch>,
    has_new_first_disk: bool,
}

/// The recovered logs, and the registration under which they were written.
pub struct Recovered {
    /// The logs.
    pub logs: Arc<LogManager>,
    /// This node's registration file.
    pub registration_file: RegistrationFile,
    /// The registration under which the logs were last written, unless they may have lost records since.
    pub previous_registration: Option<PreviousRegistration>,
    /// The last broker epoch recorded on this disk, even if records were lost since.
    pub disk_epoch: Option<BrokerEpoch>,
    on_failure: Arc<dyn Fn() + Send + Sync>,
}

impl Recovery {
    /// Locks and lists the logs in the log directories. `data_dir` has the metadata log; it is either the first of them
    /// or none of them.
    pub fn begin(
        disk: Arc<dyn Disk>,
        (data_dir, log_dirs): (&Path, Vec<PathBuf>),
        mut options: ManagerOptions,
        config: &BrokerConfig,
        image: Arc<MetadataImage>,
        now: Now,
    ) -> Result<Self, LogError> {
        let registration_file = RegistrationFile::new(Arc::clone(&disk), data_dir, options.boot_id.clone());
        options.dirs.placement_dir = Some(data_dir.join(METADATA_DIR));
        options.dirs.is_same_boot = registration_file.is_same_boot();
        options.format = log_format(&image);
        options.dirs.node_id = config.node_id;
        options.dirs.cluster_id = image.cluster_id().map(str::to_owned);
        let values = config.topic_values.with_image(&image, config.node_id);
        let config_for = move |topic: &str| topic_log_config(&image, &values, topic);
        let other_count = log_dirs.iter().all(|dir| dir != data_dir).then_some(log_dirs.len());
        let logs = LogManager::open(disk, log_dirs, options, Arc::new(config_for), now)?;
        if logs.dirs().was_blank() && !registration_file.is_first() {
            tracing::warn!(
                "The checkpoint and journal of the logs were deleted; other replicas take precedence"
            );
            registration_file::report(registration_file.remove());
        }
        let registration_file = registration_file.with_copies(logs.dirs().paths());
        let (previous_registration, disk_epoch) =
            (registration_file.previous(), registration_file.disk_epoch());
        // A disk that held only the metadata log has taken no log with it.
        let has_all_logs = other_count == Some(logs.dirs().paths().filter(|(_, is_known)| *is_known).count());
        let has_new_first_disk = registration_file.has_only_copies() && !has_all_logs;
        let file = registration_file.clone();
        logs.set_loss_listener(Box::new(move || {
            tracing::warn!("Local log data was lost; other replicas take precedence");
            registration_file::report(file.invalidate());
        }));
        Ok(Self { logs, registration_file, previous_registration, disk_epoch, has_new_first_disk })
    }

    /// Returns the number of partitions to recover.
    pub fn partition_count(&self) -> usize {
        self.logs.partition_count()
    }

    /// Recovers one partition. Returns false if none is left to start. Several threads may call it concurrently.
    pub fn recover_next(&self, now: Now) -> bool {
        self.logs.recover_next(now)
    }

    /// Recovers the remaining partitions.
    ///
    /// From now on a log directory failure invalidates the registration file. The directory's contents are then
    /// uncertain, so the next registration reports possible data loss (KIP-966). `on_failure` is called if the broker
    /// cannot continue with its other directories.
    pub fn finish(self, now: Now, on_failure: Box<dyn Fn() + Send + Sync>) -> Recovered {
        let Self { logs, registration_file, previous_registration, disk_epoch, has_new_first_disk } = self;
        let logs = logs.finish(now);
        if has_new_first_disk {
            logs.dirs().distrust_placement();
        }
        let on_failure: Arc<dyn Fn() + Send + Sync> = on_failure.into();
        let (file, manager, fail) =
            (registration_file.clone(), Arc::downgrade(&logs), Arc::clone(&on_failure));
        logs.set_offline_listener(Box::new(move || {
            registration_file::report(file.invalidate_permanently());
            if manager.upgrade().is_none_or(|logs| logs.dirs().has_failed()) {
                fail();
            }
        }));
        let previous_registration = previous_registration.filter(|_| !logs.has_lost_records());
        Recovered { logs, registration_file, previous_registration, disk_epoch, on_failure }
    }
}

impl Recovered {
    /// Creates the broker and subscribes it to the metadata log. `image_changed` is called after every change.
    pub(crate) fn into_broker(
        self,
        parts: BrokerParts,
        replayed_to: (LogIndex, Term),
        image_changed: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Broker> {
        let Self { logs, registration_file, previous_registration, disk_epoch, on_failure } = self;
        let was_graceful = registration_file.was_graceful() && logs.dirs().were_closed();
        let restart_state = RestartState {
            was_graceful,
            previous_registration: previous_registration.clone(),
            is_first_incarnation: registration_file.is_first(),
            disk_epoch,
            synced_topics: registration_file.synced_topics(),
            registration_file: registration_file.clone(),
            disk_incarnations: registration_file.disk_incarnations(),
            on_failure,
        };
        let broker = Broker::new(parts, logs, restart_state);
        if let Err(error) =
            registration_file.begin(previous_registration.as_ref(), was_graceful, broker.cluster.incarnation)
        {
            tracing::warn!(
                "Cannot persist this node's incarnation. If the node stops before its registration \
                 completes, it will have to catch up as if it had lost records: {error}"
            );
        }
        broker.controller.set_replayed_to(replayed_to.0, replayed_to.1);
        let follower = Arc::downgrade(&broker);
        let tracker = registration_file.tracker();
        broker.cluster.metadata.subscribe(Box::new(move |image, delta| {
            if let Some(broker) = follower.upgrade() {
                tracker.observe(broker.cluster.epoch_in(image));
                broker.metadata_changed(image, delta);
                image_changed();
            }
        }));
        broker.apply_metadata();
        broker
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use chronik_disk::{Fault, FaultRule, Operation, SimDisk};
    use chronik_log::{AppendOrigin, LogConfig};
    use chronik_protocol::records::{BatchBuilder, BatchOptions};
    use chronik_types::{LeaderEpoch, MonotonicMs, Offset, TimestampMs, TopicId, TopicPartition};

    use super::*;

    /// A broker that may have lost records must register without its previous broker epoch (KIP-966).
    #[test]
    fn failed_log_directory_invalidates_the_registration_file() {
        let disk = SimDisk::new();
        let now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
        let options = || ManagerOptions { boot_id: "boot".to_owned(), ..ManagerOptions::default() };
        let begin = || {
            let (config, image) = (BrokerConfig::default(), Arc::new(MetadataImage::default()));
            Recovery::begin(
                Arc::new(disk.clone()),
                (Path::new("/data"), vec!["/data".into()]),
                options(),
                &config,
                image,
                now,
            )
            .unwrap()
        };
        let failed_count = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&failed_count);
        let recovered = begin().finish(
            now,
            Box::new(move || {
                counter.fetch_add(1, Ordering::Relaxed);
            }),
        );
        recovered.registration_file.persist(BrokerEpoch(7), false).unwrap();
        assert!(recovered.registration_file.previous().is_some(), "without a reboot nothing is lost");
        let name = TopicPartition::new("orders", 0);
        let log = recovered.logs.get_or_create(&name, TopicId(1), Arc::new(LogConfig::default())).unwrap();
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(TimestampMs(1), None, Some(b"value"), &[]).unwrap();
        log.append(now, batch.finish().unwrap(), AppendOrigin::Client, LeaderEpoch(0)).unwrap();
        disk.inject(FaultRule::once(Operation::Sync, ".log", Fault::Io));
        recovered.logs.flush_queue().request(&log, Offset(1), None);
        recovered.logs.flush_queue().sync_batch();
        assert_eq!(failed_count.load(Ordering::Relaxed), 1);
        assert_eq!(recovered.registration_file.previous(), None, "the failed disk may have lost records");
    }
}
