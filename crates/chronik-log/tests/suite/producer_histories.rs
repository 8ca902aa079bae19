//! Verifies producer state in random histories. Three producers send and retry batches, and each result is checked
//! against the log's contents.
//!
//! In between, the log is truncated, records are deleted, and segment files are lost. The process is killed and the
//! machine loses power, also during recovery.

use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::{Crash, Disk, SimDisk};
use chronik_log::{AppendError, Log};
use chronik_types::Offset;

/// The events that may occur in addition to kills and power losses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Truncation,
    Deletion,
    CrashInRecovery,
    LostFile,
}

/// A producer's sequence numbers in the log, in log order.
fn stored_sequences(log: &Log, producer: usize) -> Vec<i32> {
    let own = |text: &str| {
        let (sender, sequence) = text.split_once(' ').unwrap();
        (sender.parse() == Ok(producer)).then(|| sequence.parse().unwrap())
    };
    let seen = all_consumed(log, 1_000);
    seen.into_iter().filter_map(|(_, seen)| own(std::str::from_utf8(&seen.value.unwrap()).unwrap())).collect()
}

struct History {
    events: &'static [Event],
    rng: Rng,
    node: Option<Node>,
    now_ms: u64,
    boot: u32,
    epoch: i32,
    /// The next sequence number of each producer.
    next: [i32; 3],
    trace: Vec<String>,
}

impl History {
    fn new(seed: u64, events: &'static [Event]) -> Self {
        let node = Some(file_backed_on(SimDisk::new(), small_segments(), "boot 0"));
        let (rng, trace) = (Rng(seed), vec![format!("seed {seed}")]);
        Self { events, rng, node, now_ms: 0, boot: 0, epoch: 0, next: [0; 3], trace }
    }

    fn log(&self) -> Arc<Log> {
        self.node.as_ref().unwrap().log()
    }

    fn has(&self, event: Event) -> bool {
        self.events.contains(&event)
    }

    fn below(&mut self, end: i64) -> i64 {
        i64::try_from(self.rng.below(u64::try_from(end.max(1)).unwrap())).unwrap()
    }

    fn step(&mut self) {
        self.now_ms += self.rng.below(3_000);
        let log = self.log();
        match self.rng.below(40) {
            0 if self.has(Event::Truncation) => {
                let end = log.log_end_offset().get();
                let most = if self.rng.one_in(2) { end } else { 15 };
                let offset = (end - self.below(most)).max(0);
                log.truncate_to(now_at(self.now_ms), Offset(offset)).unwrap();
                self.trace.push(format!("truncated to {offset}"));
            }
            1 if self.has(Event::Deletion) => {
                log.set_high_watermark(log.log_end_offset());
                let offset = log.log_end_offset().get() - self.below(40);
                let start = log.delete_records(Offset(offset.max(0))).unwrap();
                self.trace.push(format!("begins at {start}"));
            }
            2 | 3 => {
                self.node.as_ref().unwrap().manager.maintain(now_at(self.now_ms));
                self.trace.push("checkpoint".to_owned());
            }
            4 => {
                log.sync().unwrap();
                self.trace.push("sync".to_owned());
            }
            5 | 6 => {
                drop(log);
                self.restart();
            }
            _ => self.send(&log),
        }
    }

    fn crash(&mut self, disk: &SimDisk) {
        let crash =
            if self.rng.one_in(2) { Crash::PowerLoss { seed: self.rng.next() } } else { Crash::Process };
        self.boot += u32::from(crash != Crash::Process);
        disk.crash(crash);
        self.trace.push(format!("{crash:?}"));
    }

    fn restart(&mut self) {
        let Node { disk, config, manager } = self.node.take().unwrap();
        if self.rng.one_in(5) {
            manager.shutdown(now_at(self.now_ms)).unwrap();
            self.trace.push("clean shutdown".to_owned());
        }
        self.crash(&disk);
        drop(manager);
        if self.has(Event::LostFile) && self.rng.one_in(3) && disk.exists(&partition_dir()).unwrap() {
            let bases = bases(&disk);
            if !bases.is_empty() {
                let lost = bases[self.rng.index(bases.len())];
                disk.remove_file(&segment(lost, "log")).unwrap();
                self.trace.push(format!("{lost} is lost of {bases:?}"));
            }
        }
        while self.has(Event::CrashInRecovery) && self.rng.one_in(2) {
            disk.stop_after(self.rng.below(25));
            let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
            drop(open_manager(&as_disk, &dir(), options(&format!("boot {}", self.boot)), &config, now_at(0)));
            self.trace.push("within the recovery:".to_owned());
            self.crash(&disk);
        }
        let node = file_backed_on(disk, (*config).clone(), &format!("boot {}", self.boot));
        assert!(node.manager.failed().is_empty(), "{:?} after {:#?}", node.manager.failed(), self.trace);
        self.node = Some(node);
        self.epoch += 1;
    }

    /// Sends a producer's next batch or retries an earlier one.
    fn send(&mut self, log: &Log) {
        let producer = self.rng.index(3);
        let back = if self.rng.one_in(2) { 0 } else { self.below(20) };
        let first = (self.next[producer] - i32::try_from(back).unwrap()).max(0);
        let sequences = first..first + 1 + i32::try_from(self.below(3)).unwrap();
        let values: Vec<String> = sequences.clone().map(|at| format!("{producer} {at}")).collect();
        let values: Vec<&[u8]> = values.iter().map(String::as_bytes).collect();
        let before = stored_sequences(log, producer);
        let batch = idempotent(i64::try_from(producer).unwrap(), 0, first, &values);
        let result = append_in(log, self.epoch, batch);
        let is_wrong = match &result {
            // Deleted records cannot be verified.
            Ok(appended) if appended.is_duplicate => {
                log.log_start_offset() == Offset(0) && !sequences.clone().all(|at| before.contains(&at))
            }
            Ok(_) => sequences.clone().any(|at| before.contains(&at)),
            Err(AppendError::OutOfOrderSequence { .. } | AppendError::SequenceAhead { .. }) => {
                before.last() == Some(&(first - 1))
            }
            Err(_) => true,
        };
        self.trace.push(format!("{producer} sends {sequences:?}: {result:?}"));
        assert!(!is_wrong, "the log has {before:?} of the producer; {:#?}", self.trace);
        if result.is_ok() {
            self.next[producer] = self.next[producer].max(sequences.end);
        }
    }
}

fn histories(events: &'static [Event]) {
    for seed in (0..300).step_by(sample_step(37)) {
        let mut history = History::new(seed, events);
        for _ in 0..150 {
            history.step();
        }
    }
}

#[test]
fn producer_state_survives_kills_and_power_losses() {
    histories(&[]);
}

#[test]
fn producer_state_survives_truncation_and_record_deletion() {
    histories(&[Event::Truncation, Event::Deletion]);
}

#[test]
fn producer_state_survives_interrupted_recoveries() {
    histories(&[Event::Truncation, Event::Deletion, Event::CrashInRecovery]);
}

#[test]
fn producer_state_survives_lost_segments() {
    histories(&[Event::Truncation, Event::LostFile, Event::CrashInRecovery]);
}
