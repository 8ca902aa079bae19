"""Runs the commands of the manual against real nodes, and compares their output with the manual. See blocks.toml."""

from __future__ import annotations

import os
import pty
import re
import select
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from namespaces import unshare
from pages import PAGES, ROOT, RULES, Block, blocks, is_as_shown, prose

from checks import expect
from prerequisites import CACHE, kafka_libs, program, search_path

pytestmark = [
    pytest.mark.suite("docs", processes=3),
    pytest.mark.full,
    pytest.mark.needs("iproute2", "curl", "kcat", "openssl", long=["kafka", "kafkajs", "go", "ssh", "nginx"]),
    pytest.mark.chronik_only,
]

PAGE_S_MAX = 900
# Printed before each step, to separate their outputs.
MARK = "\x1e"
# Values for the placeholders in inline commands.
EXAMPLES = {"TOPIC": "orders", "GROUP": "billing", "NODE": "3", "N": "12", "DIRECTORY": ".cache/cluster/node-1"}
SCHEMA_EXAMPLES = {"SUBJECT": "orders-value", "FILE": "order.avsc", "LEVEL": "backward", "URL": "http://localhost:8081"}
SCENE = """CHRONIK_SCHEMA_REGISTRY_PORT=8081 three_nodes
echo '"string"' >order.avsc
await chronik schema create orders-value order.avsc
chronik topic create orders copy -p 6 -r 3
chronik status --wait 2m
await chronik produce orders paid
await chronik group reset billing --topic orders --to start --yes
chronik status --wait 2m
"""
# Acceptable errors, besides exit codes 0 and 10: a change that stops at its confirmation prompt, a command that is
# named without its arguments or password, the removal of a node that a topic with three replicas needs, and ACLs,
# users, tables or remote storage on a cluster that has none.
GOOD_ENDS = (
    "use --yes|required arguments|^Commands:|nodes would remain|has no authorizer|the password is empty|"
    "a new ACL needs|name a principal|name the clients|SCRAM user (USER|alice) does not exist|"
    "is not a Chronik node with remote.storage.url|the remote storage URL must start with|"
    "table orders does not exist|found no connection, session or token of user"
)

# A location in the manual, a command, and the output that the manual shows.
Step = tuple[str, str, str]


def on_terminal(command: list[str], environment: dict[str, str]) -> tuple[int, str]:
    """Run a command in an empty directory, confirming each prompt with y. Return its exit code and output."""
    terminal, end = pty.openpty()
    sent, deadline = b"", time.monotonic() + PAGE_S_MAX
    with tempfile.TemporaryDirectory(prefix="chronik-docs-") as directory:
        process = subprocess.Popen(command, stdin=end, stdout=end, stderr=end, cwd=directory, env=environment)
        try:
            while time.monotonic() < deadline:
                has_ended = process.poll() is not None
                if select.select([terminal], [], [], 0.1)[0]:
                    sent += os.read(terminal, 65536)
                    if sent.endswith(b"[y/N] "):
                        os.write(terminal, b"y\n")
                elif has_ended:
                    break
        finally:
            process.kill()
            process.wait()
            os.close(end)
            os.close(terminal)
    # Remove progress lines, which a terminal would overwrite.
    return process.returncode, re.sub(f"[^\n{MARK}]*\r\x1b\\[K", "", sent.decode(errors="replace"))


def run_steps(steps: list[Step], environment: dict[str, str]) -> None:
    """Run steps in one shell. Every process that they start is killed when the shell exits."""
    script = "".join(f"printf '{MARK}'\n{command}\n" for _, command, _ in steps)
    apart = unshare("--net", "--pid", "--kill-child", "--mount-proc")
    code, sent = on_terminal([*apart, "bash", "-c", f'source "$ROOT/tests/docs/stage.sh"\n{script}'], environment)
    outputs = sent.split(MARK)
    steps = [("stage.sh", "", ""), *steps]
    if code:
        place, command, _ = steps[len(outputs) - 1]
        raise AssertionError(f"{place}: exit code {code} of\n{command}\n{outputs[-1][-3000:]}")
    for (place, command, shown), printed in zip(steps, outputs, strict=True):
        if shown and not is_as_shown(shown, printed):
            raise AssertionError(f"{place}: {command}prints\n{printed}and the page shows\n{shown}")


def steps_of(chosen: list[Block]) -> list[Step]:
    """Return the steps that run the blocks of a page."""
    first = chosen[0]
    steps = [] if first.rule.before or first.rule.background else [(first.place, "one_node", "")]
    for block in chosen:
        commands = block.commands()
        if block.rule.file:
            commands = [(f"printf %s {shlex.quote(block.text)} >{block.rule.file}", "")]
        elif block.rule.background:
            commands = [(f"background {shlex.quote(command.strip())}", "") for command, _ in commands]
        steps += [(block.place, *each) for each in [(block.rule.before, ""), *commands, (block.rule.after, "")]]
    return steps


def runnable_blocks(page: str, is_long: bool) -> list[Block]:
    """Return the blocks of a page that this run executes."""
    return [it for it in blocks(page) if not it.is_left_out() and not it.lacks_rule() and (is_long or not it.is_long())]


