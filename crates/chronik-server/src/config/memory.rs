//! `memory.bytes`, and the defaults of other settings that derive from it.

use std::sync::Arc;

use chronik_broker::{REPLICA_FETCHERS_MAX, TABLE_THREAD_BYTES};

use super::load::Origin;
use super::options::Config;
use super::remote::TABLE_MEMORY_DIVISOR;
use crate::memory::{MIB, MemoryShares, pool_threads_max};
use crate::os::system::core_count;

/// Full-size responses in flight from one leader: one each for in-sync partitions, lagging partitions and reassignments.
const FETCHES_PER_LEADER: u64 = 3;

/// Even the smallest node may use this many fetchers per leader, so that one receives while another appends.
const DEFAULT_FETCHERS_MIN: usize = 2;

/// A cleaner thread needs more than 1 MiB, as in Kafka.
const DEDUPE_BYTES_PER_THREAD_MIN: u64 = 2 * MIB;

/// By default, the cleaner gets another thread only if each key map keeps this size, which holds 2.5 million keys.
const DEFAULT_KEY_MAP_BYTES_MIN: u64 = 64 * MIB;

/// Recovery mostly waits for the disk, so it has more threads than cores.
const RECOVERY_THREADS_PER_CORE: usize = 4;
const DEFAULT_RECOVERY_THREADS_MAX: usize = 32;

/// A group takes up to 2 KiB without its members and offsets, so groups get up to 1/16 of the memory.
const MEMORY_PER_GROUP: u64 = 32 << 10;
/// A transactional id takes about 512 bytes: 1/32 of the memory.
const MEMORY_PER_TRANSACTIONAL_ID: u64 = 16 << 10;
/// A producer takes about 384 bytes in each partition: 1/8 of the memory.
const MEMORY_PER_PRODUCER_STATE: u64 = 3 << 10;
/// The metrics that clients push take at most this fraction of the memory.
const CLIENT_METRICS_DIVISOR: u64 = 64;
/// `memory.bytes` divided by this is the default of `max.schemas.bytes`.
const SCHEMAS_DIVISOR: u64 = 16;

impl Config {
    /// The shares of `memory.bytes`. If it is unset, each share is at its maximum until the process has detected its
    /// limit at startup.
    pub fn memory(&self) -> MemoryShares {
        let total = self.memory_bytes.unwrap_or(u64::MAX);
        if self.remote_storage_url.is_some() {
            MemoryShares::with_remote_storage(total)
        } else {
            MemoryShares::of(total)
        }
    }

    /// The number of threads that serve client connections.
    pub(crate) fn network_threads(&self) -> usize {
        self.num_network_threads.unwrap_or_else(|| core_count().min(pool_threads_max(self.memory().total)))
    }

    /// The default of `num.replica.fetchers`. Replication has as many threads as the network, for two or more leaders.
    pub(super) fn default_replica_fetchers(&self) -> usize {
        (self.network_threads() / 2).clamp(DEFAULT_FETCHERS_MIN, REPLICA_FETCHERS_MAX.into())
    }

    /// The most fetchers per leader at startup.
    pub(crate) fn replica_fetchers(&self) -> u8 {
        let count = self.num_replica_fetchers.unwrap_or_else(|| self.default_replica_fetchers());
        u8::try_from(count).unwrap_or(u8::MAX).min(REPLICA_FETCHERS_MAX)
    }

    /// The bytes by which the responses to replica fetches may grow together, unless the operator has limited them.
    pub(super) fn replica_fetch_growth_bytes_max(&self) -> Option<u64> {
        let is_default = self.values.written("replica.fetch.response.max.bytes").origin == Origin::Default;
        is_default.then(|| self.memory().replica_fetches / 2)
    }

