//! The replication address: followers fetch from it, clients never see it, and an unreachable one is reported.

use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{Endpoint, RegisterBroker, RemoteState, RestoreSource, SetRemoteState, UnfenceBroker};
use chronik_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
};
use chronik_types::NodeId;
use parking_lot::Mutex;

use super::leadership::{apply, elect_leader, three_brokers_with};
use super::{Fixture, NODE};
use crate::config::BrokerConfig;
use crate::{PeerCallback, PeerChannel, PeerClient, PeerError};

type Address = (String, u16);

/// Mock leaders that record the address of each request.
#[derive(Default)]
struct MockLeaders(Mutex<Vec<(Address, PeerCallback)>>);

impl PeerClient for MockLeaders {
    fn call(&self, _to: NodeId, _channel: PeerChannel, address: Address, _frame: Bytes, done: PeerCallback) {
        self.0.lock().push((address, done));
    }
}

impl MockLeaders {
    /// Fails all pending requests, and returns their addresses.
    fn fail_all(&self) -> Vec<Address> {
        let calls = std::mem::take(&mut *self.0.lock());
        let fail = |(address, done): (Address, PeerCallback)| {
            done(Err(PeerError("connection refused".to_owned())));
            address
        };
        calls.into_iter().map(fail).collect()
    }
}

fn endpoint(listener: &str, host: &str, port: u32) -> Endpoint {
    Endpoint { listener: listener.to_owned(), host: host.to_owned(), port, security_protocol: 0 }
}

/// Three brokers. Broker 2 has registered a replication address, and broker 3, an older release, has not.
fn mixed_cluster() -> (Fixture, Arc<MockLeaders>) {
    let peers = Arc::new(MockLeaders::default());
    let replication_address = Some(("inside-1".to_owned(), 9092));
    let fixture = three_brokers_with(BrokerConfig { replication_address, ..BrokerConfig::default() })
        .kill_and_restart(Arc::clone(&peers) as Arc<dyn PeerClient>);
    let both = vec![endpoint("PLAINTEXT", "outside-2", 1), endpoint("@replication", "inside-2", 9092)];
    let node = NodeId(2);
    apply(&fixture, vec![RegisterBroker::new(node, 6, both).into(), UnfenceBroker::new(node, None).into()]);
    (fixture, peers)
}

#[test]
fn followers_fetch_from_the_replication_address_or_else_the_client_address() {
    let (fixture, peers) = mixed_cluster();
    elect_leader(&fixture, 2);
    assert_eq!(peers.fail_all(), [("inside-2".to_owned(), 9092)]);
    elect_leader(&fixture, 3);
    assert!(peers.fail_all().contains(&("host-3".to_owned(), 9092)));
}

#[test]
fn the_replication_address_is_not_advertised_to_clients() {
    let (fixture, _) = mixed_cluster();
    let registered: Vec<_> = fixture.image().broker(NODE).unwrap().addresses().cloned().collect();
    assert_eq!(registered.last(), Some(&endpoint("@replication", "inside-1", 9092)));
    let advertised = [(1, "127.0.0.1", 9092), (2, "outside-2", 1), (3, "host-3", 9092)];
    let response: DescribeClusterResponse = fixture.call(2, &DescribeClusterRequest::default());
    let brokers = response.brokers.iter().map(|one| (one.broker_id, one.host.as_str(), one.port));
    assert_eq!(brokers.collect::<Vec<_>>(), advertised);
    let response: MetadataResponse = fixture.call(12, &MetadataRequest::default());
    let brokers = response.brokers.iter().map(|one| (one.node_id, one.host.as_str(), one.port));
    assert_eq!(brokers.collect::<Vec<_>>(), advertised);
}

#[test]
fn a_leader_that_stays_unreachable_is_counted_until_the_leader_changes() {
    let (fixture, peers) = mixed_cluster();
    elect_leader(&fixture, 2);
    let advance_seconds = |seconds: u32| {
        for _ in 0..seconds {
            peers.fail_all();
            fixture.advance(1_000);
        }
    };
    advance_seconds(3);
    assert_eq!(fixture.broker.fetchers.unreachable_leader_count(), 0, "the leader may be restarting");
    advance_seconds(5);
    assert_eq!(fixture.broker.fetchers.unreachable_leader_count(), 1);
    elect_leader(&fixture, 1);
    advance_seconds(2);
    assert_eq!(fixture.broker.fetchers.unreachable_leader_count(), 0);
}

#[test]
fn a_leader_that_waits_for_a_restore_is_not_counted_as_unreachable() {
    let (fixture, peers) = mixed_cluster();
    elect_leader(&fixture, 2);
    let (location, restore) = ("s3://b".to_owned(), Some(RestoreSource::default()));
    let state = Some(RemoteState { location, generation: 1, restore, ..RemoteState::default() });
    apply(&fixture, vec![SetRemoteState { expected_generation: 0, state }.into()]);
    for _ in 0..8 {
        peers.fail_all();
        fixture.advance(1_000);
    }
    assert_eq!(fixture.broker.fetchers.unreachable_leader_count(), 0);
}
