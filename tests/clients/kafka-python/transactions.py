"""kafka-python with transactions: records and offsets that are committed together."""

from __future__ import annotations

import sys

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.structs import OffsetAndMetadata
from suite import KafkaPython

import report
from data import topic_name
from report import expect

TIMEOUT_S = 60


def commits_and_aborts(bootstrap: str) -> None:
    """Of ten transactions every third one is aborted, with its offsets."""
    client = KafkaPython(bootstrap)
    source, target = topic_name("source"), topic_name("target")
    for topic in (source, target):
        client.create_topic(topic, 1, 1, {})
    producer = KafkaProducer(bootstrap_servers=bootstrap, transactional_id=target, transaction_timeout_ms=30_000)
    producer.init_transactions()
    wanted = []
    for number in range(10):
        value = str(number).encode()
        producer.begin_transaction()
        producer.send(target, value, partition=0)
        place = {TopicPartition(source, 0): OffsetAndMetadata(number + 1, "", -1)}
        producer.send_offsets_to_transaction(place, target)
        if number % 3 == 1:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
            wanted.append(value)
    producer.close()
    reader = KafkaConsumer(
        bootstrap_servers=bootstrap,
        group_id=target,
        isolation_level="read_committed",
        enable_auto_commit=False,
        consumer_timeout_ms=TIMEOUT_S * 1000,
    )
    reader.assign([TopicPartition(target, 0)])
    reader.seek_to_beginning()
    found = []
    for message in reader:
        found.append(message.value)
        if message.value == wanted[-1]:
            break
    expect("committed", found, wanted)
    expect("offset", reader.committed(TopicPartition(source, 0)), 10)
    reader.close()


def main() -> int:
    """Run the cases of the command line: transactions.py BOOTSTRAP [PART-OF-A-NAME]."""
    return report.run([("commits-and-aborts", lambda: commits_and_aborts(sys.argv[1]))], *sys.argv[2:3])


if __name__ == "__main__":
    sys.exit(main())
