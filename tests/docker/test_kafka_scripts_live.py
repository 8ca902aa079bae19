"""The stand-ins for Kafka's scripts on state that a recording cannot hold: members, transactions and reassignments."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Producer
from script_classes import CLASSES, Run
from streams_requests import SCRIPTED_CONFIGS, StreamsGroup, new_source

import kafka_tools
from checks import expect
from cluster import Cluster, eventually
from daemon import Daemon
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("kafka-scripts"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
    pytest.mark.broker_configs(SCRIPTED_CONFIGS),
]
# Runs a command line, and returns its output.
Command = Callable[[str], str]


def output(run: Run, bootstrap: str, command: str) -> str:
    """Run a script that must succeed."""
    script, *arguments = command.split()
    connection = [] if script == "kafka-dump-log" else ["--bootstrap-server", bootstrap]
    code, text, errors = run(script, *connection, *arguments)
    assert code == 0, text + errors
    return text


@pytest.fixture
def compare(run: Run, kafka_libs: Path, bootstrap: str) -> Command:
    """A function that checks that a stand-in prints the same lines as Kafka's script."""

    def original(script: str, *arguments: str) -> tuple[int, str, str]:
        return kafka_tools.call(kafka_libs, CLASSES[script], *arguments)

    def check(command: str) -> str:
        texts = [output(it, bootstrap, command) for it in (run, original)]
        # A transaction's duration follows its start time.
        ours, kafkas = (sorted(re.sub(r"(\d{13} {16}\t)\d+ *", r"\1", it).splitlines()) for it in texts)
        expect(command, ours, kafkas)
        return texts[0]

    return check


def test_streams_group_is_described_and_deleted(compare: Command, run: Run, bootstrap: str) -> None:
    schemas = Schemas()
    group = StreamsGroup(schemas, bootstrap, new_source(schemas, bootstrap, 2))
    group.join("a")
    group.settle()
    assert group.name in compare("kafka-streams-groups --list --state")
    for view in ("--members", "--offsets", "--state", "--state --verbose"):
        assert group.name in compare(f"kafka-streams-groups --describe --group {group.name} {view}")
    code, _, errors = run(
        "kafka-streams-application-reset", "--bootstrap-server", bootstrap, "--application-id", group.name
    )
    assert (code, "has members" in errors) == (1, True)
    group.leave("a")
    for view in ("--members", "--offsets", "--state"):
        compare(f"kafka-streams-groups --describe --group {group.name} {view}")
    assert "was successful" in output(run, bootstrap, f"kafka-streams-groups --delete --group {group.name}")


def test_share_member_is_described_until_sigterm(compare: Command, run: Run, binary: Path, bootstrap: str) -> None:
    describe = "kafka-share-groups --describe --group workers"
    output(run, bootstrap, "kafka-topics --create --topic jobs --partitions 2")
    command = ["kafka-console-share-consumer", "--bootstrap-server", bootstrap, "--topic=jobs", "--group=workers"]
    with subprocess.Popen(command, executable=binary) as consumer:
        try:
            eventually(
                "the member has its partitions", lambda: "jobs:0,1" in output(run, bootstrap, f"{describe} --members")
            )
            for view in ("--members", "--members --verbose", "--state --verbose"):
                compare(f"{describe} {view}")
        finally:
            consumer.terminate()
    assert "Empty" in compare(f"{describe} --state")


def test_transaction_is_described_terminated_and_dumped(compare: Command, run: Run, broker: Daemon) -> None:
    output(run, broker.bootstrap, "kafka-topics --create --topic ledger --partitions 1")
    producer = Producer(
        {"bootstrap.servers": broker.bootstrap, "transactional.id": "open", "transaction.timeout.ms": 900_000}
    )
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("ledger", b"value", b"key", headers={"a": b"1", "b": b"2"})
    producer.flush()
    assert "Ongoing" in compare("kafka-transactions list")
    compare("kafka-transactions describe --transactional-id open")
    compare("kafka-transactions describe-producers --topic ledger --partition 0")
    compare("kafka-transactions find-hanging --broker-id 1")
    output(run, broker.bootstrap, "kafka-transactions forceTerminateTransaction --transactionalId open")
    assert "ABORT" in compare(f"kafka-dump-log --print-data-log --files {broker.data_dir}/ledger-0/{0:020}.log")
    compare("kafka-log-dirs --describe --topic-list ledger")


def test_share_consumer_takes_each_record_once_from_all_leaders(run: Run, cluster: Cluster) -> None:
    def script(command: str) -> str:
        return output(run, cluster.bootstrap, command)

    script("kafka-topics --create --topic jobs --partitions 3")
    cluster.catch_up()
    script("kafka-producer-perf-test --topic jobs --num-records 60 --payload-monotonic --throughput 100")
    script("kafka-share-groups --reset-offsets --group workers --topic jobs --to-earliest --execute")
    consume = "kafka-console-share-consumer --topic jobs --group workers --timeout-ms 120000 --max-messages"
    script(f"{consume} 1 --release")
    values = (script(f"{consume} 7") + script(f"{consume} 53")).split()
    expect("values", sorted(map(int, values)), list(range(60)))


def test_throttled_reassignment_is_cancelled_and_then_completed(run: Run, cluster: Cluster, tmp_path: Path) -> None:
    def script(command: str) -> str:
        cluster.catch_up()
        return output(run, cluster.bootstrap, command)

    script("kafka-topics --create --topic orders --replica-assignment 1")
    script("kafka-producer-perf-test --topic orders --num-records 200 --record-size 100000 --throughput -1")
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"partitions": [{"topic": "orders", "partition": 0, "replicas": [2]}]}))
    reassign = f"kafka-reassign-partitions --reassignment-json-file {plan}"
    script(f"{reassign} --execute --throttle 1")
    assert "orders-0: replicas: 2,1. adding: 2. removing: 1." in script("kafka-reassign-partitions --list")
    assert "still in progress" in script(f"{reassign} --verify")
    assert "follower.replication.throttled.replicas=0:2" in script("kafka-topics --describe --topic orders")
    assert "Successfully cancelled" in script(f"{reassign} --cancel")
    assert "throttled" not in script("kafka-topics --describe --topic orders")
    script(f"{reassign} --execute")
    eventually("the reassignment is complete", lambda: "is completed" in script(f"{reassign} --verify"))
