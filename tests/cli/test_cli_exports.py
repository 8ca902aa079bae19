"""`chronik consume` prints all the requested records, or fails."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import Tool
from open_transaction import PLAIN_VALUES, hold_back

import wire
from cluster import Cluster, await_leader
from daemon import Chronik
from security import broker, metric, set_quota

pytestmark = [pytest.mark.suite("cli-exports"), pytest.mark.full, pytest.mark.chronik_only]

# 4 MB, which take several fetches.
VALUE, BATCH_COUNT, BATCH_RECORDS = b"x" * 1_000, 40, 100
RECORD_COUNT = BATCH_COUNT * BATCH_RECORDS


@pytest.fixture
def node(binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    with broker(binary, tmp_path, {"CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}) as node:
        yield node


@pytest.fixture
def chronik(binary: Path, node: Chronik) -> Tool:
    return Tool(binary, node.bootstrap)


def export_during(chronik: Tool, node: Chronik, event: Callable[[], object], *options: str) -> tuple[int, int, str]:
    """Export a topic, which waits for `event` at a full pipe. Return the exit code, record count and error text."""
    chronik.text("topic", "create", "large", "--partitions", "1", "--if-not-exists")
    with wire.Connection(node.bootstrap) as connection:
        for _ in range(BATCH_COUNT):
            assert wire.produce(connection, "large", wire.batch(*[VALUE] * BATCH_RECORDS).encode())[0] == 0
    command = [str(chronik.path), "consume", "large", *options]
    with subprocess.Popen(
        command, env=chronik.environment, bufsize=0, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.read(1)
        event()
        output, errors = process.communicate(timeout=120)
    return process.returncode, output.count(b"\n"), errors.decode()


def test_open_transaction_fails_every_read_that_reaches_it(chronik: Tool, node: Chronik) -> None:
    producer = hold_back(node.bootstrap, "held")
    lag = 'kafka_cluster_partition_laststableoffsetlag{topic="held",partition="0"}'
    for options in (
        "--from start",
        "",
        "--from 1h --until 2099-01-01",
        "--from start --timeout-ms 1",
        "--from end --timeout-ms 1",
        "--group g",
        "--next g",
        "--group g --timeout-ms 1",
    ):
        done = chronik.run("consume", "held", *options.split())
        assert (done.returncode, b"an open transaction holds back up to 101 records" in done.stderr) == (1, True), (
            options
        )
    assert metric(node, lag) == 101
    for options in ("--from start -n 1", "--from start --until 1"):
        assert chronik.text("consume", "held", *options.split()) == "before\n"
    everything = ["before", "undecided", *PLAIN_VALUES]
    for options in (
        "--from start --isolation-level ",
        "-n 200 --isolation-level ",
        "-g h --command-property isolation.level=",
    ):
        assert chronik.text("consume", "held", *f"{options}read_uncommitted".split()).split() == everything
    chronik.path.with_name("kafka-console-consumer").symlink_to(chronik.path)
    script = (
        f"kafka-console-consumer --bootstrap-server {node.bootstrap} --topic held --from-beginning --max-messages 102"
    )
    assert chronik.shell(script).stdout.decode().split() == everything
    producer.abort_transaction(60)
    assert chronik.text("consume", "held", "--from", "start", "-F", "-n", "101").split() == ["before", *PLAIN_VALUES]
    assert metric(node, lag) == 0


def test_throttled_export_is_complete(chronik: Tool, node: Chronik) -> None:
    with wire.Connection(node.bootstrap) as connection:
        assert set_quota(connection, "client-id", None, "consumer_byte_rate", 250_000) == 0
    assert export_during(chronik, node, lambda: None, "--from", "start")[:2] == (0, RECORD_COUNT)


def test_export_fails_if_records_are_deleted_meanwhile(chronik: Tool, node: Chronik) -> None:
    trim = ["topic", "trim", "large", "--before", "3000", "--yes"]
    code, _, errors = export_during(chronik, node, lambda: chronik.text(*trim), "--from", "start")
    assert (code, "deleted up to" in errors) == (1, True)


@pytest.mark.parametrize("options", ["--from start", "-n 500 --timeout-ms 1", "--group g --timeout-ms 5000"])
def test_read_fails_if_the_leader_is_lost(chronik: Tool, node: Chronik, options: str) -> None:
    code, _, errors = export_during(chronik, node, node.kill, "--timeout", "5s", *options.split())
    node.start()
    assert code == 3, errors


def test_export_continues_with_the_next_leader(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        chronik = Tool(binary, cluster.bootstrap)
        chronik.text("topic", "create", "large", "--partitions", "1", "--replicas", "3")
        cluster.catch_up()
        leader = await_leader(cluster, cluster.nodes[0], "large", 0)
        outcome = export_during(chronik, leader, leader.kill, "--from", "start", "--timeout", "60s")
        assert outcome[:2] == (0, RECORD_COUNT), outcome
