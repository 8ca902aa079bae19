"""The current build reads the placement and the directory ids that earlier releases wrote."""

from __future__ import annotations

from pathlib import Path

import pytest
from archives import unpack
from generate_disks import TOPIC, VALUES, with_disks
from workload import read_all

from checks import expect
from cluster import eventually, metadata
from wire import Connection

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

ARCHIVES = sorted(Path(__file__).resolve().parent.glob("format-*/disks.tar.xz"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.parent.name)
def test_stored_placement_is_known_at_other_paths(binary: Path, tmp_path: Path, archive: Path) -> None:
    unpack(archive, tmp_path)
    for names, offline_count in (("ba", 1), ("cba", 0)):
        node = with_disks(binary, tmp_path, names)
        node.start()

        def are_offline(address: str = node.bootstrap, count: int = offline_count) -> bool:
            with Connection(address) as connection:
                return sum(partition.leader < 0 for partition in metadata(connection).topics[TOPIC]) == count

        try:
            eventually(f"{offline_count} partitions are offline", are_offline)
            if not offline_count:
                expected = {(index, at): value.encode() for index in range(3) for at, value in enumerate(VALUES)}
                expect("records", read_all(node.bootstrap, TOPIC, 3), expected)
        finally:
            node.kill()
