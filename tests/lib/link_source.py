"""A single Chronik node as the source of a link."""

from __future__ import annotations

from pathlib import Path

from cli_tool import Tool
from link_proxy import Proxy
from link_site import Site
from ports import free_port

import security
from cluster import LONG_BROKER_SESSION
from daemon import Chronik
from schema_codec import Schemas

# Few partitions make the internal topics cheap.
SMALL_INTERNAL_TOPICS = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "share.coordinator.state.topic.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
}
# Leaders move only if a test moves them, even on a busy machine.
STABLE_LEADERS = LONG_BROKER_SESSION | {"auto.leader.rebalance.enable": "false"}
# The users of SASL/PLAIN. Their password is `security.PASSWORD`.
USERS = ("reader", "writer", "operator")


class Source(Site):
    """The test is a super user on one listener. The link reaches another listener, through a proxy."""

    def __init__(
        self, binary: Path, schemas: Schemas, directory: Path, protocol: str, configs: dict[str, str] | None = None
    ) -> None:
        self.node = Chronik(binary, directory / "data")
        super().__init__(schemas, [self.node])
        port = free_port()
        self.proxy = Proxy(port, is_encrypted=protocol.endswith("SSL"))
        self.tool = Tool(binary, self.bootstrap)
        properties = SMALL_INTERNAL_TOPICS | {
            "listeners": f"PLAINTEXT://{self.bootstrap},LINK://127.0.0.1:{port}",
            "advertised.listeners": f"PLAINTEXT://{self.bootstrap},LINK://{self.proxy.address}",
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,LINK:{protocol}",
            "log.cleaner.backoff.ms": "200",
            "log.retention.check.interval.ms": "200",
        }
        if protocol.startswith("SASL"):
            passwords = " ".join(f'user_{user}="{security.PASSWORD}"' for user in USERS)
            plain, scram = (security.JAAS.format(it) for it in ("plain.PlainLoginModule", "scram.ScramLoginModule"))
            properties |= {
                "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
                "listener.name.link.plain.sasl.jaas.config": f"{plain} {passwords};",
                "listener.name.link.scram-sha-256.sasl.jaas.config": f"{scram};",
                "listener.name.link.scram-sha-512.sasl.jaas.config": f"{scram};",
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "super.users": "User:ANONYMOUS;User:operator",
            }
        file = directory / "server.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in (properties | (configs or {})).items()))
        self.node.settings |= {"CHRONIK_PROPERTIES": str(file), "CHRONIK_HTTP_PORT": str(free_port())}

    @property
    def link_address(self) -> str:
        return self.proxy.address

    def as_user(self, user: str) -> Site:
        """Return this source as a user of SASL/PLAIN sees it."""
        site = Site(self.schemas, self.nodes, self.link_address)
        site.login = (user, security.PASSWORD)
        return site

    def allow_reading(self, user: str = "reader") -> None:
        """Grant exactly the permissions that a link needs."""
        allow = ("acl", "create", "--allow-principal", user)
        self.tool.text(*allow, "--operation", "read,describe-configs", "--topic", "*")
        self.tool.text(*allow, "--operation", "describe", "--group", "*")

    def close(self) -> None:
        self.proxy.close()
        self.node.kill()
