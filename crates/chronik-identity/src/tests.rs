//! Each decision, on metadata of a cluster `c` with the members 1 to 3 at `n1` to `n3`.

use std::sync::Arc;

use chronik_metadata::{
    AdmitNode, Command, CommandBatch, Endpoint, FenceBroker, InMemoryMetadata, MemberImage, MetadataImage,
    MetadataLog as _, QuorumState, RegisterBroker, SetClusterId, SetFormatVersion, UnfenceBroker,
};
use chronik_types::{BrokerEpoch, DiskId, NodeId, Term};

use super::*;

const INCARNATION: u128 = 77;

fn at(id: i32, host: &str) -> Peer {
    Peer { id: NodeId(id), host: host.to_owned(), kafka_port: 1, raft_port: 2 }
}

/// Nodes 1 to 3 on hosts with this prefix.
fn three(prefix: &str) -> Vec<Peer> {
    (1..=3).map(|id| at(id, &format!("{prefix}{id}"))).collect()
}

fn disk(id: i32) -> DiskId {
    DiskId(id.unsigned_abs().into())
}

/// A node with its metadata.
struct TestNode {
    node_address: Peer,
    process: Process,
    list: Vec<Peer>,
    cluster_id: Option<&'static str>,
    admitted_to: Option<&'static str>,
    log: InMemoryMetadata,
    quorum: QuorumState,
}

impl TestNode {
    /// Node `id` of a cluster with these members, of which those in `registered` have run.
    fn new(id: i32, cluster_id: &'static str, members: &[i32], registered: &[i32]) -> Self {
        let node = Self {
            node_address: at(id, &format!("n{id}")),
            process: Process::default(),
            list: three("n"),
            cluster_id: Some(cluster_id),
            admitted_to: None,
            log: InMemoryMetadata::new(NodeId(id)),
            quorum: QuorumState::default(),
        };
        node.apply(SetFormatVersion::new(3));
        for &member in members {
            let (id, host) = (NodeId(member), format!("n{member}"));
            let disk_id = disk(member);
            node.apply(AdmitNode::new(&MemberImage {
                id,
                disk_id,
                host: host.clone(),
                kafka_port: 1,
                raft_port: 2,
            }));
            if registered.contains(&member) {
                let endpoint =
                    Endpoint { listener: "PLAINTEXT".to_owned(), host, port: 1, security_protocol: 0 };
                node.apply(RegisterBroker::new(id, INCARNATION, vec![endpoint]));
                node.apply(UnfenceBroker::new(id, None));
            }
        }
        node
    }

    fn member(id: i32) -> Self {
        Self::new(id, "c", &[1, 2, 3], &[1, 2, 3])
    }

    fn apply(&self, command: impl Into<Command>) {
        let batch = CommandBatch::new(vec![command.into()]);
        self.log.propose(batch, Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.log.image()
    }

    fn decide<T>(&self, decision: impl FnOnce(&LocalNode<'_>) -> T) -> T {
        decision(&LocalNode {
            node_address: &self.node_address,
            process: &self.process,
            list: &self.list,
            persisted_members: &[],
            stored_cluster_id: self.cluster_id,
            admitted_to: self.admitted_to,
            image: &self.image(),
            quorum: &self.quorum,
        })
    }

    fn status_for(&self, requester: &Self) -> NodeStatus {
        self.decide(|local| local.status_for(&requester.node_address))
    }

    fn probed_by(&self, requester: &Self) -> Probe {
        self.found(Some(self.status_for(requester)))
    }

    fn found(&self, status: Option<NodeStatus>) -> Probe {
        Probe::Found {
            disk_id: disk(self.node_address.id.get()),
            cluster_id: self.cluster_id.map(str::to_owned),
            status,
        }
    }

    fn resolve(&self, other: &Self) -> Resolution {
        self.decide(|local| resolve_conflict(local, &other.node_address, &other.probed_by(self), false))
    }
}

fn caller<'a>(info: &'a CallerInfo, cluster_id: Option<&'a str>, list: &'a str) -> Caller<'a> {
    let id = info.node_address.id;
    let route = Some(Route { expected: at(id.get(), &format!("n{id}")), connected: None });
    Caller { id, to: NodeId(1), cluster_id, list, info: Some(info), is_address_usable: true, route }
}

