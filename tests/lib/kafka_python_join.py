"""What kafka-python 3.0 needs from whoever polls in short steps."""

from __future__ import annotations

from typing import Any


def take_up_join(consumer: Any) -> None:
    """Let the next poll finish a join that ended just as the time of the last one was up.

    kafka-python 3.0.13 forgets it otherwise: the member is never told its partitions, sends no heartbeats, and does not
    join again.
    """
    coordinator = consumer._coordinator
    task = getattr(coordinator, "_join_task", None)
    if task is not None and task.is_done and not coordinator.need_rejoin():
        coordinator.request_rejoin()
