"""Tests of `scripts/cluster`, which runs a local cluster."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import confluent_kafka as kafka
import process_logs
import pytest
from namespaces import unshare
from ports import free_port_range
from workload import Producer, read_all

import wire
from checks import expect
from cluster import create_topics, eventually, metadata
from daemon import Chronik, responds

pytestmark = [
    pytest.mark.suite("cluster-script"),
    pytest.mark.full,
    pytest.mark.needs("ps"),
    pytest.mark.chronik_only,
]

SCRIPT = Path(__file__).resolve().parents[2] / "scripts" / "cluster"
NODES = (1, 2, 3)
TOPIC, PARTITIONS = "rolled", 12
# How often the ISRs are polled. A restarting node is offline for hundreds of milliseconds.
POLL_S = 0.05
# Each node fetches these records in batches of one. That takes seconds, while a node is ready in under a second.
FILL_COUNT, RECORD_BYTES = 1_000, 1_000


class Launcher:
    """Runs the script with its own directory and ports."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.directory = directory
        # One extra port of each kind, for the node that joins.
        self.kafka, self.raft, self.http = (free_port_range(len(NODES) + 1) for _ in range(3))
        self.environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")},
            "CHRONIK_BINARY": str(binary.resolve()),
            "CHRONIK_CLUSTER_DIR": str(directory),
            "KAFKA_BASE_PORT": str(self.kafka),
            "RAFT_BASE_PORT": str(self.raft),
            "HTTP_BASE_PORT": str(self.http),
            "WAIT_S": "600",
            "CHRONIK_MIN_INSYNC_REPLICAS": "2",
            # Limits each fetch response to one batch.
            "CHRONIK_REPLICA_FETCH_RESPONSE_MAX_BYTES": "1",
        }
        self.bootstraps = [f"localhost:{self.kafka + node - 1}" for node in NODES]

    def call(self, *arguments: str, **settings: str) -> tuple[int, str]:
        """Run the script, and return its exit code and output."""
        done = subprocess.run(
            [SCRIPT, *arguments],
            env={**self.environment, **settings},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=1_800,
            check=False,
        )
        for log in self.directory.glob("node-*.log"):
            process_logs.announce(log)
        return done.returncode, done.stdout

    def ok(self, *arguments: str, **settings: str) -> str:
        """Run the script, which must succeed, and return its output."""
        code, output = self.call(*arguments, **settings)
        if code != 0:
            raise AssertionError(f"{arguments} exited with {code}: {output}")
        return output

    def await_status(self, count: int) -> None:
        """Wait until `status` reports `count` ready nodes. No node is ready during an election."""
        eventually(f"{count} nodes are ready", lambda: self.ok("status").count(": ready") == count)

    def knows_all_brokers(self, node: int) -> bool:
        """Whether a node's metrics count all brokers. A node learns of a registration slightly after that broker."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http + node - 1}/metrics", timeout=30) as response:
            return "\nchronik_brokers_registered 3\n" in response.read().decode()

    def pid(self, node: int) -> int:
        """Return the process id of a node."""
        return int((self.directory / f"node-{node}.pid").read_text().split()[0])


def alive(pid: int) -> bool:
    """Whether a process with this id is running."""
    try:
        return "Z" not in Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.fixture(scope="module")
def script(binary: Path) -> Iterator[Launcher]:
    """The script, whose cluster is removed after the tests."""
    with tempfile.TemporaryDirectory(prefix="chronik-launch-") as directory:
        launcher = Launcher(binary, Path(directory))
        try:
            yield launcher
        finally:
            launcher.call("down", "-v")


@pytest.fixture
def launcher(script: Launcher) -> Launcher:
    """The script, with its three nodes running."""
    script.ok("up")
    return script


@pytest.mark.default(normal="cluster-script")
def test_up_starts_three_nodes(script: Launcher) -> None:
    script.ok("down", "-v")
    output = script.ok("up")
    for node in NODES:
        port = script.kafka + node - 1
        expect(f"node {node} is reported as ready", f"node {node} is ready: localhost:{port}" in output, True)
        expect(f"node {node} responds", responds("127.0.0.1", port), True)
        eventually(f"node {node} knows all brokers", partial(script.knows_all_brokers, node))


def test_second_up_changes_nothing(launcher: Launcher) -> None:
    before = [launcher.pid(node) for node in NODES]
    expect("output", launcher.ok("up").count("is already running"), 3)
    expect("process ids", [launcher.pid(node) for node in NODES], before)
    launcher.await_status(3)


@pytest.mark.default(failure="cluster-script")
def test_killed_node_can_be_started_again(launcher: Launcher) -> None:
    pid = launcher.pid(2)
    launcher.ok("kill", "2")
    expect("the process is running", alive(pid), False)
    code, output = launcher.call("status")
    expect("status", (code, "node 2: not running" in output), (1, True))
    expect("exit code of a second kill", launcher.call("kill", "2")[0], 1)
    expect("the node is ready again", "node 2 is ready" in launcher.ok("start", "2"), True)
    eventually("the node logs that it is unfenced", lambda: "has been unfenced" in launcher.ok("logs", "2"))
    expect("lines of `logs -n 1`", len(launcher.ok("logs", "2", "-n", "1").splitlines()), 1)


def test_roll_restarts_every_node_and_needs_all_nodes_running(launcher: Launcher) -> None:
    before = [launcher.pid(node) for node in NODES]
    output = launcher.ok("roll")
    expect("last line", output.splitlines()[-1], "all nodes are restarted and all replicas are in sync")
    after = [launcher.pid(node) for node in NODES]
    expect("every process is new", [old != new for old, new in zip(before, after, strict=True)], [True] * 3)
    expect("handed over", launcher.ok("logs", "1").count("Handed over all leaderships") >= 1, True)
    launcher.ok("stop", "3")
    code, output = launcher.call("roll")
    expect("roll with a stopped node", (code, "node 3 is not running" in output), (1, True))
    launcher.ok("start", "3")


class IsrWatcher:
    """Continuously polls the ISRs from every node that responds."""

    def __init__(self, bootstraps: list[str]) -> None:
        self.bootstraps = bootstraps
        # Counts the observations by the number of replicas that were missing from the ISR.
        self.missing: Counter[int] = Counter()
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self) -> IsrWatcher:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.thread.join(30)

    def run(self) -> None:
        while not self.stopping.wait(POLL_S):
            for bootstrap in self.bootstraps:
                # A restarting node refuses the connection, or closes it early.
                with contextlib.suppress(OSError, wire.Closed), wire.Connection(bootstrap, 5.0) as connection:
                    for partition in metadata(connection).topics.get(TOPIC, []):
                        self.missing[len(NODES) - len(partition.isr)] += 1

    def sees_all_in_sync(self) -> bool:
        """Whether every node reports full ISRs. This query is not counted in `missing`."""
        for bootstrap in self.bootstraps:
            with wire.Connection(bootstrap, 5.0) as connection:
                response = metadata(connection).topics.get(TOPIC, [])
            if [len(partition.isr) for partition in response] != [len(NODES)] * PARTITIONS:
                return False
        return True


def wiping_wrapper(binary: str, directory: str) -> str:
    """Return a wrapper script that deletes a node's replicas of the topic before it starts the node."""
    program = Path(directory) / "wipe-and-start"
    # scripts/cluster also runs the binary with arguments, for health checks. Those calls must delete nothing.
    wipe = f'[ $# -gt 0 ] || rm -rf "$CHRONIK_DATA_DIR"/{TOPIC}-*'
    program.write_text(f'#!/bin/sh\n{wipe}\nexec {binary} "$@"\n')
    program.chmod(0o755)
    return str(program)