fn empty_node() -> Probe {
    Probe::Found { disk_id: DiskId::UNKNOWN, cluster_id: None, status: None }
}

#[test]
fn a_node_that_is_alone_in_its_list_listens_before_it_bootstraps() {
    let mut survey = Survey::new(NodeId(1), &[at(1, "n1")]);
    survey.record_call(NodeId(1), None);
    survey.record_call(NodeId(7), Some("dialled-by-mistake"));
    assert_eq!(
        (survey.decide(LISTEN_MS - 1), survey.decide(LISTEN_MS)),
        (Bootstrap::Wait, Bootstrap::Proceed)
    );
    survey.record_call(NodeId(1), Some("c"));
    assert_eq!(survey.decide(0), Bootstrap::Join("c".to_owned()));
}

#[test]
fn a_list_is_bootstrapped_once_no_listed_node_has_a_cluster() {
    let mut survey = Survey::new(NodeId(1), &three("n"));
    survey.record_probe(NodeId(2), empty_node());
    assert_eq!(survey.decide(u64::MAX), Bootstrap::Wait, "node 3 has not been probed");
    survey.record_probe(NodeId(3), Probe::Absent);
    assert_eq!(survey.decide(0), Bootstrap::Proceed);
    survey.record_probe(NodeId(3), Probe::Unresponsive);
    assert_eq!((survey.decide(5_000), survey.decide(60_000)), (Bootstrap::Wait, Bootstrap::Proceed));
    survey.record_probe(NodeId(3), TestNode::member(3).found(None));
    survey.record_probe(NodeId(3), Probe::Absent);
    assert_eq!(survey.decide(0), Bootstrap::Join("c".to_owned()));
}

#[test]
fn a_standalone_node_is_awaited_through_its_restart() {
    let mut survey = Survey::new(NodeId(2), &three("n"));
    survey.record_probe(NodeId(3), empty_node());
    for probe in [Probe::Standalone, Probe::Absent, Probe::Unresponsive] {
        survey.record_probe(NodeId(1), probe);
        assert_eq!(survey.decide(u64::MAX), Bootstrap::WaitForStandalone(at(1, "n1")));
    }
    survey.record_probe(NodeId(1), empty_node());
    assert_eq!(survey.decide(0), Bootstrap::Proceed, "it has come back with an empty directory");
}

#[test]
fn a_directory_that_found_a_cluster_has_no_first_voters_after_a_restart() {
    let mut file = IdentityFile::default();
    assert_eq!(file.first_voters(&three("n")), [1, 2, 3].map(NodeId));
    file.found_cluster_id = Some("c".to_owned());
    let file = IdentityFile::decode(&file.encode());
    assert_eq!(file.first_voters(&three("n")), []);
    assert_eq!(
        (file.admitted_to(&[at(1, "n1")]).as_deref(), file.admitted_to(&three("n"))),
        (Some("c"), None)
    );
}

#[test]
fn an_empty_node_is_refused_if_every_member_reports_it_as_the_only_voter() {
    let wiped = TestNode::member(1);
    let probe = |voters: &[i32]| {
        let mut member = TestNode::member(2);
        member.quorum.voters = voters.iter().copied().map(NodeId).collect();
        member.probed_by(&wiped)
    };
    let may_rejoin = |members: &[Probe]| check_rejoin(NodeId(1), members).is_ok();
    assert!(!may_rejoin(&[Probe::Absent, probe(&[1])]));
    assert!(may_rejoin(&[probe(&[1]), probe(&[1, 2])]) && may_rejoin(&[Probe::Absent]));
}

