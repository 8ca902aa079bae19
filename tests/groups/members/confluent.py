"""A group member that uses confluent-kafka (librdkafka): polls, reports the records, and commits."""

from __future__ import annotations

from confluent_kafka import Consumer, KafkaException
from consumers import close_consumer
from member_events import Member


def main() -> None:
    member = Member()
    settings: dict[str, object] = {
        "bootstrap.servers": member.bootstrap,
        "group.id": member.group,
        "client.id": member.name,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "max.poll.interval.ms": 60_000,
    }
    if member.assignor.startswith("server-"):
        settings["group.protocol"] = "consumer"
        settings["group.remote.assignor"] = member.assignor.removeprefix("server-")
    else:
        settings["partition.assignment.strategy"] = member.assignor
        settings["session.timeout.ms"] = member.session_timeout_ms
        settings["heartbeat.interval.ms"] = member.heartbeat_interval_ms
    if member.instance is not None:
        settings["group.instance.id"] = member.instance

    def reporter(name: str):
        def report(_consumer: Consumer, partitions: list) -> None:
            member.emit(name, partitions=[tp.partition for tp in partitions])

        return report

    consumer = Consumer(settings)
    member.emit("startup_complete")
    consumer.subscribe(
        [member.topic], on_assign=reporter("assigned"), on_revoke=reporter("revoked"), on_lost=reporter("revoked")
    )
    while not member.leaves:
        messages = [message for message in consumer.consume(500, timeout=0.2) if not message.error()]
        member.consumed((message.partition(), message.offset()) for message in messages)
        if messages:
            try:
                partitions = consumer.commit(asynchronous=False)
                member.committed((tp.partition, tp.offset) for tp in partitions if tp.error is None)
            except KafkaException as error:
                # If partitions moved meanwhile, their new owner reads the records again.
                member.emit("not committed", why=str(error))
    close_consumer(consumer, unsubscribes=member.instance is None)
    member.emit("left")


if __name__ == "__main__":
    main()