def test_roll_under_load_waits_for_each_node_and_causes_no_client_error(launcher: Launcher) -> None:
    """The script stops a node only after the previous one is back in sync.

    After a short restart, a node is in sync as soon as it is ready, which would hide a missing wait. So each node
    restarts without its records here, and is ready long before it has fetched them again.
    """
    watcher = IsrWatcher(launcher.bootstraps)

    def create_topic() -> bool:
        with wire.Connection(launcher.bootstraps[0]) as connection:
            expect("the topic is created", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC], (0, None))
        return True

    eventually("the topic is created", create_topic)
    eventually("all replicas are in sync", watcher.sees_all_in_sync)
    fill(launcher.bootstraps[0])
    producer = Producer(",".join(launcher.bootstraps), TOPIC, True)
    producer.partitions = PARTITIONS
    # Slow enough that a replica that fetches one batch at a time catches up, even if a fetch takes 100 ms.
    producer.rest_s = 0.1
    producer.thread.start()
    eventually("records are acknowledged", lambda: len(producer.acknowledged) > 100)
    with tempfile.TemporaryDirectory(prefix="chronik-wrapper-") as directory, watcher:
        began = time.monotonic()
        launcher.ok("roll", CHRONIK_BINARY=wiping_wrapper(launcher.environment["CHRONIK_BINARY"], directory))
        took_s = time.monotonic() - began
        eventually("all replicas are in sync after the roll", watcher.sees_all_in_sync)
    producer.stopping.set()
    producer.thread.join(90)
    print(
        f"# {len(producer.acknowledged)} acknowledged in {took_s:.1f} s; replicas missing and how often: "
        f"{dict(watcher.missing)}",
        flush=True,
    )
    expect("one replica was out of sync", watcher.missing[1] > 0, True)
    expect("most replicas out of sync at once", max(watcher.missing), 1)
    expect("no error reaches the application", producer.errors, [])
    expect("every record is acknowledged", len(producer.acknowledged), producer.sent_count)

    def is_read_back() -> bool:
        expect("missing", producer.missing_from(read_all(launcher.bootstraps[0], TOPIC, PARTITIONS)), {})
        return True

    # A preferred leader may have just taken over. Its high watermark, which limits the consumer, lags briefly.
    eventually("every acknowledged record is at its offset", is_read_back)