#[test]
fn a_moved_cluster_never_dials_former_addresses_even_after_a_restart() {
    let members = [three("n"), vec![at(4, "n4")]].concat();
    let mut file = IdentityFile::default();
    for _ in 0..2 {
        assert_eq!(file.start(&at(1, "m1"), &three("m"), &members), AddressChange::Cluster(at(1, "n1")));
        assert_eq!((file.route(&at(2, "n2")), file.route(&at(4, "n4"))), (Some(at(2, "m2")), None));
        assert_eq!(file.route(&at(2, "later")), Some(at(2, "later")));
        assert_eq!(["n2", "m2"].map(|host| file.is_former_endpoint(NodeId(2), host, 1)), [true, false]);
        file = IdentityFile::decode(&file.encode());
    }
    assert_eq!(
        [at(2, "m2"), at(4, "n4"), at(4, "n4")].map(|node_address| file.confirm(&node_address)),
        [false, true, false]
    );
    assert_eq!(file.route(&at(4, "n4")), Some(at(4, "n4")));
    // The new list was a mistake.
    assert_eq!(file.start(&at(1, "n1"), &three("n"), &members), AddressChange::None);
    assert!(!file.is_former_endpoint(NodeId(2), "n2", 1));
}

#[test]
fn a_moved_broker_may_advertise_its_former_address() {
    let mut file = IdentityFile::default();
    file.start(&at(1, "m1"), &three("m"), &three("n"));
    let mut broker =
        chronik_metadata::BrokerImage::clone(TestNode::member(1).image().broker(NodeId(2)).unwrap());
    assert!(file.is_former_registration(&broker));
    let endpoint = |host: &str| Endpoint {
        listener: String::new(),
        host: host.to_owned(),
        port: 1,
        security_protocol: 0,
    };
    broker.endpoints = vec![endpoint("n2"), endpoint("m2")];
    assert!(!file.is_former_registration(&broker));
}

#[test]
fn a_cluster_of_one_node_moves_as_a_whole_unless_it_lists_other_nodes() {
    let start = |list: &[Peer]| IdentityFile::default().start(&at(1, "m1"), list, &[at(1, "n1")]);
    assert_eq!(start(&[at(1, "m1")]), AddressChange::Cluster(at(1, "n1")));
    assert_eq!(start(&[at(1, "m1"), at(2, "n2")]), AddressChange::Node(at(1, "n1")));
}

#[test]
fn a_node_that_moves_alone_keeps_the_addresses_of_its_metadata() {
    let moved = AddressChange::Node(at(1, "n1"));
    let list = [at(1, "m1"), at(2, "n2"), at(3, "n3")];
    for list in [&list[..], &list[..1], &[]] {
        assert_eq!(IdentityFile::default().start(&at(1, "m1"), list, &three("n")), moved);
    }
    // Nodes 2 and 3 have moved earlier, and this node's list was never updated.
    let mut file = IdentityFile::default();
    file.start(&at(1, "n1"), &three("n"), &three("n"));
    assert_eq!(file.start(&at(1, "m1"), &list, &[at(1, "n1"), at(2, "m2"), at(3, "m3")]), moved);
    assert_eq!(file.route(&at(2, "m2")), Some(at(2, "m2")));
}

#[test]
fn only_a_member_with_another_disk_or_address_is_probed() {
    let node = TestNode::member(1);
    let verdict = |disk_id, host| {
        let info = CallerInfo { disk_id, node_address: at(3, host) };
        node.decide(|local| validate(local, &caller(&info, Some("c"), "")))
    };
    let probes = |host| Ok(Verdict::Verify { member: at(3, "n3"), caller: at(3, host) });
    assert_eq!(verdict(disk(3), "n3"), Ok(Verdict::Accept));
    assert_eq!(verdict(disk(3), "m3"), probes("m3"));
    assert_eq!(verdict(disk(9), "n3"), probes("n3"));
}

