"""`chronik dev`: its start, its options and errors, its controls, and its end."""

from __future__ import annotations

import json
import os
import pty
import shutil
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.cookiejar import CookieJar
from pathlib import Path
from typing import Any

import process_logs
import pytest
from namespaces import unshare
from processes_below import Descendants

from cluster import eventually

pytestmark = [pytest.mark.suite("dev"), pytest.mark.full, pytest.mark.chronik_only]

TOPICS = "topics: [{name: invoices, partitions: 6}]\n"
# Joins a group, and prints a line once it has the partitions.
CONSUMER = """
import sys
from confluent_kafka import Consumer
consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "g", "group.protocol": sys.argv[2]})
consumer.subscribe(["orders"], on_assign=lambda _, partitions: partitions and print("assigned", flush=True))
while True:
    consumer.poll(0.1)
"""


class Machine:
    """A developer's shell, with its own working directory and TMPDIR."""

    def __init__(self, binary: Path, home: Path) -> None:
        self.home, self.temporary, self.program = home, home / "tmp", home / "chronik"
        self.temporary.mkdir()
        self.program.symlink_to(binary)
        self.environment = os.environ | {"TMPDIR": str(self.temporary), "PATH": f"{home}:{os.environ['PATH']}"}
        self.cleanup = ExitStack()

    def run(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.program, *arguments],
            cwd=self.home,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def spawn(self, *command: str | Path, stdin: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            command, cwd=self.home, env=self.environment, stdin=stdin, stdout=subprocess.PIPE, text=True
        )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def start(self, *options: str) -> Run:
        return Run(self, self.spawn(self.program, "dev", "--any-port", "--format", "json", *options))

    def directories(self) -> list[Path]:
        return sorted(self.temporary.iterdir())


