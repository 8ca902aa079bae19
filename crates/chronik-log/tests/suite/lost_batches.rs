//! An idempotent producer's retries of batches that the log has lost.

use std::sync::Arc;

use crate::common::scrubbing::{pass, scrubbing};
use crate::common::*;
use chronik_disk::{Crash, Disk, OpenMode};
use chronik_log::{LogConfig, Scrubber};
use chronik_types::Offset;

/// Whether a batch, whose offset is its sequence number, is acknowledged.
fn send(node: &Node, sequence: i32) -> bool {
    append(&node.log(), idempotent(1, 0, sequence, &[b"value"])).is_ok()
}

#[test]
fn the_retry_of_a_lost_batch_is_never_a_duplicate() {
    let segment_bytes = 2 * idempotent(1, 0, 0, &[b"value"]).len() as u64;
    // With twelve batches, the lost ones are older than the remembered five.
    for (count, is_leader) in [(6, true), (6, false), (12, true), (12, false)] {
        for event in ["none", "kill", "shutdown", "truncation", "appends"] {
            let mut node = Node::new(LogConfig { segment_bytes, ..LogConfig::default() });
            assert!((0..count).all(|sequence| send(&node, sequence)));
            node.manager.shutdown(now_at(0)).unwrap();
            node = node.restart(Crash::Process, "boot-1");
            let log = node.log();
            log.set_high_watermark(log.log_end_offset());
            node.disk.open(&segment(2, "log"), OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
            pass(&mut Scrubber::new(Arc::clone(&node.manager), scrubbing()), &mut 0);
            if is_leader {
                log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap();
            } else {
                log.clear_hole(&(Offset(2)..Offset(4))).unwrap();
            }
            match event {
                "shutdown" => node.manager.shutdown(now_at(0)).unwrap(),
                "truncation" => assert!(log.truncate_to(now_at(0), Offset(5)).unwrap()),
                "appends" => assert!((count..count + 4).all(|sequence| send(&node, sequence))),
                _ => {}
            }
            if matches!(event, "kill" | "shutdown") {
                node = node.restart(Crash::Process, "boot-1");
            }
            assert_eq!(
                [2, 3].map(|sequence| send(&node, sequence)),
                [false; 2],
                "{count} {is_leader} {event}"
            );
            assert!(count == 12 || send(&node, 4), "a batch after the gap is still a duplicate: {event}");
        }
    }
}

/// Recovery rebuilds the producer state without the lost segment, so the retry looks like the producer's next batch.
#[test]
fn a_batch_that_another_replica_may_have_in_a_gap_is_not_stored_again() {
    let segment_bytes = 2 * idempotent(1, 0, 0, &[b"value"]).len() as u64;
    for lost in [0, 2] {
        let node = Node::new(LogConfig { segment_bytes, ..LogConfig::default() });
        let send_other =
            |node: &Node, sequence| append(&node.log(), idempotent(2, 0, sequence, &[b"value"])).is_ok();
        assert!((0..lost + 2).all(|sequence| send(&node, sequence)) && send_other(&node, 0));
        node.manager.shutdown(now_at(0)).unwrap();
        node.disk.remove_file(&segment(lost.into(), "log")).unwrap();
        let node = node.restart(Crash::Process, "boot-1");
        let log = node.log();
        log.guard_gaps(Offset::ZERO);
        assert!(!send(&node, lost), "{lost}");
        assert!(send_other(&node, 1), "its last batch is after the gap");
        log.accept_gaps(&log.gaps(), Offset::ZERO).unwrap();
        assert!(send(&node, lost), "no replica has it");
    }
}
