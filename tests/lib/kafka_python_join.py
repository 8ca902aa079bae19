"""A workaround for kafka-python 3.0 consumers that poll with a short timeout."""

from __future__ import annotations

from typing import Any


def resume_join(consumer: Any) -> None:
    """Make the next poll complete a join that finished just as the previous poll timed out.

    Otherwise kafka-python 3.0.13 loses the join: the member never gets its assignment, sends no heartbeats, and does
    not rejoin.
    """
    coordinator = consumer._coordinator
    task = getattr(coordinator, "_join_task", None)
    if task is not None and task.is_done and not coordinator.need_rejoin():
        coordinator.request_rejoin()
