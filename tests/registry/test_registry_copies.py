"""A cluster that is restored from copies of its data directories issues no schema id or producer id again."""

from __future__ import annotations

import itertools
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import probes
import pytest
from registry_nodes import SKIPPED, enable, record, register

import wire
from checks import expect
from cluster import Cluster, retried
from daemon import Chronik

pytestmark = [pytest.mark.suite("registry-copies"), pytest.mark.full, pytest.mark.chronik_only]

NUMBERS = itertools.count()


def new_ids(node: Chronik) -> tuple[int, int]:
    """Return the id of a new schema and that of a new producer."""
    name = f"R{next(NUMBERS)}"

    def producer_id() -> int:
        with wire.Connection(node.bootstrap) as connection:
            reader = connection.request(wire.INIT_PRODUCER_ID, 0, wire.string(None) + wire.i32(60_000))
        _, error, found = reader.i32(), reader.i16(), reader.i64()
        assert error == 0
        return found

    return register(node, name, record(name)), retried(producer_id, lambda error: isinstance(error, AssertionError))


def back_up(nodes: Sequence[Chronik]) -> None:
    for node in nodes:
        shutil.copytree(node.data_dir, node.data_dir.with_suffix(".backup"))


def restore(nodes: Sequence[Chronik]) -> None:
    """Replace the contents of the directories, as in a mount point."""
    for node in nodes:
        for path in node.data_dir.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        shutil.copytree(node.data_dir.with_suffix(".backup"), node.data_dir, dirs_exist_ok=True)


@pytest.mark.parametrize("has_schema", [True, False])
def test_each_restore_of_a_single_node_issues_new_ids(binary: Path, tmp_path: Path, has_schema: bool) -> None:
    node = Chronik(binary, tmp_path / "data")
    enable([node])
    try:
        node.start()
        issued = [new_ids(node)] if has_schema else []
        node.stop()
        back_up([node])
        node.start()
        issued.append(new_ids(node))
        expect("the schema id after a restart", issued[-1][0], len(issued))
        for _ in range(2):
            node.stop()
            restore([node])
            # Ids advance once per second.
            time.sleep(1)
            node.start()
            issued.append(new_ids(node))
        assert [len(set(ids)) for ids in zip(*issued, strict=True)] == [len(issued)] * 2, issued
        node.stop()
        node.start()
        expect("the schema id after another restart", new_ids(node)[0], issued[-1][0] + 1)
    finally:
        node.kill()


def test_restored_cluster_skips_ids_but_a_replaced_disk_does_not(binary: Path) -> None:
    with Cluster(binary) as cluster:
        first, _, last = cluster.nodes
        enable(cluster.nodes)
        probes.enable(cluster.nodes)
        cluster.start()
        new_ids(first)
        cluster.stop()
        back_up(cluster.nodes)
        cluster.start()
        probes.await_in_sync(first)
        last.stop()
        shutil.rmtree(last.data_dir)
        last.start()
        lost = [new_ids(node) for node in cluster.nodes]
        expect("the schema ids after a disk replacement", [ids[0] for ids in lost], [2, 3, 4])
        cluster.stop()
        restore(cluster.nodes)
        cluster.start()
        for node in cluster.nodes:
            schema_id, producer_id = new_ids(node)
            assert schema_id > SKIPPED and producer_id > max(ids[1] for ids in lost)
