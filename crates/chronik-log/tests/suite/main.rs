//! Tests of the log through its public interface. They share one binary, because linking one per file takes longer than
//! running them.
#![expect(clippy::unwrap_used, reason = "test setup may panic")]

mod background_syncs;
mod checkpoint_deltas;
mod common;
mod compaction;
mod compaction_crash;
mod compaction_progress;
mod compaction_races;
mod compaction_repair;
mod compaction_replicas;
mod concurrent;
mod concurrent_syncs;
mod counters;
mod crash;
mod delayed_recovery;
mod deleted_records;
mod dump;
mod duplicates;
mod faults;
mod foreign;
mod full_disk;
mod full_disk_checkpoints;
mod full_disk_replica;
mod idle_logs;
mod lookup;
mod lost_records;
mod manager;
mod many_segments;
mod missing_files;
mod missing_logs;
mod model;
mod moves;
mod one_log;
mod open_files;
mod page_cache;
mod power_loss;
mod producer_histories;
mod producers;
mod read_ahead;
mod read_costs;
mod recreated_topics;
mod scrub;
mod scrub_scheduling;
mod several_dirs;
mod transactions;
