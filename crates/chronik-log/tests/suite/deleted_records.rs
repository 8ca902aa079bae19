//! Records that `DeleteRecords` removes may never have been synced.

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, Operation, SimDisk};
use chronik_types::Offset;

/// The events between the deletion and the power loss.
#[derive(Clone, Copy, Debug)]
struct Before {
    is_killed: bool,
    checkpoint_count: u64,
    is_synced: bool,
    is_clean_shutdown: bool,
}

/// Followers advance their log start offset after each retention run of the leader, on the fetcher thread that
/// producers wait for.
#[test]
fn advancing_the_log_start_within_an_epoch_rewrites_no_file() {
    let node = file_backed_on(SimDisk::new(), small_segments(), "boot 0");
    let log = node.log();
    append_values(&log, 60);
    log.set_high_watermark(log.log_end_offset());
    node.disk.inject(FaultRule::always(Operation::Rename, "leader-epoch-checkpoint", Fault::Io));
    assert_eq!(log.delete_records(Offset(50)).unwrap(), Offset(50));
    node.disk.clear_faults();
    drop(log);
    let node = node.restart(Crash::Process, "boot 0");
    let log = node.log();
    assert_eq!((log.log_start_offset(), all_records(&log, 50, 1000).len()), (Offset(50), 10));
}

/// Records are deleted before their segments were ever synced, and the process may be killed before the segments are
/// removed. A sync, checkpoint or clean shutdown by the next process marks them as durable.
#[test]
fn a_log_whose_deleted_segments_were_never_synced_is_recovered() {
    let nothing =
        Before { is_killed: false, checkpoint_count: 0, is_synced: false, is_clean_shutdown: false };
    let cases = [
        Before { is_clean_shutdown: true, ..nothing },
        Before { checkpoint_count: 1, ..nothing },
        Before { checkpoint_count: 2, is_clean_shutdown: true, ..nothing },
        Before { checkpoint_count: 2, is_synced: true, ..nothing },
        Before { is_killed: true, ..nothing },
        Before { is_killed: true, is_clean_shutdown: true, ..nothing },
        Before { is_killed: true, checkpoint_count: 2, ..nothing },
        Before { is_killed: true, checkpoint_count: 2, is_synced: true, ..nothing },
        Before { is_killed: true, checkpoint_count: 2, is_clean_shutdown: true, ..nothing },
    ];
    for (start, before) in [50, 60].into_iter().flat_map(|start| cases.map(|before| (start, before))) {
        for seed in 0..50 {
            let node = file_backed_on(SimDisk::new(), small_segments(), "boot 0");
            let log = node.log();
            append_values(&log, 60);
            log.set_high_watermark(log.log_end_offset());
            log.delete_records(Offset(start)).unwrap();
            drop(log);
            let node = if before.is_killed { restart(node, Crash::Process, "boot 0") } else { node };
            for pass in 1..=before.checkpoint_count {
                node.manager.maintain(now_at(pass * 5_000));
                if before.is_synced {
                    node.manager.flush_queue().sync_batch();
                }
            }
            if before.is_clean_shutdown {
                node.manager.shutdown(now_at(20_000)).unwrap();
            }
            if seed % 2 == 0 {
                // A file system may persist the names of files before their data.
                node.disk.sync_dir(&partition_dir()).unwrap();
            }
            let node = restart(node, Crash::PowerLoss { seed }, "boot 1");
            let failed = node.manager.failed();
            assert!(failed.is_empty(), "from {start}, {before:?}, seed {seed}: {failed:?}");
        }
    }
}
