"""The Java producer gets a new epoch for each transaction, and a new producer id when its epochs are exhausted."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from aged_producer import age
from confluent_kafka.admin import AdminClient, NewTopic
from readers import expect_once, values_of

import kafka_tools
from checks import expect
from cluster import Cluster

pytestmark = [
    pytest.mark.suite("transactions-epoch-limit"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

PROGRAM = Path(__file__).with_name("TransactionLoop.java")
TOPIC = "aged"
# Many replicated partitions that sync each write keep markers in flight until the next transaction's first batch.
PARTITIONS, CONFIGS = 12, {"flush.messages": "1"}
TRANSACTIONS = 120


@pytest.mark.timeout(2400)
def test_producer_continues_under_a_new_id_when_its_epochs_are_exhausted(cluster: Cluster, kafka_libs: Path) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3, config=CONFIGS)])[TOPIC].result()
    age(cluster.nodes[0], TOPIC)

    command = kafka_tools.command(
        kafka_libs, str(PROGRAM), cluster.bootstrap, TOPIC, str(PARTITIONS), str(TRANSACTIONS)
    )
    result = subprocess.run(command, capture_output=True, text=True, timeout=kafka_tools.TIMEOUT_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr

    def details(event: str) -> list[str]:
        return [line.partition(" ")[2] for line in result.stdout.splitlines() if line.startswith(f"{event} ")]

    expect("errors that forced an abort", details("abortable"), [])
    expect("producer ids", len(details("producer")), 2)
    committed = [str(number).encode() for number in range(TRANSACTIONS) if str(number) not in details("aborted")]
    for partition in range(PARTITIONS):
        expect_once(f"{TOPIC}-{partition}", values_of(cluster.bootstrap, TOPIC, partition), committed)