class Run:
    """A `chronik dev` that is ready."""

    def __init__(self, machine: Machine, process: subprocess.Popen[str]) -> None:
        self.machine, self.process = machine, process
        self.ready = json.loads(next_line(process))
        for log in Path(self.ready["directory"]).glob("node-*.log"):
            process_logs.announce(log, process)
        self.variables = {
            "CHRONIK_BOOTSTRAP": self.ready["bootstrap_servers"],
            "CHRONIK_DEV_DIR": self.ready["directory"],
        }

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        return self.machine.run(*line.split(), **self.variables)

    def text(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, done
        return done.stdout

    def json(self, line: str) -> Any:
        return json.loads(self.text(f"{line} --format json"))

    def port(self, node: int) -> int:
        return int(self.ready["nodes"][node - 1]["address"].rpartition(":")[2])

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait()


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    line = process.stdout.readline()
    assert line, f"the process exited with code {process.wait()}"
    return line


def post(url: str, body: object, opener: urllib.request.OpenerDirector | None = None) -> Any:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    try:
        response = (opener or urllib.request.build_opener()).open(request)
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{url}: {error.code} {error.read()!r}") from None
    with response:
        return json.load(response)


@pytest.fixture
def machine(binary: Path, tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(binary, tmp_path)
    with machine.cleanup:
        yield machine


@pytest.mark.default(normal="dev")
def test_command_gets_a_ready_cluster_and_its_exit_code_is_returned(machine: Machine) -> None:
    (machine.home / "topics.yaml").write_text(TOPICS)
    script = """chronik produce invoices paid -p 5 >&2 && chronik dev restart 1 >&2 && chronik consume invoices
        echo "$KAFKA_BOOTSTRAP_SERVERS $SCHEMA_REGISTRY_URL"; exit 7"""
    # A node would refuse to start with any of these.
    inherited = {"CHRONIK_NUM_PARTITIONS": "none", "KAFKA_LISTENERS": "nonsense", "CHRONIK_CONFIG": "missing.toml"}
    done = machine.run("dev", "-f", "topics.yaml", "--format", "json", "--", "sh", "-c", script, **inherited)
    assert done.returncode == 7, done
    line, record, variables = done.stdout.splitlines()
    ready = json.loads(line)
    assert (record, variables) == ("paid", f"{ready['bootstrap_servers']} {ready['schema_registry_url']}")
    assert "group.disconnected.member.timeout.ms=1000" in done.stderr
    assert machine.directories() == []


@pytest.mark.default(failure="dev")
def test_nothing_outlives_a_killed_supervisor_and_the_next_run_removes_its_directory(machine: Machine) -> None:
    run = machine.start("--", "sh", "-c", "trap '' TERM HUP; sleep 600 & echo started; wait")
    next_line(run.process)
    run.text("dev pause 1")
    descendants = Descendants(run.process.pid)
    assert run.ready["nodes"][0]["pid"] in descendants.start_times
    run.stop(signal.SIGKILL)
    descendants.assert_all_exit()
    assert machine.directories() == [Path(run.ready["directory"])]
    assert run.attempt("dev kill 1").returncode == 3
    assert machine.run("dev", "--", "true").returncode == 0
    assert machine.directories() == []


def test_only_directories_that_are_proven_abandoned_are_removed(machine: Machine) -> None:
    running, killed = machine.start(), machine.start()
    descendants = Descendants(killed.process.pid)
    killed.stop(signal.SIGKILL)
    descendants.assert_all_exit()
    abandoned = Path(killed.ready["directory"])
    copy, unmarked, link = (machine.temporary / f"chronik-dev-{name}" for name in ("copy", "unmarked", "link"))
    shutil.copytree(abandoned, copy, ignore=shutil.ignore_patterns("control"))
    unmarked.mkdir()
    (machine.home / "target").mkdir()
    (machine.home / "target/supervisor.lock").write_text(link.name)
    link.symlink_to(machine.home / "target")
    assert machine.run("dev", "--", "true").returncode == 0
    assert machine.directories() == sorted([copy, unmarked, link, Path(running.ready["directory"])])
    assert (link / "supervisor.lock").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_signal_ends_a_paused_node_and_removes_the_data(machine: Machine, number: int) -> None:
    command = ["env", "--default-signal", str(machine.program), "dev", "--any-port", "--format=json"]
    run = Run(machine, machine.spawn(*command))
    run.text("dev pause 1")
    descendants = Descendants(run.process.pid)
    assert run.stop(number) == 0
    descendants.assert_all_exit()
    assert machine.directories() == []


def test_hangup_is_ignored_under_nohup(machine: Machine) -> None:
    run = Run(machine, machine.spawn("nohup", machine.program, "dev", "--any-port", "--format=json"))
    run.process.send_signal(signal.SIGHUP)
    run.text("dev restart 1")
    run.text("topic create orders")


def test_signal_reaches_the_command_while_the_cluster_still_runs(machine: Machine) -> None:
    script = "trap 'chronik topic create late && exit 5' TERM; echo started; sleep 600 & wait"
    run = machine.start("--", "sh", "-c", script)
    next_line(run.process)
    assert run.stop() == 5


def test_command_on_a_terminal_reads_it_and_ends_with_a_killed_supervisor(machine: Machine) -> None:
    terminal, end = pty.openpty()
    machine.cleanup.callback(os.close, terminal)
    machine.cleanup.callback(os.close, end)
    command = ["sh", "-c", 'read word; echo "$word"; exec sleep 600']
    process = machine.spawn("setsid", "--ctty", machine.program, "dev", "--", *command, stdin=end)
    os.write(terminal, b"typed\n")
    assert next_line(process) == "typed\n"
    descendants = Descendants(process.pid)
    process.kill()
    descendants.assert_all_exit()


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("--set num.partitons=1", 2, "num.partitons in --set is not a Chronik setting; did you mean num.partitions?"),
        ("--set num.partitions=many", 2, "num.partitions in --set is 'many', and should be"),
        ("--set num.partitions", 2, "should be NAME=VALUE"),
        ("--set log.dirs=x", 2, "use --data-dir"),
        ("--set kafka.port=x", 2, "should be a port number"),
        ("--nodes 2", 2, "expected 1 or 3"),
        ("-f missing.yaml", 2, "cannot read missing.yaml"),
        ("-f bad.yaml", 2, "bad.yaml, line 1"),
        ("-f bad-config.yaml", 1, "bad-config.yaml, line 1"),
        ("--set security=enforced", 2, "pass one as --set CHRONIK_NAME=VALUE"),
        ("--set bind=0.0.0.0", 2, "use --bind"),
        ("--advertise localhost:1", 2, "expected a host without a port"),
        ("--data-dir bad.yaml", 1, "cannot create --data-dir bad.yaml"),
        ("--data-dir node-data", 2, "is the data directory of a node"),
        ("-b localhost:1", 2, "would have no effect"),
        ("kill 1", 2, "takes no options"),
        ("--", 2, "no command follows"),
        ("-- no-such-program", 127, "cannot run 'no-such-program'"),
        ("-- ./bad.yaml", 126, "cannot run './bad.yaml'"),
    ],
)
def test_mistake_is_explained_and_leaves_nothing(machine: Machine, line: str, code: int, text: str) -> None:
    (machine.home / "bad.yaml").write_text("topics: [{name: orders, partitons: 1}]\n")
    (machine.home / "bad-config.yaml").write_text("topics: [{name: orders, config: {cleanup.policy: never}}]\n")
    (machine.home / "node-data/raft").mkdir(parents=True)
    done = machine.run("dev", "--any-port", *line.split())
    assert (done.returncode, done.stdout, text in done.stderr) == (code, "", True), done.stderr
    assert machine.directories() == []


