//! `DescribeConfigs`.

use std::collections::BTreeSet;

use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use chronik_types::ErrorCode;

use super::{Fixture, code};
use crate::config::{BrokerConfig, BrokerConfigEntry, ConfigType, TOPIC_CONFIGS};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

fn entry(name: &str, value: Option<&str>, default: Option<&str>, is_static: bool) -> BrokerConfigEntry {
    BrokerConfigEntry {
        name: name.to_owned(),
        value: value.map(str::to_owned),
        default: default.map(str::to_owned),
        is_static,
        is_sensitive: name.contains("password"),
        config_type: ConfigType::Int,
        dynamic: None,
        documentation: format!("Describes {name}."),
    }
}

fn fixture() -> Fixture {
    let mut config = BrokerConfig {
        entries: vec![
            entry("num.partitions", Some("7"), Some("3"), true),
            entry("log.roll.ms", None, None, false),
            entry("log.retention.hours", Some("100"), Some("168"), true),
            entry("ssl.password", Some("hush"), Some("hush"), true),
        ],
        ..Default::default()
    };
    config.topic_values.insert("log.segment.bytes".to_owned(), "2097152".to_owned());
    let fixture = Fixture::with_config(config);
    fixture.create_topic("a", 1, &[("retention.ms", "5000")]);
    fixture
}

fn describe_request(kind: i8, name: &str, keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let configuration_keys = keys.map(|keys| keys.iter().map(|key| (*key).to_owned()).collect());
    let resource =
        DescribeConfigsResource { resource_type: kind, resource_name: name.to_owned(), configuration_keys };
    DescribeConfigsRequest { resources: vec![resource], include_synonyms: true, include_documentation: false }
}

fn describe_one(fixture: &Fixture, version: i16, request: &DescribeConfigsRequest) -> DescribeConfigsResult {
    let mut response: DescribeConfigsResponse = fixture.call(version, request);
    assert_eq!(response.results.len(), 1);
    response.results.remove(0)
}

fn find<'a>(result: &'a DescribeConfigsResult, name: &str) -> &'a DescribeConfigsResourceResult {
    result.configs.iter().find(|config| config.name == name).unwrap()
}

fn synonyms(config: &DescribeConfigsResourceResult) -> Vec<(&str, Option<&str>, i8)> {
    config.synonyms.iter().map(|found| (found.name.as_str(), found.value.as_deref(), found.source)).collect()
}

#[test]
fn topic_configs_report_their_source_in_every_version() {
    let fixture = fixture();
    for version in 1..=4 {
        let result = describe_one(&fixture, version, &describe_request(TOPIC, "a", None));
        assert_eq!((result.error_code, result.resource_type, result.resource_name.as_str()), (0, TOPIC, "a"));
        assert_eq!(result.configs.len(), TOPIC_CONFIGS.len() - 23, "all but those that Kafka lacks");
        let own = find(&result, "retention.ms");
        assert_eq!((own.value.as_deref(), own.config_source, own.read_only), (Some("5000"), 1, false));
        assert_eq!(synonyms(own), [("retention.ms", Some("5000"), 1)]);
        let given = find(&result, "segment.bytes");
        assert_eq!((given.value.as_deref(), given.config_source), (Some("2097152"), 4));
        assert_eq!(
            synonyms(given),
            [("log.segment.bytes", Some("2097152"), 4), ("log.segment.bytes", Some("1073741824"), 5)]
        );
        let default = find(&result, "cleanup.policy");
        assert_eq!((default.value.as_deref(), default.config_source), (Some("delete"), 5));
        assert_eq!(synonyms(default), [("log.cleanup.policy", Some("delete"), 5)]);
        // The first config's broker synonym has no default, and the second config has no broker synonym.
        assert_eq!(synonyms(find(&result, "segment.ms")), []);
        assert_eq!(synonyms(find(&result, "remote.storage.enable")), []);
        if version >= 3 {
            assert_eq!(own.config_type, ConfigType::Long as i8);
            assert_eq!(own.documentation, None, "documentation was not requested");
        }
    }
}

#[test]
fn synonyms_and_documentation_are_included_only_on_request() {
    let fixture = fixture();
    let mut request = describe_request(TOPIC, "a", None);
    (request.include_synonyms, request.include_documentation) = (false, true);
    let result = describe_one(&fixture, 4, &request);
    for config in &result.configs {
        assert!(config.synonyms.is_empty());
        assert!(config.documentation.as_deref().is_some_and(|text| !text.is_empty()), "{}", config.name);
    }
}

