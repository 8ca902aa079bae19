"""Changes name the profile that directs them, and take offsets as they were printed or exported."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cli_tool import Tool, await_group_coordinators, make_topic, rows
from ports import free_port

import kafka_tools
from cluster import eventually
from daemon import Chronik
from data import topic_name
from security import PASSWORD, broker

pytestmark = [pytest.mark.suite("cli-writes"), pytest.mark.full, pytest.mark.chronik_only]

CONSUMER_GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
# Each command that changes a cluster, in an order in which it finds something to change.
CHANGES = (
    "topic create orders -p 1",
    "produce orders x -H __connect.errors.topic=refunds",
    "apply -f topics.yaml",
    "replay orders --yes",
    "consume orders --group billing",
    "group reset billing --to start --yes",
    "group reset billing --to end --export --yes",
    "group copy billing copy --yes",
    "group delete-offsets copy --topic orders --yes",
    "group delete billing --yes",
    "topic alter orders retention=1d --yes",
    "topic trim orders --before end --yes",
    "config set retention=2d --topic orders --yes",
    "config unset retention --topic orders --yes",
    "schema create orders-value text.avsc",
    "produce refunds '\"x\"' --value-schema text.avsc",
    "schema config orders-value --compatibility full",
    "schema config orders-value --reset",
    "schema mode orders-value --set readonly",
    "schema mode orders-value --reset",
    "schema delete orders-value --yes",
    f"user create alice <<< {PASSWORD}",
    f"user password alice <<< {PASSWORD}",
    "acl create --allow-principal alice --operation read --topic orders",
    "acl delete --principal alice --topic orders --yes",
    "quota set --user alice produce=1MB",
    "quota delete --user alice --yes",
    "user delete alice --yes",
    "remote flush",
    "topic delete refunds --yes",
    "topic undelete refunds",
    "link delete missing --yes || true",
)


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    settings = {
        "CHRONIK_SCHEMA_REGISTRY_PORT": str(free_port()),
        "CHRONIK_REMOTE_STORAGE_URL": tmp_path_factory.mktemp("bucket").as_uri(),
        "CHRONIK_REMOTE_LOG_MANAGER_TASK_INTERVAL_MS": "1000",
        "CHRONIK_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "CHRONIK_SUPER_USERS": "User:ANONYMOUS",
        "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    }
    with broker(binary, tmp_path_factory.mktemp("changes"), settings) as started:
        await_group_coordinators(started.bootstrap)
        yield started


@pytest.fixture
def tool(binary: Path, node: Chronik) -> Tool:
    return Tool(binary, node.bootstrap)


def selectors(tool: Tool, line: str) -> list[str]:
    """Run a command, and return what it names as the source of its target."""
    done = tool.shell(f"chronik {line}")
    assert done.returncode == 0, (line, done.stderr)
    assert b"changes for" not in done.stdout
    return re.findall(r"^changes for .+ at \S+, selected by (.*)$", done.stderr.decode(), re.MULTILINE)


def test_every_change_names_its_profile_once(tool: Tool, node: Chronik) -> None:
    directory = Path(tool.directory.name)
    (directory / "config/chronik").mkdir(parents=True)
    (directory / "config/chronik/profiles.toml").write_text(f'[default]\nbootstrap = "{node.bootstrap}"\n')
    (directory / "topics.yaml").write_text("topics:\n- name: refunds\n")
    (directory / "text.avsc").write_text('"string"')
    del tool.environment["CHRONIK_BOOTSTRAP"]
    named = {line: selectors(tool, line) for line in CHANGES}
    assert {line: found for line, found in named.items() if found != ["the profile 'default'"]} == {}
    for line in ("consume orders", "schema config", "schema mode", "topic undelete --list", "topic list"):
        assert selectors(tool, line) == [], line


def test_write_names_its_cluster_unless_the_caller_has_given_the_address(tool: Tool, node: Chronik) -> None:
    topic, directory = make_topic(tool, "named", "-p", "1"), Path(tool.directory.name)
    registry = f"http://127.0.0.1:{node.settings['CHRONIK_SCHEMA_REGISTRY_PORT']}"
    (directory / "client.properties").write_text(
        f"bootstrap.servers={node.bootstrap}\nschema.registry.url={registry}\n"
    )
    (directory / "config/chronik").mkdir(parents=True)
    profile = f'[prod]\nbootstrap = "{node.bootstrap}"\nproperties = "{directory}/client.properties"\n'
    (directory / "config/chronik/profiles.toml").write_text(profile)
    assert selectors(tool, f"produce {topic} x") == []
    assert "selected by CHRONIK_BOOTSTRAP" in tool.on_terminal("produce", topic, "x", width=200)
    del tool.environment["CHRONIK_BOOTSTRAP"]
    for options, expected in {
        f"-b {node.bootstrap}": [],
        "--profile prod": ["the profile 'prod'"],
        f"--profile prod -b {node.bootstrap}": ["-b, with the profile 'prod'"],
        "--command-config client.properties": ["bootstrap.servers in client.properties"],
    }.items():
        assert selectors(tool, f"produce {topic} x {options}") == expected
    (selector,) = selectors(tool, f"schema create {topic}-key - --type avro --profile prod <<< '\"long\"'")
    assert re.fullmatch("schema.registry.url in .* of the profile 'prod'", selector)


def group_at(tool: Tool, offset: int, *options: str) -> tuple[str, str]:
    """Return a new group at an offset, and its topic, which has two partitions of 1,500 records."""
    topic, group = make_topic(tool, "a-name-that-kafka-quotes", "-p", "2"), topic_name("my, group")
    for partition in "01":
        tool.text("produce", topic, "-p", partition, given=b"x\n" * 1500)
    reset = ("group", "reset", group, "--topic", topic, "--to", str(offset), "--yes", *options)
    eventually("the group exists", lambda: tool.text(*reset))
    return group, topic


def committed(tool: Tool, group: str) -> list[int]:
    return [partition["committed"] for partition in tool.json("group", "describe", group)["partitions"]]


def test_printed_numbers_are_accepted_as_input(tool: Tool) -> None:
    group, topic = group_at(tool, 1234)
    printed = rows(tool.text("group", "reset", group, "--to", "end", "--dry-run"))[0][2]
    assert printed == "1,234"
    for option, offset in {"--to=": 1234, "--to-offset=": 1234, "--to=-": 0, "--shift-by=-": 0}.items():
        assert tool.json("group", "reset", group, option + printed, "--dry-run")["changes"][0]["becomes"] == offset
    for options, count in {"--from": 266, "-n": 1234, "--from start --until": 1234}.items():
        assert len(tool.text("consume", topic, "-p", "0", *options.split(), printed).split()) == count
    tool.text("group", "describe", group, "--max-lag", printed)
    replay = ("replay", topic, "--to", make_topic(tool, "target"), "--dry-run", "--offsets", f"0:{printed}-1,240,1:7")
    assert tool.json(*replay)["changes"][0]["offsets"] == "0:1234-1240,1:7"
    tool.text("topic", "trim", topic, "--before", printed, "--yes")
    assert tool.json("topic", "describe", topic)["topics"][0]["partitions"][0]["start"] == 1234
    abort = ("transaction", "abort", "--topic", topic, "-p", "0", "--start-offset", printed, "--dry-run")
    assert "no open transaction" in tool.error_text(*abort)
    for wrong in ("1,23", "0,1", "12,34,567"):
        assert "invalid value" in tool.error_text("group", "reset", group, "--to", wrong, "--yes", code=2)


@pytest.mark.parametrize("options", [[], ["--share"]])
def test_exported_offsets_undo_a_reset(tool: Tool, tmp_path: Path, options: list[str]) -> None:
    (group, topic), file = group_at(tool, 1234, *options), tmp_path / "offsets.csv"
    saved = tool.text("group", "reset", group, "--export")
    assert saved == f'"{topic}",0,1234\n"{topic}",1,1234\n'
    assert tool.text("group", "reset", group, "--to", "5", "--export") == saved.replace(",1234", ",5")
    assert committed(tool, group) == [1234, 1234]
    assert tool.text("group", "reset", group, "--to", "5", "--export", "--yes") == saved.replace(",1234", ",5")
    file.write_text(saved.replace("\n", "\r\n"), encoding="utf-16")
    tool.text("group", "reset", group, "--from-file", str(file), "-p", "1", "--yes")
    assert committed(tool, group) == [5, 1234]
    tool.text("group", "reset", group, "--from-file", str(file), "--yes")
    assert committed(tool, group) == [1234, 1234]
    tool.text("group", "reset", group, "--from-file", "-", "--yes", given=f",,\r\n{topic},0,6\r\n,,\r\n".encode())
    assert committed(tool, group) == [6, 1234]


def test_invalid_file_changes_nothing(tool: Tool, tmp_path: Path) -> None:
    (group, topic), file = group_at(tool, 7), tmp_path / "offsets.csv"
    for second, code, message in (
        (f"{topic},1,1,234", 2, "line 2: expected TOPIC,PARTITION,OFFSET"),
        (f"{topic},1", 2, "line 2: expected"),
        (f"{topic},0,2", 2, "has another offset in an earlier line"),
        (f"{topic},2,0", 2, f"{topic}-2 does not exist"),
        (f"{topic},1,1501", 2, "offset 1501 is past the end"),
        ("missing,0,0", 1, "topic missing does not exist"),
    ):
        file.write_text(f"{topic},0,1\n{second}\n")
        assert message in tool.error_text("group", "reset", group, "--from-file", str(file), "--yes", code=code)
    for text in ("", f"other,{topic},0,1\n"):
        file.write_text(text)
        assert "has no offsets for" in tool.error_text("group", "reset", group, "--from-file", str(file), "-y", code=2)
    file.write_text(f"{topic},0,1,234\n{topic},1,1,234\n")
    assert "without separators" in tool.error_text("group", "reset", group, "--from-file", str(file), "-y", code=2)
    assert committed(tool, group) == [7, 7]


@pytest.mark.heavy
def test_files_are_those_of_kafka(tool: Tool, node: Chronik, kafka_libs: Path, tmp_path: Path) -> None:
    def kafka(*words: str) -> str:
        code, output, errors = kafka_tools.call(
            kafka_libs, CONSUMER_GROUPS, "--bootstrap-server", node.bootstrap, *words
        )
        assert code == 0, errors
        return output

    def stand_in(*words: str) -> str:
        command = ["kafka-consumer-groups", "--bootstrap-server", node.bootstrap, *words]
        return subprocess.check_output(command, executable=tool.path, text=True, timeout=150)

    (group, topic), file = group_at(tool, 7), tmp_path / "offsets.csv"
    tool.text("group", "copy", group, "short", "--yes")
    for groups in (["--group", group], ["--group", group, "--group", "short"]):
        export = ("--reset-offsets", *groups, "--topic", topic, "--to-offset", "9", "--export", "--dry-run")
        file.write_text(kafka(*export))
        assert sorted(stand_in(*export).split("\n")) == sorted(file.read_text().split("\n"))
        tool.text("group", "reset", group, "--from-file", str(file), "--yes")
        assert committed(tool, group) == [9, 9]
        for script in (kafka, stand_in):
            tool.text("group", "reset", group, "--to", "3", "--yes")
            script("--reset-offsets", *groups, "--from-file", str(file), "--execute")
            assert committed(tool, group) == [9, 9]
    file.write_text(tool.text("group", "reset", group, "--to", "11", "--export"))
    kafka("--reset-offsets", "--group", group, "--from-file", str(file), "--execute")
    assert committed(tool, group) == [11, 11]