def test_setting_without_effect_gets_a_warning(machine: Machine) -> None:
    done = machine.run("dev", "--set", "num.io.threads=3", "--", "true")
    assert done.returncode == 0 and "num.io.threads in --set" in done.stderr, done


def test_busy_port_is_named(machine: Machine) -> None:
    port = machine.start().port(1)
    done = machine.run("dev", "--any-port", "--set", f"schema.registry.port={port}")
    assert done.returncode == 1 and f"port {port}: it is in use" in done.stderr and "--any-port" in done.stderr, done


def test_node_that_dies_during_the_start_ends_the_run_with_its_error(machine: Machine) -> None:
    for node in (1, 2, 3):
        (machine.home / f"data/node-{node}").mkdir(parents=True)
    (machine.home / "data/node-2/other-program").mkdir()
    (machine.home / "data/node-2/other-program/file").write_text("data")
    done = machine.run("dev", "--nodes", "3", "--any-port", "--data-dir", "data", "--format", "json")
    assert (done.returncode, done.stdout) == (1, ""), done
    assert "node 2 has exited" in done.stderr and "other-program" in done.stderr, done.stderr
    assert machine.directories() == []


@pytest.mark.parametrize("nodes", ["1", "3"])
def test_data_directory_is_kept_for_a_run_on_other_ports(machine: Machine, nodes: str) -> None:
    options = ["--nodes", nodes, "--data-dir", "data", "--demo"]
    first = machine.start(*options)
    first.text("produce payments kept")
    assert first.stop() == 0
    second = machine.start(*options)
    records = second.text("consume payments --from start").splitlines()
    assert (len(records), records[-1]) == (11, "kept")
    second.text("produce payments more")
    other = machine.run("dev", "--any-port", "--nodes", "3" if nodes == "1" else "1", "--data-dir", "data")
    assert other.returncode == 2 and f"pass --nodes {nodes}" in other.stderr, other
    assert machine.run("dev", "--any-port", *options).returncode == 1


def test_demo_has_schemas_records_a_lagging_group_and_dead_letters(machine: Machine) -> None:
    run = machine.start("--demo")
    assert json.loads(run.text("consume orders -n 1 --value-format schema"))["customer"].startswith("c-")
    assert "Ada" in run.text("consume customers --value-format schema")
    assert [(group["group"], group["lag"]) for group in run.json("group list")["groups"]] == [("billing", 40)]
    letter = run.text("consume dlq.payments -n 1 --format json")
    assert "__dlq.errors.offset" in letter and json.loads(letter)["value"] in run.text("consume payments --from 7 -n 1")


def await_rows(run: Run, count: int) -> str:
    """Wait until the demo's table has this many rows, and return its location."""
    eventually("the rows", lambda: run.json("table describe orders")["row_count"] == count)
    return run.json("table describe orders")["location"]


