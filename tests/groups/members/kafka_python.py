"""A group member that uses kafka-python: polls, reports the records, and commits."""

from __future__ import annotations

import contextlib

from kafka import KafkaConsumer
from kafka.consumer.subscription_state import ConsumerRebalanceListener
from kafka.coordinator.assignors.range import RangePartitionAssignor
from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from kafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor
from kafka.errors import KafkaError
from member_events import Member

from kafka_python_join import resume_join

ASSIGNORS = {
    "range": RangePartitionAssignor,
    "roundrobin": RoundRobinPartitionAssignor,
    "sticky": StickyPartitionAssignor,
}


class Listener(ConsumerRebalanceListener):
    def __init__(self, member: Member, consumer: KafkaConsumer) -> None:
        self.member = member
        self.consumer = consumer

    def on_partitions_revoked(self, revoked: list) -> None:
        self.member.emit("revoked", partitions=[tp.partition for tp in revoked])
        # kafka-python keeps its positions until the next assignment. If it missed a generation and then got the same
        # partitions back, it would resume from those positions instead of the offsets that other members committed.
        self.consumer._subscription.assign_from_subscribed([])

    def on_partitions_assigned(self, assigned: list) -> None:
        generation = self.consumer._coordinator.generation_if_stable()
        self.member.emit(
            "assigned",
            partitions=[tp.partition for tp in assigned],
            generation=generation.generation_id if generation else None,
        )


def main() -> None:
    member = Member()
    settings = {} if member.instance is None else {"group_instance_id": member.instance}
    consumer = KafkaConsumer(
        bootstrap_servers=member.bootstrap,
        group_id=member.group,
        client_id=member.name,
        partition_assignment_strategy=[ASSIGNORS[member.assignor]],
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=member.session_timeout_ms,
        heartbeat_interval_ms=member.heartbeat_interval_ms,
        max_poll_interval_ms=60_000,
        **settings,
    )
    consumer.subscribe([member.topic], listener=Listener(member, consumer))
    while not member.leaves:
        polled = consumer.poll(timeout_ms=200, max_records=500)
        resume_join(consumer)
        member.consumed((m.partition, m.offset) for messages in polled.values() for m in messages)
        if polled:
            # If partitions moved meanwhile, their new owner reads the records again.
            with contextlib.suppress(KafkaError):
                consumer.commit()
                member.committed((tp.partition, messages[-1].offset + 1) for tp, messages in polled.items())
    consumer.close(autocommit=False)
    member.emit("left")


if __name__ == "__main__":
    main()
