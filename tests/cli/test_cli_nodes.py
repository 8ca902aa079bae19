"""The command-line tool against nodes that are offline, hung or misconfigured."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
import socket
import socketserver
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, printed
from namespaces import unshare
from ports import free_port

from checks import expect
from cluster import Cluster, eventually
from daemon import Chronik
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("cli-nodes", processes=3), pytest.mark.full, pytest.mark.chronik_only]

# The prefix of an ApiVersions request, and of the Produce entry in its response: all but the last byte of max_version.
API_VERSIONS, PRODUCE_UP_TO = bytes([0, 18]), bytes(5)


@contextmanager
def listener(response: bytes | None) -> Iterator[int]:
    """Listen on a port and send every client the same response, or none."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        held = list[socket.socket]()

        def serve() -> None:
            while True:
                try:
                    connection = server.accept()[0]
                except OSError:
                    return
                held.append(connection)
                if response is not None:
                    connection.recv(4096)
                    connection.sendall(response)

        threading.Thread(target=serve, daemon=True).start()
        try:
            yield server.getsockname()[1]
        finally:
            server.shutdown(socket.SHUT_RDWR)
            for connection in held:
                connection.close()


def own_http_port() -> dict[str, str]:
    """Return settings for a free HTTP port, because the ten default ports may all be in use."""
    return {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_HTTP_BIND": "127.0.0.1"}


@contextmanager
def one_node(binary: Path, kind: type[Chronik] = Chronik, **settings: str) -> Iterator[tuple[Chronik, Tool]]:
    """Start a node with the given settings, and provide the CLI for it."""
    with tempfile.TemporaryDirectory(prefix="chronik-cli-") as directory:
        node = kind(binary, Path(directory) / "data")
        node.settings |= own_http_port() | settings
        try:
            node.start()
            yield node, Tool(binary, node.bootstrap)
        finally:
            node.kill()


def found(tool: Tool, *checks: str) -> list[tuple[str, str]]:
    """Return the check and level of each doctor finding, from a run that reached the HTTP port in time."""
    examination: dict[str, Any] = {}

    def is_complete() -> bool:
        examination.update({"skipped": []} | tool.json("doctor", *checks))
        expect("checks that were skipped", examination["skipped"], [])
        return True

    eventually("doctor runs its checks", is_complete)
    return [(finding["check"], finding["level"]) for finding in examination["findings"]]


class InMemory(Chronik):
    """A node whose data directory is a small tmpfs."""

    def command(self) -> list[str]:
        mounted = 'mkdir "$1" && mount -t tmpfs -o size=256m tmpfs "$1" && exec "$0"'
        return [*unshare(), "sh", "-c", mounted, str(self.binary), str(self.data_dir)]


# The slowest test comes first, so that the others run beside it.
@pytest.mark.failure_detection
@pytest.mark.default(failure="cli")
def test_status_follows_a_node_that_fails_and_recovers(binary: Path) -> None:
    """status reports whether a node can stop safely, that it is offline, and that it has recovered."""
    with Cluster(binary) as cluster:
        for each in cluster.nodes:
            each.settings |= own_http_port()
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", "6", "-r", "3", "min.insync.replicas=2")
        tool.text("topic", "create", "notes", "-p", "3", "-r", "1")
        cluster.catch_up()
        tool.text("produce", "orders", given=b"x\n" * 600)
        tool.text("group", "reset", "billing", "--topic", "orders", "--to", "start", "--yes", *LONG_TIMEOUTS)
        overview = tool.json("status", "--wait", "60s")
        expect("three nodes", [node["state"] for node in overview["nodes"]], ["ready"] * 3)
        expect("one controller", sum(node["is_controller"] for node in overview["nodes"]), 1)
        eventually("notes has no other replica", lambda: "notes-" in tool.text("status", "--without", "2", code=10))
        tool.text("topic", "alter", "notes", "replicas=2", "--yes")

        def replicas() -> list[int]:
            (topic,) = tool.json("topic", "describe", "notes")["topics"]
            return [len(partition["in_sync"]) for partition in topic["partitions"]]

        eventually("each partition has another replica", lambda: replicas() == [2] * 3)
        eventually("reassignments are complete", lambda: tool.json("move", "list") == [])
        expect("nothing to cancel", tool.text("move", "cancel", "--all"), "")

        def is_listed_once() -> bool:
            reported = [event["text"] for event in tool.json_lines("events", "orders", "-n", "1000")]
            expect("creation events", sum(text.startswith("Created topic 'orders'") for text in reported), 1)
            return True

        # The events of a node whose HTTP port responds late are omitted.
        eventually("the topic's creation is listed", is_listed_once)
        expect("events of an unknown topic", tool.text("events", "nobody"), "")
        clients = tool.json("clients", "chronik")["clients"]
        expect("connected clients", {client["client_id"] for client in clients}, {"chronik"})
        tool.text("topic", "alter", "notes", "unclean.leader.election.enable=true", "--yes")
        eventually("doctor warns", lambda: "notes: unclean.leader" in tool.text("doctor", "loss", "--strict", code=10))
        tool.text("topic", "delete", "notes", "--yes")
        cluster.catch_up()
        expect("it may stop", tool.json("status", "--without", "2", "--wait", "60s")["is_well"], True)

        node = cluster.nodes[1]
        node.kill()
        eventually("it is named", lambda: "node 2 is offline" in tool.text("status", code=10))
        expect("no other node may stop", tool.json("status", "--without", "3", code=10)["is_well"], False)
        cluster.catch_up()
        lag_and_records_are_complete(tool)
        node.start()
        expect("the cluster is healthy again", tool.json("status", "--wait", "90s")["is_well"], True)

        # A hung node still accepts connections. It must not block the other nodes' status.
        node.pause()
        try:
            eventually(
                "the hung node is reported",
                lambda: re.search("node 2 is (unreachable|offline)", tool.text("status", code=10)),
            )
            eventually("the others lead", lambda: tool.json("group", "describe", "billing")["lag"] == 600)
        finally:
            assert node.process is not None
            node.process.send_signal(signal.SIGCONT)
        expect("and again", tool.json("status", "--wait", "90s")["is_well"], True)


@pytest.mark.namespaces
def test_doctor_reports_tmpfs_and_the_fastest_growing_topic(binary: Path) -> None:
    """doctor warns about a data directory on tmpfs, and names the topic that fills the disk."""
    with one_node(binary, InMemory, CHRONIK_BIND="127.0.0.1") as (_, tool):
        expect("findings", found(tool, "data", "exposed"), [("data", "warning")])
        tool.text("topic", "create", "clicks", "-p", "1")
        write = partial(tool.text, "produce", "clicks", given=b"x" * 300_000)
        eventually(
            "the topic is named", lambda: "clicks is growing fastest" in tool.text_while(write, "doctor", "disks")
        )


def test_exposed_port_is_only_a_note(binary: Path) -> None:
    """An open port is a note, which changes no exit code. Each check has a section in the manual."""
    with one_node(binary) as (_, tool):
        expect("findings", found(tool, "exposed", "--strict"), [("exposed", "note")])
        checks = re.findall(r"\w+", tool.text("doctor", "--help").split("only these checks:")[1].split("Options")[0])
        manual = (ROOT / "docs/troubleshooting.md").read_text()
        expect(
            "checks, and those without an anchor",
            (len(checks), [it for it in checks if f'id="{it}"' not in manual]),
            (23, []),
        )


def test_profile_authenticates_in_any_file_encoding(binary: Path) -> None:
    """A profile works in any encoding, and doctor reports a missing metrics token."""
    password, token = "größe-of-a-password", "a-token-for-the-metrics"
    with one_node(binary, CHRONIK_ADMIN_PASSWORD=password, CHRONIK_METRICS_TOKEN=token) as (node, tool):
        home = Path(tool.directory.name) / "home"
        config = home / ".config/chronik"
        config.mkdir(parents=True)
        tool.environment |= {"HOME": str(home), "XDG_CONFIG_HOME": "", "CHRONIK_COMMAND_CONFIG": "of-another-cluster"}
        login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
        login += f"sasl.username=admin\nsasl.password={password}\n"
        for encoding, addresses, path in [
            ("utf-16", f'"{node.bootstrap}"', "login"),
            ("utf-8-sig", f'["{node.bootstrap}"]', "~/.config/chronik/login"),
            ("latin-1", f'"{node.bootstrap}"', f"{config}/login"),
        ]:
            (config / "login").write_text(login, encoding, newline="\r\n")
            profile = f'[prod]\nbootstrap = {addresses}\nproperties = "{path}"\nproduction = true\n'
            (config / "profiles.toml").write_text(profile, encoding, newline="\r\n")
            tool.text("topic", "create", encoding, "--profile", "prod")
        unconfirmed = tool.run("topic", "delete", "utf-16", "--yes", "--profile", "prod", "-b", node.bootstrap)
        expect(
            f"-b keeps the credentials and the confirmation ({printed(unconfirmed)})",
            b"confirmation did not match" in unconfirmed.stderr,
            True,
        )
        doctor = ("exposed", "--command-config", f"{config}/login")
        eventually("doctor requests the token", lambda: "METRICS_TOKEN" in str(tool.json("doctor", *doctor, code=1)))
        assert tool.json("doctor", "reach", *doctor, "--strict", code=10)["passed"] == ["reach"]
        tool.environment["CHRONIK_METRICS_TOKEN"] = token
        expect("a port with authentication", found(tool, *doctor), [])
        (config / "profiles.toml").write_text("[prod]\nbootstrap = 9092\n")
        expect("a mistake", "line 2" in tool.error_text("status", "--profile", "prod", code=2), True)


def test_events_follow_continues_after_a_restart(binary: Path) -> None:
    """A restarted node numbers its events from the start again, and --follow still shows them."""
    with one_node(binary) as (node, tool):
        tool.text("topic", "create", *(f"other-{number}" for number in range(20)), "-p", "1")
        with tool.streaming("events", "--follow") as event:
            event()
            node.kill()
            node.start()
            tool.text("topic", "create", "later")
            eventually("the new topic", lambda: "'later'" in event()["text"])


def test_wrong_address_error_gives_the_cause_and_source(binary: Path) -> None:
    """The error states the cause, and which flag or variable supplied the address."""
    closed = f"127.0.0.1:{free_port()}"
    tool = Tool(binary, closed)
    words = tool.error_text("status", code=3)
    expect("closed port", f"cannot connect to {closed}: connection refused" in words, True)
    expect("source of the address", "CHRONIK_BOOTSTRAP" in words, True)
    expect("a flag comes first", "from -b" in tool.error_text("status", "-b", closed, code=3), True)
    # The label is too long, so the resolver fails without a DNS query.
    expect("a name", "cannot resolve host name" in tool.error_text("topic", "list", "-b", "x" * 64, code=3), True)
    for response, wanted in [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "speaks HTTP"),
        (b"\x15\x03\x01\x00\x02\x02\x16", "speaks TLS"),
        (b"", "did not respond to ApiVersions within 1 s"),
        (b"\x7f\xff\xff\xff", "invalid length"),
        (b"\x00\x00\x00\x05\x00\x00\x00\x01\x00", "protocol error"),
    ]:
        with listener(response or None) as port:
            address = f"127.0.0.1:{port}"
            done = tool.run("group", "list", "-b", address, "--timeout", "60s" if response else "1s")
            expect(
                f"{wanted} ({done.stderr.decode()})",
                (address in done.stderr.decode(), wanted in done.stderr.decode()),
                (True, True),
            )
            expect(f"data and exit code for {wanted!r}", (done.stdout, done.returncode in (1, 3)), (b"", True))