@pytest.mark.parametrize("nodes", ["1", "3"])
def test_demo_table_continues_in_a_run_without_the_option(machine: Machine, nodes: str) -> None:
    first = machine.start("--nodes", nodes, "--data-dir", "my data", "--demo")
    location = await_rows(first, 60)
    assert first.stop() == 0
    second = machine.start("--nodes", nodes, "--data-dir", "tmp/../my data")
    second.text("produce orders more")
    assert await_rows(second, 61) == location
    with urllib.request.urlopen(f"{second.ready['iceberg_catalog_url']}/v1/namespaces/kafka/tables") as response:
        assert [table["name"] for table in json.load(response)["identifiers"]] == ["orders"]


@pytest.mark.parametrize("is_own", [False, True])
def test_demo_removes_its_bucket_but_not_that_of_the_user(machine: Machine, is_own: bool) -> None:
    run = machine.start("--demo", *[f"--set=remote.storage.url=file://{machine.home}/own"] * is_own)
    location = Path(await_rows(run, 60).removeprefix("file://"))
    assert location.is_dir() and run.stop() == 0
    assert (location.exists(), machine.directories()) == (is_own, [])


def test_demo_runs_without_a_table_if_it_cannot_have_one(machine: Machine) -> None:
    for setting, text in (("remote.storage.url=", "need a bucket"), ("log.remote.backup.enable=false", "no table")):
        done = machine.run("dev", "--demo", "--set", setting, "--", "true")
        assert (done.returncode, text in done.stderr, "ATTACH" in done.stderr) == (0, True, False), done


def test_registry_and_console_are_writable_at_once_and_defaults_apply(machine: Machine) -> None:
    run = machine.start("--nodes", "3", "--set", "num.partitions=2")
    assert post(f"{run.ready['schema_registry_url']}/subjects/a/versions", {"schema": '"string"'})["id"] == 1
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(CookieJar()))
    browser.open(run.ready["console_url"]).close()
    console = run.ready["console_url"].partition("/?")[0]
    browser.addheaders += [("Origin", console)]
    post(f"{console}/api/v1/topics", {"topic": "orders"}, browser)
    run.text("consume orders --group billing")
    topics = run.json("topic describe orders __consumer_offsets")["topics"]
    shapes = {topic["topic"]: [len(partition["in_sync"]) for partition in topic["partitions"]] for topic in topics}
    assert shapes == {"orders": [3, 3], "__consumer_offsets": [3, 3, 3]}
    assert all(Path(node["log_file"]).is_file() for node in run.ready["nodes"])
    assert Path(run.ready["directory"]).stat().st_mode & 0o777 == 0o700


def test_secured_cluster_gets_its_file_and_its_demo_data(machine: Machine) -> None:
    (machine.home / "acls.yaml").write_text("acls: [{principal: shop, operations: read, topic: orders}]\n")
    run = machine.start("--set", "admin.password=a-long-test-password", "-f", "acls.yaml", "--demo")
    assert "shop" in run.text(f"acl list --command-config {run.ready['directory']}/admin.properties")
    assert run.attempt("topic list").returncode != 0
    done = machine.run("dev", "--set", "admin.password=a-long-test-password", "--", "chronik", "topic", "list")
    assert done.returncode == 0, done


@pytest.mark.heavy
def test_nodes_are_in_sync_although_a_partition_with_a_lost_log_is_offline(machine: Machine) -> None:
    run = machine.start("--nodes", "3")
    run.text("topic create orders -p 1 min.insync.replicas=1")
    run.text("produce orders paid")
    for node in (2, 3, 1):
        run.text(f"dev stop {node}")
    shutil.rmtree(Path(run.ready["directory"]) / "node-1" / "orders-0")
    for node in (1, 2, 3):
        run.text(f"dev start {node}")
    assert "orders-0 is offline" in run.attempt("status").stdout


