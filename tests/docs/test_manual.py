"""Runs the commands of the manual against real nodes, and compares their output with the manual."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from page_runner import Step, run_steps, steps_of
from pages import PAGES, ROOT, SETUP, Block, blocks, is_as_shown, prose, rules, with_output

from checks import expect
from prerequisites import CACHE, kafka_libs, program, search_path

pytestmark = [
    pytest.mark.suite("docs", processes=3),
    pytest.mark.full,
    pytest.mark.needs(
        "iproute2",
        "curl",
        "kcat",
        "openssl",
        "jq",
        long=["kafka", "kafkajs", "go", "ssh", "nginx", "prometheus", "old-binary"],
    ),
    pytest.mark.chronik_only,
]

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


def runnable_blocks(page: str, is_long: bool) -> list[Block]:
    """Return the blocks of a page that this run executes."""
    return [it for it in blocks(page) if not it.is_left_out() and not it.lacks_rule() and (is_long or not it.is_long())]


@pytest.fixture(scope="module")
def environment(binary: Path, is_long: bool) -> dict[str, str]:
    """The environment of the shell that runs the manual's commands. stage.sh describes the variables."""
    for name, package in [("ip", "iproute2"), ("curl", None), ("jq", None), ("kcat", None), ("openssl", None)]:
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
    steps = [Step("the cluster", SCENE)]
    for line, page in found.items():
        command = line.replace(" --yes", "")
        for name, value in (SCHEMA_EXAMPLES if line.startswith("chronik schema") else EXAMPLES).items():
            command = re.sub(rf"\b{name}\b", value, command)
        if re.search(r"--watch|--follow| -F|^chronik (bench|console|dev|server)", command):
            # These commands never exit, or saturate the cluster, so check only their arguments.
            command += " --help"
        attempt = f"{{ {command}; }} </dev/null >out 2>&1 || [ $? = 10 ] || grep -E '{GOOD_ENDS}' out || ! cat out"
        # A loaded machine may have an election at any time.
        steps.append(Step(page, f"await bash -o pipefail -c {shlex.quote(attempt)}"))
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
    if any("from_checkout" in step.command for step in steps):
        # A first build may take longer than a page, and need the network.
        subprocess.run(["cargo", "build", "--locked", "--bin", "chronik-server"], cwd=ROOT, check=True)
    run_steps(steps, environment)


@pytest.mark.namespaces
def test_registry_example_runs_on_the_data_of_getting_started(environment: dict[str, str]) -> None:
    first = [it for it in blocks("docs/getting-started.md") if "chronik produce orders" in it.text]
    second = runnable_blocks("docs/schema-registry.md", is_long=False)
    steps = [Step("a node with the registry", "CHRONIK_SCHEMA_REGISTRY_PORT=8081 one_node")]
    expect("blocks of Getting started", len(first), 1)
    run_steps(steps + [Step(it.place, each) for it in first + second for each, _ in it.commands()], environment)


@pytest.mark.default
def test_every_block_is_run_or_assigned_to_a_suite() -> None:
    """A block that cannot run has a `suite` or `file` rule, and no rule is unused."""
    suites = subprocess.check_output(
        ["env", "-u", "PYTEST_ADDOPTS", ROOT / "scripts/test", "--list"], text=True
    ).split()
    wrong = [f"{it.name} has no page" for it in SETUP.iterdir() if it.stem not in {Path(page).stem for page in PAGES}]
    for page in PAGES:
        found = blocks(page)
        wrong += [f"{it.place} needs a `suite` or `file` rule: {it.text[:50]!r}" for it in found if it.lacks_rule()]
        wrong += [f"{it.place}: unknown suite {it.rule.suite}" for it in found if it.rule.suite not in ["", *suites]]
        wrong += [f"{page} has no block with {key!r}" for key in rules(page).keys() - {it.key for it in found}]
    assert not wrong, "\n".join(["tests/docs/pages:", *wrong])


@pytest.mark.default
def test_output_comparison_ignores_only_times_sizes_and_ids() -> None:
    shown = "…\n2027-01-05 10:00:00  3 replicas  85 B  in 2 s  q7VbQ0mTS1u2w-ZxAbCdEg\n"
    printed = "waiting\n2027-02-06 11:12:13 3 replicas 1.5 kB in 1 min 20 s -HrC9kP4T_e8LsYy01NmOA\n"
    expect("other times, sizes and ids", is_as_shown(shown, printed), True)
    for other in (printed.replace("3 r", "0 r"), printed.replace("replicas", "leaders"), "waiting\n", printed + "x\n"):
        expect(repr(other), is_as_shown(shown, other), False)
    expect("a count that may vary", is_as_shown(shown, printed.replace("3 r", "0 r"), [r"\d replicas"]), True)
    expect("output that the page omits", is_as_shown("", "done\n"), False)


@pytest.mark.default
def test_update_replaces_the_output_of_one_command() -> None:
    page = "1. Run:\n\n   ```console\n   $ first\n   old\n   $ second\n   kept\n   ```\n"
    expect("the page", with_output(page, 3, 0, "new  \n\nlines\n"), page.replace("old\n", "new\n\n   lines\n"))
