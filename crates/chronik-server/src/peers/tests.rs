//! Tests one node's Raft port over real sockets, with the test acting as its peers.

use std::path::Path;

use bytes::BytesMut;
use chronik_broker::{Connection, Reply, Responder, Response, ResponsePart};
use chronik_disk::SimDisk;
use chronik_identity::Probe;
use chronik_metadata::{AdmitNode, Command, CommandBatch, ForgetNode, MemberImage, SetClusterId};
use chronik_net::tls::NodeKeys;
use chronik_net::{SocketOptions, bind};
use chronik_raft::{NoPeers, RaftConfig, RaftDriver};
use chronik_types::{MonotonicMs, Now};
use handshake::{CallerInfo, Greeting, Hello, RejectionKind, send_hello};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::frame::{FrameError, read_frame, write_frame};
use super::*;

/// How long a test waits for something that must happen.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Fixture {
    network: PeerNetwork,
    port: u16,
    // Kept, because its handle is of no use without it.
    _driver: RaftDriver,
}

const PEERS: &str = "localhost:1:2,localhost:3:4,localhost:5:6";

/// Node 1 of three, with the others offline.
async fn node() -> Fixture {
    node_of(PEERS).await
}

async fn node_of(peers: &str) -> Fixture {
    let voters = peers.parse::<Peers>().unwrap().as_slice().iter().map(|peer| peer.id).collect();
    node_with(peers, driver(voters)).await
}

fn driver(voters: Vec<NodeId>) -> RaftDriver {
    let raft = RaftConfig::new(NodeId(1), voters, 7);
    RaftDriver::open(raft, Arc::new(SimDisk::new()), Path::new("/raft"), Box::new(NoPeers)).unwrap()
}

/// Node 1 of a cluster that already has its id.
async fn node_in_cluster(name: &str) -> Fixture {
    node_with(PEERS, driver_in_cluster(name)).await
}

fn driver_in_cluster(name: &str) -> RaftDriver {
    // The only voter decides alone.
    let mut driver = driver(vec![NodeId(1)]);
    driver.poll(MonotonicMs(0)).unwrap();
    let naming = CommandBatch::new(vec![SetClusterId::new(name.to_owned()).into()]);
    driver.handle().propose(naming, Box::new(|outcome| assert!(outcome.is_ok())));
    driver.poll(MonotonicMs(1)).unwrap();
    assert_eq!(driver.handle().cluster_id().as_deref(), Some(name));
    driver
}

async fn node_with(peers: &str, driver: RaftDriver) -> Fixture {
    node_with_authentication(peers, driver, NodeAuthentication::None).await
}

async fn node_with_authentication(peers: &str, driver: RaftDriver, proof: NodeAuthentication) -> Fixture {
    node_with_settings(peers, driver, proof, KraftSettings::default()).await
}

async fn node_with_settings(
    peers: &str,
    driver: RaftDriver,
    proof: NodeAuthentication,
    settings: KraftSettings,
) -> Fixture {
    let peers: Peers = peers.parse().unwrap();
    let sockets = bind("127.0.0.1", 0, SocketOptions::default()).await.unwrap();
    let port = sockets[0].local_addr().unwrap().port();
    let data_dir = std::env::temp_dir().join(format!("chronik-peers-{port}"));
    let channels = RaftChannels::open(&data_dir, peers.get(NodeId(1)).unwrap(), Some(&peers), None).unwrap();
    channels.add_known_nodes(Some(&peers), &MetadataImage::default());
    let identity = Identity {
        own_address: peers.get(NodeId(1)).unwrap().clone(),
        disk_id: DiskId(1),
        peers: Some(peers),
        contacts: Vec::new(),
        peer_count: 4,
        process: Process::default(),
        proof,
        introduction: Introduction { id: NodeId(1), token: 0, servers: String::new() },
        admin_clients: None,
        settings,
    };
    let network =
        PeerNetwork::start(sockets, &channels, identity, driver.handle(), Clock::start(), Arc::new(|| ()));
    Fixture { network, port, _driver: driver }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, test).await.expect("in time");
    });
    runtime.shutdown_background();
}

