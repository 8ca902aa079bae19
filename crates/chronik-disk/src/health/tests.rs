//! Tests of disk health detection.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use super::*;
use crate::{DiskFile, DiskLayer, Fault, FaultRule, FileLayer, Operation, SimDisk};

const TIMEOUT_MS: u64 = 10_000;
const CAPACITY_BYTES: u64 = 1 << 20;

/// Reports that an operation has begun, and blocks it until the test drops the other end.
type Gate = Arc<Mutex<Option<(Sender<()>, Receiver<()>)>>>;

/// A disk on which the next write or sync blocks after the gate is set.
struct GatedDisk(SimDisk, Gate);
struct GatedFile(Arc<dyn DiskFile>, Gate);

impl DiskLayer for GatedDisk {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(GatedFile(self.0.open(path, mode)?, Arc::clone(&self.1))))
    }
}

impl GatedFile {
    fn pass_gate(&self) {
        let gate = self.1.lock().take();
        if let Some((begun, released)) = gate {
            begun.send(()).unwrap();
            released.recv().unwrap_err();
        }
    }
}

impl FileLayer for GatedFile {
    fn inner(&self) -> &dyn DiskFile {
        &*self.0
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.pass_gate();
        self.0.write_all_at(bytes, offset_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.pass_gate();
        self.0.sync_data()
    }
}

/// An operation that hangs.
struct Hanging(Sender<()>, JoinHandle<()>);

impl Hanging {
    fn end(self) {
        drop(self.0);
        self.1.join().unwrap();
    }
}

struct World {
    sim: SimDisk,
    gate: Gate,
    health: DiskHealth,
    segment: Arc<dyn DiskFile>,
    now_ms: u64,
    runs_probes: bool,
}

impl World {
    fn new() -> Self {
        let (sim, gate, dir) = (SimDisk::new(), Gate::default(), PathBuf::from("/data"));
        sim.create_dir_all(&dir).unwrap();
        sim.set_capacity_bytes(Some(CAPACITY_BYTES));
        let options = DiskHealthOptions { dir, stall_timeout_ms: TIMEOUT_MS, probes_when_healthy: true };
        let health = DiskHealth::new(Arc::new(GatedDisk(sim.clone(), Arc::clone(&gate))), options);
        let segment = health.disk().open(Path::new("/data/0.log"), OpenMode::Create).unwrap();
        Self { sim, gate, health, segment, now_ms: 0, runs_probes: true }
    }

    fn check(&mut self) -> DiskState {
        self.now_ms += DISK_CHECK_MS;
        let state = self.health.check(self.now_ms);
        if self.runs_probes {
            self.health.probe();
        }
        state
    }

    /// Returns the milliseconds until the disk reaches `state`, or `None` after two minutes.
    fn time_until(&mut self, state: DiskState) -> Option<u64> {
        let began_ms = self.now_ms;
        (0..120_000 / DISK_CHECK_MS).any(|_| self.check() == state).then(|| self.now_ms - began_ms)
    }

    /// Simulates another program that fills the disk until `free_bytes` are left.
    fn leave_free(&self, free_bytes: u64) {
        let filler = self.sim.open(Path::new("/filler"), OpenMode::Create).unwrap();
        filler.truncate(0).unwrap();
        filler.write_all_at(&vec![1; usize::try_from(CAPACITY_BYTES - free_bytes).unwrap()], 0).unwrap();
    }

