//! A broker is put together here, for the server, the simulation and tests alike.
//!
//! What the last process left behind is read first, since a recovery that finds damage takes it back. Then the logs are recovered with
//! the settings that the metadata has for them. Then the broker follows the metadata.

use std::path::PathBuf;
use std::sync::Arc;

use chronik_disk::Disk;
use chronik_log::{LogError, LogManager, ManagerOptions, StartingLogManager};
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::{BrokerEpoch, LogIndex, Now, Term};

use crate::broker::{Broker, BrokerParts};
use crate::clock::SharedClock;
use crate::config::{BrokerConfig, topic_log_config};
use crate::controller::RestartState;
use crate::partitions::MetadataQueue;
use crate::peer::PeerClient;
use crate::registration_file::{self, LastLife, PreviousLife};

/// Logs on their way to a broker: locked, listed and not yet recovered.
pub struct Recovery {
    logs: StartingLogManager,
    registration_file: LastLife,
    previous_life: Option<PreviousLife>,
    disk_epoch: Option<BrokerEpoch>,
}

/// Recovered logs, and what is known of who wrote them.
pub struct Recovered {
    /// The logs.
    pub logs: Arc<LogManager>,
    /// The record of this node's registration.
    pub registration_file: LastLife,
    /// Under what the logs were last written, if nothing of them can have been lost since.
    pub previous_life: Option<PreviousLife>,
    /// The last registration that this disk knows of, whatever it has lost since.
    pub disk_epoch: Option<BrokerEpoch>,
}

/// What a broker reaches the world by.
pub struct BrokerDeps {
    /// The metadata log, with an image that is up to date with this node's disk.
    pub metadata: Arc<MetadataQueue>,
    /// The last entry that the metadata log had when the process started, and its term: what follows is new.
    pub replayed_to: (LogIndex, Term),
    /// Called after every change of the metadata: the controller may have something to do.
    pub image_changed: Box<dyn Fn() + Send + Sync>,
    /// The way to other brokers.
    pub peers: Arc<dyn PeerClient>,
    /// The clock.
    pub clock: SharedClock,
    /// Seeds every random choice.
    pub seed: [u8; 32],
}

impl Recovery {
    /// Locks and lists the logs in a data directory.
    pub fn begin(
        disk: Arc<dyn Disk>,
        data_dir: PathBuf,
        options: ManagerOptions,
        config: &BrokerConfig,
        image: Arc<MetadataImage>,
        now: Now,
    ) -> Result<Self, LogError> {
        let registration_file = LastLife::new(Arc::clone(&disk), &data_dir, options.boot_id.clone());
        let (previous_life, disk_epoch) = (registration_file.previous(), registration_file.disk_epoch());
        let values = config.topic_values.at(&image, config.node_id);
        let config_for = move |topic: &str| topic_log_config(&image, &values, topic);
        let logs = LogManager::open(disk, vec![data_dir], options, Arc::new(config_for), now)?;
        let file = registration_file.clone();
        logs.set_loss_listener(Box::new(move || {
            tracing::warn!("Local log data was lost; other replicas take precedence");
            registration_file::report(file.invalidate());
        }));
        Ok(Self { logs, registration_file, previous_life, disk_epoch })
    }

    /// How many partitions there are to recover.
    pub fn partition_count(&self) -> usize {
        self.logs.partition_count()
    }

    /// Recovers one more partition; false when there is none left to begin with. Several threads may call it.
    pub fn recover_next(&self, now: Now) -> bool {
        self.logs.recover_next(now)
    }

    /// Recovers what is left. `on_offline` is called when a log directory fails from now on: nobody knows what of it is there at
    /// the next start, so the cluster is told then not to count on it (KIP-966).
    pub fn finish(self, now: Now, on_offline: Box<dyn Fn() + Send + Sync>) -> Recovered {
        let Self { logs, registration_file, previous_life, disk_epoch } = self;
        let logs = logs.finish(now);
        let file = registration_file.clone();
        logs.set_offline_listener(Box::new(move || {
            registration_file::report(file.invalidate_permanently());
            on_offline();
        }));
        let previous_life = previous_life.filter(|_| !logs.has_lost_records());
        Recovered { logs, registration_file, previous_life, disk_epoch }
    }
}

impl Recovered {
    /// The broker of these logs, which follows the metadata from now on.
    pub fn into_broker(self, config: BrokerConfig, deps: BrokerDeps) -> Arc<Broker> {
        let Self { logs, registration_file, previous_life, disk_epoch } = self;
        let BrokerDeps { metadata, replayed_to, image_changed, peers, clock, seed } = deps;
        let broker = Broker::new(BrokerParts {
            config,
            metadata: Arc::clone(&metadata),
            logs,
            peers,
            clock,
            restart_state: RestartState {
                previous_registration: previous_life.clone(),
                is_first_incarnation: registration_file.is_first(),
                disk_epoch,
            },
            seed,
        });
        if let Err(error) = registration_file.begin(previous_life.as_ref(), broker.cluster.incarnation) {
            tracing::warn!(
                "Cannot persist this node's incarnation. If the node stops before its registration \
                 completes, it will have to catch up as if it had lost records: {error}"
            );
        }
        broker.set_replayed_to(replayed_to.0, replayed_to.1);
        let follower = Arc::downgrade(&broker);
        let tracker = registration_file.tracker();
        metadata.subscribe(Box::new(move |image, delta| {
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

    /// Replication point 6.
    #[test]
    fn a_directory_that_fails_is_not_counted_on_by_the_next_process() {
        let disk = SimDisk::new();
        let now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
        let options = || ManagerOptions { boot_id: "boot".to_owned(), ..ManagerOptions::default() };
        let begin = || {
            let (config, image) = (BrokerConfig::default(), Arc::new(MetadataImage::default()));
            Recovery::begin(Arc::new(disk.clone()), PathBuf::from("/data"), options(), &config, image, now)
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
        assert!(recovered.registration_file.previous().is_some(), "the machine goes on, and nothing is lost");
        let name = TopicPartition::new("orders", 0);
        let log = recovered.logs.get_or_create(&name, TopicId(1), Arc::new(LogConfig::default())).unwrap();
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(TimestampMs(1), None, Some(b"value"), &[]).unwrap();
        log.append(now, batch.finish().unwrap(), AppendOrigin::Client, LeaderEpoch(0)).unwrap();
        disk.inject(FaultRule::once(Operation::Sync, ".log", Fault::Io));
        recovered.logs.flush_queue().request(&log, Offset(1), None);
        recovered.logs.flush_queue().sync_batch();
        assert_eq!(failed_count.load(Ordering::Relaxed), 1);
        assert_eq!(recovered.registration_file.previous(), None, "the disk has lost what it has lost");
    }
}