def fill(bootstrap: str) -> None:
    """Write enough records that a node needs some time to fetch them."""
    producer = kafka.Producer({"bootstrap.servers": bootstrap, "acks": "all", "batch.num.messages": 1})
    for number in range(FILL_COUNT):
        producer.produce(TOPIC, bytes(RECORD_BYTES), partition=number % PARTITIONS)
        producer.poll(0)
    expect("undelivered records", producer.flush(300), 0)


def test_added_node_runs_like_the_others_and_is_removed_completely(launcher: Launcher) -> None:
    output = launcher.ok("add")
    expect("output of add", f"node 4 is ready: localhost:{launcher.kafka + 3}" in output, True)
    launcher.await_status(4)
    launcher.ok("stop", "4")
    expect("the node is ready again", "node 4 is ready" in launcher.ok("start", "4"), True)
    pid = launcher.pid(4)
    expect("output of remove", "node 4 has left the cluster" in launcher.ok("remove", "4"), True)
    expect(
        "the process and the directory exist", (alive(pid), (launcher.directory / "node-4").exists()), (False, False)
    )
    launcher.await_status(3)


def test_unrelated_process_with_a_reused_pid_is_not_killed(launcher: Launcher) -> None:
    file = launcher.directory / "node-3.pid"
    original = file.read_text()
    with subprocess.Popen(["sleep", "60"]) as other:
        try:
            file.write_text(f"{other.pid}\nThu Jan 1 00:00:00 1970\n")
            expect("exit code of kill", launcher.call("kill", "3")[0], 1)
            expect("exit code of the unrelated process", other.poll(), None)
        finally:
            file.write_text(original)
            other.send_signal(signal.SIGTERM)


@pytest.mark.parametrize(
    ("arguments", "settings", "message"),
    [
        pytest.param(("kill", "4"), {}, "specify one of these nodes: 1 2 3", id="unknown-node"),
        pytest.param(("start",), {}, "specify one of these nodes: 1 2 3", id="missing-node"),
        pytest.param(("nonsense",), {}, "scripts/cluster up", id="unknown-command"),
        pytest.param(("up",), {"KAFKA_BASE_PORT": "x"}, "'x' is not a valid port", id="invalid-port"),
        pytest.param(("up",), {"CHRONIK_BINARY": "/nonexistent"}, "CHRONIK_BINARY is '/nonexistent'", id="no-binary"),
        pytest.param(("down", "--now"), {}, "only the option -v", id="unknown-option"),
    ],
)
def test_usage_error_is_explained(
    launcher: Launcher, arguments: tuple[str, ...], settings: dict[str, str], message: str
) -> None:
    code, output = launcher.call(*arguments, **settings)
    assert code != 0
    assert message in output


