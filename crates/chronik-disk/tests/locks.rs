//! File locks against other processes, which use either `fcntl` (like Kafka) or `flock`.
#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use chronik_disk::{Disk, LockHolder, RealDisk};
use rustix::fs::{FlockOperation, fcntl_lock, flock};

/// The variable that gives the child process the file to lock.
const FILE: &str = "FILE_TO_LOCK";
/// The variable that gives the child process the kind of lock.
const KIND: &str = "KIND_OF_LOCK";
/// The prefix of the line on which the child process reports the outcome.
const OUTCOME: &str = "outcome:";

/// Not a real test: the child process. It locks a file, reports whether that worked, and holds the lock until it reads
/// a line.
#[test]
fn other_program() {
    let (Ok(path), Ok(kind)) = (std::env::var(FILE), std::env::var(KIND)) else { return };
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap();
    let operation = FlockOperation::NonBlockingLockExclusive;
    let locked = if kind == "fcntl" { fcntl_lock(&file, operation) } else { flock(&file, operation) };
    println!("\n{OUTCOME}{}", locked.is_ok());
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

struct Other {
    process: Child,
    output: BufReader<ChildStdout>,
    has_locked: bool,
}

impl Other {
    fn start(kind: &str, path: &Path) -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "other_program", "--nocapture"])
            .env(FILE, path)
            .env(KIND, kind)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut line = String::new();
        while !line.starts_with(OUTCOME) {
            line.clear();
            assert!(output.read_line(&mut line).unwrap() > 0, "the child process has exited");
        }
        Self { process, output, has_locked: line.trim_end().ends_with("true") }
    }

    fn end(mut self) {
        self.process.stdin.take().unwrap().write_all(b"\n").unwrap();
        std::io::copy(&mut self.output, &mut std::io::sink()).unwrap();
        assert!(self.process.wait().unwrap().success());
    }
}

#[test]
fn a_file_that_another_program_has_locked_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    for kind in ["fcntl", "flock"] {
        let path = dir.path().join(kind);
        let other = Other::start(kind, &path);
        assert!(other.has_locked, "{kind}");
        let holder = (kind == "fcntl").then(|| LockHolder { process: Some(other.process.id()) });
        assert_eq!(RealDisk.lock_holder(&path), holder, "{kind}");
        let error = RealDisk.lock(&path).err().expect("the other program holds it");
        assert_eq!(error.kind(), ErrorKind::WouldBlock, "{kind}");
        other.end();
        assert_eq!(RealDisk.lock_holder(&path), None, "{kind}");
        drop(RealDisk.lock(&path).expect("the child process has exited"));
    }
}

#[test]
fn a_lock_still_excludes_other_programs_after_its_holder_is_queried() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(".lock");
    assert_eq!(RealDisk.lock_holder(&path), None);
    assert!(!path.exists(), "querying the holder creates no file");
    let held = RealDisk.lock(&path).unwrap();
    // If either call opened and closed the file, it would release the `fcntl` lock.
    let own = LockHolder { process: Some(std::process::id()) };
    assert_eq!(RealDisk.lock_holder(&path), Some(own));
    assert!(RealDisk.lock(&path).is_err());
    for kind in ["fcntl", "flock"] {
        let other = Other::start(kind, &path);
        assert!(!other.has_locked, "{kind}");
        other.end();
    }
    drop(held);
    let other = Other::start("fcntl", &path);
    assert!(other.has_locked);
    other.end();
}
