"""The faults of a chaos run. The run restores the cluster after each one."""

from __future__ import annotations

import contextlib
import itertools
import random
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from network import Link, Network
from replica_checker import HEADER_BYTES, batches, values
from small_disk import SmallDisk

import wire
from cluster import Node, create_topics, delete_topics, eventually, reassign, topic_id

# Fault durations above and below the session timeout of 2 s.
LONG_S, SHORT_S = 4.0, 1.0
# A topic that is repeatedly deleted and created, and its partition count.
SIDE_TOPIC, SIDE_PARTITIONS = "side", 3
UNKNOWN_TOPIC_OR_PARTITION, TOPIC_ALREADY_EXISTS = 3, 36
# Each incarnation of that topic holds a different value, so that records of an earlier one can be recognized.
INCARNATIONS = itertools.count(1)
# The time limit for a node to lead a partition again.
LEADS_AGAIN_S = 180
# The time limit for repairing corruption once it is detected.
REPAIR_S = 90


@dataclass
class Targets:
    """The targets of a fault."""

    nodes: list[Node]
    network: Network | None
    # The node that has its own file system, and that file system.
    disk: tuple[Node, SmallDisk] | None
    random: random.Random
    # The topic that the clients write to.
    topic: str
    # The leader of partition 0 of that topic, and the controller, when the fault begins.
    leader: Node
    controller: Node
    # A node with an empty data directory, which joins the cluster when it is started.
    spare: Node

    def others(self, node: Node) -> list[Node]:
        """Return the other nodes, in random order."""
        others = [other for other in self.nodes if other is not node]
        self.random.shuffle(others)
        return others

    def follower(self) -> Node:
        """Return a random node that does not lead partition 0."""
        return self.others(self.leader)[0]

    def successor(self) -> Node:
        """Wait until another node leads partition 0, and return it."""
        successors: list[Node] = []

        def is_known() -> bool:
            for node in self.others(self.leader):
                leader_id = node.metadata([self.topic]).topics[self.topic][0].leader
                successors.extend(other for other in self.others(self.leader) if other.node_id == leader_id)
            return bool(successors)

        eventually(f"another node leads instead of node {self.leader.node_id}", is_known)
        return successors[-1]

    def net(self) -> Network:
        """Return the network, for faults that need one."""
        if self.network is None:
            raise AssertionError("this fault needs network namespaces")
        return self.network

    def wait(self, longest_s: float) -> None:
        """Sleep for a random time of up to `longest_s`."""
        time.sleep(self.random.uniform(0.3, 1.0) * longest_s)


def kill(targets: Targets, *nodes: Node) -> None:
    """Kill nodes with SIGKILL, and wait briefly."""
    for node in nodes:
        assert node.process is not None
        # Signal all nodes first, so that none sees another die.
        node.process.kill()
    for node in nodes:
        node.kill()
    targets.wait(SHORT_S)


def kill_leader(targets: Targets) -> None:
    kill(targets, targets.leader)


def kill_follower(targets: Targets) -> None:
    kill(targets, targets.follower())


def kill_controller(targets: Targets) -> None:
    kill(targets, targets.controller)


def kill_two(targets: Targets) -> None:
    kill(targets, targets.leader, targets.follower())


def kill_all(targets: Targets) -> None:
    kill(targets, *targets.nodes)


def kill_leader_and_successor(targets: Targets) -> None:
    targets.leader.kill()
    targets.wait(SHORT_S)
    kill(targets, targets.successor())


def kill_while_they_recover(targets: Targets, nodes: list[Node]) -> None:
    """Kill nodes, and kill them again shortly after each restart."""
    kill(targets, *nodes)
    for _ in range(targets.random.randint(1, 3)):
        for node in nodes:
            node.spawn()
        time.sleep(targets.random.uniform(0.1, 0.5))
        kill(targets, *nodes)


