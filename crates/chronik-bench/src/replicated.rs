//! The three-node cases, which use replication factor 3, `min.insync.replicas=2` and `acks=all`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;

use crate::cases::{Direction, Options, PARTITIONS, TOPIC, record_throughput};
use crate::client::{Connection, Layout, PartitionState};
use crate::latency::{self, Rate};
use crate::load::{self, Target, Volume, write_back};
use crate::process::BrokerProcess;
use crate::stats::Measurements;
use crate::systems::{Node, System};
use crate::transactions::{self, Protocol};

const NODES: i32 = 3;
/// The number of partitions in a multi-partition transaction.
const TRANSACTION_PARTITIONS: usize = 10;
/// The number of producers. Each has a connection to every leader.
const PRODUCERS: usize = 2;
/// The warm-up ends after this many bytes, even if time remains.
const WARM_UP_BYTES_MAX: u64 = 500_000_000;
/// The value size of records in latency measurements.
const LATENCY_RECORD_BYTES: usize = 100;
/// The timeout for leader changes and replica catch-up.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(4);
/// The interval for polling partition state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of leaders to kill, and the interval for polling for the new leader.
const KILLS: usize = 5;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A three-node cluster. The entry in `running` is `None` while a node is down.
pub(crate) struct Cluster<'a> {
    system: &'a System,
    nodes: Vec<Node>,
    running: Vec<Option<BrokerProcess>>,
    /// The data directory. It is deleted on drop, after the nodes have been killed.
    _directory: TempDir,
}

impl<'a> Cluster<'a> {
    pub(crate) fn start(system: &'a System) -> Result<Self> {
        let directory = TempDir::with_prefix("chronik-bench-")?;
        let nodes = Node::create_all(NODES, directory.path())?;
        for node in &nodes {
            system.prepare(node, &nodes)?;
        }
        let running: Result<Vec<_>> =
            nodes.iter().map(|node| Ok(Some(system.spawn(node, &nodes)?))).collect();
        let mut cluster = Self { system, nodes, running: running?, _directory: directory };
        for node in cluster.running.iter_mut().flatten() {
            node.wait_until_ready(None)?;
        }
        Ok(cluster)
    }

    /// Connects to the first running node that accepts the connection.
    fn connect(&self) -> Result<Connection> {
        let running = self.nodes.iter().zip(&self.running).filter(|(_, running)| running.is_some());
        // A node that has just restarted may not be listening yet.
        let mut opened = running.map(|(node, _)| Connection::open(node.port));
        let first = opened.next().context("no node is running")?;
        first.or_else(|error| opened.find_map(Result::ok).ok_or(error))
    }

    /// The total CPU seconds of all running nodes.
    fn cpu_seconds(&self) -> Result<f64> {
        self.running.iter().flatten().map(BrokerProcess::cpu_seconds).sum()
    }

    /// Like [`Self::cpu_seconds`] with nanosecond resolution, but excludes threads that have exited.
    pub(crate) fn exact_cpu_seconds(&self) -> Result<f64> {
        self.running.iter().flatten().map(BrokerProcess::exact_cpu_seconds).sum()
    }

    /// Resident memory of all nodes, in MB.
    fn resident_mb(&self) -> Result<f64> {
        self.running.iter().flatten().map(BrokerProcess::resident_mb).sum()
    }

    fn kill(&mut self, at: usize) -> Result<()> {
        let running = self.running.get_mut(at).and_then(Option::take);
        running.context("the node is not running")?.kill()
    }

    fn restart(&mut self, at: usize) -> Result<()> {
        let node = self.nodes.get(at).context("no such node")?;
        let again = self.system.spawn(node, &self.nodes)?;
        *self.running.get_mut(at).context("no such node")? = Some(again);
        Ok(())
    }

    /// Creates the topic and returns one producer's targets: a connection to each leader, whose requests have a batch
    /// for every partition that it leads.
    pub(crate) fn create_topic(&self, assignments: Vec<Vec<i32>>) -> Result<Vec<Target>> {
        let partition_count =
            if assignments.is_empty() { PARTITIONS } else { assignments.len().try_into()? };
        let layout = Layout { partition_count, replication_factor: 3, min_in_sync: Some(2), assignments };
        self.connect()?.create_topic(TOPIC, &layout)?;
        wait_for(self, |partitions| partitions.iter().all(|partition| partition.in_sync.len() == 3))?;
        let targets = self.targets()?;
        load::warm_up(&targets, TOPIC, &Volume::new(100, 100, 0))?;
        Ok(targets)
    }

    fn targets(&self) -> Result<Vec<Target>> {
        let mut targets: Vec<Target> = Vec::new();
        for partition in self.connect()?.partitions(TOPIC)? {
            let port = partition.leader_port.context("a partition has no leader")?;
            match targets.iter_mut().find(|target| target.port == port) {
                Some(target) => target.requests.iter_mut().for_each(|request| request.push(partition.index)),
                None => targets.push(Target { port, requests: vec![vec![partition.index]], security: None }),
            }
        }
        Ok(targets)
    }
}

