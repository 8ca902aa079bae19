//! Tests of Kafka's quorum settings.

use std::ffi::OsString;

use super::super::{Command, load};
use super::*;

const COMBINED: &str =
    "node.id=1\nprocess.roles=broker,controller\nlisteners=PLAINTEXT://a:9092,CONTROLLER://:9093\n";
const BROKER: &str =
    "node.id=4\nprocess.roles=broker\nlisteners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://d:9092\n";
const VOTERS: &str = "controller.quorum.voters=2@B:9094, 1@a:9093,\n";
const ONE_VOTER: &str = "controller.quorum.voters=1@a:9093\n";
const SERVERS: &str = "controller.quorum.bootstrap.servers=b:9093,CONTROLLER://a:9093\n";
const SASL: &str = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\n";
const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";

/// Loads a `server.properties` that consists of these parts. A later line overrides an earlier one.
fn loaded(parts: &[&str]) -> Result<Config, String> {
    loaded_beside(parts, ("", ""))
}

/// Like [`loaded`], with the path and the contents of one more file.
fn loaded_beside(parts: &[&str], (other_path, other_text): (&str, &str)) -> Result<Config, String> {
    let arguments = ["chronik-server", "--properties", "x"].map(OsString::from);
    let read = |path: &Path| {
        if path == Path::new("x") {
            Ok(parts.concat().into_bytes())
        } else if path == Path::new(other_path) {
            Ok(other_text.into())
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    };
    let command = load(arguments, [], read).map_err(|error| error.to_string())?;
    let Command::Run(config) = command else { panic!("{command:?}") };
    Ok(*config)
}

/// The roles, the own address, the first voters, the contacts and the servers to ask.
fn plan(parts: &[&str]) -> String {
    let config = loaded(parts).unwrap();
    let Some((kraft, own)) = config.kraft.as_ref().zip(config.own_address.as_ref()) else {
        return "single".to_owned();
    };
    let list = |contacts: &[Contact]| contacts.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let voters = config.cluster_peers.iter().flat_map(Peers::as_slice).map(|voter| voter.id.get());
    let alone = if kraft.starts_alone { " alone" } else { "" };
    let (joins, asks) = (list(&kraft.contacts), list(&kraft.servers));
    format!("{} {own} {:?} joins({joins}) asks({asks}){alone}", kraft.roles, voters.collect::<Vec<_>>())
}

#[test]
fn quorum_settings_decide_who_bootstraps_and_who_joins() {
    let controller = "node.id=2\nprocess.roles=controller\nlisteners=CONTROLLER://:9094\n";
    let own_server = "controller.quorum.bootstrap.servers=localhost:9093\n";
    let other_server = "controller.quorum.bootstrap.servers=b:9093\n";
    let named = "advertised.listeners=CONTROLLER://a:9093\n";
    let initial = "initial.controllers=1@a:9093:bm9kZS0xLWRpcmVjdG9yeQ,2@[::1]:9093\n";
    let cases: [(&[&str], &str); 11] = [
        (&[COMBINED], "single"),
        (&[COMBINED, VOTERS], "broker,controller 1@a:9092:9093 [1, 2] joins() asks()"),
        (&[COMBINED, ONE_VOTER], "broker,controller 1@a:9092:9093 [1] joins() asks() alone"),
        (&[controller, VOTERS], "controller 2@b:9094:9094 [1, 2] joins() asks()"),
        (&[BROKER, VOTERS], "broker 4@d:9092:0 [1, 2] joins(a:9093,b:9094) asks()"),
        (&[BROKER, SERVERS], "broker 4@d:9092:0 [] joins(a:9093,b:9093) asks()"),
        (&[COMBINED, own_server], "broker,controller 1@localhost:9092:9093 [1] joins() asks() alone"),
        (&[COMBINED, named, other_server], "broker,controller 1@a:9092:9093 [] joins() asks(b:9093)"),
        (&[COMBINED, SERVERS, initial], "broker,controller 1@a:9092:9093 [1, 2] joins() asks(a:9093,b:9093)"),
        (
            &[COMBINED, named, SERVERS, "initial.controllers=standalone"],
            "broker,controller 1@a:9092:9093 [1] joins() asks(a:9093,b:9093)",
        ),
        (
            &[COMBINED, named, SERVERS, "initial.controllers=none"],
            "broker,controller 1@a:9092:9093 [] joins(a:9093,b:9093) asks()",
        ),
    ];
    for (parts, expected) in cases {
        assert_eq!(plan(parts), expected, "{parts:?}");
    }
}

#[test]
fn brokers_replicate_through_the_inter_broker_listener() {
    let listeners = "listeners=PLAINTEXT://:1,TC-0://:2,CONTROLLER://:9093\nadvertised.listeners=TC-0://in:20,PLAINTEXT://:10\n\
                     listener.security.protocol.map=PLAINTEXT:PLAINTEXT,TC-0:PLAINTEXT,CONTROLLER:PLAINTEXT\n";
    let address =
        |setting| loaded(&[COMBINED, VOTERS, listeners, setting]).unwrap().broker(1).replication_address;
    assert_eq!(address("inter.broker.listener.name=tc-0"), Some(("in".to_owned(), 20)));
    assert_eq!(address(""), Some((machine_name().unwrap(), 10)));
}

#[test]
fn contradictory_or_unprotected_settings_are_refused() {
    let cases: [(&[&str], &str); 12] = [
        (&[BROKER], "no controller is named"),
        (&[BROKER, VOTERS, "node.id=2"], "has node 2"),
        (&[COMBINED, VOTERS, "node.id=3"], "does not have node 3"),
        (&[COMBINED, "controller.quorum.voters=a:9093"], "has no node id"),
        (&[COMBINED, "controller.quorum.voters=1@a:1,2@A:1"], "the address of node 1"),
        (&[COMBINED, VOTERS, "process.roles=worker"], "'worker' is not a role"),
        (&[BROKER, SERVERS, "initial.controllers=standalone"], "makes this node a voter"),
        (&[COMBINED, VOTERS, "inter.broker.listener.name=OTHER"], "no such listener; use one of PLAINTEXT"),
        (&[COMBINED, VOTERS, "listeners=CONTROLLER://:9093"], "needs a listener for clients"),
        (
            &[COMBINED, VOTERS, SASL],
            "no username and password for PLAIN or SCRAM between nodes; set CHRONIK_NODE_SECRET",
        ),
        (&[COMBINED, VOTERS, AUTHORIZER], "denies User:ANONYMOUS"),
        (&[COMBINED, VOTERS, "node.secret=short"], "at least 32 characters"),
    ];
    for (parts, expected) in cases {
        let error = loaded(parts).map(drop).expect_err(expected);
        assert!(error.contains(expected), "{parts:?}: {error}");
    }
}

#[test]
fn only_voter_that_cannot_authenticate_nodes_opens_no_raft_port() {
    for unprotected in [SASL, AUTHORIZER, "admin.password=a-password-for-tests\n"] {
        assert_eq!(plan(&[COMBINED, ONE_VOTER, unprotected]), "single");
        let secret = format!("node.secret={}", "s".repeat(32));
        let config = loaded(&[COMBINED, VOTERS, unprotected, &secret]).unwrap();
        assert!(config.node_proof().unwrap().is_required());
    }
}

#[test]
fn a_peer_list_overrides_the_quorum_settings_of_a_file() {
    let config = loaded(&[BROKER, VOTERS, "cluster.enabled=true\ncluster.peers=4@d:9092:9093"]).unwrap();
    assert!(config.kraft.is_none() && config.contacts().is_empty());
    assert!(config.values.warnings().iter().any(|line| line.contains("overrides controller.quorum.voters")));
}

#[test]
fn a_node_keeps_its_default_directory_when_the_number_of_voters_changes() {
    let (plain, own) = ("./chronik-data", "./chronik-data-1");
    for (voters, existing, created_by, expected) in [
        (ONE_VOTER, "./other", "", plain),
        (VOTERS, "./other", "", own),
        (VOTERS, plain, "0.1.0\nnode.id=1\n", plain),
        (VOTERS, plain, "0.1.0\nnode.id=11\n", own),
        (VOTERS, plain, "0.1.0\n", own),
        (ONE_VOTER, own, "0.1.0\nnode.id=1\n", own),
    ] {
        let file = format!("{existing}/raft/created-by");
        let config = loaded_beside(&[COMBINED, voters], (&file, created_by)).unwrap();
        assert_eq!(config.data_dir, Path::new(expected), "{voters} {existing} {created_by}");
    }
}

#[test]
fn cluster_id_in_a_file_does_not_keep_a_node_out_of_a_peer_list_cluster_that_generated_its_id() {
    let accepts = |cluster, identity| {
        loaded(&[COMBINED, "cluster.id=given\n", cluster])
            .unwrap()
            .expected_cluster_id()
            .check(identity)
            .is_ok()
    };
    let peers = "cluster.enabled=true\ncluster.peers=a:9092:9093,b:9092:9093";
    assert!(accepts(peers, "generated") && accepts(peers, "given+suffix") && accepts(VOTERS, "given+suffix"));
    assert!(!accepts(peers, "other+suffix") && !accepts(VOTERS, "generated"));
}

#[test]
fn node_that_may_not_bootstrap_joins_the_others_or_is_refused() {
    let outcome = |parts: &[&str]| {
        let config = loaded(&[parts, &["cluster.bootstrap.enabled=false\n"]].concat()).unwrap();
        let contacts: Vec<String> = config.contacts().iter().map(ToString::to_string).collect();
        assert!(
            config.kraft.as_ref().is_none_or(|kraft| kraft.servers.is_empty()),
            "no discovery may bootstrap"
        );
        config.check_bootstrap().map(|()| contacts.join(","))
    };
    let (member, standalone) = ("node.id=1\ncluster.enabled=true\n", "initial.controllers=standalone\n");
    let joining: [(&[&str], &str); 6] = [
        (&[member, "cluster.peers=a:1:2,b:3:4,c:5:6\n"], "b:4,c:6"),
        (&[member, "cluster.peers=a:1:2\ncluster.join=x:7\n"], "x:7"),
        (&[COMBINED, VOTERS], "b:9094"),
        (&[COMBINED, SERVERS], "a:9093,b:9093"),
        (&[COMBINED, SERVERS, standalone], "a:9093,b:9093"),
        (&[BROKER, ONE_VOTER], "a:9093"),
    ];
    for (parts, contacts) in joining {
        assert_eq!(outcome(parts).as_deref(), Ok(contacts), "{parts:?}");
    }
    let alone: [&[&str]; 4] =
        [&[], &[member, "cluster.peers=a:1:2\n"], &[COMBINED, ONE_VOTER], &[COMBINED, standalone]];
    for parts in alone {
        assert!(outcome(parts).unwrap_err().contains("To bootstrap a new cluster"), "{parts:?}");
    }
    let restore = "remote.storage.url=file:///no/bucket\nrestore=id\n";
    assert!(outcome(&[restore]).unwrap_err().contains("To restore the cluster"));
}
