//! Brokers whose disks are full.

use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Crash, Disk, DiskFile, DiskLayer, FileLayer, OpenMode, SimDisk};
use chronik_metadata::{ConfigResource, SetConfig};
use chronik_replication::follower::EpochEnd;
use chronik_types::{BrokerEpoch, LeaderEpoch, Offset};

use super::followers::{apply_response, as_stored, batch, empty_response, replicate_first_record};
use super::leadership::{apply, elect_leader, three_brokers};
use crate::RegistrationFile;
use crate::partition::LeaderResponse;

/// The first of two batches fits on the disk. The leader epoch checkpoint that the second one needs does not.
#[test]
fn a_follower_with_a_full_disk_flushes_a_partly_applied_response_before_its_next_fetch() {
    let fixture = three_brokers();
    let resource = ConfigResource::Topic("shared".into());
    apply(&fixture, vec![SetConfig::new(&resource, "flush.messages", Some("1".to_owned())).into()]);
    elect_leader(&fixture, 2);
    replicate_first_record(&fixture, "a");
    elect_leader(&fixture, 3);
    let first = as_stored(batch("b"), 1, 1);
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes() + first.len() as u64));
    let records = [first, as_stored(batch("c"), 2, 2)].concat().into();
    let (fetch_offset, _) = apply_response(&fixture, LeaderResponse { records, ..empty_response(2, 1, 1) });
    let recovery_point = fixture.partition("shared", 0).log().recovery_point();
    assert!(
        Offset(fetch_offset) <= recovery_point,
        "the follower acknowledges all records below {fetch_offset}, but only those below {recovery_point} \
         are durable"
    );
}

/// Replicas whose disks fill up at different offsets have different log ends. The next leader can advance its high
/// watermark, and then delete records, only once another replica follows it.
#[test]
fn a_follower_with_a_full_disk_truncates_its_diverged_log() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    replicate_first_record(&fixture, "a");
    let records = as_stored(batch("b"), 1, 1);
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 1, 1) }), (2, 1));
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes()));
    elect_leader(&fixture, 3);
    let end = EpochEnd { leader_epoch: LeaderEpoch(1), end_offset: Offset(1) };
    assert_eq!(
        apply_response(&fixture, LeaderResponse { diverging: Some(end), ..empty_response(2, 2, 1) }),
        (1, 1)
    );
}

/// A disk that reports an exceeded quota whenever the underlying disk is full.
struct Quota(SimDisk);

struct QuotaFile(Arc<dyn DiskFile>);

const EDQUOT: i32 = 122;

impl DiskLayer for Quota {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(QuotaFile(self.0.open(path, mode)?)))
    }
}

impl FileLayer for QuotaFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset_bytes).map_err(|error| {
            let is_full = error.kind() == io::ErrorKind::StorageFull;
            if is_full { io::Error::from_raw_os_error(EDQUOT) } else { error }
        })
    }
}

/// Partitions treat an exceeded quota as a full disk and keep running, so the registration file must do the same.
#[test]
fn the_registration_file_records_a_new_incarnation_with_the_disk_quota_exceeded() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let record = RegistrationFile::new(Arc::new(Quota(disk.clone())), Path::new("/data"), "boot".to_owned());
    record.persist(BrokerEpoch(7), true).unwrap();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    record
        .begin(record.previous().as_ref(), record.was_graceful(), 1)
        .expect("the file is overwritten in place");
}

/// Once a process has recorded its start or its registration, a power loss must not bring back the clean shutdown that
/// it overwrote.
#[test]
fn a_registration_file_overwritten_in_place_never_reports_a_stale_clean_shutdown() {
    for seed in 0..500_u64 {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let on =
            |boot: &str| RegistrationFile::new(Arc::new(disk.clone()), Path::new("/data"), boot.to_owned());
        on("a").persist(BrokerEpoch(7), true).unwrap();
        for incarnation in 0..seed % 70 {
            let record = on("a");
            record.begin(record.previous().as_ref(), record.was_graceful(), u128::from(incarnation)).unwrap();
            record.end(None).unwrap();
        }
        disk.set_capacity_bytes(Some(disk.used_bytes()));
        let record = on("b");
        record.begin(record.previous().as_ref(), record.was_graceful(), u128::MAX).unwrap();
        let is_registering = seed % 3 == 0;
        if is_registering {
            disk.stop_after(seed / 3 % 8);
            drop(record.persist(BrokerEpoch(8), false));
        }
        disk.crash(Crash::PowerLoss { seed });
        assert_eq!(on("c").previous(), None, "seed {seed}");
    }
}