impl Fixture {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.port)).await.unwrap()
    }

    /// Sends node 2's hello, modified by `change`.
    async fn greet(&self, change: impl FnOnce(&mut Hello)) -> (TcpStream, Result<(), Rejection>) {
        let peers: Peers = PEERS.parse().unwrap();
        let mut hello = Hello {
            stream: Stream::Messages,
            from: NodeId(2),
            to: NodeId(1),
            cluster_id: None,
            peers: peers.to_string(),
            info: None,
        };
        change(&mut hello);
        let mut stream = self.connect().await;
        let verdict = send_hello(&mut stream, &hello).await.unwrap();
        (stream, verdict.map(drop))
    }

    async fn is_refused(&self, kind: RejectionKind, part: &str, change: impl FnOnce(&mut Hello)) {
        let (mut stream, verdict) = self.greet(change).await;
        let rejection = verdict.unwrap_err();
        assert_eq!(rejection.kind, kind, "{rejection:?}");
        assert!(rejection.text.contains(part), "{rejection:?}");
        is_closed(&mut stream).await;
    }
}

async fn is_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    // A reset is an end too.
    drop(stream.read_to_end(&mut rest).await);
    assert_eq!(rest, b"");
}

#[test]
fn conflicting_settings_are_refused_with_a_remedy() {
    run(async {
        let node = node().await;
        node.is_refused(RejectionKind::Peers, "write the same list on every node", |hello| {
            hello.peers = "1@localhost:1:2,2@localhost:3:4".to_owned();
        })
        .await;
        node.is_refused(RejectionKind::Node, "CHRONIK_NODE_ID=1", |hello| hello.to = NodeId(3)).await;
        node.is_refused(RejectionKind::Node, "CHRONIK_NODE_ID is 1", |hello| hello.from = NodeId(1)).await;
        node.is_refused(RejectionKind::Node, "CHRONIK_NODE_ID is 9", |hello| hello.from = NodeId(9)).await;
        let (_, verdict) = node.greet(|_| ()).await;
        assert_eq!(verdict, Ok(()));
    });
}

/// Before a cluster has its id, two different lists may mean two clusters.
#[test]
fn nodes_of_one_cluster_connect_despite_different_addresses_in_their_lists() {
    run(async {
        let node = node_in_cluster("c").await;
        let (of_cluster, moved) = (|| Some("c".to_owned()), "1@localhost:1:2,2@new:3:9,3@localhost:5:6");
        let reported = |id| {
            node.network.shared.channels.get(NodeId(id)).unwrap().reported().map(|peer| peer.to_string())
        };
        node.is_refused(RejectionKind::Peers, "same list", |hello| hello.peers = moved.to_owned()).await;
        node.is_refused(RejectionKind::Peers, "same list", |hello| {
            hello.cluster_id = of_cluster();
            hello.peers = format!("{moved},4@localhost:7:8");
        })
        .await;
        assert_eq!(reported(2), None);
        let greet = async |peers: &str| {
            let change =
                |hello: &mut Hello| (hello.cluster_id, hello.peers) = (of_cluster(), peers.to_owned());
            node.greet(change).await.1
        };
        assert_eq!(greet(moved).await, Ok(()));
        assert_eq!(reported(2).as_deref(), Some("2@new:3:9"), "the reported address is recorded");
        let others_moved = "1@new:1:2,2@localhost:3:4,3@new:5:6";
        assert_eq!(greet(others_moved).await, Ok(()));
        assert_eq!((reported(2), reported(3)), (None, None), "only a node's own entry is trusted");
    });
}

fn member(id: i32, disk_id: u128) -> MemberImage {
    MemberImage {
        id: NodeId(id),
        disk_id: DiskId(disk_id),
        host: "localhost".to_owned(),
        kafka_port: 1,
        raft_port: 2,
    }
}

