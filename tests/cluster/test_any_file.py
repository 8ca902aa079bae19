"""A flipped bit in any file of one node, or its deletion, costs no record."""

from __future__ import annotations

import random
import re
import shutil
from pathlib import Path

import pytest
from cli_tool import Tool
from tracked_topic import TOPIC, TrackedTopic

from cluster import Cluster, Node

pytestmark = [pytest.mark.suite("any-file", processes=2), pytest.mark.full, pytest.mark.chronik_only]

# What a node that cannot use its metadata advises.
ADVICE = "join again"


def files_by_kind(node: Node) -> dict[str, Path]:
    """Return the newest file of each kind. Of the partitions, only the tracked one counts."""
    dirs = [node.data_dir, node.data_dir / "raft", node.data_dir / f"{TOPIC}-0"]
    files = sorted(path for directory in dirs for path in directory.iterdir() if path.is_file())
    return {re.sub(r"\d+", "N", str(path.relative_to(node.data_dir))): path for path in files}


def flip_a_bit(path: Path, rng: random.Random) -> str:
    contents = bytearray(path.read_bytes())
    if not contents:
        return "nothing"
    position, bit = rng.randrange(len(contents)), rng.randrange(8)
    contents[position] ^= 1 << bit
    path.write_bytes(contents)
    return f"bit {bit} of byte {position}"


def start_as_advised(node: Node) -> None:
    position = node.log_size()
    try:
        node.start()
    except RuntimeError:
        assert ADVICE in node.log_since(position)
        shutil.rmtree(node.data_dir / "raft")
        node.start()


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stopped"])
@pytest.mark.parametrize("is_deleted", [True, False], ids=["deleted", "flipped"])
def test_damage_to_any_file_of_the_leader_costs_no_record(binary: Path, is_deleted: bool, is_killed: bool) -> None:
    rng = random.Random()
    with Cluster(binary) as cluster:
        cluster.start()
        topic = TrackedTopic(cluster)
        topic.write(100)
        node = topic.leader()
        assert node.stop() == 0
        kinds = files_by_kind(node)
        assert {"registration", "raft/identity", f"{TOPIC}-N/N.log"} <= kinds.keys()
        node.start()
        for kind in kinds:
            topic.check()
            if is_killed:
                node.kill()
            else:
                assert node.stop() == 0
            if path := files_by_kind(node).get(kind):
                print(path, "is deleted" if is_deleted else flip_a_bit(path, rng))
                if is_deleted:
                    path.unlink()
            start_as_advised(node)
        topic.check()
        Tool(binary, cluster.bootstrap).text("status", "--wait=60s")