def test_unreachable_advertised_address_is_reported(binary: Path) -> None:
    """Bootstrapping works but reads fail, and the tool blames the advertised address."""
    closed = free_port()
    with tempfile.TemporaryDirectory(prefix="chronik-cli-") as directory:
        node = Chronik(binary, Path(directory) / "data")
        # The tool's own variables must not prevent a node from starting.
        node.settings |= {"CHRONIK_ADVERTISE": f"127.0.0.1:{closed}", "CHRONIK_BOOTSTRAP": "x", "CHRONIK_PROFILE": "x"}
        try:
            node.start()
            tool = Tool(binary, node.bootstrap)
            tool.text("topic", "create", "orders", "-p", "1")
            wanted = f"cannot connect to node 1 at its advertised address 127.0.0.1:{closed}"
            expect("reading", wanted in tool.error_text("consume", "orders", code=3), True)
            overview = tool.json("status", code=10)
            expect("the rest is shown", [node["state"] for node in overview["nodes"]], ["silent"])
            expect("explanation", wanted in overview["findings"][0]["sentence"], True)
        finally:
            node.kill()


def lag_and_records_are_complete(tool: Tool) -> None:
    """While other nodes load a dead node's groups, the lag is unknown but never wrong."""
    eventually("lag is known", lambda: tool.json("group", "describe", "billing")["lag"] is not None)
    expect("lag is complete", tool.json("group", "describe", "billing")["lag"], 600)
    expect("records are there", len(tool.text("consume", "orders", "--from", "start").splitlines()), 600)