/// Node 1 of a cluster whose metadata has the members 1, 2 and 3, and the removed disk 44.
async fn node_with_members() -> Fixture {
    let mut driver = driver(vec![NodeId(1)]);
    let mut at = 0;
    let mut propose = |commands: Vec<Command>| {
        driver.poll(MonotonicMs(at)).unwrap();
        driver.handle().propose(
            CommandBatch::new(commands),
            Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")),
        );
        at += 1;
        driver.poll(MonotonicMs(at)).unwrap();
    };
    propose(vec![SetClusterId::new("c").into()]);
    let members =
        [(1, 1), (2, 2), (3, 0), (4, 44)].map(|(id, disk_id)| AdmitNode::new(&member(id, disk_id)).into());
    propose(members.into());
    propose(vec![ForgetNode::new(NodeId(4), DiskId(44)).into()]);
    node_with(PEERS, driver).await
}

/// After bootstrap, the metadata determines membership, and peer lists are no longer compared.
#[test]
fn members_are_identified_by_their_disk_ids() {
    run(async {
        let node = node_with_members().await;
        let info = |id: i32, disk_id| {
            let node_address =
                Peer { id: NodeId(id), host: "localhost".to_owned(), kafka_port: 5, raft_port: 6 };
            Some(CallerInfo { disk_id: DiskId(disk_id), node_address })
        };
        let greet = async |id: i32, disk_id, cluster_id: Option<&str>, peers: &str| {
            let change = |hello: &mut Hello| {
                (hello.from, hello.info) = (NodeId(id), info(id, disk_id));
                (hello.cluster_id, hello.peers) = (cluster_id.map(str::to_owned), peers.to_owned());
            };
            node.greet(change).await.1.map_err(|rejection| rejection.kind)
        };
        let longer = "1@localhost:1:2,2@localhost:3:4,3@localhost:5:6,4@localhost:7:8";
        assert_eq!(greet(2, 2, Some("c"), longer).await, Ok(()));
        let reported = node.network.shared.channels.get(NodeId(2)).unwrap().reported();
        assert_eq!(reported.map(|peer| peer.to_string()).as_deref(), Some("2@localhost:5:6"));
        assert_eq!(greet(2, 7, None, "").await, Ok(()), "a new disk, while the former one is offline");
        assert_eq!(greet(2, 2, Some("d"), longer).await, Err(RejectionKind::Cluster));
        // A node of the initial list that has never connected.
        assert_eq!(greet(3, 3, None, longer).await, Err(RejectionKind::Peers));
        let list = node.network.shared.list();
        assert_eq!(greet(3, 3, None, &list).await, Ok(()));
        assert_eq!(greet(5, 5, None, longer).await, Err(RejectionKind::NotMember));
        assert_eq!(greet(5, 44, None, longer).await, Err(RejectionKind::Removed));
        assert_eq!(greet(1, 9, Some("c"), "").await, Err(RejectionKind::Node));
        // Builds that do not know members cannot read the metadata either.
        let mut stream = node.connect().await;
        let old = Hello {
            stream: Stream::Messages,
            from: NodeId(2),
            to: NodeId(1),
            cluster_id: None,
            peers: list,
            info: None,
        };
        let error = send_hello(&mut stream, &old).await.unwrap_err();
        assert!(matches!(error, handshake::HandshakeError::Version { found: handshake::VERSION }), "{error}");
    });
}

#[test]
fn a_probe_returns_the_status_of_the_node_that_was_dialled() {
    run(async {
        let node = node_with_members().await;
        let node_address =
            Peer { id: NodeId(1), host: "127.0.0.1".to_owned(), kafka_port: 1, raft_port: node.port };
        let found = probe::probe(&node.network.shared, &node_address).await;
        let Probe::Found { disk_id, cluster_id, status: Some(status) } = found else { panic!("{found:?}") };
        assert_eq!((disk_id, cluster_id.as_deref(), status.member_count), (DiskId(1), Some("c"), 3));
        let other = Peer { id: NodeId(2), ..node_address };
        assert_eq!(probe::probe(&node.network.shared, &other).await, Probe::Absent);
    });
}

