//! Finalizing an upgrade.

use chronik_metadata::{Build, FORMAT_VERSION_MAX, FenceBroker, RegisterBroker, Roles, UnfenceBroker};
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::{
    DescribeBuildsRequest, DescribeBuildsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_types::NodeId;

use super::leadership::apply;
use super::{Fixture, NODE, released};

fn finalize(fixture: &Fixture, format: u32, validate_only: bool) -> Result<(), String> {
    let update = FeatureUpdateKey {
        feature: "chronik.format.version".to_owned(),
        max_version_level: format.try_into().unwrap(),
        upgrade_type: 3,
        ..Default::default()
    };
    let request =
        UpdateFeaturesRequest { feature_updates: vec![update], validate_only, ..Default::default() };
    let response: UpdateFeaturesResponse = fixture.call(2, &request);
    if response.error_code == 0 { Ok(()) } else { Err(response.error_message.unwrap()) }
}

fn start_node(fixture: &Fixture, id: i32, roles: Roles, build: Option<&Build>) {
    let (node, mut endpoints) = (NodeId(id), fixture.image().broker(NODE).unwrap().endpoints[..1].to_vec());
    roles.mark(&mut endpoints, "host", 1);
    if let Some(build) = build {
        build.mark(&mut endpoints);
    }
    apply(
        fixture,
        vec![RegisterBroker::new(node, 1, endpoints).into(), UnfenceBroker::new(node, None).into()],
    );
    let image = fixture.image();
    assert_eq!(image.roles(node), Some(roles));
    assert_eq!(image.registration(node).unwrap().build().as_ref(), build);
}

#[test]
fn format_rises_only_on_request_and_never_falls() {
    let fixture = Fixture::new().restart();
    assert_eq!(finalize(&fixture, FORMAT_VERSION_MAX, true), Ok(()));
    assert!(finalize(&fixture, FORMAT_VERSION_MAX + 1, false).is_err());
    assert_eq!(fixture.image().format_version(), 1);
    for _ in 0..2 {
        assert_eq!(finalize(&fixture, FORMAT_VERSION_MAX, false), Ok(()));
        assert_eq!(fixture.image().format_version(), FORMAT_VERSION_MAX);
    }
    assert!(finalize(&fixture, 1, false).unwrap_err().contains("cannot be lowered"));
}

#[test]
fn refusal_names_each_node_that_is_offline_older_or_rolled_back() {
    let (fixture, new) = (Fixture::new(), Build { commit: Some("abc".to_owned()), ..Build::default() });
    let roles = [(2, Roles::Controller), (3, Roles::Broker), (4, Roles::Combined)];
    let upgrade_all = || {
        for (id, roles) in roles {
            start_node(&fixture, id, roles, Some(&new));
        }
    };
    upgrade_all();
    start_node(&fixture, 2, Roles::Controller, None);
    start_node(&fixture, 3, Roles::Broker, Some(&Build { format_max: 8, ..Build::default() }));
    apply(&fixture, vec![FenceBroker::new(NodeId(4), None).into()]);
    let refusal = finalize(&fixture, FORMAT_VERSION_MAX, false).unwrap_err();
    for cause in ["node 2 runs an older", "node 3 runs an older", "node 4 is offline"] {
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert_eq!(fixture.image().format_version(), 1);
    upgrade_all();
    assert_eq!(finalize(&fixture, FORMAT_VERSION_MAX, false), Ok(()));
}

#[test]
fn single_node_with_the_setting_finalizes_before_it_serves() {
    let mut stopped = Fixture::new().shut_down();
    stopped.config.build.auto_finalizes = true;
    assert_eq!(stopped.start().image().format_version(), FORMAT_VERSION_MAX);
}

#[test]
fn builds_are_listed_in_both_forms() {
    let fixture = Fixture::new();
    let (version, commit) = ("1.2.3".to_owned(), Some("abc".to_owned()));
    let build = Build { version, commit, format_max: 9, auto_finalizes: true, ..Build::default() };
    start_node(&fixture, 2, Roles::Broker, Some(&build));
    start_node(&fixture, 3, Roles::Broker, None);
    let nodes = fixture.call::<_, DescribeBuildsResponse>(0, &DescribeBuildsRequest {}).nodes;
    let released = released::describe(&fixture, 110, &[]).unwrap();
    for (id, fields, text) in [
        (2, (Some("1.2.3"), 9), "node=2 version=1.2.3 commit=abc format.max=9 upgrade.auto.finalize=true"),
        (3, (None, 0), "node=3"),
    ] {
        let at = nodes.iter().position(|it| it.node_id == id).unwrap();
        assert_eq!((nodes[at].version.as_deref(), nodes[at].format_max), fields);
        assert_eq!(released[at], text);
    }
}
