"""A group member that uses aiokafka: polls, reports the records, and commits."""

from __future__ import annotations

import asyncio
import contextlib

from aiokafka import AIOKafkaConsumer, ConsumerRebalanceListener
from aiokafka.coordinator.assignors.range import RangePartitionAssignor
from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from aiokafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor
from aiokafka.errors import KafkaError
from member_events import Member

ASSIGNORS = {
    "range": RangePartitionAssignor,
    "roundrobin": RoundRobinPartitionAssignor,
    "sticky": StickyPartitionAssignor,
}


class Listener(ConsumerRebalanceListener):
    def __init__(self, member: Member, consumer: AIOKafkaConsumer) -> None:
        self.member = member
        self.consumer = consumer

    async def on_partitions_revoked(self, revoked: set) -> None:
        self.member.emit("revoked", partitions=sorted(tp.partition for tp in revoked))

    async def on_partitions_assigned(self, assigned: set) -> None:
        self.member.emit(
            "assigned",
            partitions=sorted(tp.partition for tp in assigned),
            generation=self.consumer._coordinator.generation,
        )


async def main() -> None:
    member = Member()
    consumer = AIOKafkaConsumer(
        bootstrap_servers=member.bootstrap,
        group_id=member.group,
        client_id=member.name,
        group_instance_id=member.instance,
        partition_assignment_strategy=[ASSIGNORS[member.assignor]],
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=member.session_timeout_ms,
        heartbeat_interval_ms=member.heartbeat_interval_ms,
        max_poll_interval_ms=60_000,
    )
    consumer.subscribe([member.topic], listener=Listener(member, consumer))
    await consumer.start()
    while not member.leaves:
        polled = await consumer.getmany(timeout_ms=200, max_records=500)
        member.consumed((m.partition, m.offset) for messages in polled.values() for m in messages)
        if polled:
            # If partitions moved meanwhile, their new owner reads the records again.
            with contextlib.suppress(KafkaError):
                await consumer.commit()
    # `stop` does not call the listener.
    member.emit("revoked", partitions=sorted(tp.partition for tp in consumer.assignment()))
    await consumer.stop()
    member.emit("left")


if __name__ == "__main__":
    asyncio.run(main())