def kill_leader_while_it_recovers(targets: Targets) -> None:
    kill_while_they_recover(targets, [targets.leader])


def kill_all_while_they_recover(targets: Targets) -> None:
    kill_while_they_recover(targets, targets.nodes)


def rolling_kill(targets: Targets) -> None:
    for node in [targets.leader, *targets.others(targets.leader)]:
        kill(targets, node)
        node.spawn()


def stop_leader(targets: Targets) -> None:
    targets.leader.stop()


def stop_controller(targets: Targets) -> None:
    targets.controller.stop()


def rolling_restart(targets: Targets) -> None:
    for node in [targets.leader, *targets.others(targets.leader)]:
        node.stop()
        node.start()


def kill_during_reassignment(targets: Targets) -> None:
    """Reassign partition 0 away from its leader and back, and kill a node during each reassignment."""
    before = targets.leader.metadata([targets.topic]).topics[targets.topic][0].replicas

    def start_reassignment(replicas: list[int]) -> None:
        def is_accepted() -> bool:
            # Any running node accepts the request.
            survivor = next(node for node in targets.others(targets.leader) if node.alive())
            with survivor.connect(5.0) as connection:
                return reassign(connection, targets.topic, 0, replicas) == 0

        eventually(f"partition 0 is being reassigned to {replicas}", is_accepted)

    start_reassignment([node for node in before if node != targets.leader.node_id])
    time.sleep(targets.random.uniform(0.0, 0.3))
    kill(targets, targets.random.choice(targets.nodes))
    start_reassignment(before)
    time.sleep(targets.random.uniform(0.0, 0.3))
    kill(targets, targets.leader)


@contextlib.contextmanager
def paused(*nodes: Node) -> Iterator[None]:
    """Pause nodes with SIGSTOP for the duration of the block."""
    for node in nodes:
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            assert node.process is not None
            node.process.send_signal(signal.SIGCONT)


def pause(targets: Targets, longest_s: float, *nodes: Node) -> None:
    with paused(*nodes):
        targets.wait(longest_s)


def pause_leader(targets: Targets) -> None:
    pause(targets, LONG_S, targets.leader)


def pause_leader_briefly(targets: Targets) -> None:
    pause(targets, SHORT_S, targets.leader)


def pause_follower(targets: Targets) -> None:
    pause(targets, LONG_S, targets.follower())


def pause_controller(targets: Targets) -> None:
    pause(targets, LONG_S, targets.controller)


def pause_two(targets: Targets) -> None:
    pause(targets, LONG_S, targets.leader, targets.follower())


def pause_leader_and_kill_successor(targets: Targets) -> None:
    with paused(targets.leader):
        targets.wait(LONG_S)
        kill(targets, targets.successor())


def values_of(node: Node, topic: str, index: int) -> set[bytes]:
    """Return the values that a partition's leader serves from offset 0."""
    with node.connect(5.0) as connection:
        code, _, data = wire.fetch(connection, topic, index)
    if code != 0:
        raise AssertionError(f"{topic}-{index} cannot be read from node {node.node_id}: error {code}")
    return {value for at, end, _ in batches(data) for value in values(data, at, end)}


