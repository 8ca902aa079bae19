"""The metadata quorum: which nodes vote, and how to recover from the loss of a majority."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from membership import VOTERS, logged_quorum

import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, create_topics, eventually, write_everywhere

pytestmark = [
    pytest.mark.suite("cluster-quorum", processes=2),
    pytest.mark.full,
    pytest.mark.chronik_only,
]


def test_learner_replaces_a_voter_that_stays_offline(binary: Path) -> None:
    """Three of four nodes vote. A voter that is offline for a minute is replaced by the learner."""
    with Cluster(binary, [1, 2, 3, 4]) as cluster:
        cluster.start()
        first = cluster.nodes[0]
        eventually("three voters and one learner", lambda: [len(ids) for ids in logged_quorum(first)] == [3, 1])
        voters, learners = logged_quorum(first)
        lost = next(node for node in cluster.nodes if node.node_id in voters and node is not cluster.leader())
        lost.kill()
        others = sorted({*voters, *learners} - {lost.node_id})
        left = next(cluster.running())
        eventually("the learner votes", lambda: logged_quorum(left) == (others, [lost.node_id]), 180.0)
        lost.spawn()
        cluster.wait_until_ready()
        eventually("the returned node is a learner", lambda: logged_quorum(lost) == (others, [lost.node_id]))


def fetch_records(node: Node, index: int) -> bytes:
    """Return the records that a consumer gets from a partition of the topic `kept`."""
    with node.connect() as connection:
        return wire.fetch(connection, "kept", index)[2]


def test_quorum_is_recovered_after_one_of_two_nodes_is_lost(binary: Path) -> None:
    """Follows the documented procedure step by step."""
    with Cluster(binary, [1, 2]) as cluster:
        cluster.start()
        survivor, lost = cluster.nodes
        with survivor.connect() as connection:
            expect("CreateTopics", create_topics(connection, {"kept": (3, 2)})["kept"][0], 0)
        write_everywhere(cluster, "kept")
        written = [lost.segments("kept", index) for index in range(3)]
        lost.kill()
        survivor.stop()
        output = subprocess.run(
            [str(binary), "quorum"],
            env=survivor.environment(),
            cwd=cluster.directory,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        token = re.search(r"CHRONIK_QUORUM_RECOVER=(\S+?),", output)
        if token is None:
            raise AssertionError(f"the output does not name the recovery setting: {output}")
        survivor.settings["CHRONIK_QUORUM_RECOVER"] = token[1]
        survivor.spawn()
        survivor.wait_until_ready()
        with survivor.connect() as connection:
            expect("CreateTopics after the recovery", create_topics(connection, {"new": (3, 1)})["new"][0], 0)
        expect("the survivor has both", {"kept", "new"} - set(survivor.metadata().topics), set())
        eventually("it serves the records", lambda: [fetch_records(survivor, index) for index in range(3)] == written)
        # A restart with the same setting changes nothing.
        survivor.stop()
        survivor.spawn()
        survivor.wait_until_ready()
        del survivor.settings["CHRONIK_QUORUM_RECOVER"]
        # The lost node returns with its old disk.
        lost.spawn()
        eventually("the node exits once", lambda: not lost.alive())
        expect("the log names the remedy", "start this node again" in lost.log(), True)
        expect("the records after the exit", [lost.segments("kept", index) for index in range(3)], written)
        lost.spawn()
        cluster.wait_until_ready()
        write_everywhere(cluster, "kept")
        expect(
            "the records after rejoining",
            [lost.segments("kept", it).startswith(written[it]) for it in range(3)],
            [True] * 3,
        )
        eventually("both vote", lambda: logged_quorum(survivor) == ([1, 2], []))
        # A new machine replaces the lost one.
        lost.stop()
        shutil.rmtree(lost.data_dir)
        position = lost.log_size()
        lost.spawn()
        cluster.wait_until_ready()
        eventually("the new node votes", lambda: VOTERS.findall(lost.log_since(position))[-1:] == [("1, 2", "")])
        expect("the new node knows both topics", {"kept", "new"} - set(lost.metadata().topics), set())
        for index in range(3):
            await_same_segments(cluster.nodes, "kept", index)