#[test]
fn a_new_address_is_accepted_unless_the_member_runs_or_has_run_since() {
    let (node, original) = (TestNode::member(1), TestNode::member(3));
    let info = CallerInfo { disk_id: disk(3), node_address: at(3, "m3") };
    let check = |at_member: &Probe, at_caller: &Probe| {
        let verified =
            node.decide(|local| verify(local, &caller(&info, Some("c"), ""), at_member, at_caller));
        verified.map_err(|rejection| (rejection.kind, rejection.text.contains("outdated")))
    };
    let status = NodeStatus { node_address: info.node_address.clone(), ..original.status_for(&node) };
    let current = original.found(Some(status.clone()));
    assert_eq!(check(&Probe::Absent, &current), Ok(()));
    assert_eq!(check(&current, &Probe::Absent), Ok(()), "both names lead to one process");
    assert_eq!(check(&original.probed_by(&node), &current), Err((RejectionKind::Misconfigured, false)));
    assert_eq!(check(&Probe::Absent, &Probe::Absent), Err((RejectionKind::NotYet, false)));
    assert_eq!(check(&Probe::Unresponsive, &current), Err((RejectionKind::NotYet, false)));
    node.apply(FenceBroker::new(NodeId(3), None));
    assert_eq!(check(&Probe::Unresponsive, &current), Ok(()));

    let outdated = NodeStatus { registration: Some(BrokerEpoch(1)), ..status };
    assert_eq!(
        check(&Probe::Absent, &original.found(Some(outdated.clone()))),
        Err((RejectionKind::Misconfigured, true))
    );
    let crashed = NodeStatus { incarnations: vec![INCARNATION], ..outdated };
    assert_eq!(
        check(&Probe::Absent, &original.found(Some(crashed))),
        Ok(()),
        "it never recorded its registration"
    );
    assert_eq!(check(&Probe::Absent, &original.found(None)), Ok(()), "an older version");
}

#[test]
fn a_node_without_metadata_admits_no_one_and_stops_no_member() {
    let info = CallerInfo { disk_id: disk(2), node_address: at(2, "n2") };
    let list = format_peers(&three("n"));
    let kind = |node: &TestNode, cluster_id, list: &str| {
        node.decide(|local| validate(local, &caller(&info, cluster_id, list)))
            .map_err(|rejection| rejection.kind)
    };
    let mut node = TestNode { cluster_id: None, ..TestNode::new(1, "", &[], &[]) };
    assert_eq!(
        (kind(&node, None, &list), kind(&node, None, "")),
        (Ok(Verdict::Accept), Err(RejectionKind::Peers))
    );
    assert_eq!(kind(&node, Some("c"), ""), Err(RejectionKind::NotYet));
    let other_list = format_peers(&three("m"));
    let rejection = node.decide(|local| validate(local, &caller(&info, Some("c"), &other_list))).unwrap_err();
    assert_eq!((rejection.kind, rejection.reports_different_lists()), (RejectionKind::NotYet, true));
    node.admitted_to = Some("c");
    assert_eq!(
        (kind(&node, Some("c"), ""), kind(&node, None, &list)),
        (Ok(Verdict::Accept), Err(RejectionKind::NotYet))
    );
    let mut single = TestNode::new(1, "c", &[], &[1]);
    single.quorum.voters = vec![NodeId(1)];
    assert_eq!(kind(&single, None, &list), Err(RejectionKind::NotYet));
}

#[test]
fn a_start_is_refused_if_another_process_has_the_id_in_the_same_cluster() {
    let node = TestNode::member(3);
    let twin = TestNode { process: Process { id: 1, ..Process::default() }, ..TestNode::member(3) };
    let check =
        |probe: Probe| node.decide(|local| check_duplicate(local, &node.node_address, &probe)).is_ok();
    assert!(!check(twin.probed_by(&node)) && !check(twin.found(None)));
    assert!(check(node.probed_by(&node)) && check(Probe::Absent) && check(empty_node()));
    assert!(check(TestNode { cluster_id: Some("d"), ..twin }.probed_by(&node)));
}

/// Plans the join of node `id` with disk 9. Returns the id of the member that it would replace.
fn plan(node: &TestNode, id: i32, cluster_id: Option<&str>) -> Result<Option<NodeId>, Rejection> {
    let info = CallerInfo { disk_id: disk(9), node_address: at(id, "new") };
    plan_join(&node.image(), &node.quorum, &info, cluster_id)
        .map(|plan| plan.existing.map(|member| member.id))
}