#[test]
fn a_probe_that_has_timed_out_gets_more_time() {
    run(async {
        let (node, relay) = (node_with_members().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (port, raft_port) = (node.port, relay.local_addr().unwrap().port());
        tokio::spawn(async move {
            while let Ok((mut caller, _)) = relay.accept().await {
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(probe::PROBE_MS_MAX + 100)).await;
                    let mut listener = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                    drop(tokio::io::copy_bidirectional(&mut caller, &mut listener).await);
                });
            }
        });
        let slow = Peer { id: NodeId(1), host: "127.0.0.1".to_owned(), kafka_port: 1, raft_port };
        assert_eq!(probe::probe(&node.network.shared, &slow).await, Probe::Unresponsive);
        assert!(probe::gets_more_time(&slow));
        assert!(matches!(probe::probe(&node.network.shared, &slow).await, Probe::Found { .. }));
    });
}

#[test]
fn a_loopback_address_counts_only_where_it_leads_to_the_same_machine() {
    for (host, expected) in [("localhost", true), ("127.0.0.2", true), ("::1", true), ("10.0.0.1", false)] {
        assert_eq!(crate::config::is_loopback(host), expected, "{host}");
    }
}

#[test]
fn invalid_frames_close_only_their_connection() {
    run(async {
        let node = node().await;
        let (mut good, _) = node.greet(|_| ()).await;
        let (mut other, _) = node.greet(|hello| hello.from = NodeId(3)).await;
        other.write_all(&[0xff; 8]).await.unwrap();
        is_closed(&mut other).await;
        let (mut corrupt, _) = node.greet(|hello| hello.from = NodeId(3)).await;
        corrupt.write_all(&[0, 0, 0, 1, 0, 0, 0, 0, 7]).await.unwrap();
        is_closed(&mut corrupt).await;
        for nonsense in
            [b"GET / HTTP/1.1\r\n\r\n".as_slice(), &[0; 100], b"CHRONIKR\x00\x01\xff\xff\xff\xff1234"]
        {
            let mut stream = node.connect().await;
            stream.write_all(nonsense).await.unwrap();
            is_closed(&mut stream).await;
        }
        // The Raft thread looks at what is in a good frame; here it only arrives.
        write_frame(&mut good, b"not a message of Raft").await.unwrap();
        let mut byte = [0];
        let quiet = tokio::time::timeout(Duration::from_millis(100), good.read(&mut byte)).await;
        assert!(quiet.is_err(), "the connection stays");
    });
}

#[test]
fn a_newer_connection_replaces_an_older_one() {
    run(async {
        let node = node().await;
        let (mut older, _) = node.greet(|_| ()).await;
        // The handshake response is sent just before the connection is registered.
        while node.network.shared.incoming.lock().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (_newer, verdict) = node.greet(|_| ()).await;
        assert_eq!(verdict, Ok(()));
        is_closed(&mut older).await;
    });
}

#[test]
fn snapshots_are_acknowledged() {
    run(async {
        let node = node().await;
        let (mut stream, _) = node.greet(|hello| hello.stream = Stream::Snapshot).await;
        write_frame(&mut stream, &vec![7; 3 << 20]).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), outgoing::SNAPSHOT_ACK);
    });
}

