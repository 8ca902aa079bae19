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
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from judge import PLAIN, SecuredChronik

import kafka_tools
import security
import wire
from cluster import Cluster, create_topics, eventually, metadata
from daemon import Chronik
from report import expect, run

ACLS = "org.apache.kafka.tools.AclCommand"
PRODUCER = "org.apache.kafka.tools.ConsoleProducer"
CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
TOPIC_EXISTS = 36
LIST_GROUPS = 16
wire.FIRST_FLEXIBLE[LIST_GROUPS] = 3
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
        arguments += ["--command-config", self.user(user), "--command-property", "max.block.ms=60000"]
        arguments += kafka_tools.PATIENT_PRODUCER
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


def a_client_that_keeps_threads_busy_has_to_wait(binary: Path) -> None:
    """Its quota is a millionth of a thread: ten seconds of that are less than one request takes."""
    with (
        security.authority() as directory,
        security.broker(binary, directory, {}) as node,
        wire.Connection(node.bootstrap) as connection,
    ):
        eventually(
            "a quota", lambda: security.set_quota(connection, "client-id", None, "request_percentage", 1e-4) == 0
        )
        eventually("an answer names the longest wait", lambda: connection.ask(LIST_GROUPS, 1, b"").i32() == 1_000)
        begin = time.monotonic()
        waits_ms = [connection.ask(LIST_GROUPS, 1, b"").i32() for _ in range(3)]
        took_s = time.monotonic() - begin
    expect("the waits", waits_ms, [1_000] * 3)
    # The first wait has begun before the clock was read.
    expect(f"{took_s:.1f} s are about two at least", took_s >= 1.9, True)


def an_address_over_its_rate_is_sent_away(binary: Path) -> None:
    """Ten seconds of the rate pass at once."""
    with security.authority() as directory, security.broker(binary, directory, {}) as node, ExitStack() as stack:
        admin = stack.enter_context(wire.Connection(node.bootstrap))
        eventually("a quota", lambda: security.set_quota(admin, "ip", node.host, "connection_creation_rate", 1) == 0)
        served_count = 0
        for connection in [stack.enter_context(wire.Connection(node.bootstrap)) for _ in range(100)]:
            with suppress(wire.Closed):
                connection.ask(wire.API_VERSIONS, 0, b"")
                served_count += 1
        expect(f"{served_count} of 100 are served", BURST_S <= served_count < 100, True)
        security.await_line(node, "connection_creation_rate\\)")


def replicas_stay_in_sync_while_clients_have_used_up_every_limit(binary: Path, secured: bool) -> None:
    """Security point 28: followers connect and copy a megabyte, where a consumer would wait for minutes for either."""
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "3"}
    if secured:
        settings |= {"CHRONIK_CLUSTER_SECRET": security.SECRET, "CHRONIK_ADMIN_PASSWORD": security.PASSWORD}
        settings |= {"CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN"}
    with Cluster(binary, settings=settings) as cluster, ExitStack() as stack:
        leader, follower, _ = cluster.nodes
        leader.settings |= {"CHRONIK_MAX_CONNECTIONS": "120", "CHRONIK_MAX_CONNECTION_CREATION_RATE": "1"}
        security.start_cluster(cluster)
        admin = stack.enter_context(leader.connect(90))
        if secured:
            expect("the log-in", security.log_in(admin, "admin", security.PASSWORD), 0)
        eventually("a quota", lambda: security.set_quota(admin, "client-id", None, "consumer_byte_rate", 1_000) == 0)
        eventually("the topic", lambda: create_topics(admin, {"copied": (3, 3)})["copied"][0] in (0, TOPIC_EXISTS))
        megabyte = wire.batch(bytes(1_000_000)).encode()

        def is_committed_by_all() -> bool:
            partitions = metadata(admin, ["copied"]).topics["copied"]
            led = [index for index, one in enumerate(partitions) if one.leader == leader.node_id and len(one.isr) == 3]
            return bool(led) and wire.produce(admin, "copied", megabyte, partition=led[0])[0] == 0

        # First the follower meets the rate, then max.connections too.
        for lives, client_count in ((2, 110), (3, 50)):
            follower.stop()
            for _ in range(client_count):
                stack.enter_context(leader.connect()).send(wire.API_VERSIONS, 0, b"")
            follower.spawn()
            security.await_ready(follower, lives)
            eventually("all replicas have the record", is_committed_by_all, 60)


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
    replicas = partial(replicas_stay_in_sync_while_clients_have_used_up_every_limit, options.binary)
    cases: list[tuple[str, Callable[[], None]]] = [
        ("acls are managed by kafka's tool", rights.acls_are_managed_by_kafkas_tool),
        ("quotas are managed by kafka's tool", quotas.quotas_are_managed_by_kafkas_tool),
        ("whoever ignores the answer is held to the quota", quotas.whoever_ignores_the_answer_is_held_to_the_quota),
        ("a busy client waits", partial(a_client_that_keeps_threads_busy_has_to_wait, options.binary)),
        ("an address over its rate is sent away", partial(an_address_over_its_rate_is_sent_away, options.binary)),
        ("replicas have no limits", partial(replicas, secured=False)),
        ("replicas of a secured cluster have no limits", partial(replicas, secured=True)),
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