    /// Sets `memory.bytes` to `available_bytes` unless it is set, and lowers the defaults that exceed their share of
    /// it.
    pub(crate) fn fit_to_memory(&mut self, available_bytes: u64) {
        let total = *self.memory_bytes.get_or_insert(available_bytes);
        self.values.choose("memory.bytes", total.to_string());
        let shares = self.memory();
        // A standalone node may get peers later.
        let replica_fetch = shares.replica_fetches / (FETCHES_PER_LEADER * self.peer_count().max(2) as u64);
        let dedupe = shares.cleaner_dedupe.max(DEDUPE_BYTES_PER_THREAD_MIN * self.log_cleaner_threads as u64);
        // An operator who allows large batches needs requests that hold them.
        let largest_request =
            shares.largest_request.max(2 * u64::from(self.message_max_bytes.unsigned_abs()));
        let (values, settings) = (&mut self.values, Arc::make_mut(&mut self.settings));
        lower(
            values,
            "max.request.memory.bytes",
            &mut settings.max_request_memory_bytes,
            (total / 8).max(MIB),
        );
        lower(values, "max.groups", &mut settings.max_groups, total / MEMORY_PER_GROUP);
        lower(values, "max.group.members.bytes", &mut settings.max_group_members_bytes, total / 16);
        lower(values, "max.group.offsets.bytes", &mut settings.max_group_offsets_bytes, total / 16);
        lower(
            values,
            "max.transactional.ids",
            &mut settings.max_transactional_ids,
            total / MEMORY_PER_TRANSACTIONAL_ID,
        );
        lower(
            values,
            "max.producer.states",
            &mut settings.max_producer_states,
            total / MEMORY_PER_PRODUCER_STATE,
        );
        lower(
            values,
            "max.client.metrics.bytes",
            &mut settings.max_client_metrics_bytes,
            total / CLIENT_METRICS_DIVISOR,
        );
        lower(values, "max.schemas.bytes", &mut settings.max_schemas_bytes, total / SCHEMAS_DIVISOR);
        lower(
            values,
            "queued.max.request.bytes",
            &mut settings.queued_max_request_bytes,
            shares.client_requests,
        );
        if settings.remote_storage_url.is_some() {
            lower(values, "remote.cache.bytes", &mut settings.remote_cache_bytes, shares.remote_cache);
        }
        lower(values, "socket.request.max.bytes", &mut settings.socket_request_max_bytes, largest_request);
        lower(values, "log.cleaner.dedupe.buffer.size", &mut settings.log_cleaner_dedupe_buffer_size, dedupe);
        lower(
            values,
            "replica.fetch.response.max.bytes",
            &mut settings.replica_fetch_response_max_bytes,
            replica_fetch.max(MIB),
        );
        self.choose_threads(core_count());
    }

    /// Chooses the numbers of cleaner, recovery and table threads, unless the operator has set them.
    fn choose_threads(&mut self, core_count: usize) {
        let cleaners = (core_count / 2).clamp(1, default_cleaners_max(self.log_cleaner_dedupe_buffer_size));
        let affordable = pool_threads_max(self.memory().total) / self.log_dirs().len().max(1);
        let recoverers =
            (RECOVERY_THREADS_PER_CORE * core_count).min(affordable).clamp(2, DEFAULT_RECOVERY_THREADS_MAX);
        // Under a CPU quota, their low priority does not protect the other threads.
        let affordable = self.memory().total / TABLE_MEMORY_DIVISOR / TABLE_THREAD_BYTES;
        let converters =
            (core_count / 2).min(usize::try_from(affordable).unwrap_or(usize::MAX)).clamp(1, 256);
        let settings = Arc::make_mut(&mut self.settings);
        for (name, setting, count) in [
            ("iceberg.threads", &mut settings.iceberg_threads, converters),
            ("log.cleaner.threads", &mut settings.log_cleaner_threads, cleaners),
            (
                "num.recovery.threads.per.data.dir",
                &mut settings.num_recovery_threads_per_data_dir,
                recoverers,
            ),
        ] {
            if !self.values.is_set(name) {
                *setting = count;
                self.values.choose(name, count.to_string());
            }
        }
    }

    /// Lowers the default number of cleaner threads for a dedupe buffer that a dynamic config has set.
    pub(super) fn fit_cleaners_to(&mut self, dedupe_bytes: u64) {
        if self.values.written("log.cleaner.threads").origin == Origin::Default {
            self.log_cleaner_threads = self.log_cleaner_threads.min(default_cleaners_max(dedupe_bytes));
        }
    }
}

fn default_cleaners_max(dedupe_bytes: u64) -> usize {
    usize::try_from(dedupe_bytes / DEFAULT_KEY_MAP_BYTES_MIN).unwrap_or(usize::MAX).max(1)
}

