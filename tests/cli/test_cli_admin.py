"""The commands for ACLs, users, quotas, transactions, leaders and group offsets, against Chronik or Apache Kafka.

An independent client checks each effect.
"""

from __future__ import annotations

import fcntl
import json
import os
import pty
import re
import select
import struct
import subprocess
import termios
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import ADMIN_COMMANDS, TIMEOUT_S, Tool, printed, rows
from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaException,
    Producer,
    TopicPartition,
    admin,
)
from ports import free_port

import wire
from checks import expect
from cluster import Cluster, eventually
from daemon import Chronik, Daemon, Kafka
from data import topic_name

pytestmark = [pytest.mark.suite("cli-admin"), pytest.mark.full]

PASSWORD = "pä ss=,word"
MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
LOGIN_MODULES = "org.apache.kafka.common.security"
DESCRIBE_CLIENT_QUOTAS, TRANSACTIONAL = 48, 0x10


class Secured:
    """A broker with an authorizer. Clients of its first listener are super users, and the second requires SASL."""

    def __init__(self, daemon: Daemon, binary: Path) -> None:
        self.bootstrap, self.sasl = daemon.bootstrap, f"127.0.0.1:{free_port()}"
        listeners = f"PLAINTEXT://{self.bootstrap},SASL_PLAINTEXT://{self.sasl}"
        prefix = "listener.name.sasl_plaintext"
        plain = f'{LOGIN_MODULES}.plain.PlainLoginModule required user_guest="guest";'
        scram = f"{LOGIN_MODULES}.scram.ScramLoginModule required;"
        configs = {
            "listeners": listeners,
            "advertised.listeners": listeners,
            "sasl.enabled.mechanisms": ",".join(("PLAIN", *MECHANISMS)),
            f"{prefix}.plain.sasl.jaas.config": plain,
            **{f"{prefix}.{name.lower()}.sasl.jaas.config": scram for name in MECHANISMS},
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "group.initial.rebalance.delay.ms": "0",
        }
        if isinstance(daemon, Kafka):
            configs["listeners"] += f",CONTROLLER://127.0.0.1:{daemon.controller_port}"
            protocols = "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
            configs["listener.security.protocol.map"] = protocols
            configs["transaction.partition.verification.enable"] = "false"
            daemon.configs |= configs
        elif isinstance(daemon, Chronik):
            file = daemon.data_dir.parent / "server.properties"
            file.write_text("".join(f"{name}={value}\n" for name, value in configs.items()))
            daemon.settings["CHRONIK_PROPERTIES"] = str(file)
        daemon.start()
        self.tool = Tool(binary, self.bootstrap)
        self.home = Path(self.tool.directory.name)
        self.admin = admin.AdminClient({"bootstrap.servers": self.bootstrap})
        guest = self.home / "guest.properties"
        guest.write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            f'sasl.jaas.config={LOGIN_MODULES}.plain.PlainLoginModule required username="guest" password="guest";\n'
        )
        self.as_guest = ("-b", self.sasl, "--command-config", str(guest))

    def topic(self, name: str) -> str:
        """Create a topic with two partitions, and write three records to each."""
        self.admin.create_topics([admin.NewTopic(name, 2, 1)])[name].result()
        producer = Producer({"bootstrap.servers": self.bootstrap})
        for index in range(6):
            producer.produce(name, b"x", partition=index % 2)
        expect("unsent records", producer.flush(60), 0)
        return name

    def await_acls(self, principal: str, *expected: str) -> None:
        """Wait until the principal has exactly these ACLs."""
        wanted = admin.AclBindingFilter("ANY", None, "ANY", principal, None, "ANY", "ANY")

        def current() -> list[str]:
            return sorted(
                f"{it.permission_type.name} {it.operation.name} {it.restype.name} {it.name}"
                f" {it.resource_pattern_type.name} {it.host}"
                for it in self.admin.describe_acls(wanted).result()
            )

        becomes(f"the ACLs of {principal}", current, sorted(expected))

    def client_settings(self, user: str, password: str, mechanism: str) -> dict[str, Any]:
        """Return the settings of a SASL client."""
        credentials = {"sasl.username": user, "sasl.password": password, "sasl.mechanism": mechanism}
        return {"bootstrap.servers": self.sasl, "security.protocol": "SASL_PLAINTEXT", "log_level": 0, **credentials}

    def await_login(self, user: str, password: str, mechanism: str = MECHANISMS[0], succeeds: bool = True) -> None:
        """Wait until the broker accepts, or explicitly rejects, the password."""

        def outcome() -> bool | None:
            errors: list[object] = []
            client = Producer(self.client_settings(user, password, mechanism) | {"error_cb": errors.append})
            try:
                client.list_topics(timeout=2 if succeeds else 0.5)
            except KafkaException:
                client.poll(0)
                return False if "_AUTHENTICATION" in str(errors) else None
            return True

        becomes(f"{user} logs in with {mechanism}", outcome, succeeds)

    def quotas(self) -> dict[str, float]:
        """Send DescribeClientQuotas v0, and return each value by entity and key."""
        with wire.Connection(self.bootstrap) as connection:
            reader = connection.request(DESCRIBE_CLIENT_QUOTAS, 0, wire.array() + wire.i8(0))
        reader.i32(), reader.i16(), reader.string()
        found = {}
        for _ in range(reader.i32()):
            entity = " ".join(sorted(f"{reader.string()}={reader.string()}" for _ in range(reader.i32())))
            for _ in range(reader.i32()):
                key = reader.string()
                found[f"{entity} {key}"] = struct.unpack(">d", reader.take(8))[0]
        return found

    def consumer(self, group: str) -> Consumer:
        """Return a read_committed consumer."""
        settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        return Consumer({"bootstrap.servers": self.bootstrap, **settings})

    def commit(self, group: str, *topics: str) -> None:
        """Commit offset 1 of partition 0 and offset 2 of partition 1, with metadata."""
        consumer = self.consumer(group)
        offsets = [TopicPartition(topic, index, index + 1, "note") for topic in topics for index in (0, 1)]
        eventually("the commit", lambda: consumer.commit(offsets=offsets, asynchronous=False))
        consumer.close()

    def commits(self, group: str) -> list[tuple[str, int, int, str]]:
        """Return the group's committed offsets."""
        found = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
        return sorted((it.topic, it.partition, it.offset, it.metadata) for it in found.topic_partitions)

    def stable_offset(self, topic: str) -> int:
        """Return the last stable offset of partition 0."""
        wanted = {TopicPartition(topic, 0): admin.OffsetSpec.latest()}
        (found,) = self.admin.list_offsets(wanted, isolation_level=IsolationLevel.READ_COMMITTED).values()
        return int(found.result().offset)

    def open_transaction(self, transactional_id: str, topic: str) -> Producer:
        """Write a record to partition 0 in a transaction that stays open."""
        settings = {"transactional.id": transactional_id, "transaction.timeout.ms": 600_000, "log_level": 0}
        producer = Producer({"bootstrap.servers": self.bootstrap, **settings})
        producer.init_transactions(120)
        producer.begin_transaction()
        producer.produce(topic, b"open", partition=0)
        expect("unsent records", producer.flush(60), 0)
        return producer