def test_doctor_reports_a_duplicate_advertised_address(binary: Path) -> None:
    with Cluster(binary) as cluster:
        third = f"localhost:{cluster.nodes[2].port}"
        cluster.nodes[1].settings["CHRONIK_ADVERTISE"] = third
        cluster.start()
        tool = Tool(binary, cluster.nodes[0].bootstrap)
        wanted = [f"nodes 2, 3 all advertise {third}, but each node needs its own address"]

        def is_found() -> bool:
            findings = [finding["sentence"] for finding in tool.json("doctor", "advertised", code=10)["findings"]]
            expect("findings", findings, [*wanted, "the advertised address of node 2 leads to a different node"])
            return True

        eventually("doctor names both", is_found)


class AtSecondAddress(Chronik):
    """A node that listens only on 127.0.0.2."""

    def start(self) -> None:
        self.host = "127.0.0.2"
        self.settings |= {"CHRONIK_BIND": self.host, "CHRONIK_ADVERTISE": self.host}
        super().start()


@pytest.mark.namespaces
def test_doctor_reports_an_unreachable_bootstrap_address(binary: Path) -> None:
    """One of the given addresses works, and doctor reports the problem with the other."""
    with one_node(binary, AtSecondAddress) as (node, tool):
        closed = f"127.0.0.1:{free_port()}"
        findings = tool.json("doctor", "reach", "-b", f"{node.bootstrap},{closed}", code=10)["findings"]
        expect("findings", [it["sentence"] for it in findings], [f"nothing is listening on {closed}"])
        (Path(tool.directory.name) / "hosts").write_text("127.0.0.1 broker\n127.0.0.2 broker\n")
        doctor = f"mount --bind hosts /etc/hosts && chronik doctor reach -b broker:{node.port}"
        reported = tool.shell(shlex.join([*unshare(), "sh", "-c", doctor])).stdout.decode()
        for words in [
            "broker resolves to 127.0.0.1 first, but nothing is listening there",
            "use 127.0.0.2 instead of broker",
        ]:
            expect(f"{words!r} in {reported!r}", words in reported, True)


