"""Who votes on the metadata of a cluster, and what is to be done when a majority of them is lost.

quorum.py --binary target/release/chronik-server
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
from pathlib import Path

import report
import wire
from cluster import Cluster, Node, await_same_segments, create_topics, eventually, write_everywhere
from report import expect

WHAT = {"binary": Path("target/release/chronik-server")}
VOTERS = re.compile(r"quorum has the voters \[([\d, ]*)\] and the learners \[([\d, ]*)\]")


def last_told(node: Node) -> tuple[list[int], list[int]]:
    """Voters and learners, as a node has logged them last."""
    told = VOTERS.findall(node.log())
    voters, learners = told[-1] if told else ("", "")
    return [int(id) for id in voters.split(",") if id], [int(id) for id in learners.split(",") if id]


def of_four_nodes_three_vote_and_the_fourth_takes_the_place_of_one_that_is_lost() -> None:
    """A voter that is away for a minute gives its vote to the learner."""
    with Cluster(WHAT["binary"], [1, 2, 3, 4]) as cluster:
        cluster.start()
        first = cluster.nodes[0]
        eventually("three vote, and one learns", lambda: [len(ids) for ids in last_told(first)] == [3, 1])
        voters, learners = last_told(first)
        lost = next(node for node in cluster.nodes if node.node_id in voters and node is not cluster.leader())
        lost.kill()
        others = sorted({*voters, *learners} - {lost.node_id})
        left = next(cluster.running())
        eventually("the learner votes", lambda: last_told(left) == (others, [lost.node_id]), 180.0)
        lost.spawn()
        cluster.wait_until_ready()
        eventually("the lost node learns", lambda: last_told(lost) == (others, [lost.node_id]))


def served(node: Node, index: int) -> bytes:
    """The records that a consumer gets of a partition of the topic that is kept."""
    with node.connect() as connection:
        return wire.fetch(connection, "kept", index)[2]


def one_of_two_nodes_is_lost_for_good_and_the_other_goes_on() -> None:
    """The documented way, word by word."""
    with Cluster(WHAT["binary"], [1, 2]) as cluster:
        cluster.start()
        survivor, lost = cluster.nodes
        with survivor.connect() as connection:
            expect("a topic is made", create_topics(connection, {"kept": (3, 2)})["kept"][0], 0)
        write_everywhere(cluster, "kept")
        written = [lost.segments("kept", index) for index in range(3)]
        lost.kill()
        survivor.stop()
        told = subprocess.run(
            [str(WHAT["binary"]), "quorum"],
            env=survivor.environment(),
            cwd=cluster.directory,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        word = re.search(r"CHRONIK_QUORUM_RECOVER=(\S+?),", told)
        if word is None:
            raise AssertionError(f"it does not say what to write: {told}")
        survivor.settings["CHRONIK_QUORUM_RECOVER"] = word[1]
        survivor.spawn()
        survivor.wait_until_ready()
        with survivor.connect() as connection:
            expect("another topic is made", create_topics(connection, {"new": (3, 1)})["new"][0], 0)
        expect("the survivor has both", {"kept", "new"} - set(survivor.metadata().topics), set())
        eventually("it serves the records", lambda: [served(survivor, index) for index in range(3)] == written)
        # The same word again changes nothing.
        survivor.stop()
        survivor.spawn()
        survivor.wait_until_ready()
        del survivor.settings["CHRONIK_QUORUM_RECOVER"]
        # The lost node is found again, with its old disk.
        lost.spawn()
        eventually("it ends once", lambda: not lost.alive())
        expect("and says what to do", "start this node again" in lost.log(), True)
        expect("and keeps its records", [lost.segments("kept", index) for index in range(3)], written)
        lost.spawn()
        cluster.wait_until_ready()
        write_everywhere(cluster, "kept")
        expect("and still has them", [lost.segments("kept", it).startswith(written[it]) for it in range(3)], [True] * 3)
        eventually("both vote", lambda: last_told(survivor) == ([1, 2], []))
        # Another machine takes the place of the lost one.
        lost.stop()
        shutil.rmtree(lost.data_dir)
        position = lost.log_size()
        lost.spawn()
        cluster.wait_until_ready()
        eventually("the new node votes", lambda: VOTERS.findall(lost.log_since(position))[-1:] == [("1, 2", "")])
        expect("the new node knows both topics", {"kept", "new"} - set(lost.metadata().topics), set())
        for index in range(3):
            await_same_segments(cluster.nodes, "kept", index)


def main() -> int:
    """Run the cases."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(WHAT["binary"]))
    parser.add_argument("--only", default="", help="a part of the name of the cases to run")
    options = parser.parse_args()
    WHAT["binary"] = Path(options.binary).resolve()
    cases = [
        of_four_nodes_three_vote_and_the_fourth_takes_the_place_of_one_that_is_lost,
        one_of_two_nodes_is_lost_for_good_and_the_other_goes_on,
    ]
    return report.run([(case.__name__.replace("_", " "), case) for case in cases], options.only, at_once=2)


if __name__ == "__main__":
    sys.exit(main())