def delete_and_recreate_topic(targets: Targets) -> None:
    """Create and write a topic, delete it while the controller is offline, and create it again after a restart."""
    survivor = targets.others(targets.controller)[0]

    def retry(outcome: str, attempt: Callable[[wire.Connection], int], also_accepted: int) -> None:
        def succeeds() -> bool:
            # An earlier attempt may have succeeded without a response.
            with survivor.connect(5.0) as connection:
                if (code := attempt(connection)) not in (0, also_accepted):
                    raise AssertionError(f"error {code}")
            return True

        eventually(f"{SIDE_TOPIC} is {outcome}", succeeds)

    def create(connection: wire.Connection) -> int:
        return create_topics(connection, {SIDE_TOPIC: (SIDE_PARTITIONS, 3)})[SIDE_TOPIC][0]

    def delete(connection: wire.Connection) -> int:
        return delete_topics(connection, [SIDE_TOPIC])[SIDE_TOPIC]

    def current_topic_id() -> bytes:
        with survivor.connect(5.0) as connection:
            return topic_id(connection, SIDE_TOPIC)

    def leaders() -> list[Node]:
        """Return the leader of each partition."""
        partitions = survivor.metadata([SIDE_TOPIC]).topics.get(SIDE_TOPIC, [])
        found = [node for partition in partitions for node in targets.nodes if node.node_id == partition.leader]
        if len(found) != SIDE_PARTITIONS:
            raise AssertionError(f"{SIDE_TOPIC} is led by {[partition.leader for partition in partitions]}")
        return found

    def write(value: bytes) -> bool:
        """Write a record to each partition, and return whether all writes succeeded."""
        for index, node in enumerate(leaders()):
            with node.connect(5.0) as connection:
                code, _ = wire.produce(connection, SIDE_TOPIC, wire.batch(value).encode(), partition=index)
            if code != 0:
                return False
        return True

    served: set[bytes] = set()

    def read() -> bool:
        """Whether each partition returns records. Collects all values, since one stale value is a failure."""
        found = [values_of(node, SIDE_TOPIC, index) for index, node in enumerate(leaders())]
        served.update(*found)
        return all(found)

    retry("created", create, TOPIC_ALREADY_EXISTS)
    eventually(
        f"{SIDE_TOPIC} can be written", lambda: all(node.alive() for node in targets.nodes) and write(b"to be deleted")
    )
    before = current_topic_id()
    targets.controller.kill()
    retry("deleted", delete, UNKNOWN_TOPIC_OR_PARTITION)
    # Restart first, because the topic needs a node for each replica. This node may still hold the deleted topic's data.
    targets.controller.spawn()
    retry("created again", create, TOPIC_ALREADY_EXISTS)
    # Even after TOPIC_ALREADY_EXISTS, the topic must be a new one.
    eventually(f"{SIDE_TOPIC} has a new topic id", lambda: current_topic_id() != before)
    value = f"{SIDE_TOPIC}-{next(INCARNATIONS)}".encode()
    eventually(f"{SIDE_TOPIC} can be written again", lambda: write(value))
    eventually(f"{SIDE_TOPIC} can be read again", read)
    if served != {value}:
        raise AssertionError(f"{SIDE_TOPIC} serves {served}, and only {value!r} was written since it was created")


def disk_full(targets: Targets) -> None:
    """Fill a node's disk. The node must keep running, hand over its leaderships, and recover when space is freed."""
    if targets.disk is None:
        raise AssertionError("this fault needs a separate file system")
    node, disk = targets.disk

    def led() -> list[int]:
        """Return the partitions that the node reports as its own leaderships."""
        partitions = node.metadata([targets.topic]).topics[targets.topic]
        return [index for index, partition in enumerate(partitions) if partition.leader == node.node_id]

    eventually(f"node {node.node_id} leads a partition", led, LEADS_AGAIN_S)
    disk.fill()
    try:
        targets.wait(LONG_S)
        eventually(f"node {node.node_id} hands over its leaderships", lambda: not led())
    finally:
        disk.empty()
    if not node.alive():
        raise AssertionError(f"node {node.node_id} exited because its disk was full\n{node.log_tail()}")


