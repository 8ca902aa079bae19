"""The image's stand-ins for Kafka's scripts. These tests need no Docker: the executable's name selects the script.

They must print what Kafka 4.4's scripts print. `--long` checks that recording.
"""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import process_logs
import pytest
from ports import free_port
from script_classes import CLASSES, Run

import kafka_tools
import wire
from checks import expect
from cluster import eventually
from daemon import Chronik
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("kafka-scripts"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]
STEPS = [it for it in Path(__file__).with_name("script_steps.txt").read_text().splitlines() if not it.startswith("#")]
# What Kafka's scripts print for the steps.
RECORDED = Path(__file__).with_name("script_output.txt")
PARTITIONS = Path(__file__).with_name("script_partitions.json")
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


@contextmanager
def running(broker: Chronik) -> Iterator[str]:
    """Run a broker, and yield its address."""
    try:
        broker.start()
        yield broker.bootstrap
    finally:
        broker.kill()


def transcript(run: Run, binary: Path, directory: Path) -> list[str]:
    """Run the steps against a new broker. Return each one's exit code and output, without ids, ports and times."""
    broker, results = Chronik(binary, directory), []
    broker.configs |= {**AUTHORIZER, "num.partitions": "1", "group.initial.rebalance.delay.ms": "0"}
    with running(broker) as bootstrap:
        for step in STEPS:
            command, _, given = step.lstrip("~?").partition(" < ")
            script, *arguments = shlex.split(command.replace("PARTITIONS", shlex.quote(str(PARTITIONS))))
            at = 1 if script == "kafka-cluster" else 0
            arguments[at:at] = ["--bootstrap-server", bootstrap]
            code, output, _ = run(script, *arguments, given=given.encode().decode("unicode_escape"))
            output = re.sub(r"((?:Id|ID): +|directoryId.: .|^1 +\t)[\w-]{22}", r"\1ID", output, flags=re.MULTILINE)
            output = re.sub(r"\b\d{13}\b", "TIME", output.replace(str(broker.port), "PORT"))
            output = re.sub(r"(HighWatermark: +|\tID\t)\d+ *", r"\1OFFSET", output)
            output = re.sub(r"(  Epoch: )\d+", r"\1EPOCH", output.replace(str(directory), "DATA"))
            output = re.sub(r"Feature: chronik\..*\n|.*max latency\.\n", "", output)
            output = re.sub(r"[\d.]+ (records/sec|MB/sec|ms )", r"N \1", output)
            lines = output.split("\n")
            lines = {"~": sorted(line.strip() for line in lines), "?": []}.get(step[0], lines)
            results += [f"$ {step}", *(f"{line}|" for line in lines), f"exit {code}"]
    return results


def test_steps_give_the_recorded_output_of_kafkas_scripts(run: Run, binary: Path, tmp_path: Path) -> None:
    assert transcript(run, binary, tmp_path / "data") == RECORDED.read_text().splitlines()


@pytest.mark.long
def test_recorded_output_is_that_of_kafkas_scripts(kafka_libs: Path, binary: Path, tmp_path: Path) -> None:
    """To record the output again, delete the file and run this test."""

    def call(script: str, *arguments: str, given: str) -> tuple[int, str, str]:
        return kafka_tools.call(kafka_libs, CLASSES[script], *arguments, given=given)

    lines = transcript(call, binary, tmp_path / "data")
    if not RECORDED.exists():
        RECORDED.write_text("\n".join(lines) + "\n")
    assert lines == RECORDED.read_text().splitlines()


@pytest.mark.long
def test_api_versions_are_those_that_kafkas_script_prints(run: Run, kafka_libs: Path, bootstrap: str) -> None:
    script, arguments = "kafka-broker-api-versions", ("--bootstrap-server", bootstrap)
    outputs = run(script, *arguments)[1], kafka_tools.call(kafka_libs, CLASSES[script], *arguments)[1]
    # The list of unsupported APIs depends on the script's version.
    ours, kafkas = ([line.rstrip(",") for line in it.splitlines() if "UNSUPPORTED" not in line] for it in outputs)
    assert ours == kafkas


def test_every_script_and_flag_in_the_manual_has_a_stand_in(run: Run) -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").glob("*.md")]
    uses = re.findall(r"\b((?:kafka|connect)-[a-z-]+)\.sh\b(?!:)([^`|\n]*)", "\n".join(it.read_text() for it in pages))
    # The manual takes these from Kafka's distribution. MirrorMaker runs on Kafka Connect.
    scripts = {script for script, _ in uses} - {"connect-mirror-maker", "kafka-delegation-tokens"}
    assert {"kafka-features", "kafka-share-groups"} <= scripts <= set((ROOT / "docker/tools.txt").read_text().split())
    for script in sorted(scripts):
        code, output, errors = run(f"{script}.sh", "--help")
        assert code == 0, errors
        used = {flag for name, rest in uses if name == script for flag in re.findall(r"--[a-z.-]+", rest)}
        expect(f"flags that {script} lacks", used - set(re.findall(r"--[a-z.-]+", output)), set())


