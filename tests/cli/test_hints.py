"""A printed command works as printed, twice, and reaches the cluster that its message is about.

The user's default profile always selects another node, which no hint may reach.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import process_logs
import pytest
from cli_tool import TIMEOUT_S
from namespaces import unshare
from ports import free_port

import security
from cluster import Cluster, eventually
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("hints"), pytest.mark.full, pytest.mark.chronik_only]

PASSWORD = "a-password-that-no-hint-shows"
# The paths are relative to the node's directory, which is not the one in which the hints run.
TLS = ["tls.cert=server.pem", "tls.key=server.key"]
SECURITY = {
    "open": [],
    "password": [f"admin.password={PASSWORD}"],
    "tls": TLS,
    "tls-password": [*TLS, f"admin.password={PASSWORD}"],
}
HINT = re.compile(r"`([^`]*chronik [^`]*)`|'((?:\w+=\S+ )?chronik [^']*)'|(?:: |^ +)(chronik .*)", re.MULTILINE)
# A command, and a part of the output of the command that it suggests. The topic `only-here` is in the right cluster.
SUGGESTING = [
    ("topic describe missing", "only-here"),
    ("consume missing", "only-here"),
    ("group describe missing", "readers"),
    ("group delete --regex 'none.*' --dry-run", "readers"),
    ("node describe 9", "{port}"),
    ("status --without 9", "{port}"),
    ("config get --node 9", "{port}"),
    ("topic delete protected --dry-run", ""),
]


class Shell:
    """A user's terminal. Its home directory has a name that needs quotes."""

    def __init__(self, binary: Path, parent: Path, cleanup: ExitStack) -> None:
        self.home, self.nodes, self.cleanup = parent / "it's home", parent / "nodes", cleanup
        self.binary = binary
        for directory in (self.home / "bin", self.nodes):
            directory.mkdir(parents=True)
        for name in ("chronik", "chronik-server"):
            (self.home / "bin" / name).symlink_to(binary)
        self.environment = {
            "HOME": str(self.home),
            "TMPDIR": str(self.home),
            "PATH": f"{self.home / 'bin'}:{os.environ['PATH']}",
        }
        # As in the manual, the certificate does not name 127.0.0.1.
        names = "-subj /CN=broker -addext subjectAltName=DNS:localhost"
        security.openssl(self.nodes, f"req -x509 {security.NEW_KEY} -keyout server.key -out server.pem {names}")

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "-c", line],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def text(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, done
        return done.stdout

    def hints(self, line: str) -> list[str]:
        done = self.attempt(line)
        found = ["".join(groups) for groups in HINT.findall(done.stdout + done.stderr)]
        assert found and PASSWORD not in done.stdout + done.stderr, done
        return found

    def twice(self, line: str) -> str:
        assert PASSWORD not in line
        self.text(line)
        return self.text(line)

    def start(self, line: str, last: str) -> str:
        """Start a program in the nodes' directory, and return its output once that contains `last`."""
        log = self.nodes / f"{len(list(self.nodes.glob('*.log')))}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                ["/bin/sh", "-c", f"exec env {line}"],
                cwd=self.nodes,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        process_logs.announce(log, process)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.terminate)
        eventually("the start", lambda: last in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        return log.read_text()

    def dev(self, settings: list[str], options: str = "") -> Dev:
        sets = " ".join(f"--set {setting}" for setting in settings)
        message = self.start(f"chronik dev --any-port --format json {sets} {options}", '"nodes"')
        return Dev(message, json.loads(message.splitlines()[-1]))


@dataclass
class Dev:
    """A running `chronik dev`."""

    message: str
    ready: dict[str, str]

    @property
    def properties(self) -> Path:
        path = Path(self.ready["directory"]) / "admin.properties"
        return path if path.exists() else Path(os.devnull)

    @property
    def options(self) -> str:
        return f"-b {self.ready['bootstrap_servers']} --command-config {shlex.quote(str(self.properties))}"


def tried(message: str) -> list[str]:
    """Return the commands of a startup message."""
    block = re.search(r"^  Try +(.*(?:\n {11}\S.*)*)", message, re.MULTILINE)
    assert block, message
    return [line.strip() for line in block[1].splitlines()]


@pytest.fixture(scope="module")
def production(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with security.broker(binary, tmp_path_factory.mktemp("production"), {}) as node:
        yield node.bootstrap


@pytest.fixture
def shell(binary: Path, tmp_path_factory: pytest.TempPathFactory, production: str) -> Iterator[Shell]:
    with ExitStack() as cleanup:
        shell = Shell(binary, tmp_path_factory.mktemp("user"), cleanup)
        shell.text(f"chronik profile set default -b {production} --production")
        before = shell.text("chronik topic list")
        yield shell
        assert shell.text("chronik topic list") == before


@pytest.mark.parametrize("kind", SECURITY)
def test_commands_of_a_nodes_startup_message_work(shell: Shell, kind: str) -> None:
    # Only the node has these variables.
    pairs = [setting.split("=") for setting in SECURITY[kind]]
    variables = " ".join(f"CHRONIK_{name.upper().replace('.', '_')}={value}" for name, value in pairs)
    line = f"{variables} chronik-server --bind 127.0.0.1 --kafka-port 0 --http-port 0"
    status, create, *others = tried(shell.start(line, "Kafka Server started"))
    shell.twice(status)
    assert "hello already exists" in shell.twice(create)
    assert [other.split()[0] for other in others] == ["kcat"] * (kind == "open")


def test_startup_message_defines_chronik_if_it_is_not_on_the_path(shell: Shell) -> None:
    line = f"PATH=/nowhere {shell.binary} --bind 127.0.0.1 --kafka-port 0 --http-port 0"
    message = shell.start(line, "Kafka Server started")
    [alias] = re.findall(r"^  CLI +(.*)", message, re.MULTILINE)
    shell.twice("\n".join(["set -e; PATH=/nowhere", alias, *tried(message)[:2]]))


@pytest.mark.parametrize(("kind", "nodes"), [*((kind, 1) for kind in SECURITY), ("password", 3), ("tls", 3)], ids=str)
def test_dev_applies_a_production_file_and_its_commands_work(shell: Shell, kind: str, nodes: int) -> None:
    (shell.nodes / "topics.yaml").write_text("topics: [{name: paid, replicas: 3, config: {min.insync.replicas: 2}}]")
    dev = shell.dev(SECURITY[kind], f"--nodes {nodes} -f topics.yaml")
    assert ("reduced the replicas of 1 topic to 1" in dev.message) == (nodes == 1)
    shell.text(f"chronik produce paid once {dev.options}")
    create, restart = tried(dev.message)
    assert "orders already exists" in shell.twice(create)
    assert "Node 1 is ready" in shell.twice(restart)


def test_demo_works_with_tls_and_variables_for_another_cluster(shell: Shell) -> None:
    dev = shell.dev(TLS, "--demo --advertise localhost")
    context = ssl.create_default_context(cafile=shell.nodes / "server.pem")
    with urllib.request.urlopen(f"{dev.ready['schema_registry_url']}/subjects", context=context) as response:
        assert "orders-value" in json.load(response)
    assert "c-" in shell.twice(f"{tried(dev.message)[0]} --value-format schema")

    registry = dev.ready["schema_registry_url"]
    others = {"CHRONIK_COMMAND_CONFIG": str(dev.properties), "CHRONIK_SCHEMA_REGISTRY_URL": registry}
    shell.environment |= others
    assert "c-" in shell.twice(f"{tried(shell.dev([], '--demo').message)[0]} --value-format schema")
    for name in others:
        del shell.environment[name]


def test_refused_control_suggests_one_for_the_same_cluster(shell: Shell) -> None:
    control = f"CHRONIK_DEV_DIR={shlex.quote(shell.dev([]).ready['directory'])} chronik dev"
    for state, refused in (("kill", "stop"), ("pause", "start")):
        shell.text(f"{control} {state} 1")
        [hint] = shell.hints(f"{control} {refused} 1")
        assert "Node 1 is ready" in shell.text(hint)


@pytest.mark.parametrize("kind", ["open", "tls-password"])
def test_suggested_commands_reach_the_same_cluster(shell: Shell, kind: str) -> None:
    dev = shell.dev(SECURITY[kind])
    address, file = dev.ready["bootstrap_servers"], shlex.quote(str(dev.properties))
    shell.text(f"chronik topic create only-here protected {dev.options}")
    shell.text(f"chronik produce only-here record {dev.options}")
    shell.text(f"chronik consume only-here --group readers --timeout 60s {dev.options}")
    shell.text(f"chronik profile set 'my test' {dev.options}")
    (shell.home / "all.properties").write_text(f"{dev.properties.read_text()}\nbootstrap.servers={address}\n")
    selections = [
        f"chronik {{}} {dev.options}",
        "chronik-server --profile 'my test' {}",
        "chronik {} --command-config all.properties",
        "CHRONIK_PROFILE='my test' chronik {}",
        f"CHRONIK_BOOTSTRAP={address} CHRONIK_COMMAND_CONFIG={file} chronik {{}}",
    ]
    for selection in selections:
        shell.text(f"chronik topic alter protected deletion.protection=true --yes {dev.options}")
        for command, expected in SUGGESTING:
            hint = shell.hints(selection.format(command))[-1]
            # A change needs a confirmation.
            output = shell.twice(hint if expected else f"{hint} --yes")
            assert expected.format(port=address.rpartition(":")[2]) in output, (hint, output)
        shell.text(f"chronik topic delete protected --dry-run {dev.options}")


@dataclass
class Case:
    """A situation, and the hint that it provokes. In its commands, `c` is `chronik` for the cluster."""

    #: Commands, of which the last prints the hint.
    script: str
    #: The start of the hint, after `chronik`.
    hint: str
    #: A part of the output of the hint's first run.
    output: str
    #: The error of the second run, if the first has removed the object.
    repeated: str = ""
    #: Words to replace: placeholders, and an option with which the command never exits.
    values: tuple[tuple[str, str], ...] = ()
    needs_users: bool = False


# In this order, on three nodes with a bucket. `seen` is a topic with a record, which the group `readers` has read.
CASES = [
    Case("c topic create min.insync.replicas=1 -- -loose end.; c doctor loss", "topic alter", "-loose"),
    Case("c topic list 'none.*'", "topic list --all", "__consumer_offsets"),
    Case("c topic alter seen", "topic alter orders", "retention.ms", values=(("orders", "seen"),)),
    Case("c topic create a=b", "topic create refunds", "refunds"),
    Case("c produce new a", "topic create new", "new was created"),
    Case("c produce -- -new a", "topic create", "-new was created"),
    Case("c produce missing a", "topic list", "seen"),
    Case("c topic create deletion.protection=true -- -kept; c topic delete -- -kept", "topic alter", "Done"),
    Case("c topic create one -r 1; c doctor loss", "topic alter one", "Done"),
    Case(
        "c topic create two -r 1; c topic alter two replicas=2 --yes",
        "move list --watch",
        "",
        values=(("--watch", ""),),
    ),
    Case("c topic create grown -r 1; apply 'topics: [{name: grown, replicas: 3}]'", "topic alter", "Done"),
    Case("apply nonsense", "apply --help", "Usage"),
    Case("c topic undelete missing", "topic undelete --list", ""),
    Case("c config set log.retention.nothing=1 --dry-run", "config get --all", "log.retention.ms"),
    Case("c config set num.network.threads=5 --yes; c doctor configs", "config unset", "Done"),
    Case("c quota delete --user nobody", "quota list", "no quotas"),
    Case("c node demote 3 --yes; c doctor nodes", "node reinstate 3", "3"),
    Case("c set-aside list --node 9", "node list", "127.0.0.1"),
    Case("c group delete-offsets readers --topic new", "group list", "readers"),
    Case("c group copy readers 'a; b' --yes; c produce seen b; c doctor groups", "group describe 'a; b'", "seen"),
    Case(
        "c group copy readers end, --yes; c topic trim seen --before end --yes; c group describe end,",
        "group reset",
        "Done",
    ),
    Case("c doctor retention", "group reset readers", "Done"),
    Case("c transaction describe missing", "transaction list", ""),
    Case("c transaction abort --topic seen -p 0 --start-offset 1", "transaction producers", ""),
    Case("c transaction find-hanging --node 9", "node list", "127.0.0.1"),
    Case("c link status missing", "link list", "no links"),
    Case("c schema list", "schema create", "id 1", values=(("SUBJECT", "seen-value"), ("FILE", "a.avsc"))),
    Case("c schema get missing", "schema list", "seen-value"),
    Case("c schema get seen-value --version 9", "schema list SUBJECT", "1", values=(("SUBJECT", "seen-value"),)),
    Case("c topic delete _schemas", "schema release", "Done"),
    Case("c schema status", "schema adopt", "Done"),
    Case("c table list", "topic alter TOPIC", "Done", values=(("TOPIC", "new"),)),
    Case("c table describe seen", "topic alter seen", "Done"),
    Case("c table describe missing", "table list", ""),
    Case(
        "await c table describe seen; c produce seen c; c topic trim seen --before end --yes", "table rebuild", "Done"
    ),
    Case("await c table describe new; c topic delete new --yes", "table drop", "Done", "does not exist"),
    Case("c user password missing", "user list", "", needs_users=True),
    Case("c user create alice; c user create alice", "user password alice", "alice", needs_users=True),
    Case(
        "c acl create --allow-principal bob --producer --topic seen --yes;"
        " apply 'acls: [{principal: bob, topic: one, operations: [read]}]'",
        "acl list",
        "seen",
        needs_users=True,
    ),
    Case("c user create bob; c user delete bob --yes", "acl delete", "Done", needs_users=True),
]


def run_hint(shell: Shell, hint: str) -> subprocess.CompletedProcess[str]:
    """Run a hint as printed, and confirm its change if it asks."""
    done = shell.attempt(f"echo a-new-password | {hint}")
    if "without a terminal; use --yes" not in done.stderr:
        return done
    command, separator, names = hint.partition(" -- ")
    return shell.attempt(f"{command} --yes{separator}{names}")


def fault_of(shell: Shell, dev: Dev, case: Case) -> str | None:
    """Provoke a hint, run it twice, and return what went wrong."""
    functions = f"""c() {{ echo a-password | chronik {dev.options} "$@"; }}
        apply() {{ echo "$1" | chronik {dev.options} apply -f - --dry-run; }}
        await() {{ for _ in $(seq 100); do "$@" >/dev/null 2>&1 && break; sleep 0.2; done; }}"""
    provoked = shell.attempt(f"{functions}\n{case.script}")
    message = provoked.stdout + provoked.stderr
    hints = ["".join(groups) for groups in HINT.findall(message)]
    hint = next((it for it in hints if it.startswith(f"chronik {case.hint}")), None)
    if hint is None or PASSWORD in message:
        return f"printed {message}"
    for placeholder, value in case.values:
        hint = hint.replace(f" {placeholder} ", f" {value} ", 1)
    first, second = run_hint(shell, hint), run_hint(shell, hint)
    if first.returncode != 0 or case.output not in first.stdout + first.stderr:
        return f"suggested {hint}, which printed {first.stdout}{first.stderr}"
    if (second.returncode != 0) != bool(case.repeated) or case.repeated not in second.stderr:
        return f"suggested {hint}, whose second run printed {second.stdout}{second.stderr}"
    return None


@pytest.mark.parametrize("kind", ["open", "tls-password"])
def test_each_hint_runs_twice_as_printed(shell: Shell, kind: str) -> None:
    bucket = [f"remote.storage.url=file://{shell.nodes}/bucket", "remote.log.manager.task.interval.ms=1000"]
    dev = shell.dev([*SECURITY[kind], *bucket, "num.partitions=1", "auto.create.topics.enable=false"], "--nodes 3")
    (shell.home / "a.avsc").write_text('"string"')
    (shell.home / "b.avsc").write_text('"bytes"')
    for command in ("topic create seen", "produce seen a", "consume seen --group readers --timeout 60s"):
        shell.text(f"chronik {command} {dev.options}")
    cases = [case for case in CASES if kind != "open" or not case.needs_users]
    faults = [f"{case.script}: {fault}" for case in cases if (fault := fault_of(shell, dev, case))]
    assert not faults, "\n".join(faults)


def test_names_that_look_like_commands_are_printed_unchanged(shell: Shell) -> None:
    dev = shell.dev([])
    shell.text(f"chronik topic create seen -p 1 {dev.options}")
    shell.text(f"chronik produce seen a {dev.options}")
    names = ["a: chronik status", "run 'chronik status'", "`chronik status`"]
    for name in names:
        for command in ("group describe", "transaction describe", "link status"):
            error = shell.attempt(f"chronik {command} {shlex.quote(name)} --timeout 60s {dev.options}").stderr
            # Only the hint gets the options.
            assert name in error and re.findall(r"(\S+) -b ", error) == ["list"], error
        shell.text(f"chronik consume seen --group {shlex.quote(name)} --timeout 60s {dev.options}")
    shell.text(f"chronik produce seen b {dev.options}")
    # These commands get the names from the cluster.
    findings = shell.text(f"chronik doctor groups {dev.options}")
    described = shell.text(f"chronik group describe --regex '.*' {dev.options}")
    for name in names:
        assert f"{name} has no members" in findings and name in described, (findings, described)


@pytest.mark.parametrize(("store", "nodes"), [("pem", 1), ("pkcs12", 1), ("pkcs12", 3), ("inline", 1)])
def test_dev_with_a_key_store_serves_tls_and_its_commands_work(shell: Shell, store: str, nodes: int) -> None:
    chain, key = ((shell.nodes / name).read_text() for name in ("server.pem", "server.key"))
    (shell.nodes / "store.pem").write_text(key + chain)
    security.openssl(
        shell.nodes, f"pkcs12 -export -in server.pem -inkey server.key -out a.p12 -passout pass:{PASSWORD}"
    )
    settings = {
        "pem": ["ssl.keystore.location=store.pem"],
        "pkcs12": ["ssl.keystore.location=a.p12", f"ssl.keystore.password={PASSWORD}"],
        "inline": [f"ssl.keystore.certificate.chain={chain}", f"ssl.keystore.key={key}"],
    }
    dev = shell.dev([shlex.quote(setting) for setting in settings[store]], f"--nodes {nodes}")
    assert "speaks TLS" in shell.attempt(f"chronik status -b {dev.ready['bootstrap_servers']}").stderr
    assert "orders already exists" in shell.twice(tried(dev.message)[0])


def test_advice_of_doctor_and_names_that_need_quotes_work(shell: Shell) -> None:
    dev = shell.dev(SECURITY["tls-password"], "--nodes 3")
    shell.text(f"chronik topic create risky unclean.leader.election.enable=true min.insync.replicas=2 {dev.options}")
    [advice] = [hint for hint in shell.hints(f"chronik doctor {dev.options}") if "unclean" in hint]
    shell.twice(f"{advice} --yes")
    assert "unclean" not in shell.attempt(f"chronik doctor {dev.options}").stdout
    for name in ("o'neil; x", "-x"):
        create = f"echo new-password | chronik user create {dev.options} -- {shlex.quote(name)}"
        shell.text(create)
        [hint] = shell.hints(create)
        shell.twice(f"echo another-password | {hint}")


def test_secret_options_become_placeholders(shell: Shell) -> None:
    dev = shell.dev(SECURITY["password"])
    properties = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512", "sasl.username=admin"]
    jaas = f'{security.JAAS.format("scram.ScramLoginModule")} username="admin" password="{PASSWORD}";'
    for secret in (f"sasl.password={PASSWORD}", f"sasl.jaas.config={jaas}"):
        given = [*properties, secret, f"basic.auth.user.info=a:{PASSWORD}"]
        options = " ".join(f"--command-property {shlex.quote(word)}" for word in given)
        registry = f"--schema-registry http://a:{PASSWORD}@127.0.0.1:{free_port()}"
        [hint] = shell.hints(f"chronik topic describe missing -b {dev.ready['bootstrap_servers']} {options} {registry}")
        shell.text(hint.replace(f"{secret.partition('=')[0]}=SECRET", shlex.quote(secret)))


def test_schema_that_mentions_a_command_is_printed_unchanged(shell: Shell) -> None:
    dev = shell.dev([])
    schema = {"type": "record", "name": "A", "doc": "run 'chronik status'", "fields": []}
    (shell.home / "a.avsc").write_text(json.dumps(schema))
    shell.text(f"chronik schema create a a.avsc {dev.options}")
    assert "run 'chronik status'" in shell.text(f"chronik schema get a {dev.options}")


def test_error_names_the_protocol_that_the_port_expects(shell: Shell) -> None:
    encrypted, plain = shell.dev(TLS), shell.dev([])
    file = shlex.quote(str(encrypted.properties))
    for options, expected in (
        (f"-b {encrypted.ready['bootstrap_servers']}", "speaks TLS; set security.protocol to SSL"),
        (f"-b {plain.ready['bootstrap_servers']} --command-config {file}", "not TLS; set security.protocol to PLAIN"),
    ):
        done = shell.attempt(f"chronik status {options}")
        assert (done.returncode, expected in done.stderr) == (3, True), done


def test_flags_of_the_server_apply_before_and_after_a_subcommand(shell: Shell) -> None:
    port = free_port()
    shell.start(f"chronik-server --bind 127.0.0.1 --kafka-port 0 --http-port {port}", "Kafka Server started")
    (shell.home / "node.toml").write_text(f'admin.password = "{PASSWORD}"\n')
    (shell.home / "server.properties").write_text("log.dirs=/from-file\n")
    for before, command, after, expected in (
        ("--config node.toml", "client-properties", "", PASSWORD),
        (f"--admin-password {PASSWORD}", "client-properties", "", PASSWORD),
        ("--data-dir /first", "data-dir", "", "/first"),
        ("--data-dir /first", "data-dir", "--data-dir /second", "/second"),
        ("--properties server.properties", "data-dir", "", "/from-file"),
        ("--override log.dirs=/override", "data-dir", "server.properties", "/override"),
        ("--data-dir x", "topic", "list", "--data-dir cannot precede the command 'topic'"),
        ("--data-dir=x", "status", "", "--data-dir cannot precede the command 'status'"),
        ("--data-dir topic", "data-dir", "", "topic"),
        ("--data-dir elsewhere", "quorum", "", "elsewhere"),
        ("--data-dir elsewhere", "forget-kafka", "", "elsewhere"),
        (f"--http-port {port}", "health", "--http-bind 127.0.0.1", "ready"),
        ("--config node.toml", "client-properties", "--pid 1", "remove the other flags"),
        ("", "client-properties", "--pid $$", "cannot read the settings of a node"),
    ):
        done = shell.attempt(f"chronik-server {before} {command} {after}; true")
        assert expected in done.stdout + done.stderr, done


@pytest.mark.namespaces
@pytest.mark.needs("iproute2")
def test_default_http_port_is_found_if_localhost_is_ipv6_first(shell: Shell) -> None:
    (shell.home / "hosts").write_text("::1 localhost\n127.0.0.1 localhost\n")
    (shell.home / "script").write_text("""set -e
        ip link set lo up
        mount --bind hosts /etc/hosts
        chronik-server >log 2>&1 &
        until grep -q 'Kafka Server started' log; do kill -0 $!; sleep 0.05; done
        for address in localhost '[::1]'; do
            for command in events clients 'doctor limits'; do chronik $command -b "$address"; done
        done""")
    shell.text(shlex.join([*unshare("--net", "--pid", "--kill-child", "--mount-proc"), "sh", "script"]))


def test_nodes_with_one_http_address_are_not_counted_twice(shell: Shell, binary: Path) -> None:
    """As with published container ports, all nodes advertise one host, and have the same HTTP port."""
    port = free_port()
    with Cluster(binary, settings={"CHRONIK_HTTP_PORT": str(port)}) as cluster:
        for number, node in enumerate(cluster.nodes, 1):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": f"127.0.0.{number}"}
        security.start_cluster(cluster)
        done = shell.attempt(f"chronik clients -b {cluster.nodes[0].bootstrap}")
        assert "the HTTP port of node 3 is unknown from here" in done.stderr, done


@pytest.mark.namespaces
@pytest.mark.needs("iproute2")
@pytest.mark.parametrize(
    ("options", "host"),
    [
        ("--bind 0.0.0.0", "127.0.0.1"),
        ("--bind :: --advertise 127.0.0.3", "127.0.0.3"),
        ("--bind 127.0.0.2 --nodes 3", "127.0.0.2"),
    ],
)
def test_dev_serves_another_address_only_on_request(shell: Shell, options: str, host: str) -> None:
    (shell.home / "script").write_text(f"""set -e
        ip link set lo up
        check='chronik node list -b 127.0.0.2:9092 && chronik dev restart 1 && chronik topic create a'
        if chronik dev --set kafka.port=9092 -- sh -c "$check"; then exit 1; fi
        chronik dev --set kafka.port=9092 {options} -- sh -c "$check" """)
    output = shell.text(shlex.join([*unshare("--net", "--pid", "--kill-child", "--mount-proc"), "sh", "script"]))
    assert f"{host}:9092" in output


def test_dev_warns_if_expected_clients_cannot_connect(shell: Shell) -> None:
    assert "add --bind 0.0.0.0" in shell.dev([f"external.listeners=OUTSIDE:{free_port()}"]).message
    assert "add --bind 0.0.0.0" in shell.start("CHRONIK_IMAGE=1 chronik dev --any-port", "Ctrl-C")


def test_python_cluster_warns_of_missing_records_and_lists_all_registries(shell: Shell) -> None:
    (shell.home / "script.py").write_text("""
import pathlib, pytest
from chronik import ChronikWarning, Cluster

with Cluster(3, bind="127.0.0.2") as cluster:
    cluster.run("topic", "create", "orders", "-p", 1)
    cluster.run("produce", "orders", input="record\\n" * 25)
    with pytest.warns(ChronikWarning, match="only the last 10 records"):
        cluster.run("consume", "orders")
    assert len(cluster.run("consume", "orders", "-n", 30).split()) == 25
    cluster.run("topic", "list", "--command-config", pathlib.Path("/dev/null"))
    urls = cluster.schema_registry_urls.split(",")
    assert urls == [node.schema_registry_url for node in cluster.nodes] and "127.0.0.2" in urls[0]
""")
    python = f"PYTHONPATH={ROOT / 'packaging/python'} {sys.executable} -B -W error::UserWarning"
    shell.text(f"{python} script.py")
    assert shell.text("chronik dev --nodes 3 -- printenv SCHEMA_REGISTRY_URLS").count("http://") == 3