fn controller() -> TestNode {
    let mut node = TestNode::member(1);
    node.apply(SetClusterId::new("c".to_owned()));
    node.quorum.is_leader = true;
    node.quorum.term = node.image().applied_term();
    node
}

#[test]
fn only_an_up_to_date_controller_plans_a_join() {
    let kind = |node: &TestNode| plan(node, 4, None).unwrap_err().kind;
    let mut node = controller();
    assert_eq!(plan(&node, 4, None), Ok(None));
    assert_eq!(plan(&node, 3, None), Ok(Some(NodeId(3))));
    node.quorum.term = Term(node.quorum.term.0 + 1);
    assert_eq!(kind(&node), RejectionKind::NotYet, "a controller that has not applied its own term");
    node.quorum = QuorumState::default();
    assert_eq!(kind(&node), RejectionKind::NotYet, "no controller");
    node.quorum.leader = Some(NodeId(2));
    assert_eq!(plan(&node, 4, None), Err(Rejection::new(RejectionKind::Redirect, "n2:2")));
}

#[test]
fn join_waits_for_a_cluster_id_and_for_member_records() {
    let node = TestNode { quorum: controller().quorum, ..TestNode::new(1, "c", &[], &[]) };
    assert!(plan(&node, 4, None).unwrap_err().text.contains("not bootstrapped"));
    node.apply(SetClusterId::new("c".to_owned()));
    assert!(plan(&node, 4, None).unwrap_err().text.contains("chronik upgrade finalize"));
}

#[test]
fn join_is_refused_for_another_cluster_or_an_unregistered_member() {
    let node = controller();
    assert_eq!(plan(&node, 4, Some("d")).unwrap_err().kind, RejectionKind::Cluster);
    assert_eq!(plan(&node, 4, Some("c")), Err(Rejection::removed(NodeId(4))));
}

#[test]
fn admission_needs_a_free_id_and_free_ports() {
    let node = TestNode::member(1);
    let admit = |node_address: Peer, member: Option<(&Peer, &Probe)>| {
        check_admission(&node.image(), &CallerInfo { disk_id: disk(9), node_address }, member)
            .map_err(|rejection| rejection.text)
    };
    assert_eq!(admit(at(4, "n4"), None), Ok(()));
    assert_eq!(admit(Peer { kafka_port: 3, raft_port: 4, ..at(4, "n3") }, None), Ok(()));
    for node_address in [at(4, "N3"), Peer { raft_port: 4, ..at(4, "n3") }] {
        assert!(admit(node_address, None).unwrap_err().contains("CHRONIK_NODE_ID=3"));
    }
    let third = TestNode::member(3);
    assert_eq!(admit(at(3, "n3"), Some((&third.node_address, &Probe::Absent))), Ok(()));
    assert!(
        admit(at(3, "m3"), Some((&third.node_address, &third.found(None))))
            .unwrap_err()
            .contains("such as 4, 5, 6")
    );
}

#[test]
fn of_two_clusters_only_the_second_stops() {
    let first = TestNode::member(3);
    // A wiped node that was alone in its list, and a wiped majority.
    for second in [TestNode::new(1, "d", &[1], &[1]), TestNode::new(1, "d", &[1, 2, 3], &[1, 2])] {
        assert!(matches!(second.resolve(&first), Resolution::StopPermanently(_)));
        assert_eq!(first.resolve(&second), Resolution::Continue);
    }
    let (single, others) = (TestNode::new(1, "c", &[1], &[1]), TestNode::new(2, "d", &[1, 2, 3], &[2, 3]));
    assert!(matches!(single.resolve(&others), Resolution::Stop(_)));
    assert_eq!(others.resolve(&single), Resolution::Continue);
    assert_eq!(first.resolve(&TestNode::member(1)), Resolution::NoConflict);
}

#[test]
fn messages_distinguish_clusters_without_their_whole_identity() {
    let first = TestNode::new(3, "c+first-hidden", &[1, 2, 3], &[1, 2, 3]);
    let second = TestNode::new(1, "c+other-hidden", &[1], &[1]);
    let Resolution::StopPermanently(text) = second.resolve(&first) else { panic!("no conflict") };
    assert!(text.contains("c+first-") && text.contains("c+other-") && !text.contains("hidden"), "{text}");
    assert_eq!(abbreviated_identity("id-of-an-earlier-release"), "id-of-an-earlier-release");
}

