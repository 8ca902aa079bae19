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


def test_gap_is_reported_with_its_file_unless_the_log_is_compacted(tmp_path: Path) -> None:
    segment = f"{0:020}.log"
    for name, offsets in {"broken-0": (0, 3), "compacted-0": (0, 5), "intact-0": (0, 1)}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / segment).write_bytes(b"".join(wire.batch(b"x", base_offset=it).encode() for it in offsets))
    (tmp_path / "cleaner-offset-checkpoint").write_text("0\n1\ncompacted 0 6\n")
    assert dumplog.check([tmp_path]) == [f"{tmp_path}/broken-0/{segment}:   0 is followed by 3"]


@pytest.mark.last
def test_logs_written_by_other_suites_are_valid(pytestconfig: pytest.Config) -> None:
    """scripts/test gives all suites a `--keep-data` prefix in the same directory, and runs this suite last."""
    prefix = pytestconfig.getoption("keep_data")
    directories = sorted(prefix.parent.iterdir()) if prefix else []
    if not directories:
        pytest.skip("not applicable: no other suite kept data in this run; try `scripts/test kcat dump-log`")
    assert dumplog.check(directories) == []