def becomes(label: str, current: Callable[[], object], expected: object) -> None:
    """Wait for a value, because Kafka's brokers apply a change shortly after the controller has acknowledged it."""

    def check() -> bool:
        expect(label, current(), expected)
        return True

    eventually(label, check, 45)


@pytest.fixture(scope="module")
def secured(
    new_broker: Callable[[Path], Daemon], binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Secured]:
    daemon = new_broker(tmp_path_factory.mktemp("admin") / "data")
    try:
        yield Secured(daemon, binary)
    finally:
        daemon.kill()


def test_acl_shortcuts_create_and_delete_the_same_acls_as_kafka_acls(secured: Secured) -> None:
    tool, topic = secured.tool, secured.topic(topic_name("acl"))
    options = f"--allow-principal User:ann --producer --consumer --topic {topic} --group g --transactional-id t".split()
    expect("a dry run", tool.json("acl", "create", *options, "--dry-run")["is_applied"], False)
    secured.await_acls("User:ann")
    tool.text("acl", "--bootstrap-server", secured.bootstrap, "--add", *options)
    secured.await_acls(
        "User:ann",
        *(f"ALLOW {operation} TOPIC {topic} LITERAL *" for operation in ("READ", "WRITE", "DESCRIBE", "CREATE")),
        *(f"ALLOW {operation} TRANSACTIONAL_ID t LITERAL *" for operation in ("WRITE", "DESCRIBE")),
        "ALLOW READ GROUP g LITERAL *",
    )
    expect("existing ACLs", tool.json("acl", "add", *options), {"changes": [], "is_applied": False})
    listed = rows(tool.text("acl", "--list", "--principal", "ann", "--group", "g"))
    expect("the table", listed, [["User:ann", "*", "ALLOW", "READ", "GROUP", "g", "LITERAL"]])
    expect("no confirmation", tool.run("acl", "delete", *options).returncode, 2)
    expect("a dry run", len(tool.json("acl", "delete", *options, "--dry-run")["changes"]), 7)
    tool.text("acl", "--remove", *options, "--force")
    secured.await_acls("User:ann")