def test_start_reports_a_port_that_is_in_use(launcher: Launcher) -> None:
    launcher.ok("stop", "1")
    code, output = launcher.call("start", "1", KAFKA_BASE_PORT=str(launcher.kafka + 1))
    expect(f"exit code and message: {output}", (code, "another process uses that port" in output), (1, True))
    launcher.ok("start", "1")


@pytest.fixture
def unstarted(binary: Path, tmp_path: Path) -> Iterator[Launcher]:
    """The script, with a cluster of its own that has never run."""
    launcher = Launcher(binary, tmp_path / "cluster")
    yield launcher
    launcher.call("down", "-v")


@pytest.mark.namespaces
def test_nodes_listen_on_every_address_of_localhost(unstarted: Launcher, tmp_path: Path) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    (tmp_path / "hosts").write_text("::1 localhost\n127.0.0.1 localhost\n127.0.0.1 localhost\n")
    command = [*unshare(), "sh", "-c", 'mount --bind "$0" /etc/hosts && "$1" up', str(tmp_path / "hosts"), str(SCRIPT)]
    subprocess.run(command, env=unstarted.environment, check=True, timeout=1_800)
    for port in range(unstarted.kafka, unstarted.kafka + len(NODES)):
        expect(f"port {port}", [responds(host, port, 30) for host in ("127.0.0.1", "::1")], [True, True])


def expect_port_in_use(launcher: Launcher, port: int, variable: str) -> None:
    code, output = launcher.call("up", WAIT_S="20")
    assert f"port {port}: another process uses that port; stop it, or set {variable}" in output
    expect("exit code, and whether a node was started", (code, launcher.directory.exists()), (1, False))


def test_up_starts_nothing_beside_a_single_broker(unstarted: Launcher, binary: Path, tmp_path: Path) -> None:
    single = Chronik(binary, tmp_path / "single", unstarted.kafka)
    single.configs = {"http.port": str(unstarted.http), "bind": "127.0.0.1"}
    single.start()
    try:
        expect_port_in_use(unstarted, unstarted.kafka, "KAFKA_BASE_PORT")
    finally:
        single.kill()


@pytest.mark.parametrize("variable", ["KAFKA_BASE_PORT", "RAFT_BASE_PORT", "HTTP_BASE_PORT"])
def test_up_starts_nothing_if_a_port_of_the_last_node_is_in_use(unstarted: Launcher, variable: str) -> None:
    port = int(unstarted.environment[variable]) + 2
    with socket.create_server(("127.0.0.1", port)):
        expect_port_in_use(unstarted, port, variable)


def test_each_node_gets_its_own_schema_registry_port(unstarted: Launcher) -> None:
    first = free_port_range(len(NODES))
    unstarted.ok("up", CHRONIK_SCHEMA_REGISTRY_PORT=str(first))
    for port in range(first, first + len(NODES)):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/schemas/types", timeout=30) as response:
            assert b"AVRO" in response.read()


def test_up_reports_the_exit_of_nodes_that_the_first_waits_for(unstarted: Launcher) -> None:
    for node in (2, 3):
        (unstarted.directory / f"node-{node}" / "__cluster_metadata-0").mkdir(parents=True)
    code, output = unstarted.call("up")
    expect(output, (code, "exited unexpectedly" in output, "Apache Kafka" in output), (1, True, True))


def test_down_stops_all_nodes_and_deletes_data_only_with_v(launcher: Launcher) -> None:
    pids = [launcher.pid(node) for node in NODES]
    launcher.ok("down")
    expect("running processes", [alive(pid) for pid in pids], [False] * 3)
    expect("the data is kept", (launcher.directory / "node-1").is_dir(), True)
    launcher.ok("up")
    launcher.ok("down", "-v")
    expect("files left after down -v", list(launcher.directory.iterdir()), [])
    expect("output of a second down", launcher.ok("down").count("is not running"), 3)
