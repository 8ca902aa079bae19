"""Each broker config that Kafka changes at run time takes effect, is harmless, or is a documented refusal."""

from __future__ import annotations

import re
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path

import pytest
from archives import unpack
from brokers import TOPIC_RESOURCE, Brokers, Topic, await_value
from cli_tool import Tool

from cluster import Cluster, eventually
from daemon import Daemon
from schema_codec import Message, Schemas

pytestmark = [pytest.mark.suite("protocol"), pytest.mark.full, pytest.mark.chronik_only]

ROOT = Path(__file__).resolve().parents[2]
BROKER_RESOURCE, GROUP_RESOURCE = 4, 32
SET, DELETE = 0, 1
UNSUPPORTED_VERSION, INVALID_REQUEST = 35, 42
DYNAMIC_BROKER_SOURCE = 2
RELOGIN = "sasl.kerberos.min.time.before.relogin"
PREFIX = "errors.deadletterqueue.topic.name.prefix"
# Valid values, for the configs that have no default, or whose default Chronik refuses.
SAMPLES = {"log.retention.ms": "86400000", "log.roll.ms": "86400000", "log.roll.jitter.ms": "5"}
SAMPLES |= {"log.flush.interval.ms": "5000", "sasl.kerberos.service.name": "kafka"}
# Their defaults describe what Chronik does anyway, so only the other value causes a warning.
SAMPLES |= {"log.preallocate": "true", "transaction.partition.verification.enable": "false"}
# Only an empty list of providers is accepted.
SAMPLES |= {"config.providers": "env"}
# It has an effect at startup, but a dynamic value has none.
ONLY_AT_STARTUP = {"num.network.threads"}
# A controller stores the minimum for all brokers, as in Kafka with eligible leader replicas.
ONLY_FOR_ALL = {"min.insync.replicas"}


@dataclass(frozen=True)
class Config:
    name: str
    value: str
    is_per_broker: bool


def dynamic_in_kafka() -> list[Config]:
    lines = (ROOT / "crates/chronik-controller/src/configs/kafka_broker_configs.tsv").read_text().splitlines()
    return [
        Config(name, SAMPLES.get(name, default.replace("null", "sample")), mode == "per-broker")
        for name, _, default, _, mode in (line.split("\t") for line in lines[1:])
        if mode != "read-only"
    ]


VERDICTS = dict(re.findall(r"^\| `(\S+)` \| (\w+) \|", (ROOT / "docs/kafka-settings.md").read_text(), re.M))
DOCUMENTED_REFUSALS = [
    pattern
    for row in re.findall(r"^\| (.*) \| Dynamic \|", (ROOT / "docs/kafka-compatibility.md").read_text(), re.M)
    for pattern in re.findall(r"`(\S+)`", row)
]


@pytest.fixture(scope="module")
def brokers(broker: Daemon) -> Brokers:
    brokers = Brokers(Schemas(), [broker])
    brokers.await_share_groups()
    return brokers


@pytest.fixture(scope="module")
def topic(brokers: Brokers) -> Topic:
    return Topic.create(brokers)


def alter(brokers: Brokers, node: str, values: dict[str, str], operation: int = SET) -> tuple[int, str]:
    configs = [{"Name": name, "Value": value, "ConfigOperation": operation} for name, value in values.items()]
    resource = {"ResourceType": BROKER_RESOURCE, "ResourceName": node, "Configs": configs}
    (response,) = brokers.call("IncrementalAlterConfigs", 1, {"Resources": [resource]})["Responses"]
    return response["ErrorCode"], response["ErrorMessage"] or ""


def describe(brokers: Brokers, kind: int, name: str) -> list[Message]:
    resource = {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None}
    (result,) = brokers.call("DescribeConfigs", 4, {"Resources": [resource], "IncludeSynonyms": True})["Results"]
    return list(result["Configs"])