def test_doctor_reports_addresses_of_different_clusters(binary: Path) -> None:
    """Addresses of two clusters are an error, also if one cluster is a copy of the other. Two listeners are not."""

    def sentences(tool: Tool, *addresses: str, code: int) -> list[str]:
        findings = tool.json("doctor", "reach", "-b", ",".join(addresses), code=code)["findings"]
        return [it["sentence"] for it in findings if it["level"] == "error"]

    outer = f"127.0.0.1:{free_port()}"
    listeners = f"OUTER:{outer.split(':')[1]}={outer}"
    with one_node(binary, CHRONIK_EXTERNAL_LISTENERS=listeners) as (first, tool), one_node(binary) as (second, _):
        expect("two listeners of one node", sentences(tool, first.bootstrap, outer, code=0), [])
        (sentence,) = sentences(tool, first.bootstrap, second.bootstrap, code=10)
        for words in ["2 different clusters", first.bootstrap, second.bootstrap]:
            expect(f"{words!r} in {sentence!r}", words in sentence, True)

        first.stop()
        second.stop()
        shutil.rmtree(second.data_dir)
        shutil.copytree(first.data_dir, second.data_dir)
        first.start()
        second.start()
        (sentence,) = sentences(tool, first.bootstrap, second.bootstrap, code=10)
        expect(f"a copy in {sentence!r}", "different clusters" in sentence, True)