#[test]
fn configuration_keys_filter_the_result() {
    let fixture = fixture();
    let names = |keys: Option<&[&str]>| -> Vec<String> {
        let result = describe_one(&fixture, 4, &describe_request(TOPIC, "a", keys));
        result.configs.into_iter().map(|config| config.name).collect()
    };
    assert_eq!(names(Some(&["segment.ms", "no.such", "flush.ms"])), ["flush.ms", "segment.ms"]);
    assert!(names(Some(&["no.such"])).is_empty());
    assert_eq!(names(Some(&[])).len(), TOPIC_CONFIGS.len() - 23, "an empty list filters nothing");
}

#[test]
fn broker_configs_are_described_without_sensitive_values() {
    let fixture = fixture();
    let mut request = describe_request(BROKER, "1", None);
    request.include_documentation = true;
    let result = describe_one(&fixture, 4, &request);
    assert_eq!(result.error_code, 0);
    // The result has the server's own configs, the synonyms of topic configs and Kafka's other broker configs, each
    // once.
    let names: BTreeSet<&str> = result.configs.iter().map(|config| config.name.as_str()).collect();
    let topic_synonyms = TOPIC_CONFIGS
        .iter()
        .filter_map(|def| def.broker_synonym)
        .filter(|name| *name != "log.remote.backup.enable");
    assert!(topic_synonyms.chain(["num.partitions", "num.io.threads"]).all(|name| names.contains(name)));
    assert_eq!(result.configs.len(), names.len());
    let given = find(&result, "num.partitions");
    assert_eq!((given.value.as_deref(), given.config_source, given.read_only), (Some("7"), 4, true));
    assert_eq!(synonyms(given), [("num.partitions", Some("7"), 4), ("num.partitions", Some("3"), 5)]);
    assert_eq!(given.documentation.as_deref(), Some("Describes num.partitions."));
    let unset = find(&result, "log.roll.ms");
    assert_eq!((unset.value.as_deref(), unset.config_source, unset.read_only), (None, 5, false));
    let secret = find(&result, "ssl.password");
    assert!(secret.is_sensitive && secret.value.is_none());
    assert!(secret.synonyms.iter().all(|synonym| synonym.value.is_none()));
    let filtered = describe_one(&fixture, 4, &describe_request(BROKER, "1", Some(&["num.partitions"])));
    assert_eq!(filtered.configs.len(), 1);
}

#[test]
fn missing_and_invalid_resources_get_an_error_and_no_configs() {
    let fixture = fixture();
    for (kind, name, expected) in [
        (TOPIC, "missing", ErrorCode::UnknownTopicOrPartition),
        (TOPIC, "no/slash", ErrorCode::InvalidTopicException),
        (TOPIC, "", ErrorCode::InvalidTopicException),
        (BROKER, "2", ErrorCode::InvalidRequest),
        (BROKER, "one", ErrorCode::InvalidRequest),
        (BROKER, "", ErrorCode::None),
        (BROKER_LOGGER, "", ErrorCode::InvalidRequest),
        (BROKER_LOGGER, "3", ErrorCode::InvalidRequest),
        (BROKER_LOGGER, "1", ErrorCode::None),
        (CLIENT_METRICS, "", ErrorCode::InvalidRequest),
        (GROUP, "", ErrorCode::InvalidRequest),
    ] {
        for version in 1..=4 {
            let result = describe_one(&fixture, version, &describe_request(kind, name, None));
            assert_eq!(code(result.error_code), expected, "{kind} {name}");
            assert!(result.configs.is_empty());
            let has_message = result.error_message.is_some_and(|message| !message.is_empty());
            assert_eq!(has_message, expected != ErrorCode::None, "{kind} {name}");
        }
    }
}

#[test]
fn an_unknown_resource_type_fails_the_whole_request() {
    let fixture = fixture();
    let mut request = describe_request(TOPIC, "a", None);
    request.resources.extend(describe_request(7, "x", None).resources);
    let response: DescribeConfigsResponse = fixture.call(4, &request);
    assert_eq!(response.results.len(), 2);
    for result in &response.results {
        assert_eq!(code(result.error_code), ErrorCode::InvalidRequest);
        assert!(result.configs.is_empty());
    }
}
