//! The `registration` file, which tells a restarted broker whether its logs may have lost acknowledged records.
//!
//! A broker stores its broker epoch next to its logs, and reports it when it registers again. It omits the epoch if the
//! machine rebooted without a graceful shutdown: unsynced data is then lost, and the cluster must not trust this node's
//! replicas (KIP-966). If its disk fails or its logs are corrupt, the file is invalidated. A file that is missing,
//! unreadable or from another registration counts as data loss.
//!
//! A process that was killed without a reboot should have lost nothing, but has left no proof of that. The broker
//! reports the epoch and the unclean exit, so its replicas lead only after a comparison of the logs (ADR 94).
//!
//! A process that exits while its registration is pending does not know its epoch, and the registration may be applied
//! much later. Each process therefore persists its incarnation id before it registers, and the next process reports
//! these ids with the last known epoch.
//!
//! With several log directories, each has a copy, and the epoch is reported only if all copies agree. A disk that has
//! been away, or was restored from a backup, then counts as data loss too.
//!
//! From format 14, it lists the topics of which this process acknowledges only synced records (ADR 94).
//!
//! On a full disk the file is overwritten in place. Otherwise nodes that fill up together and restart repeatedly would
//! all report possible data loss.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, OpenMode, is_disk_full};
use chronik_types::{BrokerEpoch, TopicId};
use parking_lot::Mutex;

/// The file's name in the data directory. It cannot collide with a partition directory.
const FILE: &str = "registration";
/// The file's first line.
const VERSION: &str = "version=1";

/// The disk space reserved for the file, which exceeds its size with the maximum number of incarnations.
const PREALLOCATED_BYTES: u64 = 4096;

/// The maximum number of consecutive incarnations recorded without a confirmed registration. If an older one is
/// registered after all, that counts as data loss, and the replicas leave the ISR until they have caught up.
const INCARNATIONS_MAX: usize = 64;

/// The registration under which the logs were written, if they have lost nothing since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousRegistration {
    /// The broker epoch of the last confirmed registration.
    pub epoch: BrokerEpoch,
    /// The incarnations that have started since, in order.
    pub incarnations: Vec<u128>,
}

impl PreviousRegistration {
    /// Adds an incarnation, and forgets the oldest beyond the limit.
    fn followed_by(mut self, incarnation: Option<u128>) -> Self {
        self.incarnations.extend(incarnation);
        self.incarnations.drain(..self.incarnations.len().saturating_sub(INCARNATIONS_MAX));
        self
    }
}

/// The file that records this node's registration.
#[derive(Clone)]
pub struct RegistrationFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The files in the other log directories, each with whether it should exist already.
    copies: Arc<[(PathBuf, bool)]>,
    boot_id: String,
    /// Held while the file is written.
    process: Arc<Mutex<Process>>,
}

/// The state of this process.
#[derive(Default)]
struct Process {
    incarnation: Option<u128>,
    /// Whether the file was permanently invalidated, so that this process must not write it again.
    is_invalidated: bool,
    /// Whether the previous process shut down gracefully.
    was_graceful: bool,
    /// The last epoch that was persisted.
    epoch: Option<BrokerEpoch>,
    /// Whether the file has recorded a loss or a graceful shutdown in that epoch.
    is_final: bool,
}

