"""Selects the tests that the command line names, prepares their prerequisites and runs them."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
from argparse import Namespace
from collections import Counter
from pathlib import Path

from . import cargo, machine
from .arguments import parse_arguments
from .cases import ALIASES, COMMON_PROGRAMS, TIERS, Case, members, select
from .programs import BENCHMARKS, PROGRAMS, run_program
from .report import Report, Result, totals
from .scheduler import run_tests
from .steps import (
    INSTALLER,
    LOGS,
    StepFailed,
    check_toolchains,
    collect,
    install,
    known_prerequisites,
    python_of,
    run_steps,
)
from prerequisites import CACHE, ROOT

# The data of single brokers, which the `dump-log` suite checks at the end.
RUNS = CACHE / "runs"
# Prerequisites that together need every toolchain of the other tiers. The exact list is known only after collection.
ALL_TOOLCHAINS = ("clippy", "rustfmt", "python", "kafka", "kafkajs", "go", "minio", "console", "prometheus")
# What a run of the default tier leaves out.
LEFT_OUT = {
    "clients": "linters, Kafka's tools, other clients, the chart and Kerberos; needs Java, Go, Node.js and micromamba",
    "full": "all other cases of each feature, chaos and upgrades",
    "long": "full sizes, Docker and packages",
}
# The defaults of these variables with --long.
LONG_ROUNDS = {"FAILOVER_ROUNDS": "3", "KILL_ROUNDS": "5"}


class UsageError(Exception):
    """The command line selects no test, or cannot run now."""


def pytest_options(arguments: Namespace) -> list[str]:
    """Return the options that both the collection and the jobs need."""
    return [*(["--long"] if arguments.tier == "long" else []), *(["--kafka"] if arguments.kafka else [])]


def resolve(cases: list[Case], names: list[str], tier: str | None) -> list[Case]:
    """Return the tests that the names refer to, in the order of their collection."""
    if not names:
        return [case for case in cases if case.is_in(tier or "default")]
    selected, rust_tests = [], []
    for name in (name for name in names if name not in PROGRAMS):
        if found := select(cases, name, tier):
            selected += found
        elif members(cases, name):
            raise UsageError(f"'{name}' has no test in the {tier or 'full'} tier; try --clients, --full or --long")
        elif cargo.defines_test(name):
            rust_tests.append(name)
        else:
            raise UsageError(f"no area, suite or test is named '{name}'; --list shows the areas and suites")
    keys = {(case.suite, case.node_id) for case in selected}
    selected = [case for case in cases if (case.suite, case.node_id) in keys]
    if rust_tests:
        # This variable adds a case for each name.
        os.environ["RUST_TEST_NAMES"] = " ".join(rust_tests)
        rust_cases = collect(python_of("tests"), ["tests/workspace/test_rust.py"])
        selected += [case for case in rust_cases if any(map(case.is_named, rust_tests))]
    return selected


def list_suites(cases: list[Case]) -> None:
    """Print the number of tests that each tier adds to each suite."""
    counts = Counter((case.area, case.suite, case.tier) for case in cases)
    print(f"{'area':14}{'suite':30}" + "".join(f"{tier:>8}" for tier in TIERS))
    for area, suite in sorted({(case.area, case.suite) for case in cases}):
        print(f"{area:14}{suite:30}" + "".join(f"{counts[area, suite, tier] or '':>8}" for tier in TIERS))
    print(f"{'total':44}" + "".join(f"{sum(case.tier == tier for case in cases):>8}" for tier in TIERS))
    print("\nAliases:", *(f"{alias:14}{names}" for alias, names in ALIASES.items()), sep="\n")
    print("\nOther names: mission, figures,", ", ".join(PROGRAMS))


def needs_of(cases: list[Case], programs: list[str], is_kafka: bool) -> set[str]:
    """Return the prerequisites and builds of a run."""
    needs = {need for case in cases for need in case.needs}
    if is_kafka:
        needs = needs - {"server"} | {"kafka"}
    needs |= {need for name in programs for need in PROGRAMS[name].needs}
    if os.environ.get("CHRONIK_BINARY"):
        needs.discard("server")
    return needs | {"python"} | ({"rust"} if needs & cargo.BUILDS else set())


def runnable(cases: list[Case], report: Report) -> list[Case]:
    """Return the tests for which this user has the privileges and programs, and report the others."""
    # The other tiers install these programs, or fail without them.
    is_default = all(case.tier == "default" for case in cases)
    missing = {name for name in COMMON_PROGRAMS if is_default and not shutil.which(name)}
    missing |= {"git"} if is_default and not (ROOT / ".git").exists() else set()
    kept = []
    for case in cases:
        lacks = ", ".join(sorted(missing.intersection(case.needs)))
        if reason := machine.missing_privilege(case) or (lacks and f"needs {lacks}"):
            report.add(Result(case.suite, case.node_id, "failed" if os.environ.get("CI") else "skipped", reason))
        else:
            kept.append(case)
    return kept


def describe_left_out(cases: list[Case]) -> None:
    """Print what the default tier does not run, and how to run it."""
    counts = Counter(case.tier for case in cases)
    print("Left out:")
    for tier, text in LEFT_OUT.items():
        print(f"  scripts/test --{tier:8}{counts[tier]:5} tests: {text}")


def claim_logs() -> None:
    """Reserve the log directory until this process exits, and empty it."""
    try:
        fcntl.flock(os.open(CACHE / "run.lock", os.O_WRONLY | os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise UsageError(f"another run is using {LOGS}; wait for it, or use another checkout") from None
    for directory in (LOGS, RUNS):
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True, exist_ok=True)


def execute(arguments: Namespace, cases: list[Case], programs: list[str], report: Report) -> bool:
    """Install and build, and then run the tests and the programs. Return whether all have passed."""
    is_release = arguments.tier == "long" or any(name in BENCHMARKS for name in programs)
    binary = Path(os.environ.get("CHRONIK_BINARY") or cargo.program("chronik-server", is_release)).absolute()
    report.expected_count = len(cases) + len(programs)
    for case in cases:
        case.timeout_s = arguments.timeout or case.timeout_s
        if arguments.kafka and "chronik_only" in case.markers:
            report.add(Result(case.suite, case.node_id, "skipped", "tests Chronik only"))
    cases = [case for case in cases if not (arguments.kafka and "chronik_only" in case.markers)]
    cases = runnable(cases, report)
    needs = needs_of(cases, programs, arguments.kafka)
    if "clippy" in needs:
        os.environ[cargo.CLIPPY] = "1"
    prerequisites = sorted(needs - cargo.BUILDS)
    check_toolchains(prerequisites)
    claim_logs()

    def pytest_command(case: Case, logs: Path) -> list[str | Path]:
        wrapper = [machine.AS_NAMESPACE_ROOT] if "privileged" in case.markers else []
        options = [f"--binary={binary}", f"--logs={logs}", f"--keep-data={RUNS / logs.name}"]
        return [*wrapper, python_of(case.environment), "-m", "pytest", *options, *pytest_options(arguments)]

    report.progress(f"Preparing {', '.join(sorted(needs))}")
    released = {"server", "simulator"} if arguments.tier == "long" else {"server"} if is_release else set()
    run_steps({"build": cargo.build_commands(needs, released), "install": [[INSTALLER, *prerequisites]]}, report)
    # The summary of an interrupted run counts the unfinished tests, and fails.
    with contextlib.suppress(KeyboardInterrupt):
        with machine.data_directories(arguments.cores, may_use_memory=not is_release):
            run_tests(cases, pytest_command, LOGS, arguments.cores, report)
        for name in programs:
            run_program(name, binary, report)
    shutil.rmtree(RUNS, ignore_errors=True)
    return report.summarize(LOGS / "times.tsv")


def main(arguments: Namespace) -> bool:
    """Carry out the command line, and return whether it has succeeded."""
    report = Report()
    names = [it for name in arguments.names for it in (BENCHMARKS if name == "figures" else [name])]
    if arguments.update_seeds:
        os.environ["CHRONIK_UPDATE_SEEDS"] = "1"
        names.append("test_planted_bugs_are_detected")
    if arguments.tier == "long":
        os.environ.update(LONG_ROUNDS | dict(os.environ))
    if arguments.install and names and set(names) <= known_prerequisites():
        install(["python", *names])
        return True

    is_default_tier = not names and arguments.tier in (None, "default")
    if not arguments.list:
        check_toolchains(["python"] if names else ["python", "rust"] if is_default_tier else ALL_TOOLCHAINS)
        report.progress("Installing pytest and collecting the tests")
    install(["python"])
    cases = collected = collect(python_of("tests"), pytest_options(arguments))
    if arguments.list and not names and not arguments.tier:
        list_suites(cases)
        return True
    programs = [name for name in dict.fromkeys(names) if name in PROGRAMS]
    cases = resolve(cases, names, arguments.tier)
    if not cases and not programs:
        raise UsageError("no test is selected; check PYTEST_ADDOPTS")

    if arguments.list:
        for case in cases:
            print(case.tier, case.suite, case.node_id, ", ".join(case.covers), sep="\t")
    elif arguments.install:
        install(sorted(needs_of(cases, programs, arguments.kafka) - cargo.BUILDS))
    else:
        has_passed = execute(arguments, cases, programs, report)
        if is_default_tier:
            describe_left_out(collected)
        print(totals(report.results), flush=True)
        return has_passed
    return True


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        # `nohup` ignores SIGHUP.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(0 if main(parse_arguments()) else 1)
    except (UsageError, StepFailed, subprocess.TimeoutExpired) as error:
        print(f"scripts/test: {error}", file=sys.stderr)
        sys.exit(2 if isinstance(error, UsageError) else 1)
    except (KeyboardInterrupt, BrokenPipeError):
        sys.exit(130)