def test_acl_delete_with_kafkas_options_keeps_other_operations_hosts_and_patterns(secured: Secured) -> None:
    tool, principal = secured.tool, "User:CN=bo,O=a b"
    deny = ("--deny-principal", "CN=bo,O=a b", "--topic", "pay")
    tool.text("acl", "create", *deny)
    tool.text("acl", "create", *deny, "--operation", "Read,describe-configs")
    tool.text("acl", "create", *deny, "--deny-host", "::1")
    tool.text("security", "acl", "create", *deny, "--resource-pattern-type", "PREFIXED")
    kept = [
        "DENY READ TOPIC pay LITERAL *",
        "DENY DESCRIBE_CONFIGS TOPIC pay LITERAL *",
        "DENY ALL TOPIC pay LITERAL 0:0:0:0:0:0:0:1",
        "DENY ALL TOPIC pay PREFIXED *",
    ]
    secured.await_acls(principal, *kept, "DENY ALL TOPIC pay LITERAL *")
    matching = tool.json(
        "acl", "list", "--topic", "payments", "--resource-pattern-type", "match", "--principal", principal
    )
    expect("ACLs that apply", [it["pattern_type"] for it in matching["acls"]], ["PREFIXED"])
    done = tool.run("acl", "delete", *deny, "--yes")
    assert b"keeping 4 ACLs" in done.stderr, printed(done)
    secured.await_acls(principal, *kept)
    tool.text("acl", "delete", "--principal", principal, "--no-confirm")
    secured.await_acls(principal)


def test_acls_cover_every_resource_type(secured: Secured) -> None:
    tool = secured.tool
    resources = "--topic a,b --group g --cluster --transactional-id t --delegation-token d --user-principal User:u"
    tool.text("acl", "create", "--allow-principal", "cy", *resources.split(), "--prefixed")
    tool.text("acl", "--add", "--allow-principal", "User:cy", "--cluster", "kafka-cluster")

    def listed() -> list[str]:
        acls = tool.json("acl", "list", "--allow-principal", "cy")["acls"]
        return [f"{it['resource_type']} {it['resource_name']} {it['pattern_type']}" for it in acls]

    expected = ["TOPIC a", "TOPIC b", "GROUP g", "CLUSTER", "TRANSACTIONAL_ID t", "DELEGATION_TOKEN d", "USER User:u"]
    cluster = "CLUSTER kafka-cluster LITERAL"
    becomes("the ACLs", listed, [cluster if it == "CLUSTER" else f"{it} PREFIXED" for it in expected])
    tool.text("acl", "delete", "--allow-principal", "cy", *resources.split(), "--prefixed", "--yes")
    becomes("the ACLs", listed, [])