@pytest.fixture(scope="module")
def environment(binary: Path, is_long: bool) -> dict[str, str]:
    """The environment of the shell that runs the manual's commands. stage.sh describes the variables."""
    for name, package in [("ip", "iproute2"), ("curl", None), ("kcat", None), ("openssl", None)]:
        program(name, package)
    excluded = re.compile("^(CHRONIK_|CARGO_|PYTHONPATH)|_proxy$", re.I)
    for_cargo = re.compile("PATH$|CARGO_")
    return {name: value for name, value in os.environ.items() if not excluded.search(name)} | {
        "ROOT": str(ROOT),
        "BINARY": str(binary),
        "AS_IN_CHECKOUT": shlex.join(f"{name}={value}" for name, value in os.environ.items() if for_cargo.match(name)),
        # Only the slow blocks use the jars.
        "KAFKA_LIBS": str(kafka_libs() if is_long else os.environ.get("KAFKA_LIBS", CACHE / "kafka/libs")),
        "PATH": f"{Path(sys.executable).absolute().parent}:{search_path()}",
    }


@pytest.mark.namespaces
def test_inline_commands_run(environment: dict[str, str]) -> None:
    """Run each `chronik …` in a sentence or table against three nodes. Changes stop at their confirmation prompt."""
    found = {" ".join(line.split()): page for page in PAGES for line in re.findall(r"`(chronik\s[^`…]+)`", prose(page))}
    expect("inline commands were found", len(found) > 20, True)
    steps = [("the cluster", SCENE, "")]
    for line, page in found.items():
        command = line.replace(" --yes", "")
        for name, value in (SCHEMA_EXAMPLES if line.startswith("chronik schema") else EXAMPLES).items():
            command = re.sub(rf"\b{name}\b", value, command)
        if re.search(r"--watch|--follow| -F|^chronik (bench|console|dev|server)", command):
            # These commands never exit, or saturate the cluster, so check only their arguments.
            command += " --help"
        attempt = f"{{ {command}; }} </dev/null >out 2>&1 || [ $? = 10 ] || grep -E '{GOOD_ENDS}' out || ! cat out"
        # A loaded machine may have an election at any time.
        steps.append((page, f"await bash -o pipefail -c {shlex.quote(attempt)}", ""))
    run_steps(steps, environment)


@pytest.mark.parametrize(
    "page",
    [
        page if runnable_blocks(page, is_long=False) else pytest.param(page, marks=pytest.mark.long)
        for page in PAGES
        if runnable_blocks(page, is_long=True)
    ],
)
@pytest.mark.namespaces
def test_page_runs_as_shown(environment: dict[str, str], is_long: bool, page: str) -> None:
    # A page with only slow blocks gets here without --long if it was selected by name.
    steps = steps_of(runnable_blocks(page, is_long) or runnable_blocks(page, is_long=True))
    if any("from_checkout" in command for _, command, _ in steps):
        # A first build may take longer than a page, and need the network.
        subprocess.run(["cargo", "build", "--locked", "--bin", "chronik-server"], cwd=ROOT, check=True)
    run_steps(steps, environment)


@pytest.mark.namespaces
def test_registry_example_runs_on_the_data_of_getting_started(environment: dict[str, str]) -> None:
    first = [it for it in blocks("docs/getting-started.md") if "chronik produce orders" in it.text]
    second = runnable_blocks("docs/schema-registry.md", is_long=False)
    steps: list[Step] = [("a node with the registry", "CHRONIK_SCHEMA_REGISTRY_PORT=8081 one_node", "")]
    expect("blocks of Getting started", len(first), 1)
    run_steps(steps + [(it.place, *each) for it in first + second for each in it.commands()], environment)


@pytest.mark.default
def test_every_block_is_run_or_assigned_to_a_suite() -> None:
    """A block that cannot run has a `suite` or `file` rule, and blocks.toml has no unused entry."""
    suites = subprocess.check_output(
        ["env", "-u", "PYTEST_ADDOPTS", ROOT / "scripts/test", "--list"], text=True
    ).split()
    wrong = [f"there is no page {page}" for page in RULES if page not in PAGES]
    for page in PAGES:
        found = blocks(page)
        wrong += [f"{it.place} needs a `suite` or `file` rule: {it.text[:50]!r}" for it in found if it.lacks_rule()]
        wrong += [f"{it.place}: unknown suite {it.rule.suite}" for it in found if it.rule.suite not in ["", *suites]]
        wrong += [f"{page} has no block with {key!r}" for key in RULES.get(page, {}).keys() - {it.key for it in found}]
    assert not wrong, "\n".join(["tests/docs/blocks.toml:", *wrong])


@pytest.mark.default
def test_links_resolve() -> None:
    """Links name files and anchors that exist."""
    broken = []
    for page in PAGES:
        for name, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w.-]+))?\)", prose(page)):
            target = (ROOT / page).parent / name if name else ROOT / page
            text = target.read_text() if anchor and target.exists() else ""
            heads = [re.sub(r"[^\w -]", "", it).lower().replace(" ", "-") for it in re.findall("(?m)^#+ (.*)", text)]
            if not target.exists() or (anchor and anchor not in heads and f'<a id="{anchor}">' not in text):
                broken.append(f"{page}: {name}#{anchor}")
    expect("broken links", broken, [])


def test_output_comparison_ignores_only_numbers() -> None:
    """The comparison detects different words, and missing or extra lines."""
    shown = "…\nNODE  SIZE\n1*  85 B\n"
    expect("other numbers", is_as_shown(shown, "waiting\nNODE    SIZE\r\n12  1.5 kB\r\n"), True)
    for printed in ("NODE  BYTES\n1  85 B\n", "NODE  SIZE\n", "NODE  SIZE\n1  85 B\n2  85 B\n"):
        expect(repr(printed), is_as_shown(shown, printed), False)
