"""A librdkafka consumer that reads all partitions from offset 0 to their ends into its journal, or fails.

scanner_confluent.py NAME DIRECTORY BOOTSTRAP TOPIC,TOPIC PARTITIONS
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from journal import Journal, code_of, consumer_name


def main() -> None:
    """Consume until each partition has reported its end."""
    name, directory, bootstrap, topics, partitions = *sys.argv[1:5], int(sys.argv[5])
    settings = {"enable.auto.commit": False, "auto.offset.reset": "error", "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": name, "check.crcs": True, **settings})
    journals = {topic: Journal(Path(directory), consumer_name(topic, name), partitions) for topic in topics.split(",")}
    unfinished = {(topic, index) for topic in journals for index in range(partitions)}
    consumer.assign([TopicPartition(*partition, 0) for partition in unfinished])
    while unfinished:
        messages = consumer.consume(5_000, 0.2)
        now_ms = int(time.monotonic() * 1000)
        for message in messages:
            if (error := message.error()) is None:
                journals[message.topic()].write(message.partition(), message.offset(), code_of(message.value()), now_ms)
            elif error.code() == KafkaError._PARTITION_EOF:
                unfinished.discard((message.topic(), message.partition()))
            else:
                raise KafkaException(error)
    for journal in journals.values():
        journal.close()
    consumer.close()


main()
