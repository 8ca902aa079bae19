"""ACLs and quotas with Kafka's own tools: who may do what, and who has to wait.

rights.py --binary chronik-server --libs DIRECTORY-OF-JARS [NAME]
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from judge import PLAIN, SecuredChronik

import kafka_tools
import wire
from cluster import Cluster
from daemon import Chronik
from report import expect, run

ACLS = "org.apache.kafka.tools.AclCommand"
PRODUCER = "org.apache.kafka.tools.ConsoleProducer"
CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
# What a client may send at once after a rest, in seconds of its quota.
BURST_S = 10
BYTES_PER_S = 20_000


class Rights:
    """One broker with an authorizer, and the files with which users log in."""

    def __init__(self, binary: Path, libs: Path, directory: Path) -> None:
        self.libs = libs
        self.directory = directory
        self.broker = SecuredChronik(binary, directory / "secured")

    def user(self, name: str) -> str:
        """The file with which a tool comes as this user."""
        file = self.directory / f"{name}.properties"
        file.write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            f'sasl.jaas.config={PLAIN} username="{name}" password="{name}";\n'
        )
        return str(file)

    def acls(self, *arguments: str) -> str:
        """Run kafka-acls.sh as admin."""
        config = self.user("admin")
        return kafka_tools.run(self.libs, ACLS, self.broker.bootstrap, "--command-config", config, *arguments)

    def produce(self, user: str, topic: str) -> str:
        """Have a user write one record; what the tool says."""
        arguments = ["--bootstrap-server", self.broker.bootstrap, "--topic", topic]
        arguments += ["--command-config", self.user(user), "--command-property", "max.block.ms=5000"]
        _, output, errors = kafka_tools.call(self.libs, PRODUCER, *arguments, given="value\n")
        return output + errors

    def consume(self, user: str, topic: str, group: str) -> str:
        """Have a user read one record in a group."""
        arguments = ["--bootstrap-server", self.broker.bootstrap, "--topic", topic, "--group", group]
        arguments += ["--command-config", self.user(user), "--from-beginning", "--max-messages", "1"]
        _, output, errors = kafka_tools.call(self.libs, CONSUMER, *arguments, "--timeout-ms", "60000")
        return output + errors

    def acls_are_managed_by_kafkas_tool(self) -> None:
        """Security points 3 and 7: admin makes the first ACL, and one topic is enough for a producer."""
        expect("no ACL", "(principal=" in self.acls("--list"), False)
        admin = ["--command-config", self.user("admin")]
        create = ["--create", "--topic", "orders", "--partitions", "1"]
        kafka_tools.run(self.libs, kafka_tools.TOPICS, self.broker.bootstrap, *admin, *create)
        expect("alice is refused", "authoriz" in self.produce("alice", "orders").lower(), True)
        self.acls("--add", "--allow-principal", "User:alice", "--operation", "Write", "--topic", "orders")
        expect("alice writes", self.produce("alice", "orders"), "")
        refused = self.consume("alice", "orders", "readers")
        expect("alice does not read", "authoriz" in refused.lower(), True)
        prefixed = ["--resource-pattern-type", "prefixed"]
        self.acls(
            "--add", "--allow-principal", "User:alice", "--consumer", "--topic", "ord", "--group", "read", *prefixed
        )
        expect("alice reads", "value" in self.consume("alice", "orders", "readers"), True)
        listed = self.acls("--list", "--topic", "orders", "--resource-pattern-type", "match")
        expect("patterns that match", listed.count("ResourcePattern(") - listed.count("name=read"), 2)
        self.acls("--remove", "--force", "--allow-principal", "User:alice", "--operation", "Write", "--topic", "orders")
        expect("alice writes no more", "authoriz" in self.produce("alice", "orders").lower(), True)


class Quotas:
    """One broker that everybody may use, with quotas."""

    def __init__(self, binary: Path, libs: Path, directory: Path) -> None:
        self.libs = libs
        self.broker = Chronik(binary, directory / "open")

    def configs(self, *arguments: str) -> str:
        """Run kafka-configs.sh."""
        return kafka_tools.run(self.libs, kafka_tools.CONFIGS, self.broker.bootstrap, *arguments)

    def quotas_are_managed_by_kafkas_tool(self) -> None:
        """Users, clients and addresses, by name and by default."""
        for kind, name, quota in [
            ("users", ["--entity-name", "al"], "consumer_byte_rate=2000.0"),
            ("users", ["--entity-default"], "request_percentage=200.0"),
            ("clients", ["--entity-name", "eager"], f"producer_byte_rate={BYTES_PER_S}.0"),
            ("ips", ["--entity-name", "10.9.8.7"], "connection_creation_rate=5.0"),
        ]:
            entity = ["--entity-type", kind, *name]
            self.configs("--alter", *entity, "--add-config", quota)
            expect(f"{kind} {name}", quota in self.configs("--describe", *entity), True)
        self.configs(
            "--alter", "--entity-type", "users", "--entity-name", "al", "--delete-config", "consumer_byte_rate"
        )
        described = self.configs("--describe", "--entity-type", "users", "--entity-name", "al")
        expect("removed", "consumer_byte_rate" in described, False)

    def whoever_ignores_the_answer_is_held_to_the_quota(self) -> None:
        """Security point 24: a client that sends on at once gets its rate all the same."""
        entity = ["--entity-type", "clients", "--entity-default"]
        self.configs("--alter", *entity, "--add-config", f"producer_byte_rate={BYTES_PER_S}")
        with wire.Connection(self.broker.bootstrap) as connection:
            wire.new_topic(connection, "orders")
            value = bytes(BYTES_PER_S)
            begin = time.monotonic()
            for _ in range(BURST_S + 4):
                wire.produce(connection, "orders", wire.batch(value).encode())
            took_s = time.monotonic() - begin
        expect(f"{took_s:.1f} s are at least three", took_s >= 3.0, True)


class Replicas:
    """A cluster whose clients may read next to nothing."""

    def __init__(self, binary: Path, libs: Path) -> None:
        self.binary = binary
        self.libs = libs

    def replicas_have_no_quota(self) -> None:
        """Security point 28: followers copy a megabyte at once where a consumer would wait for minutes."""
        with Cluster(self.binary) as cluster:
            cluster.start()

            def tool(main: str, *arguments: str) -> str:
                return kafka_tools.run(self.libs, main, cluster.bootstrap, *arguments)

            entity = ["--entity-type", "clients", "--entity-default"]
            tool(kafka_tools.CONFIGS, "--alter", *entity, "--add-config", "consumer_byte_rate=1000")
            topic = ["--topic", "copied"]
            tool(kafka_tools.TOPICS, "--create", *topic, "--replication-factor", "3", "--partitions", "1")
            described = tool(kafka_tools.TOPICS, "--describe", *topic)
            leader = cluster.nodes[int(described.split("Leader: ")[1].split()[0]) - 1]
            with wire.Connection(leader.bootstrap) as connection:
                for _ in range(5):
                    error, _ = wire.produce(connection, "copied", wire.batch(bytes(200_000)).encode())
                    expect("committed by all in sync", error, 0)
            in_sync = tool(kafka_tools.TOPICS, "--describe", *topic).split("Isr: ")[1].split()[0]
            expect("in sync", len(in_sync.split(",")), 3)


def main() -> int:
    """Run the cases against brokers of their own."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--libs", type=Path, required=True)
    parser.add_argument("only", nargs="?", default="")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="chronik-rights-"))
    rights = Rights(options.binary, options.libs, directory)
    quotas = Quotas(options.binary, options.libs, directory)
    replicas = Replicas(options.binary, options.libs)
    cases: list[tuple[str, Callable[[], None]]] = [
        ("acls are managed by kafka's tool", rights.acls_are_managed_by_kafkas_tool),
        ("quotas are managed by kafka's tool", quotas.quotas_are_managed_by_kafkas_tool),
        ("whoever ignores the answer is held to the quota", quotas.whoever_ignores_the_answer_is_held_to_the_quota),
        ("replicas have no quota", replicas.replicas_have_no_quota),
    ]
    try:
        for broker in (rights.broker, quotas.broker):
            broker.start()
        return run(cases, options.only)
    finally:
        for broker in (rights.broker, quotas.broker):
            broker.kill()
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