def test_acl_hosts_accept_cidr_ranges(secured: Secured) -> None:
    secured.tool.text("acl", "create", "--deny-principal", "di", "--deny-host", "10.0.0.0/8", "--group", "g")
    secured.await_acls("User:di", "DENY ALL GROUP g LITERAL 10.0.0.0/8")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("acl create --topic a", "--allow-principal"),
        ("acl create --allow-principal a", "name a resource"),
        ("acl create --allow-principal a --topic a --deny-host 10.0.0.1", "--deny-principal"),
        ("acl create --allow-principal a --topic a --allow-host db.example", "not host names"),
        ("acl create --deny-principal a --topic pay*", "prefixed pattern 'pay'"),
        ("acl create --deny-principal a --topic * --prefixed", "literal"),
        ("acl create --deny-principal user:a --topic a", "User:a"),
        ("acl create --allow-principal a --group g --operation write", "does not apply"),
        ("acl create --allow-principal a --topic a --resource-pattern-type match", "literal or prefixed"),
        ("acl create --allow-principal a --producer --topic a --group g", "separate command"),
        ("acl delete --yes", "--all"),
        ("acl delete --all --topic a --yes", "cannot be used with"),
        ("user create User:a", "principal"),
        ("user create a", "password is empty"),
        ("user create a --password-env UNSET_VARIABLE", "--password-env"),
        ("quota set produce=1MB", "--user"),
        ("quota set --user a produce=10Mb", "10MB"),
        ("quota set --user a connections=1", "IP addresses"),
        ("quota set --user a --default-user produce=1", "more than once"),
        ("quota set --entity-type users produce=1", "--entity-name"),
        ("quota set --user User:bob produce=1MB", "is a principal"),
        ("quota set --user <default> produce=1MB", "--default"),
        ("leader elect --yes", "--all"),
        ("group delete-offsets g --yes", "--topic"),
    ],
)
def test_invalid_arguments_are_refused_with_the_cause(secured: Secured, line: str, cause: str) -> None:
    error = secured.tool.error_text(*line.split(), code=2)
    assert cause in error, error


def test_missing_permissions_are_named(secured: Secured) -> None:
    for command, permission in (("acl", "DESCRIBE"), ("user", "DESCRIBE"), ("quota", "DESCRIBE_CONFIGS")):
        error = secured.tool.error_text(command, "list", *secured.as_guest)
        assert f"the {permission} permission on the cluster" in error, error


def test_user_passwords_from_every_source_log_in_and_are_never_printed(secured: Secured) -> None:
    tool, file = secured.tool, secured.home / "password"
    file.write_bytes(f"{PASSWORD}\r\n".encode("utf-16"))
    tool.environment["NEW_PASSWORD"] = f"{PASSWORD}\r"
    sources = {
        "stdin": [],
        "file": ["--password-file", str(file)],
        "variable": ["--password-env", "NEW_PASSWORD"],
        "flag": ["-p", PASSWORD],
    }
    for user, options in sources.items():
        given = b"" if options else f"\ufeff{PASSWORD}\r\n".encode()
        done = tool.run("user", "create", user, *options, given=given)
        expect(f"creating {user} ({printed(done)})", (done.returncode, PASSWORD in printed(done)), (0, False))
        for mechanism in MECHANISMS:
            secured.await_login(user, PASSWORD, mechanism)
    assert PASSWORD not in tool.error_text("user", "create", "misplaced", PASSWORD, code=2)


def test_user_prompt_does_not_echo_the_password(secured: Secured) -> None:
    terminal, end = pty.openpty()
    command = ["setsid", "--ctty", "--wait", str(secured.tool.path), "user", "create", "typed"]
    fcntl.ioctl(end, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 100, 0, 0))
    shown = b""

    def read_until(text: bytes) -> None:
        nonlocal shown
        while text not in shown:
            assert select.select([terminal], [], [], TIMEOUT_S)[0], shown
            shown += os.read(terminal, 4096)

    with subprocess.Popen(command, stdin=end, stdout=end, stderr=end, env=secured.tool.environment) as process:
        try:
            for prompt in (b"New password for typed", b"Repeat"):
                read_until(prompt)
                eventually("echo is off", lambda: not termios.tcgetattr(end)[3] & termios.ECHO)
                os.write(terminal, f"{PASSWORD}\n".encode())
            read_until(b"Done.")
            expect("the exit code", process.wait(TIMEOUT_S), 0)
        finally:
            os.close(terminal)
            os.close(end)
    assert PASSWORD.encode() not in shown, shown
    secured.await_login("typed", PASSWORD)


