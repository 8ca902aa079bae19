"""Admin tools work through the controller listener, under that listener's security, and change the quorum."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from kraft_setups import KraftNode, Setup

import kafka_tools
import wire
from cluster import Cluster, eventually
from daemon import responds
from schema_codec import Schemas, error_codes
from security import authenticate, java_sasl_properties

pytestmark = [pytest.mark.suite("kraft"), pytest.mark.full, pytest.mark.needs("openssl")]

SetupOf = Callable[[str], Setup]
CLUSTER_TOOL, FEATURES = "org.apache.kafka.tools.ClusterTool", "org.apache.kafka.tools.FeatureCommand"
DESCRIBE_QUORUM, ADD_RAFT_VOTER = 55, 80
INVALID_REQUEST, SASL_AUTHENTICATION_FAILED, INCONSISTENT_CLUSTER_ID, VOTER_NOT_FOUND = 42, 58, 104, 127
SECRET = "a secret that is only used in this test"


def controller(setup: Setup, *nodes: int) -> str:
    """The addresses of controller listeners."""
    return ",".join(f"127.0.0.1:{setup.places.port(node, 9093)}" for node in nodes)


def script(setup: Setup, command: str, address: str, code: int = 0) -> str:
    """Run one of the image's scripts with `--bootstrap-controller`, and return its output."""
    arguments = [*command.split(), "--bootstrap-controller", address]
    done = subprocess.run(arguments, executable=setup.binary, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def quorum(status: str) -> dict[str, dict[int, str]]:
    """The directory id of each voter and observer in the output of `describe --status`."""
    lists = re.findall(r"Current(Voters|Observers): +(.*)", status)
    return {name: {node["id"]: node.get("directoryId") for node in json.loads(nodes)} for name, nodes in lists}


def voters(setup: Setup, address: str) -> dict[int, str]:
    return quorum(script(setup, "kafka-metadata-quorum describe --status", address))["Voters"]


def is_closed(address: str) -> bool:
    """Whether a listener disconnects a client that asks for the API versions."""
    try:
        wire.advertised_keys(address)
    except wire.Closed:
        return True
    return False


@pytest.mark.default(normal="controller-listener", failure="controller-listener")
def test_controller_listener_serves_admin_requests_but_no_records(setup_of: SetupOf) -> None:
    setup = setup_of("one-node-file")
    setup.start()
    setup.produce(1, "orders", "kept")
    address = controller(setup, 1)
    assert set(voters(setup, address)) == {1}
    script(setup, "kafka-configs --alter --topic orders --add-config retention.ms=90000000", address)
    assert "retention.ms=90000000" in script(setup, "kafka-configs --describe --topic orders", address)
    assert "No partition reassignments" in script(setup, "kafka-reassign-partitions --list", address)
    assert "not a controller listener" in script(setup, "kafka-cluster cluster-id", setup.address(1), code=1)

    keys = wire.advertised_keys(address)
    assert {DESCRIBE_QUORUM, ADD_RAFT_VOTER} <= keys
    assert keys.isdisjoint(range(17)), "the APIs for records, metadata and groups"
    with wire.Connection(address) as connection, pytest.raises(wire.Closed):
        wire.produce(connection, "orders", wire.batch(b"intruder").encode())
    with wire.Connection(address) as connection, pytest.raises(wire.Closed):
        wire.fetch(connection, "orders")
    setup.nodes[1].await_line("to the controller listener; give it the address of a broker listener")
    with wire.Connection(setup.address(1)) as connection:
        assert wire.fetch(connection, "orders")[:2] == (0, 1)


def test_kafkas_tools_work_through_any_controller_while_one_is_offline(setup_of: SetupOf, kafka_libs: Path) -> None:
    setup = setup_of("dedicated-controllers-file")
    kafka_tools.start(kafka_libs)
    setup.start(1, 2, 3, 4)

    def tool(main: str, address: str, *arguments: str) -> str:
        at = main == CLUSTER_TOOL
        words = [*arguments[:at], "--bootstrap-controller", address, *arguments[at:]]
        code, output, errors = kafka_tools.call(kafka_libs, main, *words)
        assert code == 0, output + errors
        return output

    for node in (1, 2, 3):
        address = controller(setup, node)
        listed = quorum(tool(kafka_tools.METADATA_QUORUM, address, "describe", "--status"))
        assert (set(listed["Voters"]), set(listed["Observers"])) == ({1, 2, 3}, {4})
        endpoints = sorted(tool(CLUSTER_TOOL, address, "list-endpoints").splitlines())
        assert [line.split()[0] for line in endpoints] == ["1", "2", "3", "ID"]
        assert sorted(script(setup, "kafka-cluster list-endpoints", address).splitlines()) == endpoints
        tool(kafka_tools.CONFIGS, address, "--alter", "--broker-logger", str(node), "--add-config", "root=INFO")
        assert f"node.id={node}" in tool(kafka_tools.CONFIGS, address, "--describe", "--broker", str(node), "--all")

    leader = int(setup.nodes[4].get("/health/ready")["metadata"]["controller_id"])
    setup.nodes[leader].kill()
    everyone = controller(setup, 1, 2, 3)
    assert f"LeaderId:               {leader}" not in script(setup, "kafka-metadata-quorum describe --status", everyone)
    tool(FEATURES, everyone, "upgrade", "--release-version", "4.4")
    assert "FinalizedVersionLevel: 4.4-IV2" in script(setup, "kafka-features describe", everyone)
    tool(kafka_tools.CONFIGS, everyone, "--alter", "--broker", "4", "--add-config", "max.connections=900")
    script(setup, "kafka-configs --alter --broker 4 --add-config max.connections.per.ip=800", everyone)
    described = kafka_tools.run(kafka_libs, kafka_tools.CONFIGS, setup.address(4), "--describe", "--broker", "4")
    assert "max.connections=900" in described and "max.connections.per.ip=800" in described


def test_controller_is_replaced_with_kafkas_verbs(setup_of: SetupOf, kafka_libs: Path) -> None:
    setup = setup_of("dedicated-controllers-file")
    first = setup.nodes[1]
    text = first.text.replace("node.id=1", "node.id=7").replace(controller(setup, 1), controller(setup, 7))
    text = re.sub(r"voters=.*", f"bootstrap.servers={controller(setup, 1, 2, 3)}", text)
    added = setup.nodes[7] = KraftNode(setup.binary, first.data_dir.parent, 7, "properties", text)
    setup.start(1, 2, 3, 4)
    address, schemas = controller(setup, 1), Schemas()

    def errors(api: str, **request: object) -> set[int]:
        return error_codes(schemas.call(address, api, 0, {"ClusterId": None, **request}))

    assert errors("AddRaftVoter", VoterId=7) == errors("AddRaftVoter", VoterId=4) == {INVALID_REQUEST}
    assert errors("AddRaftVoter", VoterId=1, ClusterId="other") == {INCONSISTENT_CLUSTER_ID}
    assert errors("RemoveRaftVoter", VoterId=3, VoterDirectoryId=b"another disk id.") == {VOTER_NOT_FOUND}

    added.spawn()
    adding = f"kafka-metadata-quorum --command-config {added.properties} add-controller"
    assert re.fullmatch(
        r"Added controller 7 with directory id \S{22} and endpoints: CONTROLLER://\S+\n", script(setup, adding, address)
    )

    eventually("the voters have directory ids", lambda: all(voters(setup, address).values()))
    removal = ["remove-controller", "-i", "3", f"--controller-directory-id={voters(setup, address)[3]}", "--unregister"]
    output = kafka_tools.run(kafka_libs, kafka_tools.METADATA_QUORUM, setup.address(4), *removal)
    assert "Unregistered" in output
    eventually("the new controller takes the vote", lambda: set(voters(setup, address)) == {1, 2, 7})
    setup.nodes[3].await_line("the cluster has removed this node")
    eventually("it is no member", lambda: 3 not in setup.members(4))
    assert "no longer registered" in script(setup, "kafka-cluster unregister-controller --id 3", address)

    setup.nodes[2].kill()
    removing = f"kafka-metadata-quorum remove-controller -i 2 -d {voters(setup, address)[2]}"
    assert "Removed KRaft controller 2" in script(setup, removing, address)
    eventually("the offline controller is removed", lambda: 2 not in setup.members(4))


def test_removal_of_a_controller_waits_while_it_would_cost_the_majority(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    setup.start(1, 2, 3, 4)
    address = controller(setup, 1)
    eventually("the voters have directory ids", lambda: all(voters(setup, address).values()))
    setup.nodes[2].kill()
    eventually("it is offline", lambda: "node 2 is offline" in setup.chronik(4, "status").stdout)
    script(setup, "kafka-cluster unregister-controller --id 3", address)
    for number in range(3):
        script(setup, f"kafka-configs --alter --broker-defaults --add-config max.groups={100 + number}", address)
    assert set(voters(setup, address)) == {1, 2, 3}
    setup.start(2)
    eventually("the removal continues", lambda: set(voters(setup, address)) == {1, 2})


def test_combined_node_and_last_controller_cannot_be_removed(setup_of: SetupOf) -> None:
    for name, cause in [("one-voter-two-brokers-file", "chronik node remove 1"), ("mutual-tls-file", "no controller")]:
        setup = setup_of(name)
        for node in setup.nodes.values():
            node.text = node.text.replace("CONTROLLER:SSL", "CONTROLLER:PLAINTEXT").replace(
                "users=", "users=User:ANONYMOUS;"
            )
        setup.start()
        assert cause in script(setup, "kafka-cluster unregister-controller --id 1", controller(setup, 1), code=1)
        assert set(voters(setup, controller(setup, 1))) == {1}
        setup.close()


def test_controller_outside_the_quorum_is_not_ready(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    alone, port = setup.nodes[1], setup.places.port(1, 9093)
    alone.spawn()
    eventually("its HTTP port responds", lambda: alone.get("/health/ready"))
    assert not alone.is_ready()
    assert not responds("127.0.0.1", port, 0.5)
    setup.start(1, 2)
    assert responds("127.0.0.1", port, 60)
    setup.nodes[2].kill()
    eventually("it is not ready without a majority", lambda: not alone.is_ready())
    (config := alone.data_dir.with_name("short.properties")).write_text("default.api.timeout.ms=2000")
    health_check = f"kafka-metadata-quorum --command-config {config} describe --status"
    assert "no leader" in script(setup, health_check, controller(setup, 1), code=1)


def test_tls_controller_listener_requires_a_certificate_and_acls(
    setup_of: SetupOf, secrets: Path, kafka_libs: Path, tmp_path: Path
) -> None:
    setup = setup_of("mutual-tls-file")
    kafka_tools.start(kafka_libs)
    setup.start(1, 2)
    address = f"localhost:{setup.places.port(1, 9093)}"

    def config(name: str | None) -> str:
        lines = ["security.protocol=SSL", "ssl.truststore.type=PEM", f"ssl.truststore.location={secrets}/ca.pem"]
        if name:
            lines += ["ssl.keystore.type=PKCS12", f"ssl.keystore.location={secrets}/{name}.p12"]
            lines += ["ssl.keystore.password=store-test"]
        (path := tmp_path / f"{name}.properties").write_text("\n".join(lines))
        return f"--command-config={path}"

    arguments = ["--bootstrap-controller", address, config("shop"), "describe", "--status"]
    assert set(quorum(kafka_tools.call(kafka_libs, kafka_tools.METADATA_QUORUM, *arguments)[1])["Voters"]) == {1}
    status = f"kafka-metadata-quorum {config('auditor')} describe --status"
    assert "authoriz" in script(setup, status, address, code=1).lower()
    allow = f"kafka-acls {config('shop')} --add --allow-principal User:CN=auditor --cluster --operation"
    script(setup, f"{allow} Describe", address)
    # Every tool begins with DescribeCluster.
    assert "ALTER" in script(setup, f"kafka-cluster cluster-id {config('auditor')}", address, code=1)
    script(setup, f"{allow} Alter", address)
    script(setup, status, address)
    assert "authoriz" in script(setup, f"kafka-configs {config('auditor')} --describe --broker 1", address, 1).lower()
    assert "certificate" in script(setup, f"kafka-cluster cluster-id {config(None)}", address, code=1)
    assert not responds("127.0.0.1", setup.places.port(1, 9093), 60)


def test_sasl_controller_listener_has_its_own_users(setup_of: SetupOf, kafka_libs: Path, tmp_path: Path) -> None:
    setup = setup_of("sasl-plain-confluent")
    kafka_tools.start(kafka_libs)
    setup.start()
    login = tmp_path / "login.properties"
    login.write_text("security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "broker", "broker-test"))
    for node in setup.nodes:
        # Followers forward this request to the leader.
        status = script(
            setup, f"kafka-metadata-quorum --command-config {login} describe --status", controller(setup, node)
        )
        assert set(quorum(status)["Voters"]) == {1, 2, 3}
    address = controller(setup, 1)
    arguments = ["--bootstrap-controller", address, "--command-config", str(login), "describe"]
    assert "kraft.version" in kafka_tools.call(kafka_libs, FEATURES, *arguments)[1]
    for user, password in [("broker", "wrong"), ("shop", "shop-test")]:
        with wire.Connection(address) as connection:
            assert authenticate(connection, user, password) == SASL_AUTHENTICATION_FAILED
    with wire.Connection(address) as connection, pytest.raises(wire.Closed):
        wire.create_topic(connection, "intruder")
    with wire.Connection(address) as connection:
        assert authenticate(connection, "broker", "broker-test") == 0
        with pytest.raises(wire.Closed):
            wire.fetch(connection, "orders")


def test_controller_listener_has_its_own_connection_limit(setup_of: SetupOf) -> None:
    setup = setup_of("one-node-file")
    setup.nodes[1].text += "max.connections=1\nlistener.name.controller.max.connections=2\n"
    setup.start()
    address = controller(setup, 1)
    with wire.Connection(setup.address(1)) as client, wire.Connection(address) as one, wire.Connection(address) as two:
        for connection in (client, one, two):
            assert connection.request(wire.API_VERSIONS, 0, b"").i16() == 0
        assert is_closed(address)
    eventually("another admin client is admitted", lambda: not is_closed(address))


def test_raft_port_of_a_broker_only_node_is_closed_to_clients(setup_of: SetupOf) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    setup.nodes[2].settings["CHRONIK_RAFT_PORT"] = str(setup.places.port(2, 9093))
    setup.start(1, 2)
    assert [is_closed(controller(setup, node)) for node in (1, 2)] == [False, True]


def test_raft_port_is_closed_to_clients_without_kafkas_quorum_settings(cluster: Cluster) -> None:
    assert is_closed(f"127.0.0.1:{cluster.raft_ports[0]}")


def test_controller_listener_is_closed_if_only_the_node_secret_protects_it(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    for node in setup.nodes.values():
        node.settings["CHRONIK_NODE_SECRET"] = SECRET
    setup.start(1, 2)
    setup.nodes[1].await_line("does not serve --bootstrap-controller: only node.secret protects it")
    assert is_closed(controller(setup, 1))
