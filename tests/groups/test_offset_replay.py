"""Committed offsets of many groups are loaded again after `kill -9`. `replay_figures.py` times this."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from offset_commits import await_offsets, commit_offsets

from daemon import Daemon

pytestmark = [pytest.mark.suite("groups-replay"), pytest.mark.full]

GROUP_COUNT, PARTITION_COUNT = 1_000, 100


def test_offsets_of_1000_groups_survive_a_kill(new_broker: Callable[[Path], Daemon], tmp_path: Path) -> None:
    groups = [f"group-{number}" for number in range(GROUP_COUNT)]
    broker = new_broker(tmp_path / "data")
    try:
        broker.start()
        commit_offsets(broker, groups, PARTITION_COUNT, rounds=1)
        broker.kill()
        broker.start()
        await_offsets(broker, groups, {partition: partition for partition in range(PARTITION_COUNT)})
    finally:
        broker.kill()