def corrupt_record(targets: Targets) -> None:
    """Flip one bit in an old committed batch on the leader, which must repair the batch from another replica."""
    node = targets.leader
    files = node.segment_files(targets.topic, 0)
    # Choose an old segment: the consumer has passed it, and would otherwise get an error.
    path = targets.random.choice(files[: (len(files) + 1) // 2])
    intact = list(batches(path.read_bytes()))
    begin, end, offset = targets.random.choice(intact[: len(intact) // 2])
    log_position = node.log_size()
    with path.open("r+b") as file:
        file.seek(begin)
        before = file.read(end - begin)
        position = targets.random.randrange(HEADER_BYTES, end - begin)
        file.seek(begin + position)
        file.write(bytes([before[position] ^ 1 << targets.random.randrange(8)]))

    def is_repaired() -> bool:
        # A fetch detects the corruption sooner than the scrubber would.
        with node.connect(5.0) as connection:
            wire.fetch(connection, targets.topic, 0, offset)
        return f"{targets.topic}-0 is repaired at offset {offset}:" in node.log_since(log_position)

    eventually(f"node {node.node_id} repairs {targets.topic}-0 at offset {offset}", is_repaired, REPAIR_S)
    if path.read_bytes()[begin:end] != before:
        raise AssertionError(f"{targets.topic}-0 differs from the original at offset {offset}")


def isolate(targets: Targets, node: Node) -> None:
    """Cut a node off from the other nodes, but not from the clients."""
    for other in targets.others(node):
        targets.net().partition(node.node_id, other.node_id)
    targets.wait(LONG_S)


def isolate_leader(targets: Targets) -> None:
    isolate(targets, targets.leader)


def isolate_follower(targets: Targets) -> None:
    isolate(targets, targets.follower())


def isolate_controller(targets: Targets) -> None:
    isolate(targets, targets.controller)


def isolate_all(targets: Targets) -> None:
    one, other, third = targets.nodes
    targets.net().partition(one.node_id, other.node_id)
    isolate(targets, third)


def isolate_leader_from_nodes_and_clients(targets: Targets) -> None:
    targets.net().cut(targets.leader.node_id, targets.net().clients)
    isolate(targets, targets.leader)


def pause_and_isolate_leader(targets: Targets) -> None:
    with paused(targets.leader):
        isolate(targets, targets.leader)
    # After it resumes, the node briefly believes that it is still the leader.
    targets.wait(SHORT_S)


def drop_packets_to_leader(targets: Targets) -> None:
    for other in targets.others(targets.leader):
        targets.net().cut(targets.leader.node_id, targets.net().address(other.node_id))
    targets.wait(LONG_S)


def drop_packets_from_leader(targets: Targets) -> None:
    for other in targets.others(targets.leader):
        targets.net().cut(other.node_id, targets.net().address(targets.leader.node_id))
    targets.wait(LONG_S)


def bridge(targets: Targets) -> None:
    """Two nodes can reach the third, but not each other."""
    one, other = targets.random.sample(targets.nodes, 2)
    targets.net().partition(one.node_id, other.node_id)
    targets.wait(LONG_S)


def ring(targets: Targets) -> None:
    """Each node receives packets from only one other node."""
    one, other, third = targets.random.sample(targets.nodes, 3)
    for node, blocked in ((one, other), (other, third), (third, one)):
        targets.net().cut(node.node_id, targets.net().address(blocked.node_id))
    targets.wait(LONG_S)


def flapping(targets: Targets) -> None:
    """Isolate a node briefly, several times."""
    node = targets.random.choice(targets.nodes)
    for _ in range(4):
        for other in targets.others(node):
            targets.net().partition(node.node_id, other.node_id)
        targets.wait(SHORT_S)
        targets.net().heal()
        targets.wait(SHORT_S / 2)


def resets(targets: Targets) -> None:
    """Reset the connections to the leader while requests are in flight."""
    for _ in range(3):
        targets.net().reset(targets.leader.node_id)
        targets.wait(SHORT_S / 4)
        targets.net().heal()
        targets.wait(SHORT_S / 2)


def only_lagging_follower_survives(targets: Targets) -> None:
    """Let a follower fall behind, kill the two nodes ahead of it in turn, and restart only the first."""
    behind, successor = targets.others(targets.leader)
    isolate(targets, behind)
    targets.leader.kill()
    targets.wait(SHORT_S)
    targets.net().heal()
    targets.wait(SHORT_S)
    successor.kill()
    targets.leader.spawn()
    targets.wait(LONG_S)


def drop_client_requests(targets: Targets) -> None:
    for node in targets.nodes:
        targets.net().cut(node.node_id, targets.net().clients)
    targets.wait(SHORT_S)


def drop_client_responses(targets: Targets) -> None:
    """Requests arrive and are written, but no response reaches the clients."""
    for node in targets.nodes:
        targets.net().silence(node.node_id, targets.net().clients)
    targets.wait(LONG_S)


def lossy_links(targets: Targets) -> None:
    for node in targets.nodes:
        targets.net().lose(node.node_id, 0.05)
    targets.wait(LONG_S)


def degrade(targets: Targets, link: Link) -> None:
    """Degrade the link of a random node."""
    targets.net().degrade(targets.random.choice(targets.nodes).node_id, link)
    targets.wait(LONG_S)


def slow_link(targets: Targets) -> None:
    degrade(targets, Link(delay_ms=100, jitter_ms=20, rate_kbit=3_000))


def duplicating_link(targets: Targets) -> None:
    degrade(targets, Link(duplicate=0.1))


def reordering_link(targets: Targets) -> None:
    degrade(targets, Link(reorder=0.1))


def corrupting_link(targets: Targets) -> None:
    degrade(targets, Link(corrupt=0.01))


def link_with_all_faults(targets: Targets) -> None:
    degrade(targets, Link(20, 10, rate_kbit=10_000, lose=0.02, duplicate=0.02, reorder=0.05, corrupt=0.01))


def kill_followers_of_slow_leader(targets: Targets) -> None:
    """Slow down the leader's link, and then kill both followers."""
    targets.net().degrade(targets.leader.node_id, Link(delay_ms=50, jitter_ms=20, rate_kbit=3_000))
    targets.wait(SHORT_S)
    kill(targets, *targets.others(targets.leader))


# Grouped by category. A short run injects one fault of each category before it repeats a category.
Faults = list[Callable[[Targets], None]]
KILLS: Faults = [
    kill_leader,
    kill_follower,
    kill_controller,
    kill_two,
    kill_all,
    kill_leader_and_successor,
    kill_leader_while_it_recovers,
    kill_all_while_they_recover,
    rolling_kill,
    delete_and_recreate_topic,
    kill_during_reassignment,
]
STOPS: Faults = [stop_leader, stop_controller, rolling_restart]
PAUSES: Faults = [
    pause_leader,
    pause_leader_briefly,
    pause_follower,
    pause_controller,
    pause_two,
    pause_leader_and_kill_successor,
]
CORRUPTIONS: Faults = [corrupt_record]
NETWORK_PARTITIONS: Faults = [
    isolate_leader,
    isolate_follower,
    isolate_controller,
    isolate_all,
    isolate_leader_from_nodes_and_clients,
    pause_and_isolate_leader,
    drop_packets_to_leader,
    drop_packets_from_leader,
    bridge,
    ring,
    flapping,
    resets,
    only_lagging_follower_survives,
    drop_client_requests,
    drop_client_responses,
]
BAD_LINKS: Faults = [
    lossy_links,
    slow_link,
    duplicating_link,
    reordering_link,
    corrupting_link,
    link_with_all_faults,
    kill_followers_of_slow_leader,
]
PROCESS_FAULTS = [KILLS, STOPS, PAUSES, CORRUPTIONS]
NETWORK_FAULTS = [NETWORK_PARTITIONS, BAD_LINKS]
DISK_FAULTS: list[Faults] = [[disk_full]]


def interleave(categories: list[list[str]], rng: random.Random) -> list[str]:
    """Return all faults in random order, with one of each category before the second of any."""
    rows = itertools.zip_longest(*(rng.sample(names, len(names)) for names in categories))
    return [name for row in rows for name in rng.sample(row, len(row)) if name is not None]