def test_user_password_change_and_deletion_cover_all_mechanisms(secured: Secured) -> None:
    tool = secured.tool
    tool.text("user", "create", "eve", "--iterations", "8192", given=b"old")
    secured.await_login("eve", "old", MECHANISMS[1])
    assert "already exists" in tool.error_text("user", "create", "eve", given=b"other")
    tool.text("user", "create", "eve", "--if-not-exists", given=b"other")
    secured.await_login("eve", "old")
    tool.text("user", "password", "eve", given=b"new")
    for mechanism in MECHANISMS:
        secured.await_login("eve", "new", mechanism)
        secured.await_login("eve", "old", mechanism, succeeds=False)
    expect("the user", rows(tool.text("user", "list", "eve")), [["eve", name, "8192"] for name in MECHANISMS])
    tool.text("user", "delete", "eve", "--mechanism", "scram-sha-256", "--yes")
    secured.await_login("eve", "new", succeeds=False)
    secured.await_login("eve", "new", MECHANISMS[1])
    tool.text("user", "delete", "eve", "--yes")
    secured.await_login("eve", "new", MECHANISMS[1], succeeds=False)
    assert "does not exist" in tool.error_text("user", "password", "eve", given=b"x")


def test_quotas_are_set_and_deleted_in_every_spelling(secured: Secured) -> None:
    tool, before = secured.tool, secured.quotas()
    for line in (
        "set --user fay produce=1.5MB/s consume=2MiB",
        "set --user fay request=1% --dry-run",
        "set --ip 10.9.9.9 connections=20",
        "--alter --entity-type users --entity-default --entity-type clients --entity-name c"
        " --add-config request_percentage=12.5,controller_mutation_rate=3",
        "--alter --entity-type users --entity-type clients --entity-name fay --entity-default"
        " --add-config producer_byte_rate=7",
        "alter --name client-id=d --add consumer_byte_rate=9",
    ):
        tool.text("quota", *line.split())
    expected = {
        "user=fay producer_byte_rate": 1_500_000,
        "user=fay consumer_byte_rate": 2_097_152,
        "ip=10.9.9.9 connection_creation_rate": 20,
        "client-id=c user=None request_percentage": 12.5,
        "client-id=c user=None controller_mutation_rate": 3,
        "client-id=None user=fay producer_byte_rate": 7,
        "client-id=d consumer_byte_rate": 9,
    }
    becomes("the quotas", secured.quotas, before | expected)
    expect(
        "the table",
        rows(tool.text("quota", "list", "--user", "fay")),
        [
            ["fay", "-", "-", "consumer_byte_rate", "2 MiB/s"],
            ["fay", "-", "-", "producer_byte_rate", "1500 kB/s"],
            ["fay", "(default)", "-", "producer_byte_rate", "7 B/s"],
        ],
    )
    tool.text("quota", "delete", "--user", "fay", "produce", "--yes")
    tool.text("quota", "delete", "--default-user", "--client-id", "c", "--yes")
    tool.text("cluster", "quotas", "alter", "--name", "client-id=d", "--delete", "consumer_byte_rate")
    kept = {key: value for key, value in expected.items() if value in {2_097_152, 20, 7}}
    becomes("the quotas", secured.quotas, before | kept)