/// Lowers a setting to `bytes` unless the operator has set it.
fn lower<T: TryFrom<u64> + PartialOrd>(
    values: &mut super::Values,
    name: &'static str,
    setting: &mut T,
    bytes: u64,
) {
    if let Ok(lowered) = T::try_from(bytes)
        && lowered < *setting
        && !values.is_set(name)
    {
        *setting = lowered;
        values.choose(name, bytes.to_string());
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::{Command, load};

    fn loaded(flags: &[&str]) -> Config {
        let arguments = ["chronik-server"].iter().chain(flags).map(OsString::from);
        let Ok(Command::Run(config)) = load(arguments, [], |_| Ok(Vec::new())) else { panic!("{flags:?}") };
        *config
    }

    fn fitted(flags: &[&str], available_bytes: u64) -> Config {
        let mut config = loaded(flags);
        config.fit_to_memory(available_bytes);
        config
    }

    /// Requests, the largest request, the dedupe buffer, a replica fetch and the tail rings, in MiB.
    fn sizes(config: &Config) -> [u64; 5] {
        [
            config.queued_max_request_bytes.unsigned_abs(),
            config.socket_request_max_bytes as u64,
            config.log_cleaner_dedupe_buffer_size,
            u64::from(config.replica_fetch_response_max_bytes.unsigned_abs()),
            config.manager_options().tail_memory_bytes_max,
        ]
        .map(|bytes| bytes / MIB)
    }

    #[test]
    fn large_machine_keeps_the_documented_defaults() {
        assert_eq!(sizes(&fitted(&[], 2_048 * MIB)), [256, 100, 128, 10, 64]);
    }

    #[test]
    fn defaults_follow_the_setting_or_else_the_detected_limit() {
        assert_eq!(sizes(&fitted(&[], 128 * MIB)), [16, 32, 8, 1, 16]);
        let config = fitted(&["--memory-bytes=536870912"], 128 * MIB);
        assert_eq!(sizes(&config), [64, 100, 32, 5, 64]);
        let entries = config.broker(9092).entries;
        let entry = entries.iter().find(|entry| entry.name == "queued.max.request.bytes").unwrap();
        assert_eq!((entry.value.as_deref(), entry.is_static), (Some("67108864"), false));
    }

    #[test]
    fn replica_fetchers_follow_the_threads_and_their_windows_follow_the_memory() {
        let broker = |flag| fitted(&[flag], 512 * MIB).broker(9092);
        let flags = [
            "--num-network-threads=1",
            "--num-network-threads=32",
            "--num-network-threads=64",
            "--num-replica-fetchers=1",
            "--num-replica-fetchers=999",
        ];
        assert_eq!(flags.map(|flag| broker(flag).replica_fetchers), [2, 16, 16, 1, 16]);
        assert_eq!(
            flags.map(|flag| broker(flag).replica_fetchers_follow_load),
            [true, true, true, false, false]
        );
        let limited = ["--replica-fetch-max-bytes=9", "--replica-fetch-response-max-bytes=9"].map(broker);
        let growth = limited
            .map(|config| (config.replica_fetch_max_bytes_grows, config.replica_fetch_growth_bytes_max));
        assert_eq!(growth, [(false, Some(16 * MIB)), (true, None)]);
    }

    #[test]
    fn cleaner_and_recovery_threads_follow_the_cores_unless_they_are_set() {
        let threads = |flags: &[&str], core_count, dynamic_dedupe_bytes| {
            let mut config = loaded(flags);
            config.choose_threads(core_count);
            config.fit_cleaners_to(dynamic_dedupe_bytes);
            (config.log_cleaner_threads, config.num_recovery_threads_per_data_dir)
        };
        assert_eq!([1, 4, 64].map(|cores| threads(&[], cores, u64::MAX)), [(1, 4), (2, 16), (2, 32)]);
        assert_eq!(threads(&["--log-cleaner-dedupe-buffer-size=536870912"], 64, u64::MAX), (8, 32));
        assert_eq!(threads(&[], 64, 8 * MIB), (1, 32));
        let explicit = ["--log-cleaner-threads=3", "--num-recovery-threads-per-data-dir=1"];
        assert_eq!(threads(&explicit, 64, 8 * MIB), (3, 1));
        assert!(2 < fitted(&[], 4_096 * MIB).num_recovery_threads_per_data_dir);
    }

    #[test]
    fn table_threads_follow_the_cores_and_the_memory_unless_they_are_set() {
        let threads = |flags: &[&str], core_count, memory_gib: u64| {
            let mut config = loaded(flags);
            config.memory_bytes = Some(memory_gib * 1_024 * MIB);
            config.choose_threads(core_count);
            config.iceberg_threads
        };
        let machines = [(1, 128), (8, 128), (32, 128), (32, 4), (32, 1)];
        assert_eq!(machines.map(|(cores, memory)| threads(&[], cores, memory)), [1, 4, 16, 3, 1]);
        assert_eq!(threads(&["--iceberg-threads=8"], 2, 1), 8);
    }

    #[test]
    fn explicit_settings_are_kept() {
        let flags = ["--queued-max-request-bytes=209715200", "--log-cleaner-dedupe-buffer-size=134217728"];
        assert_eq!(sizes(&fitted(&flags, 128 * MIB)), [200, 32, 128, 1, 16]);
    }
}
