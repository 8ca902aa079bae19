"""What the CLI accepts has an effect, and a dry run fails whenever the change would."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool, printed
from confluent_kafka import admin
from ports import free_port
from test_cli_admin import Secured, becomes

from checks import expect
from daemon import Daemon

pytestmark = [pytest.mark.suite("cli-admin"), pytest.mark.full]

ROOT = Path(__file__).resolve().parents[2]
NAMES_WITH_COLONS = ("system:serviceaccount:shop:api", "spiffe://example.org/shop")


@pytest.fixture(scope="module")
def secured(
    new_broker: Callable[[Path], Daemon], binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Secured]:
    """A broker on which the SASL user guest may see everything, and change nothing."""
    daemon = new_broker(tmp_path_factory.mktemp("effects") / "data")
    try:
        found = Secured(daemon, binary)
        allow = "acl create --allow-principal guest --operation"
        found.tool.text(*f"{allow} describe,describe-configs --cluster --topic *".split())
        found.tool.text(*f"{allow} describe --transactional-id *".split())
        found.tool.text(*f"{allow} read --topic *".split())
        found.topic("orders")
        found.tool.text("topic", "create", "latest", "cleanup.policy=compact")
        yield found
    finally:
        daemon.kill()


def warnings(tool: Tool, line: str, given: str = "") -> str:
    """Run a command that must succeed, and return its warnings."""
    done = tool.run(*shlex.split(line), given=given.encode())
    assert done.returncode == 0, printed(done)
    return "\n".join(re.findall("^warning: (.*)", done.stderr.decode(), re.M))


def findings(tool: Tool, check: str) -> list[dict[str, str]]:
    return [it for it in tool.json("doctor", check)["findings"] if it["level"] == "warning"]


@pytest.mark.parametrize(
    ("setting", "remedy"),
    [
        ("retention.ms=-1", "--topic, or log.retention.ms"),
        ("retention=30d", "log.retention.ms"),
        ("cleanup.policy=compact", "log.cleanup.policy"),
        ("log.retenton.ms=-1", "did you mean log.retention.ms?"),
        ("share.auto.offset.reset=earliest", "--group"),
    ],
)
def test_name_that_no_broker_reads_is_refused(secured: Secured, setting: str, remedy: str) -> None:
    for options in (["--yes"], ["--dry-run"], ["--yes", "--node", "1"]):
        error = secured.tool.error_text("config", "set", setting, *options)
        assert remedy in error, error
    assert remedy in warnings(secured.tool, f"config unset {setting.partition('=')[0]} --yes")


def test_node_that_never_existed_is_not_called_offline(secured: Secured) -> None:
    for line in ("set log.retention.ms=1d --yes", "unset log.retention.ms --yes", "get"):
        assert "node 9 does not exist" in secured.tool.error_text("config", *line.split(), "--node", "9")


def test_name_of_a_plugin_is_accepted_only_by_kafka(secured: Secured, is_kafka: bool) -> None:
    done = secured.tool.run("config", "set", "vendor.option=1", "--dry-run")
    assert done.returncode == (0 if is_kafka else 1) and b"is not a" in done.stderr, printed(done)


@pytest.mark.chronik_only
def test_stored_names_are_reported_and_the_advice_removes_them(secured: Secured) -> None:
    names = ["log.retenton.ms", "retention", "retention.ms"]
    operation = admin.AlterConfigOpType.SET
    entries = [admin.ConfigEntry(name, "-1", incremental_operation=operation) for name in names]
    resource = admin.ConfigResource("BROKER", "1", incremental_configs=entries)
    secured.admin.incremental_alter_configs([resource])[resource].result()
    found = findings(secured.tool, "configs")
    expect("the reported names", [it["sentence"].split()[0] for it in found], names)
    for finding in found:
        secured.tool.text(*shlex.split(finding["advice"])[1:], "--yes")
    expect("the report", secured.tool.json("doctor", "configs")["passed"], ["configs"])


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("config set log.retention.ms=14d leader.replication.throttled.rate=9", ""),
        ("config set follower.replication.throttled.rate=1MB cluster.move.bytes.per.second=1MB/s", ""),
        ("config set num.io.threads=4", "num.io.threads has no effect"),
        ("config set listener.name.PLAINTEXT.max.connections=9", "use one of plaintext, sasl_plaintext"),
        ("config set listener.name.plaintext.max.connections=9", ""),
        ("config unset log.retention.ms", "is not set for all nodes"),
        ("config set retention=1d --topic latest", "without 'delete' in cleanup.policy"),
        ("config set streams.num.warmup.replicas=1 --group g", "has no effect"),
        ("topic alter orders retention=1d", ""),
        ("topic alter orders retenton.ms=", "did you mean retention.ms?"),
        ("topic alter orders local.retention.ms=1h", "without remote.storage.enable=true"),
        ("topic create new min.compaction.lag.ms=1h", "without 'compact' in cleanup.policy"),
        ("topic create new preallocate=true", "preallocate has no effect"),
        ("acl create --deny-principal app-* --topic orders", "is not a wildcard"),
        ("acl create --deny-principal ANONYMOUS --topic orders", "is a super user"),
        ("acl create --deny-principal admin --topic orders", ""),
    ],
)
@pytest.mark.chronik_only
def test_valid_change_without_an_effect_gets_a_warning(secured: Secured, line: str, warning: str) -> None:
    found = warnings(secured.tool, f"{line} --dry-run")
    assert warning in found and bool(found) == bool(warning), found


@pytest.mark.parametrize(
    ("option", "is_done"),
    [
        ("--deny-principal=ANONYMOUS", False),
        ("--deny-principal=app-*", False),
        ("--deny-principal=bob", True),
        ("--allow-principal=ANONYMOUS", True),
    ],
)
@pytest.mark.chronik_only
def test_deny_that_may_have_no_effect_is_not_called_done(secured: Secured, option: str, is_done: bool) -> None:
    last_line = secured.tool.text("acl", "create", option, "--topic", "doubtful").splitlines()[-1]
    secured.tool.text("acl", "delete", option, "--topic", "doubtful", "--yes")
    assert last_line == ("Done." if is_done else "Stored, but a DENY may have no effect; see the warning.")
    permission, principal = option.removeprefix("--").split("-principal=")
    acl = f"{{principal: 'User:{principal}', permission: {permission}, operations: [all], topic: doubtful}}"
    applied = secured.tool.text("apply", "-f", "-", given=f"acls: [{acl}]".encode())
    secured.tool.text("acl", "delete", option, "--topic", "doubtful", "--yes")
    assert applied.splitlines()[-1] == last_line


@pytest.mark.chronik_only
def test_settings_get_a_warning_if_the_reference_says_that_a_change_has_no_effect(secured: Secured) -> None:
    sections = re.split(r"^#+ ", (ROOT / "docs/configuration.md").read_text(), flags=re.M)
    delayed = [it for it in sections if re.search("^- .*run time.*(no effect|after a restart)", it, re.M)]
    assert delayed, "the reference has no such setting"
    for name in (it.split()[0].strip("`") for it in delayed):
        assert name in warnings(secured.tool, f"config set {name}=2 --dry-run"), name


def test_apply_warns_of_topic_configs_without_an_effect(secured: Secured) -> None:
    file = "topics: [{name: latest, config: {retention.ms: 1d}}, {name: new, config: {local.retention.ms: 1h}}]"
    expect("warnings", warnings(secured.tool, "apply -f - --dry-run", file).count("has no effect"), 2)
    file = "topics: [{name: orders, config: &own {schema.registry.managed: true}}, {name: new, config: *own}]"
    found = warnings(secured.tool, "apply -f -", file)
    assert "'chronik schema adopt'" in found and "new is not created" in found, found


@pytest.mark.chronik_only
@pytest.mark.parametrize("name", NAMES_WITH_COLONS)
def test_principal_with_a_colon_needs_its_type(secured: Secured, name: str) -> None:
    tool = secured.tool

    def file(principal: str) -> bytes:
        return f"acls: [{{principal: '{principal}', operations: write, topic: orders, permission: deny}}]".encode()

    for options in ([], ["--dry-run"]):
        assert f"User:{name}" in tool.error_text("apply", "-f", "-", *options, given=file(name))
        assert f"User:{name}" in tool.error_text("acl", "create", "--deny-principal", name, "--cluster", *options)
    secured.await_acls(name)
    tool.text("apply", "-f", "-", given=file(f"User:{name}"))
    secured.await_acls(f"User:{name}", "DENY WRITE TOPIC orders LITERAL *")
    assert f"User:{name}" in tool.error_text("acl", "list", "--principal", name, code=0)


@pytest.mark.chronik_only
def test_stored_acls_that_match_nothing_are_reported_and_deleted(secured: Secured) -> None:
    tool, working = secured.tool, len(secured.tool.json("acl", "list")["acls"])
    principals = [*NAMES_WITH_COLONS, "k8s:app", "user:alice"]
    stored = [(it, "*", "orders") for it in principals] + [("User:a", "db", "orders"), ("User:a", "*", "a,b")]
    acls = [admin.AclBinding("TOPIC", topic, "LITERAL", user, host, "WRITE", "DENY") for user, host, topic in stored]
    for future in secured.admin.create_acls(acls).values():
        future.result()
    found = findings(tool, "acls")
    expect("findings", len(found), len(stored))
    file = "acls: [{principal: 'spiffe://example.org/shop', operations: write, topic: orders, permission: deny}]"
    assert "has the type 'spiffe'" in warnings(tool, "apply -f -", file)
    for principal in principals:
        assert any(f"for {principal} from" in it["sentence"] for it in found), found
        expect(principal, len(tool.json("acl", "delete", "--principal", principal, "--yes")["changes"]), 1)
    assert found[0]["advice"].endswith("chronik acl delete --ineffective"), found
    expect("the others", len(tool.json("acl", "delete", "--ineffective", "--yes")["changes"]), 2)
    expect("what remains", (findings(tool, "acls"), len(tool.json("acl", "list")["acls"])), ([], working))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("acl create --deny-principal a --deny-host 0.0.0.0 --topic a", "use '*'"),
        ("acl create --deny-principal a --deny-host ::ffff:10.0.0.0/104 --topic a", "IPv4"),
        ("acl create --allow-principal a --user-principal bob", "User:bob"),
        ("quota set --ip 0.0.0.0 connections=1", "--default"),
        ("topic create new -p 3 partitions=6", "differs from --partitions"),
        ("topic create new retention=1d retention.ms=2d", "twice"),
    ],
)
def test_option_without_an_effect_is_refused(secured: Secured, line: str, cause: str) -> None:
    error = secured.tool.error_text(*line.split(), "--dry-run", code=2)
    assert cause in error, error


def test_dry_runs_need_the_permission_of_the_change_and_change_nothing(secured: Secured) -> None:
    tool, topic = secured.tool, secured.topic("open")
    producer = secured.open_transaction("payments", topic)
    tool.text("user", "create", "ann", given=b"secret")
    tool.text("quota", "set", "--user", "ann", "produce=1MB")

    def state() -> list[object]:
        lists = [tool.json(kind, "list") for kind in ("acl", "user", "quota", "transaction")]
        return [
            *lists,
            tool.text("consume", topic, "--from", "start", "-n", "1", "-p", "0"),
            secured.stable_offset(topic),
        ]

    becomes("the user and its quota", lambda: str(state()).count("'ann'"), 2)
    before = state()
    for line in (
        "acl create --allow-principal ann --topic orders",
        "acl delete --principal guest",
        "user create bob",
        "user password ann",
        "user delete ann",
        "quota delete --user ann",
        f"topic trim {topic} --before 2",
        "transaction terminate payments",
        f"transaction abort --topic {topic} -p 0 --start-offset 3 --allow-live",
    ):
        dry_run = (*line.split(), "--dry-run")
        plan = tool.json(*dry_run)
        expect(f"the plan of {line} without the permission", tool.json(*dry_run, *secured.as_guest, code=1), plan)
    expect("the state", state(), before)
    producer.commit_transaction(60)


def test_dry_runs_fail_for_a_compacted_topic_and_a_missing_password_file(secured: Secured) -> None:
    tool = secured.tool
    tool.text("produce", "latest", "value", "-k", "key")
    for option in ("--dry-run", "--yes"):
        done = tool.run("topic", "trim", "latest", "--before", "end", option)
        assert done.returncode == 1 and b"cleanup.policy" in done.stderr, printed(done)
    tool.text("user", "create", "bob", "--password-file", str(secured.home / "missing"), "--dry-run", code=2)


def test_topic_with_unreadable_settings_is_not_said_to_have_the_defaults(secured: Secured) -> None:
    tool, topic = secured.tool, secured.topic("private")
    tool.text("acl", "create", "--deny-principal", "guest", "--operation", "describe-configs", "--topic", topic)
    becomes("the summary", lambda: "DESCRIBE_CONFIGS" in tool.text("topic", "describe", topic, *secured.as_guest), True)


@pytest.mark.chronik_only
def test_profile_commands_warn_of_options_and_variables_that_defeat_them(binary: Path) -> None:
    tool = Tool(binary, "localhost:1")
    assert "not saved" in warnings(tool, "profile set p -b localhost:2 --command-property security.protocol=SSL")
    assert "CHRONIK_BOOTSTRAP takes precedence" in warnings(tool, "profile use p")


@pytest.mark.chronik_only
def test_first_commands_say_how_to_start_a_node(binary: Path) -> None:
    tool = Tool(binary, f"localhost:{free_port()}")
    assert "'chronik-server'" in tool.error_text(code=2)
    assert "'chronik-server'" in tool.error_text("status", code=3)
    node = subprocess.run(
        [binary],
        env={"CHRONIK_PORT": "9099"},
        cwd=tool.directory.name,
        capture_output=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert b"did you mean CHRONIK_KAFKA_PORT?" in node.stderr, printed(node)
