"""The main class behind each of Kafka's scripts that has a stand-in."""

from collections.abc import Callable

import kafka_tools

CLASSES = {
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "kafka-cluster": "org.apache.kafka.tools.ClusterTool",
    "kafka-configs": kafka_tools.CONFIGS,
    "kafka-console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-delete-records": kafka_tools.DELETE_RECORDS,
    "kafka-dump-log": kafka_tools.DUMP_LOG,
    "kafka-features": "org.apache.kafka.tools.FeatureCommand",
    "kafka-get-offsets": kafka_tools.GET_OFFSETS,
    "kafka-leader-election": kafka_tools.LEADER_ELECTION,
    "kafka-log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "kafka-metadata-quorum": kafka_tools.METADATA_QUORUM,
    "kafka-producer-perf-test": "org.apache.kafka.tools.ProducerPerformance",
    "kafka-reassign-partitions": kafka_tools.REASSIGN,
    "kafka-share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "kafka-streams-application-reset": "org.apache.kafka.tools.StreamsResetter",
    "kafka-streams-groups": "org.apache.kafka.tools.streams.StreamsGroupCommand",
    "kafka-topics": kafka_tools.TOPICS,
    "kafka-transactions": "org.apache.kafka.tools.TransactionsCommand",
}
# Runs a script with its arguments and its input. Returns the exit code, standard output and standard error.
Run = Callable[..., tuple[int, str, str]]
