//! A bucket in a directory.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use super::*;

fn open(root: &Path, timeout: Duration) -> Store {
    connect(&format!("file://{}", root.display()), &variables(&[]), timeout).unwrap()
}

fn entries(path: &Path) -> usize {
    fs::read_dir(path).unwrap().count()
}

#[test]
fn directory_is_a_bucket_and_keeps_no_empty_directories() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("new/my bücket");
    crate::probe(&format!("file://{}/", root.display())).unwrap();
    assert_eq!(entries(&root), 0);
    check_contract(&open(&root, PATIENT));
    assert_eq!(entries(&root), 0);
}

#[test]
fn one_of_concurrent_creations_succeeds() {
    let root = tempfile::tempdir().unwrap();
    let store = open(root.path(), PATIENT);
    let writes: Vec<_> =
        (0..20_u8).map(|id| store.put("owner/1", vec![id].into(), PutMode::Create)).collect();
    let outcomes: Vec<_> =
        writes.into_iter().map(|write| block_on(write).map_err(|error| error.kind)).collect();
    let winner = usize::from(block_on(store.get("owner/1", None)).unwrap()[0]);
    for (id, outcome) in outcomes.into_iter().enumerate() {
        assert_eq!(outcome, if id == winner { Ok(()) } else { Err(BucketErrorKind::Exists) });
    }
}

#[test]
fn missing_directory_fails_every_operation_until_it_returns() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("bucket");
    let store = open(&root, PATIENT);
    for error in [
        put(&store, "data/1", PutMode::Overwrite).unwrap_err(),
        block_on(store.get("data/1", None)).unwrap_err(),
        block_on(store.list("data/")).unwrap_err(),
        block_on(store.list_prefixes("data/")).unwrap_err(),
        block_on(store.delete(vec!["data/1".to_owned()])).unwrap_err(),
    ] {
        assert_eq!(error.kind, BucketErrorKind::Failed);
        assert!(error.message.contains("bucket/data/") && error.message.contains("mount it"), "{error}");
    }
    fs::create_dir(&root).unwrap();
    put(&store, "data/1", PutMode::Overwrite).unwrap();
}

#[test]
fn listing_removes_the_files_of_a_killed_writer() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    let make_old = |name| File::open(path(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let files =
        ["data/a/0/old.data#1", "data/b/0/old.data#2", "data/b/0/new.data#1", "data/b/0/kept", "notes/x#1"];
    for name in files {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), "bytes").unwrap();
    }
    for name in [files[0], files[1], files[3], files[4], "data/a/0", "data/b/0"] {
        make_old(name);
    }
    let command = crate::open(&format!("file://{}", root.path().display()), Caller::Command).unwrap();
    assert_eq!(keys(&command.store, ""), ["data/b/0/kept"]);
    assert!(files.iter().all(|name| path(name).exists()), "a command changes nothing");
    assert_eq!(keys(&open(root.path(), PATIENT), ""), ["data/b/0/kept"]);
    assert_eq!(files.map(|name| path(name).exists()), [false, false, true, true, true]);
    assert!(!path("data/a").exists());
}

#[test]
fn hung_reads_time_out_and_delay_neither_writes_nor_the_drop() {
    let root = tempfile::tempdir().unwrap();
    // Opening a pipe blocks until it has a writer.
    assert!(Command::new("mkfifo").arg(root.path().join("hung")).status().unwrap().success());
    let store = open(root.path(), SHORT);
    let reads: Vec<_> = (0..100).map(|_| store.get("hung", None)).collect();
    for read in reads {
        assert!(block_on(read).unwrap_err().message.contains("timed out"));
    }
    // A busy machine may miss the short deadline.
    assert!((0..100).any(|_| put(&store, "data/1", PutMode::Overwrite).is_ok()));
    drop(store);
}

#[test]
fn probe_of_an_unusable_path_names_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = format!("file://{}/bucket", file.path().display());
    let message = crate::probe(&url).unwrap_err().to_string();
    assert!(message.contains(&url) && message.contains("Not a directory"), "{message}");
}

#[test]
fn directory_that_vanishes_during_operations_is_neither_created_nor_empty() {
    let parent = tempfile::tempdir().unwrap();
    let (root, moved) = (parent.path().join("bucket"), parent.path().join("moved"));
    fs::create_dir(&root).unwrap();
    let store = open(&root, PATIENT);
    put(&store, "owner/1", PutMode::Create).unwrap();
    for round in 0..30 {
        let start = |id| {
            let write = store.put(&format!("data/{round}/{id}/a"), Bytes::new(), PutMode::Overwrite);
            (write, store.get("owner/1", None), store.list("owner/"))
        };
        let operations: Vec<_> = (0..16).map(start).collect();
        for (id, (write, read, listing)) in operations.into_iter().enumerate() {
            if id == round % 2 {
                fs::rename(&root, &moved).unwrap();
            }
            assert!(
                block_on(write).is_err()
                    || [&root, &moved].iter().any(|it| it.join(format!("data/{round}/{id}/a")).exists())
            );
            assert!(!block_on(read).is_err_and(|error| error.kind == BucketErrorKind::NotFound));
            assert!(!block_on(listing).is_ok_and(|listed| listed.is_empty()));
        }
        assert!(!root.exists());
        fs::rename(&moved, &root).unwrap();
    }
}

#[test]
fn empty_mount_point_receives_no_uploads() {
    let parent = tempfile::tempdir().unwrap();
    let (root, volume) = (parent.path().join("bucket"), parent.path().join("volume"));
    fs::create_dir(&root).unwrap();
    let store = open(&root, PATIENT);
    put(&store, "owner/1", PutMode::Create).unwrap();
    fs::rename(&root, &volume).unwrap();
    fs::create_dir(&root).unwrap();
    for key in ["data/1", "checkpoints/1/1"] {
        assert!(put(&store, key, PutMode::Create).unwrap_err().message.contains("is mounted"));
    }
    assert_eq!(entries(&root), 0);
    fs::rename(&volume, &root).unwrap();
    put(&store, "data/1", PutMode::Create).unwrap();
}
