"""A cluster whose nodes each run in their own network namespace."""

from __future__ import annotations

from pathlib import Path

from network import Network

from cluster import Cluster, Node

KAFKA_PORT, RAFT_PORT = 9092, 9192
NODE_IDS = [1, 2, 3]


class HostNode(Node):
    """A node in its own network namespace."""

    def __init__(self, binary: Path, directory: Path, node_id: int, network: Network, peers: str) -> None:
        super().__init__(binary, directory, node_id, KAFKA_PORT, peers)
        self.network = network
        self.host = network.address(node_id)

    def command(self) -> list[str]:
        """Return the command that runs the server in the node's namespace."""
        binary, *arguments = super().command()
        return ["ip", "netns", "exec", self.network.namespace(self.node_id), str(Path(binary).resolve()), *arguments]


class HostCluster(Cluster):
    """Nodes that each run in their own network namespace."""

    def __init__(self, binary: Path, network: Network, settings: dict[str, str], ids: list[int] = NODE_IDS) -> None:
        super().__init__(binary, settings=settings)
        peers = ",".join(f"{network.address(node)}:{KAFKA_PORT}:{RAFT_PORT}" for node in ids)
        self.nodes = [HostNode(binary, self.directory, node, network, peers) for node in ids]
        for node in self.nodes:
            node.settings |= settings
