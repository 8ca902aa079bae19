//! The retention settings that a restore carries over.

use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigMap, ConfigResource, RegisterBroker, ReportRetentionSettings, SetConfig,
    SetFormatVersion,
};
use chronik_remote::restore::Source;
use chronik_remote::restore::retention::{SETTINGS, to_carry_over};
use chronik_types::NodeId;

use crate::cluster::{Cluster, run};

fn map(values: &[(&str, &str)]) -> ConfigMap {
    values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn source(old: &mut Cluster) -> Source {
    old.checkpoint(1);
    run(Source::choose(&old.store())).unwrap()
}

/// A cluster with one broker for each value of a setting.
fn with_brokers(name: &str, values: &[&str]) -> Cluster {
    let old = Cluster::new();
    old.apply(vec![SetFormatVersion::new(CONSISTENT_RESTORE_FORMAT).into()]);
    let endpoints = old.image().broker(NodeId(1)).unwrap().endpoints.clone();
    for (node_id, value) in (1..).zip(values) {
        let values = map(&[&SETTINGS[..], &[(name, *value)]].concat());
        old.apply(vec![
            RegisterBroker::new(NodeId(node_id), 1, endpoints.clone()).into(),
            ReportRetentionSettings { node_id, values }.into(),
        ]);
    }
    old
}

#[test]
fn value_that_keeps_the_most_is_carried_over_if_any_new_broker_keeps_less() {
    for (name, old, new, carried) in [
        ("log.retention.ms", ["5", "-1"], ["-1", "9"], Some("-1")),
        ("log.retention.ms", ["-1", "-1"], ["-1", "-1"], None),
        ("log.retention.ms", ["5", "7"], ["7", "-1"], None),
        ("log.retention.bytes", ["10", "9"], ["9", "9"], Some("10")),
        ("log.cleanup.policy", ["compact,delete", "compact"], ["delete", "compact"], Some("compact")),
        ("log.cleanup.policy", ["delete", "compact"], ["delete", "delete"], Some("")),
        ("log.cleanup.policy", ["compact,delete", "delete,compact"], ["delete", ""], None),
        ("log.cleaner.min.compaction.lag.ms", ["0", "9"], ["0", "0"], Some("9")),
        ("log.cleaner.delete.retention.ms", ["9", "9"], ["1", "1"], Some("9")),
        ("log.remote.backup.enable", ["false", "true"], ["true", "false"], Some("true")),
        ("offsets.retention.minutes", ["99999", "1"], ["10080", "10080"], Some("99999")),
    ] {
        let (source, new) = (source(&mut with_brokers(name, &old)), new.map(|value| map(&[(name, value)])));
        let expected = map(carried.map(|value| (name, value)).as_slice());
        assert_eq!(to_carry_over(&source.newest.image, &new.each_ref()), expected, "{name}: {old:?}");
        assert!(source.warnings().is_empty());
    }
}

#[test]
fn dynamic_configs_override_the_static_settings() {
    let (name, old) = ("log.retention.ms", with_brokers("log.retention.ms", &["-1", "-1"]));
    old.apply(vec![SetConfig::new(&ConfigResource::BrokerDefault, name, Some("5".into())).into()]);
    assert_eq!(to_carry_over(&old.image(), &[&map(&[(name, "1")])]), map(&[]));
    old.apply(vec![SetConfig::new(&ConfigResource::Broker(NodeId(2)), name, Some("7".into())).into()]);
    assert_eq!(to_carry_over(&old.image(), &[&map(&[])]), map(&[(name, "7")]));
}

#[test]
fn without_recorded_settings_nothing_expires_and_a_warning_says_so() {
    let mut old = Cluster::new();
    old.create_topic("orders", 1, 1);
    let source = source(&mut old);
    let names = |new: &[_]| {
        to_carry_over(&source.newest.image, &[&map(new)]).into_keys().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(&[]), "log.retention.ms offsets.retention.minutes");
    assert_eq!(
        names(&[("log.cleanup.policy", "compact"), ("log.retention.bytes", "1"), ("log.retention.ms", "-1")]),
        "log.cleaner.min.compaction.lag.ms log.retention.bytes offsets.retention.minutes"
    );
    assert!(source.warnings().concat().contains("retention settings"));
}