#[test]
fn a_stray_node_does_not_stop_a_complete_cluster() {
    let rebuilt = TestNode::new(1, "d", &[1, 2], &[1, 2]);
    let mut stray = TestNode::member(3);
    assert_eq!(
        (rebuilt.resolve(&stray), stray.resolve(&rebuilt)),
        (Resolution::Undecided, Resolution::Undecided)
    );
    assert_eq!(TestNode::new(1, "d", &[1, 2, 3], &[1, 2, 3]).resolve(&stray), Resolution::Undecided);
    stray.quorum.leader = Some(NodeId(3));
    assert!(matches!(rebuilt.resolve(&stray), Resolution::StopPermanently(_)), "both clusters serve");
}

#[test]
fn a_single_node_stops_if_an_older_version_dials_it_as_a_member() {
    let second = TestNode { list: vec![at(1, "n1")], ..TestNode::new(1, "d", &[1], &[1]) };
    let old = TestNode::member(2);
    let resolve = |has_dialled| {
        second.decide(|local| resolve_conflict(local, &old.node_address, &old.found(None), has_dialled))
    };
    assert!(matches!(resolve(true), Resolution::StopPermanently(_)));
    assert_eq!(resolve(false), Resolution::Undecided);
}

#[test]
fn a_status_round_trips_and_damaged_text_never_panics() {
    let node = TestNode::member(1);
    let status =
        NodeStatus { node_address: at(1, "::1"), incarnations: vec![0, u128::MAX], ..node.status_for(&node) };
    let text = status.encode();
    assert_eq!(NodeStatus::decode(format!("later=key\n{text}").as_bytes()), Some(status));
    for length in 0..text.len() - 1 {
        assert_eq!(NodeStatus::decode(&text.as_bytes()[..length]), None, "{length}");
    }
    assert_eq!(parse_peers("3@a:1:2,4@a:1:2"), Some(vec![at(3, "a"), at(4, "a")]));
    assert_eq!(["", "1@:1:2", "1@a:2", "x@a:1:2"].map(parse_peers), [None, None, None, None]);
}

#[test]
fn configured_cluster_ids_are_compared_before_a_node_has_a_cluster() {
    let kind = |caller: (Option<&str>, Option<&str>), own: (Option<&str>, Option<&str>)| {
        let checked = check_configured_id((NodeId(2), caller.0, caller.1), (NodeId(1), own.0, own.1));
        checked.err().map(|rejection| rejection.kind)
    };
    let (member, empty, unset) = ((Some("a+1"), None), (None, Some("b")), (None, None));
    assert_eq!(kind(empty, member), Some(RejectionKind::Misconfigured));
    assert_eq!(kind(member, empty), Some(RejectionKind::NotYet));
    assert_eq!(kind((None, Some("a")), empty), Some(RejectionKind::Peers));
    for (caller, own) in [((None, Some("a")), member), (unset, member), (member, unset), (empty, empty)] {
        assert_eq!(kind(caller, own), None);
    }
}

#[test]
fn moved_voter_keeps_its_kafka_port_only_once_it_reports_it() {
    let at = |id, kafka_port, raft_port| Peer { id: NodeId(id), host: "h".to_owned(), kafka_port, raft_port };
    let list = [Peer::voter(NodeId(1), "h", 31), Peer::voter(NodeId(2), "h", 32)];
    for (reported_port, is_former) in [(12, false), (42, true)] {
        let mut file = IdentityFile::default();
        file.start(&at(1, 11, 31), &list, &[at(1, 11, 21), at(2, 12, 22)]);
        assert!(file.is_former_endpoint(NodeId(2), "h", 12) && !file.is_former_endpoint(NodeId(1), "h", 11));
        file.confirm(&at(2, reported_port, 32));
        assert_eq!(file.is_former_endpoint(NodeId(2), "h", 12), is_former);
    }
}
