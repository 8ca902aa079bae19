"""A group of the consumer protocol (KIP-848) on three nodes, whose members may use different clients."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import offsets_log
from group_driver import CLIENTS, SERVER_SIDE, Process
from group_requests import await_consumer_groups
from replicated_group import ReplicatedGroup

from cluster import Cluster
from kafka_cluster import KafkaCluster
from schema_codec import Schemas

UNIFORM, RANGE = f"{SERVER_SIDE}uniform", f"{SERVER_SIDE}range"
# The clients that implement the consumer protocol.
CLIENT_NAMES = ("java", "confluent", "franz")
# With at most three members, `Group.run` requires no random faults.
CLIENTS_BY_NAME = {client.name: replace(client, members_max=3) for client in CLIENTS if client.name in CLIENT_NAMES}
REPLICATION_CONFIGS = {
    "offsets.topic.num.partitions": "3",
    "offsets.topic.replication.factor": "3",
    "min.insync.replicas": "2",
}


@contextmanager
def three_nodes(binary: Path | None, libs: Path, configs: dict[str, str]) -> Iterator[Cluster | KafkaCluster]:
    """Run a cluster with these broker configs: Chronik, or Apache Kafka if there is no binary."""
    configs = REPLICATION_CONFIGS | configs
    settings = {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in configs.items()}
    cluster = Cluster(binary, settings=settings) if binary else KafkaCluster(libs, configs)
    with cluster:
        cluster.start()
        await_consumer_groups(Schemas(), cluster.bootstrap.split(","))
        yield cluster


class ConsumerProtocolGroup(ReplicatedGroup):
    """Subclasses define `chaos`. The broker sets the session timeout of members of the consumer protocol."""

    # Only `__consumer_offsets` is searched for evictions, so the sessions of classic members must not expire.
    session_ms = 60_000

    def __init__(self, cluster: Cluster | KafkaCluster, logs: Path, clients: tuple[str, ...], assignor: str) -> None:
        super().__init__(cluster, logs, CLIENTS_BY_NAME[clients[0]], assignor)
        self.clients = clients
        self.name = f"{'-'.join(dict.fromkeys(clients))}-{assignor}"

    def add(self, client: str, assignor: str = "") -> Process:
        """Start a member, by default with the group's assignor."""
        self.started += 1
        self.members.append(Process(self, f"{client}-m{self.started}", "", CLIENTS_BY_NAME[client], assignor))
        return self.members[-1]

    def on_event(self, member: str, instance: str, event: dict) -> None:
        # Members change their epochs independently, so an epoch is not a generation.
        super().on_event(member, instance, event | {"generation": None})

    def _record_evictions(self, log: offsets_log.GroupLog) -> None:
        """A member owns nothing after its removal. On a busy machine, any session may expire."""
        for removal in log.removals:
            rejoined_ns = removal.rejoined_ms * 1_000_000 if removal.rejoined_ms else None
            self.history.evict(removal.client_id, removal.time_ms * 1_000_000, rejoined_ns)
        rejoined = [removal.client_id for removal in log.removals if removal.rejoined_ms]
        print(f"# {self.name}: {len(log.assignments)} assignments; removed and joined again: {rejoined}", flush=True)