@pytest.mark.heavy
def test_each_control_has_taken_effect_when_it_returns(machine: Machine) -> None:
    run = machine.start("--nodes", "3")
    run.text("topic create orders -p 1")

    def in_sync() -> list[int]:
        return sorted(run.json("topic describe orders")["topics"][0]["partitions"][0]["in_sync"])

    def refusal(line: str) -> str:
        done = run.attempt(f"dev {line}")
        assert done.returncode in (1, 2), done
        return done.stderr

    for control in ("kill", "stop"):
        run.text(f"dev {control} 2")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", run.port(2)))
        assert "is not running" in refusal(f"{control} 2")
        run.text(f"produce orders {control}")
        assert run.json("dev start 2")["state"] == "ready"
        assert in_sync() == [1, 2, 3]
    assert "Shut down" in Path(run.ready["nodes"][1]["log_file"]).read_text()

    pid = run.json("dev pause 3")["pid"]
    assert Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"
    assert "is paused" in refusal("start 3")
    run.variables["CHRONIK_BOOTSTRAP"] = run.ready["nodes"][0]["address"]
    eventually("the paused node leaves the ISR", lambda: in_sync() == [1, 2])
    run.text("dev resume 3")
    assert in_sync() == [1, 2, 3]
    assert "already running" in refusal("resume 3")
    assert "there is no node 4" in refusal("kill 4")
    assert run.json("dev restart 3")["pid"] != pid

    for node in (1, 2, 3):
        run.text(f"dev kill {node}")
    states = [run.json(f"dev start {node}")["state"] for node in (1, 2, 3)]
    assert (states, in_sync()) == (["waiting for a majority", "ready", "ready"], [1, 2, 3])
    assert run.text("consume orders").split() == ["kill", "stop"]


@pytest.mark.parametrize(
    ("protocol", "options", "members"),
    [("classic", [], 0), ("consumer", [], 0), ("classic", ["--set", "group.disconnected.member.timeout.ms=-1"], 1)],
    ids=["classic", "consumer", "off"],
)
def test_killed_consumer_is_removed_unless_that_is_turned_off(
    machine: Machine, protocol: str, options: list[str], members: int
) -> None:
    run = machine.start(*options)
    run.text("topic create orders")
    consumer = machine.spawn(sys.executable, "-c", CONSUMER, run.ready["bootstrap_servers"], protocol)
    next_line(consumer)
    consumer.kill()
    log = Path(run.ready["nodes"][0]["log_file"])
    if members:
        with pytest.raises(AssertionError):
            eventually("a removal", lambda: "closed its last connection" in log.read_text(), timeout_s=3)
    else:
        eventually("the removal", lambda: "closed its last connection" in log.read_text())
    assert [group["member_count"] for group in run.json("group list")["groups"]] == [members]


@pytest.mark.heavy
def test_twenty_parallel_starts_succeed(machine: Machine) -> None:
    def start(number: int) -> subprocess.CompletedProcess[str]:
        script = f"chronik topic create t >&2 && chronik produce t {number} >&2 && chronik consume t"
        return machine.run("dev", "--nodes", "1" if number % 5 else "3", "--", "sh", "-c", script)

    with ThreadPoolExecutor(20) as threads:
        for number, done in enumerate(threads.map(start, range(20))):
            assert (done.returncode, done.stdout) == (0, f"{number}\n"), done.stderr
    assert machine.directories() == []


@pytest.mark.namespaces
@pytest.mark.needs("iproute2", "curl")
def test_default_ports_serve_both_loopback_addresses_and_select_the_cluster(machine: Machine) -> None:
    script = """set -e
        ip link set lo up
        chronik dev >message &
        until grep -q Ctrl-C message; do kill -0 $!; sleep 0.05; done
        chronik topic create orders -b '[::1]:9092'
        curl -fs http://127.0.0.1:8081/subjects 'http://[::1]:8081/subjects' 'http://[::1]:9644/health/ready'
        chronik dev 2>&1 | grep 'port 9092: it is in use'
        chronik dev restart 1
        ss -Hltn | awk '{print $4}' | sort >listening"""
    apart = unshare("--net", "--pid", "--kill-child", "--mount-proc")
    assert machine.spawn(*apart, "sh", "-c", script).wait() == 0
    expected = {f"{host}:{port}" for host in ("127.0.0.1", "[::1]") for port in (8081, 9092, 9644)}
    assert set((machine.home / "listening").read_text().split()) == expected