def test_live_transaction_is_shown_and_can_only_be_terminated_as_a_whole(secured: Secured) -> None:
    tool, topic, name = secured.tool, secured.topic(topic_name("txn")), topic_name("live")
    producer = secured.open_transaction(name, topic)
    described = tool.json("transaction", "describe", "--transactional-id", name)
    expect("the state", (described["state"], described["topics"]), ("Ongoing", [{"topic": topic, "partitions": [0]}]))
    expect("the list", tool.json("txn", "list", name, "--state", "ongoing")["transactions"], [described])
    for pattern, matches in ((f"{name[:-1]}.", [described]), (name[:-1], [])):
        expect(pattern, tool.json("txn", "list", "--transactional-id-pattern", pattern)["transactions"], matches)
    expect("old transactions", tool.json("txn", "list", name, "--older-than", "1h")["transactions"], [])
    (state,) = tool.json("txn", "describe-producers", "--topic", topic, "--partition", "0")["producers"]
    expect("the producer", (state["producer_id"], state["transaction_start_offset"]), (described["producer_id"], 3))
    expect("hanging", tool.json("txn", "find-hanging", topic, "--older-than", "0s")["hanging"], [])
    error = tool.error_text("txn", "abort", "--topic", topic, "--partition", "0", "--start-offset", "3", "--yes")
    assert f"terminate {name}" in error, error
    assert "does not exist" in tool.error_text("txn", "terminate", f"{name}-unknown", "--yes")
    plan = tool.run("txn", "terminate", name, "--dry-run")
    assert plan.returncode == 0 and f"aborts the transaction's records in {topic}" in plan.stderr.decode(), plan
    expect("the last stable offset", secured.stable_offset(topic), 3)
    tool.text("txn", "forceTerminateTransaction", "--transactionalId", name, "--yes")
    becomes("the last stable offset", lambda: secured.stable_offset(topic), 5)
    with pytest.raises(KafkaException, match="FENCED"):
        producer.commit_transaction(60)


def test_hanging_transaction_is_found_and_aborted(secured: Secured, is_kafka: bool) -> None:
    tool, topic = secured.tool, secured.topic(topic_name("hanging"))
    if is_kafka:
        batch = wire.batch(b"open", attributes=TRANSACTIONAL, producer_id=999_999, producer_epoch=0, base_sequence=0)
        with wire.Connection(secured.bootstrap) as connection:
            expect("the write", wire.produce(connection, topic, batch.encode(), transactional_id="lost"), (0, 3))
    else:
        # Chronik always verifies transactional writes. To a user who cannot see its id, a live one looks the same.
        secured.open_transaction(topic_name("hidden"), topic)
    tool.text("acl", "create", "--allow-principal", "guest", "--topic", topic, "--operation", "read")
    search = ("txn", "find-hanging", topic, *secured.as_guest)
    becomes("recent writes", lambda: tool.json(*search)["hanging"], [])
    (found,) = tool.json(*search, "--older-than", "0s", code=10)["hanging"]
    expect("the transaction", (found["partition"], found["transaction_start_offset"]), (0, 3))
    abort = ("txn", "abort", "--topic", topic, "-p", "0", "--yes", *(() if is_kafka else ("--allow-live",)))
    assert "no open transaction" in tool.error_text(*abort, "--start-offset", "2")
    tool.text(*abort, "--start-offset", "3")
    becomes("the last stable offset", lambda: secured.stable_offset(topic), 5)
    consumer = secured.consumer(topic)
    consumer.assign([TopicPartition(topic, 0, 3)])
    tool.text("produce", topic, "later", "-p", "0")
    record = consumer.poll(60)
    expect("the next committed record", record and record.value(), b"later")
    consumer.close()


def test_group_offsets_are_copied_with_metadata_and_deleted(secured: Secured) -> None:
    tool, source, target = secured.tool, topic_name("source"), topic_name("target")
    first, second = secured.topic(topic_name("a")), secured.topic(topic_name("b"))
    secured.commit(source, first, second)
    commits = secured.commits(source)
    tool.text("group", "copy", source, target, "--topic", f"{second}:1", "--yes")
    expect("one partition", secured.commits(target), [(second, 1, 2, "note")])
    tool.text("group", "copy", source, target, "--yes")
    expect("all partitions", secured.commits(target), commits)
    assert "no committed offsets" in tool.error_text("group", "copy", f"{source}-unknown", target, "--yes")
    consumer = secured.consumer(target)
    consumer.subscribe([first])
    eventually("the consumer reads", lambda: consumer.poll(0.5) is not None)
    for line in (f"copy {source} {target}", f"delete-offsets {target} --topic {first}"):
        done = tool.run("group", *line.split(), "--yes")
        assert done.returncode == 1 and b"stop its consumers" in done.stderr, printed(done)
    tool.text("group", "--delete-offsets", "--group", target, "--topic", second, "--yes")
    consumer.close()
    tool.text("group", "offset-delete", target, "--topic", f"{first}:0", "--yes")
    expect("the offsets", (secured.commits(target), secured.commits(source)), ([(first, 1, 2, "note")], commits))