impl RegistrationFile {
    /// Creates a handle for the file in `dir`. `boot_id` identifies the machine's current boot; if it is empty, every
    /// start counts as a reboot.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, boot_id: String) -> Self {
        Self { disk, path: dir.join(FILE), copies: Arc::default(), boot_id, process: Arc::default() }
    }

    /// Adds a copy in each of these directories. The flag is set for those that were in use before this start.
    #[must_use]
    pub fn with_copies<'a>(self, dirs: impl Iterator<Item = (&'a Path, bool)>) -> Self {
        let copies =
            dirs.map(|(dir, is_known)| (dir.join(FILE), is_known)).filter(|(path, _)| *path != self.path);
        Self { copies: copies.collect(), ..self }
    }

    /// Returns whether another directory has a copy, but the file itself does not exist.
    pub fn has_only_copies(&self) -> bool {
        self.is_first() && self.copies.iter().any(|(path, _)| self.disk.exists(path).unwrap_or(true))
    }

    /// Returns the registration under which the logs were last written, unless they may have lost records since.
    pub fn previous(&self) -> Option<PreviousRegistration> {
        let own = self.read_trusted(&self.path)?;
        // A process that is killed between two writes leaves copies that differ in their incarnations.
        let agrees = |path: &Path| self.read_trusted(path).is_some_and(|copy| copy.epoch == own.epoch);
        self.copies.iter().all(|(path, is_known)| !is_known || agrees(path)).then_some(own)
    }

    /// Returns whether the previous process has recorded a graceful shutdown. It does so only after it has closed the
    /// logs of all directories.
    pub(crate) fn was_graceful(&self) -> bool {
        self.read(&self.path).is_some_and(|record| record.is_clean)
    }

    /// Returns `None` if the file is missing, unreadable or incomplete.
    fn read(&self, path: &Path) -> Option<Record> {
        Record::parse(&self.disk.read_file(path).ok()?)
    }

    fn read_trusted(&self, path: &Path) -> Option<PreviousRegistration> {
        let record = self.read(path)?;
        (record.is_clean || self.is_of_this_boot(&record)).then_some(record.registration)
    }

    fn is_of_this_boot(&self, record: &Record) -> bool {
        !record.boot_id.is_empty() && record.boot_id == self.boot_id
    }

    /// Returns whether the file shows that the previous process ran since the machine booted.
    pub(crate) fn is_same_boot(&self) -> bool {
        self.read(&self.path).is_some_and(|record| self.is_of_this_boot(&record))
    }

    /// Removes the file, so that the disk counts as a new one until the next registration.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.remove_at(&self.path)
    }

    fn remove_at(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file_if_exists(path)?;
        path.parent().map_or(Ok(()), |dir| self.disk.sync_dir(dir))
    }

    /// Returns the last broker epoch recorded on this disk, even if records were lost since.
    pub fn disk_epoch(&self) -> Option<BrokerEpoch> {
        self.read(&self.path).map(|record| record.registration.epoch)
    }

    /// Returns the topics that all copies list as synced.
    pub(crate) fn synced_topics(&self) -> BTreeSet<TopicId> {
        let read =
            |path: &Path| self.read(path).map(|record| (record.registration.epoch, record.synced_topics));
        let own = read(&self.path);
        let do_agree = self.copies.iter().all(|(path, is_known)| !is_known || read(path) == own);
        own.filter(|_| do_agree).map_or_default(|(_, topics)| topics)
    }

    /// Replaces the synced topics. Every other change of the file removes them.
    pub(crate) fn set_synced_topics(&self, epoch: BrokerEpoch, topics: &BTreeSet<TopicId>) -> io::Result<()> {
        let process = self.process.lock();
        if process.epoch != Some(epoch) {
            return Err(io::Error::other("this registration is not persisted yet"));
        }
        if process.is_invalidated || process.is_final {
            return Ok(());
        }
        let registration =
            PreviousRegistration { epoch, incarnations: process.incarnation.into_iter().collect() };
        let (boot_id, synced_topics) = (self.boot_id.clone(), topics.clone());
        self.write_record(&Record { registration, boot_id, is_clean: false, synced_topics })
    }

    /// Returns whether no registration was ever confirmed on this disk.
    pub fn is_first(&self) -> bool {
        self.disk.exists(&self.path).is_ok_and(|exists| !exists)
    }

    /// Records that this incarnation has started, before it registers with `previous`. Also clears the graceful
    /// shutdown flag, because the process may write to its logs even if it cannot persist its registration.
    pub fn begin(
        &self,
        previous: Option<&PreviousRegistration>,
        was_graceful: bool,
        incarnation: u128,
    ) -> io::Result<()> {
        let mut process = self.process.lock();
        (process.incarnation, process.was_graceful) = (Some(incarnation), was_graceful);
        match previous.filter(|_| !process.is_invalidated) {
            Some(previous) => self.write(previous.clone().followed_by(Some(incarnation)), false),
            // There is nothing to invalidate, and the next process must also find no file.
            None if self.is_first() => Ok(()),
            None => self.invalidate_files(Some(incarnation)),
        }
    }

    /// Returns the incarnations that have run on this disk since [`Self::disk_epoch`], even if records were lost.
    pub(crate) fn disk_incarnations(&self) -> Vec<u128> {
        self.read(&self.path).map_or_default(|record| record.registration.incarnations)
    }

    /// Records a graceful shutdown under `epoch`, or under the previous registration if this process never had one
    /// confirmed. An unclean exit stays in the file until a registration has reported it.
    pub fn end(&self, epoch: Option<BrokerEpoch>) -> io::Result<()> {
        if let Some(epoch) = epoch {
            return self.persist(epoch, true);
        }
        let process = self.process.lock();
        match self.previous() {
            Some(registration) if process.was_graceful && !process.is_invalidated => {
                self.write(registration, true)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Invalidates the file for the rest of this process's lifetime, because the logs may lose records at any time.
    pub fn invalidate_permanently(&self) -> io::Result<()> {
        let mut process = self.process.lock();
        process.is_invalidated = true;
        self.invalidate_files(None)
    }

    /// Invalidates the file until the next registration, which reports the possible data loss.
    pub fn invalidate(&self) -> io::Result<()> {
        let mut process = self.process.lock();
        process.is_final = true;
        self.invalidate_files(None)
    }

    /// Also adds `incarnation`, which then only identifies the disk.
    fn invalidate_files(&self, incarnation: Option<u128>) -> io::Result<()> {
        let invalidate = |path: &Path| self.invalidate_at(path, incarnation);
        // One invalid file suffices, because all must agree.
        let in_copy = || self.copies.iter().any(|(path, _)| invalidate(path).is_ok());
        invalidate(&self.path).or_else(|error| if in_copy() { Ok(()) } else { Err(error) })
    }

    fn invalidate_at(&self, path: &Path, incarnation: Option<u128>) -> io::Result<()> {
        // An empty boot id matches no boot. The epoch is kept if space allows, because it still identifies the disk.
        let text = self.read(path).map_or_else(String::new, |known| {
            let registration = known.registration.followed_by(incarnation);
            Record { registration, boot_id: String::new(), is_clean: false, synced_topics: BTreeSet::new() }
                .to_text()
        });
        let written = self.disk.replace_file(path, text.as_bytes());
        // An empty file survives a power loss. If nothing can be written, a missing file has the same effect.
        written.or_else(|_| self.disk.replace_file(path, b"")).or_else(|_| self.remove_at(path))
    }

    /// Returns a tracker that persists this process's registrations.
    pub fn tracker(&self) -> RegistrationTracker {
        RegistrationTracker { record: self.clone(), persisted: Mutex::default() }
    }

    /// Persists the registration under which the logs are being written, or were closed if `is_clean`. Includes this
    /// incarnation's id, because it may be registered again without learning of it.
    pub fn persist(&self, epoch: BrokerEpoch, is_clean: bool) -> io::Result<()> {
        let mut process = self.process.lock();
        (process.epoch, process.is_final) = (Some(epoch), is_clean);
        if process.is_invalidated {
            return Ok(());
        }
        self.write(
            PreviousRegistration { epoch, incarnations: process.incarnation.into_iter().collect() },
            is_clean,
        )
    }

    fn write(&self, registration: PreviousRegistration, is_clean: bool) -> io::Result<()> {
        self.write_record(&Record {
            registration,
            boot_id: self.boot_id.clone(),
            is_clean,
            synced_topics: BTreeSet::new(),
        })
    }

    fn write_record(&self, record: &Record) -> io::Result<()> {
        let text = record.to_text();
        self.write_at(&self.path, &text)?;
        for (path, _) in &*self.copies {
            // An outdated copy makes the next start report possible data loss.
            if let Err(error) = self.write_at(path, &text) {
                tracing::warn!("Cannot write {}: {error}", path.display());
            }
        }
        Ok(())
    }

    fn write_at(&self, path: &Path, text: &str) -> io::Result<()> {
        match self.disk.replace_file(path, text.as_bytes()) {
            Ok(()) => {
                let file = self.disk.open(path, OpenMode::ReadWrite);
                if let Err(error) = file.and_then(|file| file.reserve(PREALLOCATED_BYTES)) {
                    tracing::debug!("Cannot preallocate the registration file: {error}");
                }
                Ok(())
            }
            Err(error) if is_disk_full(&error) => self.overwrite(path, text.as_bytes()),
            Err(error) => Err(error),
        }
    }

    /// Overwrites the file in place. Leftover bytes of a longer record follow the end marker, and are ignored.
    ///
    /// This is safe against a power failure during the write. The result then has an old boot id, is unparsable, or
    /// claims a graceful shutdown. In the last case the logs are either unchanged since that shutdown or closed now.
    fn overwrite(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let file = self.disk.open(path, OpenMode::ReadWrite)?;
        file.reserve(contents.len() as u64)?;
        file.write_all_at(contents, 0)?;
        file.sync_data()
    }
}

/// Logs a failure to invalidate the file, with the remedy. The next start would otherwise trust logs that may lack
/// records.
pub(crate) fn report(outcome: io::Result<()>) {
    if let Err(error) = outcome {
        tracing::error!(
            "This node's logs may lack records, and its registration file cannot be invalidated. Delete the \
             file 'registration' from the data directory before the next start: {error}"
        );
    }
}

/// The file's contents.
struct Record {
    registration: PreviousRegistration,
    boot_id: String,
    is_clean: bool,
    synced_topics: BTreeSet<TopicId>,
}

impl Record {
    fn parse(contents: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(contents).ok()?.lines();
        if lines.next() != Some(VERSION) {
            return None;
        }
        let epoch = lines.next()?.strip_prefix("broker.epoch=")?.parse().ok().map(BrokerEpoch)?;
        let boot_id = lines.next()?.strip_prefix("boot.id=")?.to_owned();
        let is_clean = lines.next()?.strip_prefix("clean=")? == "true";
        let (mut incarnations, mut synced_topics) = (Vec::new(), BTreeSet::new());
        loop {
            match lines.next()? {
                // The end marker shows that the file is complete.
                "end" => {
                    return Some(Self {
                        registration: PreviousRegistration { epoch, incarnations },
                        boot_id,
                        is_clean,
                        synced_topics,
                    });
                }
                line => {
                    let (name, digits) = line.split_once('=')?;
                    let id = u128::from_str_radix(digits, 16).ok()?;
                    match name {
                        "incarnation" => incarnations.push(id),
                        "synced.topic" => _ = synced_topics.insert(TopicId(id)),
                        _ => return None,
                    }
                }
            }
        }
    }

    fn to_text(&self) -> String {
        let Self {
            registration: PreviousRegistration { epoch, incarnations },
            boot_id,
            is_clean,
            synced_topics,
        } = self;
        let mut lines = vec![
            VERSION.to_owned(),
            format!("broker.epoch={epoch}"),
            format!("boot.id={boot_id}"),
            format!("clean={is_clean}"),
        ];
        lines.extend(incarnations.iter().map(|incarnation| format!("incarnation={incarnation:032x}")));
        lines.extend(synced_topics.iter().map(|topic| format!("synced.topic={:032x}", topic.0)));
        lines.push("end\n".to_owned());
        lines.join("\n")
    }
}

/// Keeps the registration file current. It sees each registration before the cluster relies on this process's replicas
/// under it; otherwise a crash after the registration would look like data loss.
pub struct RegistrationTracker {
    record: RegistrationFile,
    persisted: Mutex<Option<BrokerEpoch>>,
}

impl RegistrationTracker {
    /// Takes this process's broker epoch in the newest image, and persists it if it has changed.
    pub fn observe(&self, epoch: Option<BrokerEpoch>) {
        let Some(new) = epoch else { return };
        let mut persisted = self.persisted.lock();
        if *persisted == epoch {
            return;
        }
        *persisted = epoch;
        if let Err(error) = self.record.persist(new, false) {
            tracing::warn!(
                "Cannot persist this node's registration. After its next start, the node will have to catch \
                 up as if it had lost records: {error}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_disk::SimDisk;

    use super::*;

    const DIR: &str = "/data";

    /// Returns a disk, and a function that opens the file on it under a given boot id.
    fn machine() -> (SimDisk, impl Fn(&str) -> RegistrationFile) {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new(DIR)).unwrap();
        let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        (disk, move |boot: &str| RegistrationFile::new(Arc::clone(&as_disk), Path::new(DIR), boot.to_owned()))
    }

    fn epoch(record: &RegistrationFile) -> Option<BrokerEpoch> {
        record.previous().map(|registration| registration.epoch)
    }

    /// A process's registration may be applied after the process has exited.
    #[test]
    fn incarnations_without_a_confirmed_registration_are_recorded() {
        let (_, on) = machine();
        let begin = |boot: &str, incarnation: u128| {
            let record = on(boot);
            record.begin(record.previous().as_ref(), record.was_graceful(), incarnation).unwrap();
            record
        };
        let known = |epoch: i64, incarnations: &[u128]| {
            Some(PreviousRegistration { epoch: BrokerEpoch(epoch), incarnations: incarnations.to_vec() })
        };
        let first = begin("a", 1);
        assert_eq!(on("a").previous(), None, "there was no earlier registration");
        assert!(on("a").is_first(), "no registration is confirmed yet");
        first.end(Some(BrokerEpoch(7))).unwrap();
        assert!(!on("b").is_first());
        assert_eq!(on("b").previous(), known(7, &[1]), "it may have been registered again");
        begin("b", 1).end(None).unwrap();
        assert_eq!(on("c").previous(), known(7, &[1, 1]), "it shut down gracefully");
        begin("b", 2);
        let third = begin("b", u128::MAX);
        assert_eq!(on("b").previous(), known(7, &[1, 1, 2, u128::MAX]));
        assert_eq!(on("c").previous(), None, "the reboot may have lost the last incarnation's writes");
        third.end(None).unwrap();
        assert!(!on("b").was_graceful(), "no registration has reported that the second process was killed");
        third.persist(BrokerEpoch(9), false).unwrap();
        assert_eq!(on("b").previous(), known(9, &[u128::MAX]));
        for incarnation in 0..100 {
            begin("b", incarnation);
        }
        let last: Vec<u128> = (36..100).collect();
        assert_eq!(on("b").previous(), known(9, &last));
        on("b").begin(None, false, 3).unwrap();
        assert_eq!(on("b").previous(), None, "its logs were found corrupt");
        let failing = on("b");
        failing.persist(BrokerEpoch(11), false).unwrap();
        failing.invalidate_permanently().unwrap();
        failing.begin(known(11, &[]).as_ref(), true, 3).unwrap();
        failing.end(None).unwrap();
        assert_eq!(on("b").previous(), None);
    }

    #[test]
    fn start_after_a_loss_invalidates_the_file_and_adds_the_incarnation_in_one_write() {
        let (disk, on) = machine();
        on("a").persist(BrokerEpoch(7), true).unwrap();
        let operations_of = |change: &dyn Fn(RegistrationFile) -> io::Result<()>| {
            let before = disk.operation_count();
            change(on("a")).unwrap();
            disk.operation_count() - before
        };
        let begin_count = operations_of(&|file| file.begin(None, false, 3));
        assert_eq!((on("a").previous(), on("a").disk_incarnations()), (None, vec![3]));
        // It also checks whether the file exists.
        assert!(begin_count <= operations_of(&|file| file.invalidate()) + 1);
    }

    /// A restart without a reboot loses no data, even on a full disk (KIP-966).
    #[test]
    fn incarnations_are_recorded_on_a_full_disk() {
        let (disk, on) = machine();
        on("a").persist(BrokerEpoch(7), true).unwrap();
        disk.set_capacity_bytes(Some(disk.used_bytes()));
        for registration in 0..100 {
            let record = on("a");
            let previous = record.previous().unwrap();
            assert_eq!(previous.epoch, BrokerEpoch(7 + registration / 70));
            record.begin(Some(&previous), false, u128::MAX).unwrap();
            if registration == 69 {
                record.persist(BrokerEpoch(8), false).expect("the record is shorter now");
            }
        }
        assert_eq!(on("a").previous().unwrap().incarnations.len(), 31);
        assert_eq!(on("b").previous(), None, "the machine has rebooted");
    }

    #[test]
    fn each_registration_is_persisted_once_and_none_after_invalidation() {
        let (disk, on) = machine();
        let record = on("boot");
        let tracker = record.tracker();
        tracker.observe(None);
        assert_eq!(epoch(&record), None);
        tracker.observe(Some(BrokerEpoch(7)));
        assert_eq!(epoch(&record), Some(BrokerEpoch(7)));
        let before = disk.operation_count();
        tracker.observe(Some(BrokerEpoch(7)));
        tracker.observe(None);
        assert_eq!(disk.operation_count(), before, "the epoch is unchanged");
        tracker.observe(Some(BrokerEpoch(9)));
        assert_eq!(epoch(&record), Some(BrokerEpoch(9)));
        record.invalidate_permanently().expect("the file is invalidated");
        tracker.observe(Some(BrokerEpoch(11)));
        assert_eq!(epoch(&record), None);
    }

    /// After an unclean shutdown with a reboot, a broker must register without its previous epoch (KIP-966).
    #[test]
    fn only_a_complete_file_of_this_boot_or_a_graceful_shutdown_is_trusted() {
        let (disk, on) = machine();
        assert_eq!(epoch(&on("a")), None, "there is no file");
        on("a").persist(BrokerEpoch(7), false).unwrap();
        assert_eq!(epoch(&on("a")), Some(BrokerEpoch(7)), "the process was killed");
        assert_eq!(epoch(&on("b")), None, "the machine has rebooted");
        on("b").persist(BrokerEpoch(9), true).unwrap();
        assert_eq!(epoch(&on("c")), Some(BrokerEpoch(9)), "it shut down gracefully before the reboot");
        on("c").invalidate().unwrap();
        assert_eq!(epoch(&on("c")), None);
        assert_eq!(on("d").disk_epoch(), Some(BrokerEpoch(9)), "the disk's epoch is still known");
        let failing = on("c");
        failing.persist(BrokerEpoch(9), false).unwrap();
        assert_eq!(epoch(&on("c")), Some(BrokerEpoch(9)), "it has registered since and reported the loss");
        failing.invalidate_permanently().unwrap();
        failing.clone().persist(BrokerEpoch(9), true).unwrap();
        assert_eq!(epoch(&on("c")), None, "its disk has failed");
        on("").persist(BrokerEpoch(9), false).unwrap();
        assert_eq!(epoch(&on("")), None, "the boot id is unknown");
        on("a").persist(BrokerEpoch(11), false).unwrap();
        on("a").begin(on("a").previous().as_ref(), false, 12).unwrap();
        let contents = disk.read_file(&Path::new(DIR).join(FILE)).unwrap();
        for len in 0..contents.len() - 1 {
            disk.replace_file(&Path::new(DIR).join(FILE), &contents[..len]).unwrap();
            assert_eq!(epoch(&on("a")), None, "truncated to {len} bytes");
        }
    }
}
