//! Tests of the settings of remote storage.

use std::ffi::OsString;

use super::*;
use crate::config::{Command, load};
use crate::memory::MIB;

const URL: &str = "remote.storage.url=file:///bucket\n";

/// Loads a `server.properties`.
fn loaded(properties: &str) -> Result<Config, String> {
    let arguments = ["chronik-server", "--properties=p"].map(OsString::from);
    match load(arguments, [], |_| Ok(properties.as_bytes().to_vec())) {
        Ok(Command::Run(config)) => Ok(*config),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

fn with_url(properties: &str) -> Config {
    loaded(&format!("{URL}{properties}")).unwrap()
}

#[test]
fn invalid_settings_are_explained_without_a_secret() {
    for (properties, expected) in [
        (
            "remote.storage.url=s3://key:hunter2@bucket",
            "remote.storage.url in p must not contain credentials",
        ),
        ("remote.storage.url=az://container?sig=hunter2", "must not contain '?'"),
        ("restore=abc", "restore in p is set, but remote.storage.url"),
        (&format!("{URL}restore=abc\nrestore.time=2026-03-01T14:30:00"), "with its offset from UTC"),
        (&format!("{URL}restore.time=2026-03-01T14:30:00Z"), "but restore (CHRONIK_RESTORE) is not"),
        ("remote.log.storage.system.enable=true", "CHRONIK_REMOTE_STORAGE_URL"),
        (&format!("{URL}log.retention.hours=1\nlog.local.retention.ms=3600001"), "which is 3600000"),
        (&format!("{URL}log.retention.bytes=5\nlog.local.retention.bytes=-1"), "which is 5"),
    ] {
        let error = loaded(properties).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn without_the_url_the_settings_only_cause_warnings() {
    let plain = loaded("log.retention.ms=5").unwrap().broker(1);
    assert!(plain.entries.iter().all(|entry| !entry.name.contains("remote") && entry.name != "restore"));
    let config = loaded("log.retention.ms=5\nlog.local.retention.ms=9\nremote.fetch.max.wait.ms=7").unwrap();
    assert_eq!(config.values.warnings().len(), 2);
    assert_eq!(config.broker(1).topic_values, plain.topic_values);
}

#[test]
fn kafkas_tiered_configuration_works_with_the_url() {
    let config = with_url(
        "remote.log.storage.system.enable=true\nremote.log.storage.manager.class.name=a.B\nrsm.config.key=hunter2\n\
         remote.log.reader.threads=3\nlog.local.retention.ms=9\nfollower.fetch.last.tiered.offset.enable=TRUE\n\
         remote.log.manager.copy.max.bytes.per.second=+8",
    );
    assert_eq!(config.values.warnings().len(), 3);
    let broker = config.broker(1);
    assert!(!format!("{config:?} {broker:?} {:?}", config.values.warnings()).contains("hunter2"));
    for (name, value) in [
        ("log.local.retention.ms", "9"),
        ("follower.fetch.last.tiered.offset.enable", "true"),
        ("remote.log.manager.copy.max.bytes.per.second", "8"),
    ] {
        assert_eq!(broker.topic_values.get(name), Some(value));
    }
}

#[test]
fn bucket_in_the_data_directory_causes_a_warning() {
    let warnings = |data_dir: &str| with_url(&format!("log.dirs={data_dir}")).values.warnings().len();
    assert_eq!([warnings("/"), warnings("/bucket/"), warnings("/buck")], [1, 1, 0]);
}

#[test]
fn defaults_follow_the_interval_and_the_memory() {
    assert_eq!(with_url("remote.log.manager.task.interval.ms=10").remote_checkpoint_retention_ms, 86_400_000);
    let sizes = |properties: &str, memory_mib: u64| {
        let mut config = with_url(properties);
        config.fit_to_memory(memory_mib * MIB);
        let remote = config.remote();
        [config.remote_cache_bytes / MIB, remote.object_bytes / MIB, remote.upload_objects_max]
    };
    assert_eq!([64, 512, 4_096].map(|mib| sizes("", mib)), [[8, 1, 4], [64, 8, 4], [128, 32, 4]]);
    assert_eq!(
        [16, 128, 1_024].map(|gib| sizes("", gib << 10)),
        [[512, 32, 16], [1_024, 32, 128], [1_024, 32, 128]]
    );
    assert_eq!(sizes("remote.cache.bytes=104857600", 512), [100, 8, 4]);
}

#[test]
fn transfers_follow_the_memory_and_take_their_files_from_the_other_shares() {
    let counts = |mut config: Config, memory_gib: u64, open_files_max| {
        config.fit_to_memory((memory_gib << 10) * MIB);
        (config.bucket_transfers_max(Some(open_files_max)), config.file_shares(Some(open_files_max)).clients)
    };
    let (_, clients) = counts(loaded("").unwrap(), 128, 65_536);
    assert_eq!(counts(with_url(""), 4, 65_536), (8, clients));
    assert_eq!(counts(with_url(""), 128, 65_536), (256, clients - 3 * (256 - 8)));
    assert_eq!([1, 1_024].map(|max| counts(with_url(""), 128, max).0), [8, 16]);
}

#[test]
fn restored_id_applies_only_to_a_new_cluster_without_an_id() {
    let config = with_url("restore=lost");
    assert_eq!(config.broker(1).cluster_id.as_deref(), Some("lost"));
    assert_eq!(config.expected_cluster_id().check("existing"), Ok(()));
    assert_eq!(with_url("restore=lost\ncluster.id=new").broker(1).cluster_id.as_deref(), Some("new"));
}
