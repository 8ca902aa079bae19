"""Faults with a fourth node: it joins, reassignments to it are cancelled, and it is removed, while nodes are killed.

Each fault ends with the original three nodes and replica lists, which the other faults rely on.
"""

from __future__ import annotations

import contextlib
import functools
import json
import shutil
import subprocess
from collections.abc import Iterator

from faults import SHORT_S, Faults, Targets, kill
from run_checker import JAVA_TOPIC, TOPIC

from cluster import FORBIDDEN, eventually, reassign

# The time limit for a join or a removal, including the data of a long run.
CHANGE_TIMEOUT_S = 600
# The longest that a new node waits before it is given replicas.
REBALANCE_SOON = ("cluster.replace.after.ms", "3000")
# A throttled replica gets one fetch response each time its node starts. A log of this size needs more.
UNCOPIED_BYTES = 1 << 19


def cli(targets: Targets, *arguments: str) -> str:
    """Run a CLI command until it succeeds, because nodes may be restarting. Return its output."""
    node = targets.nodes[0]
    command = [str(node.binary), *arguments, "-b", ",".join(node.bootstrap for node in targets.nodes)]
    outputs: list[str] = []

    def succeeds() -> bool:
        home = {"HOME": str(node.directory)}
        done = subprocess.run(command, env=home, capture_output=True, text=True, check=False, timeout=CHANGE_TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        outputs.append(done.stdout)
        return True

    eventually(" ".join(arguments), succeeds)
    return outputs[0]


@contextlib.contextmanager
def configured(targets: Targets, name: str, value: str) -> Iterator[None]:
    """Set a cluster-wide config for the duration of the block."""
    cli(targets, "config", "set", f"{name}={value}", "--yes")
    yield
    cli(targets, "config", "unset", name, "--yes")


def replica_lists(targets: Targets) -> dict[tuple[str, int], list[int]]:
    """Return the replica lists of the partitions that the clients write to."""
    topics = targets.nodes[0].metadata([TOPIC, JAVA_TOPIC]).topics
    return {(name, index): partition.replicas for name in topics for index, partition in enumerate(topics[name])}


def try_reassign(targets: Targets, partition: tuple[str, int], replicas: list[int]) -> bool:
    """Request a reassignment, and return whether the cluster accepted it."""
    with targets.nodes[0].connect() as connection:
        return reassign(connection, *partition, replicas) == 0


def restart_any(targets: Targets) -> None:
    """After a short wait, kill a random running node and start it again."""
    targets.wait(SHORT_S / 2)
    node = targets.random.choice([node for node in (*targets.nodes, targets.spare) if node.alive()])
    kill(targets, node)
    node.spawn()


@contextlib.contextmanager
def fourth_node(targets: Targets) -> Iterator[None]:
    """Add a node, and remove it after the block, online or offline. A node is killed during both changes."""
    before, spare = replica_lists(targets), targets.spare
    try:
        spare.spawn()
        restart_any(targets)
        eventually("four nodes serve", lambda: all(len(node.unfenced_nodes()) == 4 for node in (*targets.nodes, spare)))
        yield
        cli(targets, "node", "remove", str(spare.node_id), "--yes", "--no-wait")
        restart_any(targets)
        eventually(
            "three members remain",
            lambda: len(json.loads(cli(targets, "node", "list", "--format", "json"))) == 3,
            CHANGE_TIMEOUT_S,
        )
    finally:
        spare.kill()
    if any(text in spare.log() for text in FORBIDDEN):
        raise AssertionError(f"node {spare.node_id} logged one of {FORBIDDEN}\n{spare.log_tail()}")
    shutil.rmtree(spare.data_dir)
    for partition, replicas in before.items():
        eventually(f"{partition} is on {replicas} again", functools.partial(try_reassign, targets, partition, replicas))


def await_replicas(targets: Targets) -> None:
    """Wait until the fourth node gets replicas, and kill a node during the first reassignment."""

    def held() -> list[list[int]]:
        return [replicas for replicas in replica_lists(targets).values() if targets.spare.node_id in replicas]

    eventually("a replica moves to the fourth node", held, CHANGE_TIMEOUT_S)
    restart_any(targets)
    eventually("a reassignment has finished", lambda: any(len(replicas) == 3 for replicas in held()), CHANGE_TIMEOUT_S)


def add_and_remove_online_node(targets: Targets) -> None:
    with configured(targets, *REBALANCE_SOON), fourth_node(targets):
        await_replicas(targets)


def add_and_remove_offline_node(targets: Targets) -> None:
    with configured(targets, *REBALANCE_SOON), fourth_node(targets):
        await_replicas(targets)
        targets.spare.kill()


def add_node_and_cancel_reassignment(targets: Targets) -> None:
    """Cancelling a reassignment must restore the same replicas in the same order."""
    first = (TOPIC, 0)
    files = functools.partial(targets.leader.segment_files, *first)
    eventually(
        "the log is large enough",
        lambda: sum(path.stat().st_size for path in files()) > UNCOPIED_BYTES,
        CHANGE_TIMEOUT_S,
    )
    with (
        fourth_node(targets),
        configured(targets, "cluster.balance.enabled", "false"),
        configured(targets, "cluster.move.bytes.per.second", "1000"),
    ):
        origin = replica_lists(targets)[first]
        eventually(
            "the reassignment begins", lambda: try_reassign(targets, first, [targets.spare.node_id, *origin[1:]])
        )
        restart_any(targets)

        def is_back() -> bool:
            cli(targets, "move", "cancel", TOPIC, "--yes")
            return replica_lists(targets)[first] == origin

        eventually(f"{TOPIC}-0 is on {origin} again", is_back)


MEMBERSHIP_FAULTS: list[Faults] = [
    [add_and_remove_online_node, add_and_remove_offline_node, add_node_and_cancel_reassignment]
]