def is_read_by_name(name: str) -> bool:
    """Whether the broker or the server looks a config up among the dynamic values, which it does by its name."""
    crates = [ROOT / f"crates/chronik-{it}/src" for it in ("broker", "net", "server")]
    files = [
        path
        for crate in crates
        for path in crate.rglob("*.rs")
        if not re.search("/tests|/verdicts", str(path)[len(str(ROOT)) :])
    ]
    files += [ROOT / "crates/chronik-controller/src/configs" / it for it in ("mod.rs", "group_configs.rs")]
    return any(f'"{name}"' in path.read_text().split("#[cfg(test)]\nmod tests {")[0] for path in files)


@pytest.mark.parametrize("config", dynamic_in_kafka(), ids=lambda it: it.name)
def test_config_takes_effect_is_harmless_or_is_refused(
    config: Config, brokers: Brokers, topic: Topic, binary: Path
) -> None:
    name, verdict = config.name, VERDICTS[config.name]
    node = "" if name in ONLY_FOR_ALL else "1"
    code, message = alter(brokers, node, {name: config.value})
    if verdict == "refused":
        assert code == INVALID_REQUEST and "cannot run Java plugins" in message, message
        return
    if verdict == "honoured" and any(fnmatch(name, pattern) for pattern in DOCUMENTED_REFUSALS):
        assert code == INVALID_REQUEST and name in message, message
        assert "restart" in message or name == "config.providers", message
        return
    assert code == 0, message
    try:
        (described,) = [it for it in describe(brokers, BROKER_RESOURCE, node) if it["Name"] == name]
        assert not described["ReadOnly"] and described["Value"] is not None
        assert not node or described["ConfigSource"] == DYNAMIC_BROKER_SOURCE
        if config.is_per_broker:
            assert "broker id must be specified" in alter(brokers, "", {name: config.value})[1]
        done = Tool(binary, brokers.bootstrap).run(
            "config", "set", f"{name}={config.value}", "--node", "1", "--dry-run"
        )
        warns = f"{name} has no effect" in done.stderr.decode()
        assert warns == (verdict == "harmless" or name in ONLY_AT_STARTUP), done
        if not warns and "takes effect when a node restarts" not in done.stderr.decode():
            inheriting = describe(brokers, TOPIC_RESOURCE, topic.name) + describe(brokers, GROUP_RESOURCE, "group")
            is_inherited = any(it["Synonyms"] and it["Synonyms"][0]["Name"] == name for it in inheriting)
            assert is_inherited or is_read_by_name(name)
    finally:
        alter(brokers, node, {name: ""}, DELETE)


def test_harmless_config_is_accepted_beside_others_and_for_a_listener(brokers: Brokers) -> None:
    values = {
        RELOGIN: "58000",
        f"listener.name.plaintext.{RELOGIN}": "5",
        "listener.name.plaintext.ssl.protocol": "TLS",
    }
    values["log.retention.ms"] = "3600000"
    assert alter(brokers, "1", values) == (0, "")
    assert values.items() <= brokers.configs(BROKER_RESOURCE, "1").items()
    assert "Not a number" in alter(brokers, "1", {RELOGIN: "soon"})[1]
    assert "restart" in alter(brokers, "1", {"listener.name.plaintext.ssl.client.auth": "none"})[1]
    assert alter(brokers, "1", values, DELETE) == (0, "")
    assert RELOGIN not in brokers.configs(BROKER_RESOURCE, "1")


def test_configs_that_earlier_releases_refuse_wait_for_the_finalization(binary: Path) -> None:
    values = {RELOGIN: "5", PREFIX: "dlq.", "errors.deadletterqueue.auto.create.topics.enable": "true"}
    with Cluster(binary) as cluster:
        unpack(ROOT / "tests/stored/format-14/cluster.tar.xz", cluster.directory)
        cluster.start()
        brokers = Brokers(Schemas(), cluster.nodes)
        for name, value in values.items():
            code, message = alter(brokers, "1", {name: value})
            assert code == UNSUPPORTED_VERSION and "requires metadata format 15" in message, message
        tool = Tool(binary, cluster.bootstrap)
        eventually("the upgrade is finalized", lambda: tool.text("upgrade", "finalize"))
        await_value("the result of the change", lambda: alter(brokers, "1", values), (0, ""))