def test_every_example_in_the_help_works(secured: Secured, is_kafka: bool) -> None:
    tool = secured.tool
    examples = re.findall(r"^\$ (.*)", tool.text("commands-docs"), re.M)
    lines = [line for line in examples if line.startswith(ADMIN_COMMANDS)]
    # On Kafka, these commands fail because they cannot reach the connections.
    lines = [line for line in lines if not (is_kafka and re.match("chronik user (sessions|revoke)", line))]
    expect("there are examples", len(lines) > 25, True)
    secured.commit("billing", secured.topic("orders"), secured.topic("refunds"))
    producer = secured.open_transaction("payments", "orders")
    (secured.home / "billing.password").write_text(PASSWORD)
    tool.environment["NEW_PASSWORD"] = PASSWORD
    for line in lines:
        if "--start-offset 42" in line:
            line = line.replace("42", "3 --allow-live")  # noqa: PLW2901
        done = tool.shell(f"echo secret | {line.removesuffix(' --format json')} --format json; exit ${{PIPESTATUS[1]}}")
        expect(f"exit code of {line} ({printed(done)})", done.returncode, 0)
        assert isinstance(json.loads(done.stdout), dict), line
        if match := re.match(r"chronik user create (\w+)", line):
            eventually("the user exists", lambda: tool.text("user", "list", match[1]))
        if "delete-offsets" in line:
            secured.commit("billing", "orders", "refunds")
    del producer


@pytest.mark.chronik_only
def test_preferred_and_unclean_elections_change_the_leader(binary: Path, new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster(settings={"CHRONIK_AUTO_LEADER_REBALANCE_ENABLE": "false"})
    cluster.start()
    first, second, third = cluster.nodes
    tool = Tool(binary, third.bootstrap)
    client = admin.AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    client.create_topics([admin.NewTopic("t", 2, replica_assignment=[[1, 2], [1, 2]])])["t"].result()

    def state() -> list[tuple[int, int]]:
        return [(it.leader, len(it.isr)) for it in third.metadata(["t"]).topics["t"]]

    becomes("the partitions", state, [(1, 2), (1, 2)])
    first.stop()
    becomes("the partitions", state, [(2, 1), (2, 1)])
    expect("the plan of a dry run", len(tool.json("leader", "elect", "t", "--dry-run", code=1)["changes"]), 2)
    failed = tool.run("leader", "elect", "t", "--yes")
    assert failed.returncode == 1 and b"2 of 2 elections failed" in failed.stderr, printed(failed)
    first.start()
    becomes("the partitions", state, [(2, 2), (2, 2)])
    tool.text("leader", "elect", "t", "--dry-run")
    expect("the partitions after a dry run", state(), [(2, 2), (2, 2)])
    tool.text("leader-election", "--election-type", "PREFERRED", "--topic", "t", "--partition", "1", "--yes")
    becomes("the partitions", state, [(2, 2), (1, 2)])
    tool.text("leader", "elect", "--all", "--yes")
    becomes("the partitions", state, [(1, 2), (1, 2)])
    expect("an unclean election with a leader", tool.json("elect", "t", "--unclean", "--yes")["changes"], [])

    # Node 1 gets a record that node 2 lacks, and crashes.
    second.stop()
    becomes("the partitions", state, [(1, 1), (1, 1)])
    tool.text("produce", "t", "lost", "-p", "0")
    first.kill()
    second.start()
    becomes("the leaders", lambda: [leader for leader, _ in state()], [-1, -1])
    file = Path(tool.directory.name) / "partitions.json"
    file.write_text(json.dumps({"partitions": [{"topic": "t", "partition": 0}]}), encoding="utf-8-sig")
    unclean = ("leader", "elect", "--unclean", "--path-to-json-file", str(file))
    expect("no confirmation", tool.run(*unclean).returncode, 2)
    eventually("the election", lambda: tool.text(*unclean, "--yes"))
    becomes("the leaders", lambda: [leader for leader, _ in state()], [2, -1])