#[test]
fn only_the_leader_handles_forwarded_requests() {
    run(async {
        let node = node().await;
        let (mut stream, _) = node.greet(|hello| hello.stream = Stream::Request).await;
        write_frame(&mut stream, &[0, 55, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).await.unwrap();
        let response = read_frame(&mut stream, 100).await;
        assert!(matches!(response, Err(FrameError::Closed | FrameError::Io(_))), "{response:?}");
    });
}

/// Echoes every request, and records its API key.
#[derive(Default)]
struct Echo(Mutex<Vec<u8>>);

impl Service for Echo {
    fn handle(&self, _: Now, _: &Arc<Connection>, frame: BytesMut, responder: Responder) {
        self.0.lock().push(frame[1]);
        responder(Reply::Response(Response { parts: [ResponsePart::Bytes(frame.freeze())].into() }));
    }

    fn connection_closed(&self, _: Now, _: &Arc<Connection>) {}
}

#[test]
fn only_describe_quorum_is_accepted_from_a_peer() {
    run(async {
        let node = node_in_cluster("c").await;
        let echo = Arc::new(Echo::default());
        node.network.serve(Arc::clone(&echo) as Arc<dyn Service>);
        let mut responded = Vec::new();
        for api_key in [0, 1, 3, 18, 20, 30, 51, 54, 55, 56] {
            let (mut stream, verdict) = node.greet(|hello| hello.stream = Stream::Request).await;
            assert_eq!(verdict, Ok(()));
            write_frame(&mut stream, &[0, api_key, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).await.unwrap();
            responded.extend(read_frame(&mut stream, 100).await.map(|_| api_key));
        }
        assert_eq!(responded, [55]);
        assert_eq!(*echo.0.lock(), [55], "the others are not run either");
    });
}

#[test]
fn silent_connections_time_out_so_that_a_peer_can_connect() {
    run(async {
        let node = node().await;
        let mut silent = Vec::new();
        for _ in 0..200 {
            silent.push(node.connect().await);
        }
        let (_stream, verdict) = node.greet(|_| ()).await;
        assert_eq!(verdict, Ok(()), "a peer gets its turn");
    });
}

#[test]
fn a_node_that_a_majority_refuses_gives_up() {
    run(async {
        let peers: Peers = PEERS.parse().unwrap();
        let node = node().await;
        let rejection = |text: &str| Rejection { kind: RejectionKind::Peers, text: text.to_owned() };
        node.network.shared.on_rejected(NodeId(2), rejection("write this"));
        assert_eq!(node.network.disagreement().await.text, "write this");
        assert_eq!(node.network.missing(), ["2@localhost:3:4", "3@localhost:5:6"]);
        assert_eq!((node.network.connected(), peers.as_slice().len()), (Vec::new(), 3));
    });
    run(async {
        let node = node().await;
        node.network.shared.agreed(NodeId(3));
        let rejection = Rejection { kind: RejectionKind::Peers, text: "write this".to_owned() };
        node.network.shared.on_rejected(NodeId(2), rejection);
        let wait = Duration::from_millis(2 * DISAGREEMENT_GRACE_MS);
        let gave_up = tokio::time::timeout(wait, node.network.disagreement()).await;
        assert!(gave_up.is_err(), "with node 3 it is the majority");
    });
}

/// The kernel drops a SYN that arrives just as the process exits, and retransmits only after a second.
#[test]
fn a_dropped_syn_is_retried_before_the_kernel_retransmits_it() {
    run(async {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        // With a backlog of 0, one connection can wait, and further SYNs are dropped.
        rustix::net::listen(&listener, 0).unwrap();
        let waiting = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let _node = node_of(&format!("localhost:1:2,127.0.0.1:3:{port},localhost:5:6")).await;
        let mut by_the_system = Box::pin(TcpStream::connect(("127.0.0.1", port)));
        let dropped = tokio::time::timeout(Duration::from_millis(50), &mut by_the_system).await;
        assert!(dropped.is_err(), "the backlog is full");
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let (first, _) = listener.accept().await.unwrap();
        drop((first, waiting));
        // The next connection is the node's, which sends its hello.
        let (mut next, _) = listener.accept().await.unwrap();
        let mut logged = [0; 4];
        next.read_exact(&mut logged).await.unwrap();
    });
}

/// With a copied configuration, two processes have one node id. A third node replaces each one's connection with the
/// other's, and without backoff both would reconnect in a tight loop.
#[test]
fn a_repeatedly_closed_connection_is_reopened_with_backoff() {
    run(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _node = node_of(&format!("localhost:1:2,127.0.0.1:3:{port},localhost:5:6")).await;
        let mut count = 0;
        let counting = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                if let Ok(found) = handshake::read_preamble(&mut stream).await
                    && let Ok(hello) = handshake::read_hello(&mut stream, found).await
                {
                    handshake::send_verdict(&mut stream, &hello, &Ok(Greeting::default())).await.unwrap();
                    count += 1;
                }
            }
        };
        drop(tokio::time::timeout(Duration::from_secs(1), counting).await);
        assert!(count < 60, "{count} connections in a second");
    });
}