    fn hang(&self, operation: fn(&dyn DiskFile) -> io::Result<()>) -> Hanging {
        let ((begun, has_begun), (release, released)) = (channel(), channel());
        *self.gate.lock() = Some((begun, released));
        let segment = Arc::clone(&self.segment);
        let thread = std::thread::spawn(move || operation(&*segment).unwrap());
        has_begun.recv().unwrap();
        Hanging(release, thread)
    }
}

fn write(file: &dyn DiskFile) -> io::Result<()> {
    file.write_all_at(b"batch", 0)
}

#[test]
fn an_idle_disk_that_fills_recovers_only_with_headroom() {
    let mut world = World::new();
    assert_eq!(world.time_until(DiskState::Full), None);
    world.leave_free(0);
    assert!(world.time_until(DiskState::Full).unwrap() <= PROBE_INTERVAL_MS + 2 * DISK_CHECK_MS);
    world.leave_free(2 * PROBE_BYTES);
    assert_eq!(world.time_until(DiskState::Healthy), None);
    world.leave_free(CAPACITY_BYTES / 2);
    assert!(world.time_until(DiskState::Healthy).unwrap() <= RECOVERY_DELAY_MS_MIN + 2 * DISK_CHECK_MS);
    assert!(!world.sim.exists(&Path::new("/data").join(PROBE_FILE)).unwrap());
}

#[test]
fn a_disk_with_a_few_free_blocks_is_full() {
    let mut world = World::new();
    world.leave_free(PROBE_BYTES + 512);
    assert_eq!(world.time_until(DiskState::Full), Some(2 * DISK_CHECK_MS));
}

#[test]
fn a_disk_with_free_space_is_full_while_real_writes_fail() {
    let mut world = World::new();
    world.sim.inject(FaultRule::always(Operation::Write, ".log", Fault::NoSpace));
    let mut states = Vec::new();
    for _ in 0..60 {
        write(&*world.segment).unwrap_err();
        states.extend((0..4).map(|_| world.check()));
    }
    states.dedup();
    assert_eq!(states, [DiskState::Healthy, DiskState::Full]);
    world.sim.clear_faults();
    assert!(world.time_until(DiskState::Healthy).is_some());
}

#[test]
fn an_exceeded_quota_keeps_an_idle_disk_full() {
    let mut world = World::new();
    world.sim.inject(FaultRule::always(Operation::Write, "", Fault::NoSpace));
    assert!(world.time_until(DiskState::Full).is_some());
    assert_eq!(world.time_until(DiskState::Healthy), None);
}

#[test]
fn one_failed_write_does_not_make_the_disk_full() {
    let mut world = World::new();
    world.sim.inject(FaultRule::once(Operation::Write, ".log", Fault::NoSpace));
    write(&*world.segment).unwrap_err();
    assert_eq!(world.time_until(DiskState::Full), None);
}

#[test]
fn each_relapse_doubles_the_recovery_delay_until_the_disk_is_stable() {
    let mut world = World::new();
    let fail_and_recover = |world: &mut World| {
        world.leave_free(0);
        world.time_until(DiskState::Full).unwrap();
        world.leave_free(CAPACITY_BYTES);
        world.time_until(DiskState::Healthy).unwrap() / 1_000
    };
    assert_eq!([(); 6].map(|()| fail_and_recover(&mut world)), [3, 6, 12, 24, 48, 48]);
    assert_eq!(world.time_until(DiskState::Full), None);
    assert_eq!(fail_and_recover(&mut world), 3);
}

#[test]
fn a_write_that_hangs_stalls_the_disk_although_other_operations_complete() {
    let mut world = World::new();
    let hanging = world.hang(write);
    assert_eq!(world.time_until(DiskState::Stalled), Some(TIMEOUT_MS + DISK_CHECK_MS));
    assert_eq!(world.time_until(DiskState::Healthy), None);
    hanging.end();
    assert!(world.time_until(DiskState::Healthy).unwrap() <= RECOVERY_DELAY_MS_MIN + 2 * DISK_CHECK_MS);
}

#[test]
fn a_long_sync_stalls_the_disk_only_if_no_other_sync_completes() {
    let mut world = World::new();
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not generic over the lifetime"
    )]
    let hanging = world.hang(|file| file.sync_data());
    assert_eq!(world.time_until(DiskState::Stalled), None);
    world.runs_probes = false;
    assert!(world.time_until(DiskState::Stalled).unwrap() <= TIMEOUT_MS + DISK_CHECK_MS);
    hanging.end();
    assert_eq!(world.time_until(DiskState::Healthy), None, "no probe has succeeded");
    world.runs_probes = true;
    assert!(world.time_until(DiskState::Healthy).is_some());
}

#[test]
fn slow_writes_that_always_overlap_do_not_stall_the_disk() {
    let mut world = World::new();
    let mut older = world.hang(write);
    for _ in 0..20 {
        let newer = world.hang(write);
        assert!((0..16).all(|_| world.check() == DiskState::Healthy));
        std::mem::replace(&mut older, newer).end();
    }
    older.end();
}

#[test]
fn a_pause_of_the_process_during_a_write_is_no_stall() {
    let mut world = World::new();
    let hanging = world.hang(write);
    world.check();
    world.now_ms += 10 * TIMEOUT_MS;
    assert_eq!(world.check(), DiskState::Healthy);
    hanging.end();
}
