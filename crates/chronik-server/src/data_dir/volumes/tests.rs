//! Tests of the evidence for a missing disk.

use chronik_disk::{Disk as _, OpenMode, RealDisk};

use super::records::RECORDS_MAX;
use super::*;

const DIR: &str = "/no/disk/chronik";

/// The root file system, and these pairs of a root and a mount point.
fn mounts(others: &[(&str, &str)]) -> Mounts {
    let lines = [("/", "/")].iter().chain(others).map(|(root, point)| format!("1 0 8:1 {root} {point} rw"));
    Mounts::parse(&lines.collect::<Vec<_>>().join("\n"))
}

fn record(dir: &Path, mounts: &Mounts) -> Record {
    let mount = mounts.of(dir);
    Record {
        dir: dir.into(),
        inner_path: mount.inner_path(dir),
        mount_point: mount.point,
        directory_id: None,
    }
}

fn is_refused(last: (&str, &str), current: &[(&str, &str)]) -> bool {
    let record = record(Path::new(DIR), &mounts(&[last]));
    find_evidence(Path::new(DIR), &mounts(current), [record].into_iter(), &[]).is_some()
}

#[test]
fn bare_mount_point_is_refused_also_behind_a_bind_mount() {
    assert!(is_refused(("/", "/no/disk"), &[]));
    assert!(is_refused(("/", DIR), &[("/", "/no")]));
    assert!(is_refused(("/", "/no/disk"), &[(DIR, DIR)]), "in systemd's sandbox");
    assert!(is_refused(("/", DIR), &[("/mnt/disk", DIR)]));
    assert!(is_refused(("/kafka", DIR), &[("/mnt/disk/kafka", DIR)]));
    assert!(is_refused(("/@data", DIR), &[("/@/mnt/disk", DIR)]));
}

#[test]
fn emptied_directory_replaced_disk_and_new_pod_are_accepted() {
    assert!(!is_refused(("/", "/no/disk"), &[("/", "/no/disk")]));
    assert!(!is_refused(("/", "/no/disk"), &[("/", "/no/disk"), ("/chronik", DIR)]), "in systemd's sandbox");
    assert!(!is_refused(("/", "/no/disk"), &[("/", DIR)]), "a disk of its own");
    assert!(!is_refused(("/kafka", DIR), &[("/kafka", DIR)]));
    let [old, new] = ["1c2f3a4b5c6d", "ffeeddccbbaa"]
        .map(|id| format!("/var/lib/kubelet/pods/0b5e0d52-6c0e-4d0b-9d6f-{id}/volumes/data"));
    assert!(!is_refused((old.as_str(), DIR), &[(new.as_str(), DIR)]));
}

#[test]
fn configured_mount_above_the_directory_must_be_there() {
    let is_refused = |point: &str, current: &[(&str, &str)]| {
        let configured = [ConfiguredMount { point: point.into(), file: "/etc/fstab".into() }];
        find_evidence(Path::new(DIR), &mounts(current), std::iter::empty(), &configured).is_some()
    };
    assert!(is_refused("/no/disk", &[]) && is_refused(DIR, &[("/", "/no")]));
    assert!(!is_refused("/no/disk", &[("/", "/no/disk")]) && !is_refused("/no", &[("/", DIR)]));
    assert!(!is_refused("/", &[]) && !is_refused("/no/disk2", &[]));
}

#[test]
fn store_drops_deleted_directories_and_is_bounded() {
    let temporary = tempfile::tempdir().unwrap();
    let (store, tree) = (Store(temporary.path().join("state/mounts")), temporary.path().join("tree"));
    RealDisk.create_dir_all(&tree).unwrap();
    let (count, point) = (|| RealDisk.read_dir(store.path()).unwrap().len(), tree.join("outer/disk"));
    let (mounted, unmounted) = (mounts(&[("/", point.to_str().unwrap())]), mounts(&[]));
    let numbered = |number: usize| record(&point.join(number.to_string()), &mounted);
    for number in 0..3 {
        store.write(&numbered(number), &mounted).unwrap();
        assert_eq!((count(), store.read(&numbered(number).dir)), (1, Some(numbered(number))));
    }
    store.write(&numbered(3), &unmounted).unwrap();
    assert_eq!(store.read(&numbered(2).dir), Some(numbered(2)), "its disk may return");
    RealDisk.remove_dir_all(&tree).unwrap();
    store.write(&numbered(4), &unmounted).unwrap();
    assert_eq!(count(), 1);

    for number in 0..RECORDS_MAX {
        RealDisk.open(&store.path().join(number.to_string()), OpenMode::Create).unwrap();
    }
    store.write(&numbered(5), &unmounted).unwrap();
    assert_eq!((count(), store.read(&numbered(5).dir)), (RECORDS_MAX, Some(numbered(5))));
}

#[test]
fn store_that_is_a_link_is_not_used() {
    let temporary = tempfile::tempdir().unwrap();
    let (target, link) = (Store(temporary.path().join("target")), Store(temporary.path().join("link")));
    let mounts = mounts(&[("/", "/no/disk")]);
    let record = record(Path::new(DIR), &mounts);
    target.write(&record, &mounts).unwrap();
    std::os::unix::fs::symlink(target.path(), link.path()).unwrap();
    assert!(link.read(&record.dir).is_none() && link.write(&record, &mounts).is_err());
}