fn keys(secret: &str) -> NodeKeys {
    NodeKeys::new(&[secret.into()]).unwrap()
}

impl Fixture {
    /// Authenticates with this secret, and sends node 2's hello.
    async fn greet_secured(&self, secret: &str) -> std::io::Result<Result<Greeting, Rejection>> {
        let mut socket = self.connect().await;
        assert_eq!(handshake::request_tls(&mut socket).await.unwrap(), handshake::TLS_VERSION);
        let mut stream = keys(secret).connect(socket, "localhost").await?;
        let hello = Hello {
            stream: Stream::Messages,
            from: NodeId(2),
            to: NodeId(1),
            cluster_id: None,
            peers: PEERS.parse::<Peers>().unwrap().to_string(),
            info: None,
        };
        send_hello(&mut stream, &hello).await.map_err(std::io::Error::other)
    }
}

#[test]
fn a_secured_node_accepts_only_peers_with_its_secret() {
    run(async {
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let secured = node_with_authentication(
            PEERS,
            driver(voters.clone()),
            NodeAuthentication::Required(keys("ours")),
        )
        .await;
        assert!(secured.greet_secured("ours").await.unwrap().is_ok());
        assert!(secured.greet_secured("another").await.is_err());
        // The rejection names the missing setting.
        secured.is_refused(RejectionKind::Misconfigured, "set CHRONIK_CLUSTER_SECRET there", |_| ()).await;

        let learning =
            node_with_authentication(PEERS, driver(voters), NodeAuthentication::Optional(keys("ours"))).await;
        assert!(learning.greet_secured("ours").await.unwrap().is_ok());
        assert!(learning.greet(|_| ()).await.1.is_ok());
    });
}

#[test]
fn a_node_without_the_secret_declines_tls() {
    run(async {
        let open = node().await;
        let mut socket = open.connect().await;
        assert_eq!(handshake::request_tls(&mut socket).await.unwrap(), handshake::VERSION);
    });
}

#[test]
fn broker_only_node_hides_its_cluster_identity_from_strangers() {
    run(async {
        let settings = KraftSettings { roles: Roles::Broker, ..KraftSettings::default() };
        let node =
            node_with_settings(PEERS, driver_in_cluster("id+suffix"), NodeAuthentication::None, settings)
                .await;
        let node_address = PEERS.parse::<Peers>().unwrap().get(NodeId(2)).unwrap().clone();
        let info = Some(CallerInfo { disk_id: DiskId(2), node_address });
        for stream in [Stream::Messages, Stream::Snapshot, Stream::Request, Stream::Join, Stream::Probe] {
            for cluster_id in [None, Some("id"), Some("id+other")] {
                let (from, to, cluster_id) = (NodeId(2), NodeId(1), cluster_id.map(str::to_owned));
                let hello =
                    Hello { stream, from, to, cluster_id, peers: PEERS.to_owned(), info: info.clone() };
                let verdict = send_hello(&mut node.connect().await, &hello).await.unwrap();
                assert_eq!(verdict.is_ok(), stream == Stream::Probe, "{verdict:?}");
                assert!(!format!("{verdict:?}").contains("suffix"), "{verdict:?}");
            }
        }
    });
}
