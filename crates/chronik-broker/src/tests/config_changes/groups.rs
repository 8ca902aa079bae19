//! Group configs, and the dynamic broker config of consumer groups.

use chronik_coordinator::{GroupOverrides, GroupType};
use chronik_metadata::{AddAcl, Command, CommandBatch, SetConfig, SetFormatVersion};
use chronik_security::{Operation, Principal, Resource};

use super::*;
use crate::config::{Authorization, CONFIGURED_GROUPS_MAX, SecurityConfig};
use crate::groups::overrides::group_overrides;
use crate::tests::authorization::{acl, connect_as};

const SESSION: &str = "consumer.session.timeout.ms";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
const ASSIGNMENT: &str = "consumer.assignment.interval.ms";
const BROKER_ASSIGNMENT: &str = "group.consumer.assignment.interval.ms";

fn apply(fixture: &Fixture, command: impl Into<Command>) {
    let batch = CommandBatch::new(vec![command.into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
}

/// A broker in format 5 that has the entries of the assignment interval and its maximum.
fn start(config: BrokerConfig) -> Fixture {
    let entry = |name: &str, default: &str, dynamic| BrokerConfigEntry {
        name: name.to_owned(),
        value: Some(default.to_owned()),
        default: Some(default.to_owned()),
        is_static: false,
        is_sensitive: false,
        config_type: ConfigType::Int,
        dynamic,
        documentation: String::new(),
    };
    let entries = vec![
        entry(BROKER_ASSIGNMENT, "1000", Some(AllowedValues::Int(0, i32::MAX))),
        entry("group.consumer.max.assignment.interval.ms", "15000", None),
    ];
    let fixture = Fixture::with_config(BrokerConfig { entries, ..config });
    apply(&fixture, SetFormatVersion::new(5));
    fixture
}

fn listed_groups(fixture: &Fixture) -> Vec<String> {
    let request = ListConfigResourcesRequest { resource_types: vec![GROUP] };
    let response: ListConfigResourcesResponse = fixture.call(1, &request);
    response.config_resources.into_iter().map(|resource| resource.resource_name).collect()
}

#[test]
fn group_configs_are_set_listed_and_replaced_and_survive_a_restart() {
    let fixture = start(BrokerConfig::default());
    set(&fixture, GROUP, "g", &[(SET, SESSION, Some("50000")), (SET, HEARTBEAT, Some("6000"))]);
    let fixture = fixture.restart();
    let none = GroupOverrides::default();
    let expected =
        GroupOverrides { session_timeout_ms: Some(50_000), heartbeat_interval_ms: Some(6_000), ..none };
    assert_eq!(group_overrides(&fixture.image(), GroupType::Consumer, "g"), expected);
    assert_eq!(group_overrides(&fixture.image(), GroupType::Consumer, "other"), none);
    assert_eq!(listed_groups(&fixture), ["g"]);
    assert_eq!(change(&fixture, GROUP, "g", &[(APPEND, SESSION, Some("1"))]).0, ErrorCode::InvalidConfig);
    assert_eq!(replace(&fixture, 2, GROUP, "g", &[(ASSIGNMENT, Some("0"))]), ErrorCode::None);
    assert_eq!(
        group_overrides(&fixture.image(), GroupType::Consumer, "g"),
        GroupOverrides { assignment_interval_ms: Some(0), ..none }
    );
    set(&fixture, GROUP, "g", &[(DELETE, ASSIGNMENT, None)]);
    assert!(listed_groups(&fixture).is_empty());
}

#[test]
fn group_configs_are_rejected_until_all_nodes_support_them() {
    let fixture = Fixture::new();
    apply(&fixture, SetFormatVersion::new(4));
    let (error, _) = change(&fixture, GROUP, "g", &[(SET, SESSION, Some("50000"))]);
    assert_eq!(error, ErrorCode::UnsupportedVersion);
    assert_eq!(value(&fixture, GROUP, "g", SESSION).as_deref(), Some("45000"));
}

#[test]
fn a_group_config_overrides_the_broker_config() {
    let fixture = start(BrokerConfig::default());
    let described = || describe(&fixture, GROUP, "g", ASSIGNMENT).unwrap();
    let synonyms = [
        format!("{ASSIGNMENT}=7 8"),
        format!("{BROKER_ASSIGNMENT}=500 3"),
        format!("{BROKER_ASSIGNMENT}=1000 5"),
    ];
    assert_eq!(described(), (Some("1000".to_owned()), 5, synonyms[2..].to_vec()));
    set(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("500"))]);
    assert_eq!(described(), (Some("500".to_owned()), 3, synonyms[1..].to_vec()));
    set(&fixture, GROUP, "g", &[(SET, ASSIGNMENT, Some("7"))]);
    assert_eq!(described(), (Some("7".to_owned()), 8, synonyms.to_vec()));
}

