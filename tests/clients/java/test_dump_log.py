"""Kafka's DumpLogSegments tool must find no error in the files that the broker writes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import dumplog
import wire
from checks import expect
from daemon import Daemon

pytestmark = [pytest.mark.suite("dump-log"), pytest.mark.full, pytest.mark.needs("kafka")]

# Compaction leaves gaps between offsets, which the tool reports as errors.
SUITES_WITH_COMPACTION = ("log-compaction-tester", "groups-")


def test_log_of_a_new_topic_is_valid(new_broker: Callable[[Path], Daemon], tmp_path: Path) -> None:
    broker = new_broker(tmp_path / "data")
    try:
        broker.start()
        with wire.Connection(broker.bootstrap) as connection:
            wire.new_topic(connection, "dumped")
            for offset in range(20):
                expect("produce", wire.produce(connection, "dumped", wire.batch(b"x" * 1000).encode()), (0, offset))
        broker.stop()
    finally:
        broker.kill()
    assert dumplog.check([broker.data_dir]) == []


@pytest.mark.last
def test_logs_written_by_other_suites_are_valid(pytestconfig: pytest.Config) -> None:
    """scripts/test gives all suites a `--keep-data` prefix in the same directory, and runs this suite last."""
    prefix = pytestconfig.getoption("keep_data")
    kept = sorted(prefix.parent.iterdir()) if prefix else []
    directories = [directory for directory in kept if not directory.name.startswith(SUITES_WITH_COMPACTION)]
    if not directories:
        pytest.skip("no other suite kept data in this run; try `scripts/test kcat dump-log`")
    assert dumplog.check(directories) == []