fn wait_for(cluster: &Cluster<'_>, condition: impl Fn(&[PartitionState]) -> bool) -> Result<()> {
    let started = Instant::now();
    let mut connection = cluster.connect()?;
    while !condition(&connection.partitions(TOPIC)?) {
        if started.elapsed() > CHANGE_TIMEOUT {
            bail!("the cluster did not reach the expected state within {CHANGE_TIMEOUT:?}");
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Repeats one producer's targets for each of the `PRODUCERS` producers.
pub(crate) fn for_all_producers(targets: &[Target]) -> Vec<Target> {
    targets.iter().cycle().take(targets.len() * PRODUCERS).cloned().collect()
}

/// Warms up the cluster, which a JVM needs to reach full speed. Then flushes the data to disk, so that kernel writeback
/// does not slow down the measurement.
fn warm_up(targets: &[Target], volume: Volume, options: Options) -> Result<()> {
    let warm_up = Volume { total_bytes: WARM_UP_BYTES_MAX, time_max: options.warm_up, ..volume };
    load::produce(targets, TOPIC, warm_up)?;
    write_back()
}

pub(crate) fn throughput(
    system: &System,
    (record_bytes, batch_bytes): (usize, usize),
    options: Options,
) -> Result<Measurements> {
    let cluster = Cluster::start(system)?;
    let targets = for_all_producers(&cluster.create_topic(Vec::new())?);
    let volume = Volume::new(record_bytes, batch_bytes, options.megabytes * 1_000_000);
    warm_up(&targets, volume, options)?;
    let before = cluster.cpu_seconds()?;
    let produced = load::produce(&targets, TOPIC, Volume { time_max: options.duration, ..volume })?;
    let mut measurements = Measurements::default();
    record_throughput(&mut measurements, Direction::Produce, produced, cluster.cpu_seconds()? - before);
    measurements.record("loaded_mb", cluster.resident_mb()?);
    Ok(measurements)
}

pub(crate) fn end_to_end(system: &System, options: Options) -> Result<Measurements> {
    let cluster = Cluster::start(system)?;
    let targets = cluster.create_topic(Vec::new())?;
    warm_up(&for_all_producers(&targets), Volume::new(LATENCY_RECORD_BYTES, 16 << 10, 0), options)?;
    let rate = Rate { records_per_second: options.rate, record_bytes: LATENCY_RECORD_BYTES };
    latency::run(&targets, TOPIC, rate, |due| Ok(due < options.warm_up / 2))?;
    let before = cluster.cpu_seconds()?;
    let mut found = latency::run(&targets, TOPIC, rate, |due| Ok(due < options.duration))?;
    let cpu_seconds = cluster.cpu_seconds()? - before;
    let mut measurements = Measurements::default();
    found.end_to_end.record(
        &mut measurements,
        ["end_to_end_p50_ms", "end_to_end_p99_ms", "end_to_end_p999_ms", "end_to_end_worst_ms"],
    );
    found.produce.record(
        &mut measurements,
        ["produce_p50_ms", "produce_p99_ms", "produce_p999_ms", "produce_worst_ms"],
    );
    measurements.record("cpu_percent", cpu_seconds / options.duration.as_secs_f64() * 100.0);
    Ok(measurements)
}

/// Measures both transaction versions, with transactions that write to one partition and to ten.
pub(crate) fn transactions(system: &System, options: Options) -> Result<Measurements> {
    let cluster = Cluster::start(system)?;
    let round_robin = [vec![1, 2, 3], vec![2, 3, 1], vec![3, 1, 2]].into_iter().cycle();
    cluster.create_topic(round_robin.take(TRANSACTION_PARTITIONS).collect())?;
    let all = cluster.connect()?.partitions(TOPIC)?;
    let first = all.get(..1).context("the topic has no partitions")?;
    let protocols = [("tv1", Protocol::One), ("tv2", Protocol::Two)];
    for (_, protocol) in protocols {
        transactions::per_second(protocol, &all, 20, options.warm_up * 2 / 5)?;
        transactions::commit_to_consumer(protocol, first, options.warm_up / 10)?;
    }
    let duration = options.duration / 4;
    let mut measurements = Measurements::default();
    for (name, protocol) in protocols {
        for (producer_count, partitions) in [(1, first), (1, &all), (100, first), (100, &all)] {
            measurements.record(
                &format!("{name}_{producer_count}_producers_{}_partitions_s", partitions.len()),
                transactions::per_second(protocol, partitions, producer_count, duration)?,
            );
        }
        let names =
            ["p50", "p99", "p999", "worst"].map(|share| format!("{name}_commit_to_consumer_{share}_ms"));
        transactions::commit_to_consumer(protocol, first, duration)?
            .record(&mut measurements, names.each_ref().map(String::as_str));
    }
    Ok(measurements)
}

/// Repeatedly kills the first partition's leader, waiting each time until all replicas are back in sync.
pub(crate) fn failover(system: &System) -> Result<Measurements> {
    let mut cluster = Cluster::start(system)?;
    cluster.create_topic(Vec::new())?;
    let mut times = Vec::with_capacity(KILLS);
    for _ in 0..KILLS {
        let leader = first_leader(&mut cluster.connect()?)?.context("the partition has no leader")?;
        let at = cluster
            .nodes
            .iter()
            .position(|node| node.port == leader)
            .context("the leader is not a node of this cluster")?;
        cluster.kill(at)?;
        let started = Instant::now();
        let mut connection = cluster.connect()?;
        while !first_leader(&mut connection)?.is_some_and(|next| next != leader && accepts_record(next)) {
            if started.elapsed() > CHANGE_TIMEOUT {
                bail!("no new leader took over within {CHANGE_TIMEOUT:?}");
            }
            sleep(LEADER_POLL_INTERVAL);
        }
        times.push(started.elapsed().as_secs_f64() * 1_000.0);
        cluster.restart(at)?;
        wait_for(&cluster, |partitions| partitions.iter().all(|partition| partition.in_sync.len() == 3))?;
    }
    times.sort_by(f64::total_cmp);
    let mut measurements = Measurements::default();
    measurements
        .record("failover_p50_ms", times.get(KILLS / 2).copied().context("no failover was measured")?);
    measurements.record("failover_worst_ms", times.last().copied().context("no failover was measured")?);
    Ok(measurements)
}

/// Returns the port of the first partition's leader.
fn first_leader(connection: &mut Connection) -> Result<Option<u16>> {
    Ok(connection.partitions(TOPIC)?.first().and_then(|partition| partition.leader_port))
}

/// Whether a broker acknowledges a record for the first partition. It rejects the record until it is the leader.
fn accepts_record(port: u16) -> bool {
    let target = Target { port, requests: vec![vec![0]], security: None };
    load::produce_once(&target, TOPIC, &Volume::new(LATENCY_RECORD_BYTES, LATENCY_RECORD_BYTES, 0)).is_ok()
}

/// Kills node 3, which leads no partitions, produces the volume, and restarts the node under a fixed-rate load.
pub(crate) fn catch_up(system: &System, options: Options) -> Result<Measurements> {
    let mut cluster = Cluster::start(system)?;
    let offline_node = cluster.nodes.last().context("the cluster has no nodes")?.id;
    let assignments = [vec![1, 2, 3], vec![2, 1, 3]];
    let layout = assignments.iter().cycle().take(usize::try_from(PARTITIONS)?).cloned().collect();
    let targets = cluster.create_topic(layout)?;
    cluster.kill(2)?;
    wait_for(&cluster, |partitions| {
        partitions.iter().all(|partition| !partition.in_sync.contains(&offline_node))
    })?;
    let volume = Volume::new(1 << 10, 256 << 10, options.megabytes * 1_000_000);
    let missed = load::produce(&for_all_producers(&targets), TOPIC, volume)?;
    write_back()?;
    let rate = Rate { records_per_second: options.rate, record_bytes: LATENCY_RECORD_BYTES };
    let mut measurements = Measurements::default();
    let mut baseline = latency::run(&targets, TOPIC, rate, |due| Ok(due < options.duration))?;
    baseline
        .produce
        .record(&mut measurements, ["before_p50_ms", "before_p99_ms", "before_p999_ms", "before_worst_ms"]);

    cluster.restart(2)?;
    let started = Instant::now();
    let mut connection = cluster.connect()?;
    let mut polled_at = Duration::ZERO;
    let mut least_in_sync = usize::MAX;
    let mut during = latency::run(&targets, TOPIC, rate, |due| {
        if due.saturating_sub(polled_at) < POLL_INTERVAL {
            return Ok(true);
        }
        polled_at = due;
        let partitions = connection.partitions(TOPIC)?;
        let others = partitions
            .iter()
            .map(|partition| partition.in_sync.iter().filter(|node| **node != offline_node).count())
            .min();
        least_in_sync = least_in_sync.min(others.unwrap_or(0));
        if started.elapsed() > CHANGE_TIMEOUT {
            bail!("the node did not catch up within {CHANGE_TIMEOUT:?}");
        }
        Ok(partitions.iter().any(|partition| !partition.in_sync.contains(&offline_node)))
    })?;
    let seconds = started.elapsed().as_secs_f64();
    during
        .produce
        .record(&mut measurements, ["during_p50_ms", "during_p99_ms", "during_p999_ms", "during_worst_ms"]);
    measurements.record("catch_up_s", seconds);
    #[expect(clippy::cast_precision_loss, reason = "the results are only displayed")]
    measurements.record("catch_up_mb_s", missed.bytes as f64 / 1e6 / seconds);
    measurements.record("others_in_sync", f64::from(u32::try_from(least_in_sync)?));
    Ok(measurements)
}