@contextmanager
def older_node(node_port: int) -> Iterator[int]:
    """Run a proxy that makes a node appear to lack the newest Produce version."""

    class Relay(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", node_port)) as node:
                responses = node.makefile("rb")
                while length := self.rfile.read(4):
                    request = self.rfile.read(int.from_bytes(length))
                    node.sendall(length + request)
                    length = responses.read(4)
                    response = responses.read(int.from_bytes(length))
                    if request.startswith(API_VERSIONS):
                        response = response.replace(PRODUCE_UP_TO + bytes([13]), PRODUCE_UP_TO + bytes([12]), 1)
                    self.wfile.write(length + response)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.mark.default(failure="upgrades")
def test_doctor_reports_an_unfinished_upgrade(binary: Path) -> None:
    with Cluster(binary) as cluster, older_node(cluster.nodes[1].port) as port:
        cluster.nodes[1].settings["CHRONIK_ADVERTISE"] = f"127.0.0.1:{port}"
        cluster.start()
        tool = Tool(binary, cluster.nodes[0].bootstrap)

        def is_found() -> bool:
            findings = [finding["sentence"] for finding in tool.json("doctor", "versions")["findings"]]
            expect("findings", findings, ["node 2 runs an older version: the upgrade is not finished"])
            return True

        eventually("doctor names it", is_found)


def test_doctor_reports_when_a_node_went_offline(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)

        def is_dated() -> bool:
            for node in cluster.nodes:
                if not node.alive():
                    node.start()
            nodes = tool.json("status", "--wait", "60s")["nodes"]
            cluster.nodes[next(it["node"] for it in nodes if not it["is_controller"]) - 1].kill()
            eventually("it is offline", lambda: " is offline" in tool.text("status", code=10))
            return " is offline since 20" in tool.text("doctor", "nodes", code=10)

        # A leader that is elected after the kill does not know the time.
        eventually("doctor shows the time", is_dated)


def test_settings_are_read_from_another_node_if_the_first_hangs(binary: Path) -> None:
    """Metadata responses list the node until its session ends."""
    settings = {
        "CHRONIK_BROKER_SESSION_TIMEOUT_MS": "600000",
        "CHRONIK_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "CHRONIK_SUPER_USERS": "User:ANONYMOUS",
        "CHRONIK_CLUSTER_SECRET": "s" * 32,
        "CHRONIK_SECURITY": "off",
    }
    with Cluster(binary, settings=settings) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.nodes[2].bootstrap)
        cluster.nodes[0].pause()
        assert "log.retention.ms" in tool.text("config", "get", "log.retention.ms", *LONG_TIMEOUTS)
        review = tool.run("acl", "create", "--deny-principal=ANONYMOUS", "--topic=orders", "--dry-run", *LONG_TIMEOUTS)
        assert b"is a super user" in review.stderr, review


@pytest.mark.failure_detection
def test_status_works_without_a_quorum(binary: Path) -> None:
    """The last of three nodes still reports the metadata that it has."""
    with Cluster(binary) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", "6", "-r", "3")
        tool.text("status", "--wait", "60s")
        for node in cluster.nodes[1:]:
            node.kill()
        eventually(
            "the last node responds", lambda: "the metadata quorum has no leader" in tool.run("status").stdout.decode()
        )
        overview = tool.json("status", code=10)
        expect("it is there", overview["nodes"][0]["node"], 1)
