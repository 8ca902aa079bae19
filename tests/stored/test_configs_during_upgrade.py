"""The broker configs that are dynamic from data format 15, beside nodes of release 0.5.0 and after a rollback."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from brokers import Brokers
from cli_tool import LONG_TIMEOUTS, Tool

from cluster import LONG_BROKER_SESSION, Cluster, Node, write_everywhere
from daemon import settings_of
from schema_codec import Schemas

pytestmark = [pytest.mark.suite("cluster-upgrade"), pytest.mark.full, pytest.mark.chronik_only]

ACCEPTED = Path(__file__).resolve().parents[2] / "crates/chronik-controller/src/configs/accepted.rs"
BROKER_RESOURCE, OWN_SOURCE, DEFAULT_SOURCE = 4, 2, 3
UNSUPPORTED_VERSION, INVALID_REQUEST = 35, 42
# Both releases change this one.
KNOWN = "log.retention.ms"
FOR_ALL = {
    "errors.deadletterqueue.auto.create.topics.enable": "true",
    "errors.deadletterqueue.topic.name.prefix": "failed.",
    "group.consumer.assignor.offload.enable": "false",
    "group.share.assignor.offload.enable": "false",
    "group.streams.assignor.offload.enable": "false",
    "share.coordinator.cached.buffer.max.bytes": "600000",
}
FOR_ONE = FOR_ALL | {
    "sasl.kerberos.kinit.cmd": "kinit",
    "sasl.kerberos.min.time.before.relogin": "5",
    "sasl.kerberos.service.name": "kafka",
    "sasl.kerberos.ticket.renew.jitter": "0.1",
    "sasl.kerberos.ticket.renew.window.factor": "0.7",
    "sasl.login.refresh.buffer.seconds": "100",
    "sasl.login.refresh.min.period.seconds": "30",
    "sasl.login.refresh.window.factor": "0.7",
    "sasl.login.refresh.window.jitter": "0.1",
    "ssl.protocol": "TLSv1.2",
    "ssl.secure.random.implementation": "SHA1PRNG",
    "listener.name.plaintext.ssl.protocol": "TLSv1.2",
    "listener.name.plaintext.sasl.kerberos.service.name": "kafka",
}


def alter(brokers: Brokers, node: Node, name: str, values: dict[str, str], is_legacy: bool = False) -> tuple[int, str]:
    """Send a change of a broker, or with an empty name of the default, to a node."""
    configs = [{"Name": key, "Value": value} for key, value in values.items()]
    request = {"Resources": [{"ResourceType": BROKER_RESOURCE, "ResourceName": name, "Configs": configs}]}
    api, version = ("AlterConfigs", 2) if is_legacy else ("IncrementalAlterConfigs", 1)
    (response,) = brokers.call(api, version, request, node)["Responses"]
    return response["ErrorCode"], response["ErrorMessage"] or ""


def dynamic(brokers: Brokers, node: Node, name: str) -> dict[str, str]:
    """Return the dynamic configs of a broker, or of the default."""
    resource = {"ResourceType": BROKER_RESOURCE, "ResourceName": name, "ConfigurationKeys": None}
    (result,) = brokers.call("DescribeConfigs", 4, {"Resources": [resource]}, node)["Results"]
    source = OWN_SOURCE if name else DEFAULT_SOURCE
    return {it["Name"]: it["Value"] for it in result["Configs"] if it["ConfigSource"] == source}


def scopes(node: Node) -> list[tuple[str, dict[str, str]]]:
    return [("", FOR_ALL), (str(node.node_id), FOR_ONE)]


def test_table_has_every_config_that_is_accepted_without_effect() -> None:
    names = re.findall(r'^    \("(\S+)", ', ACCEPTED.read_text().split("const IF_SET")[1], re.MULTILINE)
    assert names and set(names) <= set(FOR_ONE)


@pytest.mark.long
def test_configs_are_refused_until_the_finalization_and_nodes_roll_back(release_5_binary: Path, binary: Path) -> None:
    with Cluster(release_5_binary, settings=settings_of(LONG_BROKER_SESSION)) as cluster:
        brokers, tool = Brokers(Schemas(), cluster.nodes), Tool(binary, cluster.bootstrap)
        stored: dict[str, str] = {}

        def replace(nodes: list[Node], build: Path) -> None:
            for node in nodes:
                assert node.stop() == 0
                node.binary = build
                node.spawn()
                cluster.wait_until_ready()
            cluster.catch_up()

        def expect_refusals(retention_ms: int) -> None:
            """Each node refuses each config with the rest of its request, but still changes another one."""
            for node in cluster.nodes:
                is_old = node.binary == release_5_binary
                wanted = (INVALID_REQUEST, "dynamically") if is_old else (UNSUPPORTED_VERSION, "upgrade finalize")
                for name, values in scopes(node):
                    for key, value in values.items():
                        for is_legacy in (False, True):
                            code, message = alter(brokers, node, name, {KNOWN: "1", key: value}, is_legacy)
                            assert code == wanted[0] and wanted[1] in message and key in message, (key, code, message)
                    assert dynamic(brokers, node, name).get(KNOWN) == stored.get(name)
                    assert not dynamic(brokers, node, name).keys() & values.keys()
                    stored[name] = str(retention_ms)
                    assert alter(brokers, node, name, {KNOWN: stored[name]}) == (0, "")
                    cluster.catch_up()
            brokers.await_in_sync()
            write_everywhere(cluster, "orders")

        cluster.start()
        tool.text("topic", "create", "orders", "-p", "3", *LONG_TIMEOUTS)
        replace(cluster.nodes[:2], binary)
        expect_refusals(86_400_001)
        replace(cluster.nodes[2:], binary)
        expect_refusals(86_400_002)
        for option in ("--yes", "--dry-run"):
            done = tool.run("config", "set", "errors.deadletterqueue.topic.name.prefix=a.", "--node", "1", option)
            assert done.returncode == 1 and b"chronik upgrade finalize" in done.stderr, done
        replace(cluster.nodes, release_5_binary)
        expect_refusals(86_400_003)

        replace(cluster.nodes, binary)
        tool.text("upgrade", "finalize", *LONG_TIMEOUTS)
        cluster.catch_up()
        for node in cluster.nodes:
            for name, values in scopes(node):
                assert alter(brokers, node, name, values) == (0, "")
                assert values.items() <= dynamic(brokers, node, name).items()
