"""Checks the deliveries that the members of a share group have reported."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from share_session import RELEASE


@dataclass
class Delivery:
    """One delivery of a record, and how the member acknowledged it."""

    member: str
    partition: int
    offset: int
    count: int
    ack: int
    time_ms: int
    # When the member learned that its acknowledgement had succeeded.
    confirmed_ms: int | None = None


def is_repeated(delivery: Delivery, others: list[Delivery]) -> bool:
    """Whether the leader delivered a record after it had confirmed an acceptance or rejection.

    The order of the reports does not prove it: a slow member reports a record long after it was acquired, and a leader
    confirms any acknowledgement below its start offset. So the delivery count must also be the highest. A new leader
    repeats a count, but then the acknowledgement to the old leader fails.
    """
    finished = [(it.confirmed_ms, it.count) for it in others if it.confirmed_ms is not None and it.ack != RELEASE]
    if not any(confirmed_ms < delivery.time_ms for confirmed_ms, _ in finished):
        return False
    highest = max(count for _, count in finished)
    return delivery.count > highest or (delivery.count == highest and delivery.confirmed_ms is not None)


def violations(deliveries: Iterable[Delivery], ends: dict[int, int]) -> list[str]:
    """Return the records below these end offsets that were skipped, only released, or delivered once too often."""
    by_record: dict[tuple[int, int], list[Delivery]] = defaultdict(list)
    for delivery in deliveries:
        by_record[delivery.partition, delivery.offset].append(delivery)
    found = []
    for partition, end in ends.items():
        for offset in range(end):
            all_of_it = by_record[partition, offset]
            if all(delivery.ack == RELEASE for delivery in all_of_it):
                found.append(f"offset {offset} of partition {partition} was skipped: {all_of_it}")
            elif any(is_repeated(one, [it for it in all_of_it if it is not one]) for one in all_of_it):
                found.append(
                    f"offset {offset} of partition {partition} was delivered after it was finished: {all_of_it}"
                )
    return found
