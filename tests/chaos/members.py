"""Faults around a fourth node: it joins, moves to it are cancelled, and it is removed, while nodes are killed.

Each ends with the three nodes and the lists of replicas that it began with, which the other faults count on.
"""

from __future__ import annotations

import contextlib
import functools
import json
import shutil
import subprocess
from collections.abc import Iterator

from faults import SHORT_S, Faults, World, kill
from judge import JAVA_TOPIC, TOPIC

from cluster import FORBIDDEN, eventually, reassign

# A join or a removal has ended by then, with the copies of a long run.
CHANGED_S = 600
# A node that has joined waits no longer than this for its share.
SHARE_SOON = ("cluster.replace.after.ms", "3000")
# A throttled copy gets one answer for each start of its node. A log of this size takes more.
UNCOPIED_BYTES = 1 << 19


def tool(world: World, *arguments: str) -> str:
    """Run the command line until it succeeds: nodes may be restarting."""
    node = world.nodes[0]
    command = [str(node.binary), *arguments, "-b", ",".join(node.bootstrap for node in world.nodes)]
    said: list[str] = []

    def succeeds() -> bool:
        home = {"HOME": str(node.directory)}
        done = subprocess.run(command, env=home, capture_output=True, text=True, check=False, timeout=CHANGED_S)
        assert done.returncode == 0, done.stderr
        said.append(done.stdout)
        return True

    eventually(" ".join(arguments), succeeds)
    return said[0]


@contextlib.contextmanager
def configured(world: World, name: str, value: str) -> Iterator[None]:
    """A config of all brokers, for a while."""
    tool(world, "config", "set", f"{name}={value}", "--yes")
    yield
    tool(world, "config", "unset", name, "--yes")


def lists(world: World) -> dict[tuple[str, int], list[int]]:
    """The replicas of the partitions that clients write to."""
    topics = world.nodes[0].metadata([TOPIC, JAVA_TOPIC]).topics
    return {(name, index): partition.replicas for name in topics for index, partition in enumerate(topics[name])}


def is_ordered(world: World, partition: tuple[str, int], replicas: list[int]) -> bool:
    """Whether the cluster accepts a move."""
    with world.nodes[0].connect() as connection:
        return reassign(connection, *partition, replicas) == 0


def restart_any(world: World) -> None:
    """Soon any node that runs is killed, and started again."""
    world.wait(SHORT_S / 2)
    node = world.random.choice([node for node in (*world.nodes, world.spare) if node.alive()])
    kill(world, node)
    node.spawn()


@contextlib.contextmanager
def fourth_node(world: World) -> Iterator[None]:
    """It joins before, and is removed afterwards, alive or dead as it is then. A node is killed during each."""
    before, spare = lists(world), world.spare
    try:
        spare.spawn()
        restart_any(world)
        eventually("four nodes serve", lambda: all(len(node.in_service()) == 4 for node in (*world.nodes, spare)))
        yield
        tool(world, "node", "remove", str(spare.node_id), "--yes", "--no-wait")
        restart_any(world)
        eventually(
            "three members remain",
            lambda: len(json.loads(tool(world, "node", "list", "--format", "json"))) == 3,
            CHANGED_S,
        )
    finally:
        spare.kill()
    if any(words in spare.log() for words in FORBIDDEN):
        raise AssertionError(f"node {spare.node_id} has written one of {FORBIDDEN}\n{spare.log_tail()}")
    shutil.rmtree(spare.data_dir)
    for partition, replicas in before.items():
        eventually(f"{partition} is on {replicas} again", functools.partial(is_ordered, world, partition, replicas))


def give_share(world: World) -> None:
    """The fourth node gets replicas, and a node is killed once the first is on its way."""

    def held() -> list[list[int]]:
        return [replicas for replicas in lists(world).values() if world.spare.node_id in replicas]

    eventually("a replica moves to the fourth node", held, CHANGED_S)
    restart_any(world)
    eventually("one has arrived", lambda: any(len(replicas) == 3 for replicas in held()), CHANGED_S)


def node_joins_and_is_removed_alive(world: World) -> None:
    with configured(world, *SHARE_SOON), fourth_node(world):
        give_share(world)


def node_joins_and_is_removed_dead(world: World) -> None:
    with configured(world, *SHARE_SOON), fourth_node(world):
        give_share(world)
        world.spare.kill()


def node_joins_and_a_move_is_cancelled(world: World) -> None:
    """The cancel leads back to the same replicas in the same order."""
    first = (TOPIC, 0)
    files = functools.partial(world.leader.segment_files, *first)
    eventually(
        "there is much to copy", lambda: sum(path.stat().st_size for path in files()) > UNCOPIED_BYTES, CHANGED_S
    )
    with (
        fourth_node(world),
        configured(world, "cluster.balance.enabled", "false"),
        configured(world, "cluster.move.bytes.per.second", "1000"),
    ):
        origin = lists(world)[first]
        eventually("the move begins", lambda: is_ordered(world, first, [world.spare.node_id, *origin[1:]]))
        restart_any(world)

        def is_back() -> bool:
            tool(world, "move", "cancel", TOPIC, "--yes")
            return lists(world)[first] == origin

        eventually(f"{TOPIC}-0 is on {origin} again", is_back)


MEMBER_FAULTS: list[Faults] = [
    [node_joins_and_is_removed_alive, node_joins_and_is_removed_dead, node_joins_and_a_move_is_cancelled]
]