def test_script_waits_for_a_broker_that_starts_later(binary: Path, tmp_path: Path) -> None:
    broker = Chronik(binary, tmp_path / "data")
    command = [
        "kafka-topics.sh",
        "--create",
        "--topic",
        "late",
        "--bootstrap-server",
        f"PLAINTEXT://{broker.bootstrap}",
    ]
    with subprocess.Popen(command, executable=binary, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as script:
        assert script.stderr is not None
        assert b"retrying" in script.stderr.readline()
        with running(broker):
            expect("output", script.communicate()[0], b"Created topic late.\n")


@pytest.mark.parametrize(
    "command",
    ["kafka-topics --list", "kafka-broker-api-versions", "kafka-cluster cluster-id", "cub kafka-ready 1 0"],
)
def test_health_check_fails_without_a_broker(run: Run, tmp_path: Path, command: str) -> None:
    (config := tmp_path / "client.properties").write_text("default.api.timeout.ms=200\n")
    code, _, errors = run(*command.split(), f"--bootstrap-server=127.0.0.1:{free_port()}", f"--command-config={config}")
    expect("exit code", code, 1)
    assert "127.0.0.1" in errors


def test_consumers_share_a_group_and_leave_it_on_sigterm(run: Run, binary: Path, bootstrap: str) -> None:
    group = ("--bootstrap-server", bootstrap, "--group", "sharing")
    run("kafka-topics", *group[:2], "--create", "--topic", "shared", "--partitions", "2")

    def partition_counts() -> list[str]:
        lines = run("kafka-consumer-groups", *group, "--describe", "--members")[1].splitlines()
        return [line.split()[-1] for line in lines if line.startswith("sharing")]

    command = ["kafka-console-consumer", *group, "--topic", "shared"]
    consumers = [subprocess.Popen(command, executable=binary) for _ in range(2)]
    try:
        eventually("each consumer has one partition", lambda: partition_counts() == ["1", "1"])
    finally:
        for consumer in consumers:
            consumer.terminate()
            consumer.wait()
    expect("members", partition_counts(), [])


@contextmanager
def forwarding_once(target: str) -> Iterator[str]:
    """Yield an address that forwards its first connection. Later connections get no response."""

    def forward() -> None:
        with server.accept()[0] as client, client.makefile("rb") as requests, wire.Connection(target) as broker:
            responses = broker.socket.makefile("rb")
            while length := requests.read(4):
                broker.raw(length + requests.read(int.from_bytes(length)))
                length = responses.read(4)
                client.sendall(length + responses.read(int.from_bytes(length)))

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=forward, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


@pytest.mark.default(normal="image-scripts")
def test_kafka_ready_counts_the_brokers(run: Run, bootstrap: str) -> None:
    expect("one broker", run("cub", "kafka-ready", "-b", bootstrap, "1", "60")[0], 0)
    # The deadline interrupts the second attempt, which must not hide the result of the first.
    with forwarding_once(bootstrap) as address:
        code, _, errors = run("ub", "kafka-ready", "2", "5", "-b", address)
    expect("two brokers", (code, errors), (1, "ub: Expected 2 brokers but found only 1.\n"))


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("connect-mirror-maker.sh mm2.properties", "use 'chronik link'"),
        ("chronik-server redpanda start --kafka-addr=in://0.0.0.0:1", "KAFKA_LISTENERS: IN://0.0.0.0:1"),
        ("rpk cluster health", "chronik-server health"),
        ("kafka-consumer-groups --reset-offsets --by-duration PT1H", "the flag --by-duration; use 'chronik group'"),
        ("kafka-console-consumer --topic t --formatter x", "the flag --formatter; use 'chronik consume'"),
        ("kafka-topics --list --zookeeper zookeeper:2181", "--bootstrap-server HOST:PORT"),
        ("kafka-storage format -t x -c f --add-scram SCRAM-SHA-256=[name=a,password=hun,ter2]", "only the fields"),
    ],
)
@pytest.mark.default(failure="image-scripts")
def test_unsupported_input_names_the_remedy(run: Run, command: str, remedy: str) -> None:
    code, output, errors = run(*command.split())
    expect("exit code and output", (code, output), (1, ""))
    assert remedy in errors
    assert "ter2" not in errors


def test_format_passes_the_cluster_id_and_users_to_the_first_start(
    run: Run, binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SECRET", "hunter2")
    data, port = tmp_path / "data", free_port()
    (server := tmp_path / "server.properties").write_text(
        f"log.dirs={data}\nlisteners=SASL_PLAINTEXT://127.0.0.1:{port}\nsasl.enabled.mechanisms=SCRAM-SHA-512\n"
    )
    (client := tmp_path / "client.properties").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config="
        'org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="${env:SECRET}";\n'
        "config.providers=env\n"
        "config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n"
    )
    cluster_id = run("kafka-storage", "random-uuid")[1].strip()
    assert re.fullmatch(r"\w[\w-]{21}", cluster_id)
    users = [f"--add-scram=SCRAM-SHA-512=[name={name},password=hunter2]" for name in ("bob", "alice")]
    formatting = ("kafka-storage.sh", "format", "-c", str(server), "-t")
    expect("first format", run(*formatting, cluster_id, *users)[0], 0)
    assert b"hunter2" not in b"".join(path.read_bytes() for path in data.iterdir())
    code, _, errors = run(*formatting, "other")
    assert (code, "is already formatted" in errors) == (1, True)
    expect(
        "with the flag", run(*formatting, "other", "-g")[:2], (0, "All of the log directories are already formatted.\n")
    )
    variables = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
    with (
        (tmp_path / "node.log").open("wb") as log,
        subprocess.Popen(["kafka-server-start.sh", server], executable=binary, env=variables, stdout=log) as node,
    ):
        process_logs.announce(Path(log.name), node)
        try:
            _, output, errors = run("kafka-cluster", "cluster-id", "-b", f"127.0.0.1:{port}", "-c", str(client))
            assert output == f"Cluster ID: {cluster_id}\n", errors
        finally:
            node.terminate()
    expect("exit code", node.returncode, 0)