#[test]
fn group_configs_require_acls_on_the_group() {
    let super_users = vec![Principal::user("admin")];
    let security =
        SecurityConfig { authorization: Authorization::Enforced, super_users, ..Default::default() };
    let mut fixture = start(BrokerConfig { security, ..Default::default() });
    connect_as(&mut fixture, "alice");
    let alter = |group_id: &str| change(&fixture, GROUP, group_id, &[(SET, SESSION, Some("50000"))]).0;
    apply(&fixture, AddAcl::new(&acl("alice", Operation::DescribeConfigs, Resource::group("read"))));
    apply(&fixture, AddAcl::new(&acl("alice", Operation::AlterConfigs, Resource::group("write"))));
    assert_eq!([alter("read"), alter("write")], [ErrorCode::GroupAuthorizationFailed, ErrorCode::None]);
    let described = ["read", "write", "other"].map(|group_id| value(&fixture, GROUP, group_id, SESSION));
    assert_eq!(described, [Some("45000".to_owned()), Some("50000".to_owned()), None]);
}

#[test]
fn one_request_cannot_exceed_the_limit_on_groups_with_configs() {
    let fixture = start(BrokerConfig::default());
    // Each of these ids counts as 20 groups.
    let fitting = CONFIGURED_GROUPS_MAX / 20;
    let group = |number| {
        resource(GROUP, &format!("{number:04}{}", "x".repeat(19 * 512)), &[(SET, ASSIGNMENT, Some("1"))])
    };
    let request =
        IncrementalAlterConfigsRequest { resources: (0..=fitting).map(group).collect(), validate_only: true };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    let codes: Vec<ErrorCode> = response.responses.iter().map(|result| code(result.error_code)).collect();
    assert_eq!(codes, [vec![ErrorCode::None; fitting], vec![ErrorCode::PolicyViolation]].concat());
}

#[test]
fn the_dynamic_assignment_interval_reaches_the_coordinator_within_its_bounds() {
    let interval = |fixture: &Fixture| fixture.broker.groups.config().consumer.timing.assignment_interval_ms;
    let fixture = start(BrokerConfig::default());
    assert_eq!(interval(&fixture), None);
    set(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("500"))]);
    assert_eq!(interval(&fixture), Some(500));
    let (error, message) = change(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("15001"))]);
    assert_eq!(error, ErrorCode::InvalidRequest);
    assert!(message.contains("group.consumer.max.assignment.interval.ms"), "{message}");
    // Earlier releases stored any value.
    apply(
        &fixture,
        SetConfig::new(&ConfigResource::BrokerDefault, BROKER_ASSIGNMENT, Some("99999".to_owned())),
    );
    let fixture = fixture.restart();
    assert_eq!(interval(&fixture), Some(15_000));
    set(&fixture, BROKER, "", &[(DELETE, BROKER_ASSIGNMENT, None)]);
    assert_eq!(interval(&fixture), None);
}
