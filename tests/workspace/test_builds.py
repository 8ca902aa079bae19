"""The documented Cargo commands work and reuse the build of the tests, and the simulator's build has its checks."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import probes
import pytest
from cli_tool import Tool
from commands import cargo_messages, run
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import NewTopic
from runner import cargo

import kafka_tools
from cluster import Cluster, eventually
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("builds"), pytest.mark.default, pytest.mark.chronik_only]

TOPIC = "orders"


@pytest.fixture(scope="module")
def launched(binary: Path, new_shared_cluster: Callable[..., Cluster]) -> Cluster:
    """Three nodes that Cargo has started, with a topic."""
    if binary != cargo.program("chronik-server", is_release=False).resolve():
        pytest.skip("not applicable: this run has not built the server of `cargo run`")
    cluster = new_shared_cluster()
    launch = cargo.command("run", "--features", "raft", "--bin", "chronik-server")
    for node in cluster.nodes:
        node.command = launch.copy  # type: ignore[method-assign]
        node.working_directory = ROOT
        node.settings["CHRONIK_DATA_DIR"] = str(node.data_dir)
    cluster.start()
    admin = KafkaAdminClient(bootstrap_servers=cluster.bootstrap)
    admin.create_topics([NewTopic(TOPIC, 3, 3)])
    admin.close()
    cluster.catch_up()
    return cluster


@pytest.mark.default(mission="M12")
def test_launch_with_the_raft_feature_serves_kafka_python_without_another_build(launched: Cluster) -> None:
    producer = KafkaProducer(bootstrap_servers=launched.nodes[0].bootstrap, acks="all")
    for index in range(3):
        producer.send(TOPIC, b"%d" % index, partition=index).get(60)
    producer.close()
    consumer = KafkaConsumer(TOPIC, bootstrap_servers=launched.nodes[2].bootstrap, auto_offset_reset="earliest")
    assert sorted(next(consumer).value for _ in range(3)) == [b"0", b"1", b"2"]
    consumer.close()
    assert [line for node in launched.nodes for line in node.log().splitlines() if "Compiling" in line] == []


@pytest.mark.default(mission="M7")
def test_launch_with_the_raft_feature_serves_kafka_topics(launched: Cluster, kafka_libs: Path) -> None:
    for node in launched.nodes:
        described = kafka_tools.run(kafka_libs, kafka_tools.TOPICS, node.bootstrap, "--describe", "--topic", TOPIC)
        rows = re.findall(r"Leader: (\d)\s+Replicas: (\S+)\s+Isr: \d,\d,\d", described)
        assert sorted(rows) == [("1", "1,2,3"), ("2", "2,3,1"), ("3", "3,1,2")]


def test_only_an_unoptimized_broker_says_so(binary: Path, new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    # Other tests can occupy all default ports.
    probes.enable(cluster.nodes)
    cluster.start()
    is_unoptimized = "unoptimized" in run(binary, "--version")
    assert binary.parent.name not in (("release", "dist") if is_unoptimized else ("debug",))
    assert ("This build is unoptimized" in cluster.nodes[0].log()) == is_unoptimized
    wanted = "nodes 1, 2, 3 run an unoptimized build" if is_unoptimized else "ok: build"
    eventually(wanted, lambda: wanted in Tool(binary, cluster.bootstrap).text("doctor", "build", "--strict"))


@pytest.mark.needs("rust-tests")
def test_tests_of_one_crate_and_single_programs_need_no_second_build() -> None:
    def artifacts(command: list[str]) -> set[str]:
        return {name for message in cargo_messages(command) for name in message.get("filenames", ())}

    built = artifacts(cargo.test_build(cargo.ALL_TARGETS))
    build_directory = cargo.TARGET / "debug/build"
    assert any(it.startswith(f"{build_directory}/") and it.endswith(".rlib") for it in built)
    crates = sorted({path.name for path in (ROOT / "crates").iterdir()}.difference(cargo.BUILD_TIME_CRATES))
    commands = [cargo.test_build([f"--package={crate}"]) for crate in crates]
    commands += [cargo.command("build", "--locked", f"--bin={name}") for name in ("chronik-server", "chronik-sim")]
    for command in commands:
        # Cargo also links the results of a selected package to names outside that directory.
        extra = sorted(Path(it).name for it in artifacts(command) - built if it.startswith(f"{build_directory}/"))
        assert extra == [], f"{command[-1]} has other features; add what enables them to chronik-features"


@pytest.mark.suite("simulation")
@pytest.mark.full
@pytest.mark.no_server
@pytest.mark.needs("simulator")
def test_every_crate_of_the_simulator_has_overflow_checks_and_debug_assertions(is_long: bool) -> None:
    (build,) = cargo.build_commands({"simulator"}, {"simulator"} if is_long else set(), [])
    artifacts = [it for it in cargo_messages(build) if it["reason"] == "compiler-artifact"]
    assert str(cargo.program("chronik-sim", is_long)) in [it["executable"] for it in artifacts]
    # The other kinds run only during the build.
    linked = [(it["target"]["name"], it["profile"]) for it in artifacts if {"lib", "bin"} & set(it["target"]["kind"])]
    assert "chronik_broker" in dict(linked)
    assert [name for name, profile in linked if not (profile["overflow_checks"] and profile["debug_assertions"])] == []


@pytest.mark.suite("clippy")
@pytest.mark.needs("clippy")
@pytest.mark.no_server
def test_optimized_test_build_keeps_overflow_checks_and_debug_assertions() -> None:
    """Cargo does not know the options that the wrapper adds."""
    options = ["--crate-name", "chronik_broker", "--print=cfg", "--crate-type", "lib"]
    printed = run(ROOT / "scripts/lib/compile.sh", "rustc", *options, variables={"RUSTC_BOOTSTRAP": "1"})
    assert {"overflow_checks", "debug_assertions"} <= set(printed.split())
