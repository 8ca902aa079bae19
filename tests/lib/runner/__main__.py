"""Selects the tests that the command line names, prepares their prerequisites and runs them."""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import signal
import subprocess
import sys
from argparse import Namespace
from collections import Counter
from pathlib import Path

from . import cargo, machine, worktree
from .arguments import parse_arguments, relative
from .cases import ALIASES, COMMON_PROGRAMS, TIERS, Case
from .journal import Journal, clean_tree, latest_passes
from .programs import BENCHMARKS, PROGRAMS, run_program
from .report import Report, Result, totals
from .scheduler import divide, ordered, run_jobs
from .selection import collect_named
from .steps import (
    INSTALLER,
    LOGS,
    StepFailed,
    UsageError,
    check_toolchains,
    claim,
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
    "internals": "the other crates' Rust tests, the simulator, other stored formats and structure checks",
    "clients": "linters, Kafka's tools, other clients, the chart and Kerberos; needs Java, Go, Node.js and micromamba",
    "full": "all other cases of each feature, chaos and upgrades",
    "long": "full sizes, Docker and packages",
}
# The defaults of these variables with --long.
LONG_ROUNDS = {"FAILOVER_ROUNDS": "3", "KILL_ROUNDS": "5"}
# With one of these variables, a result is not that of the tree.
OVERRIDES = """
    CHRONIK_BINARY CHRONIK_OLD_BINARY OLD_COMMIT SIMULATION_SEEDS CRASH_ROUNDS FAILOVER_ROUNDS KILL_ROUNDS CHAOS_FAULTS
    CHAOS_RECORDS CHAOS_SEED CRASH_SEED ROLLING_RESTARTS TABLES_SCALE CHRONIK_FUZZ_SEED REJOIN_SEEDS
    CHRONIK_UPDATE_SEEDS CHRONIK_RECORD_ORACLE POWER_CUT_SEED PYTEST_ADDOPTS
"""


def pytest_options(arguments: Namespace) -> list[str]:
    """Return the options that both the collection and the jobs need."""
    return [*(["--long"] if arguments.tier == "long" else []), *(["--kafka"] if arguments.kafka else [])]


def list_suites(cases: list[Case]) -> None:
    """Print the number of tests that each tier adds to each suite."""
    counts = Counter((case.area, case.suite, case.tier) for case in cases)
    print(f"{'area':14}{'suite':30}" + "".join(f"{tier:>10}" for tier in TIERS))
    for area, suite in sorted({(case.area, case.suite) for case in cases}):
        print(f"{area:14}{suite:30}" + "".join(f"{counts[area, suite, tier] or '':>10}" for tier in TIERS))
    print(f"{'total':44}" + "".join(f"{sum(case.tier == tier for case in cases):>10}" for tier in TIERS))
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
    return needs | {"python"} | ({"clippy" if cargo.is_optimized() else "rust"} if needs & cargo.BUILDS else set())


def runnable(cases: list[Case], report: Report) -> list[Case]:
    """Return the tests for which this user has the privileges and programs, and report the others."""
    # The other tiers install these programs, or fail without them.
    is_default = all(case.tier in ("default", "internals") for case in cases)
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
        print(f"  scripts/test --{tier:10}{counts[tier]:5} tests: {text}")


def claim_logs(is_resumed: bool) -> None:
    """Reserve the log directory until this process exits. Only a resumed run keeps the earlier logs."""
    claim(CACHE / "run.lock", LOGS)
    for directory in (LOGS, RUNS):
        if not is_resumed:
            shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True, exist_ok=True)


def choose_build(arguments: Namespace, cases: list[Case]) -> None:
    """Select the build for this process and its jobs."""
    if any("clippy" in case.needs for case in cases):
        os.environ[cargo.MODE] = cargo.OPTIMIZED
    elif not os.environ.get(cargo.MODE):
        is_large = arguments.tier not in (None, "default") or arguments.update_seeds
        os.environ[cargo.MODE] = cargo.OPTIMIZED if is_large else cargo.PLAIN


def open_journal(arguments: Namespace, programs: list[str]) -> Journal | None:
    """Return the journal of the checked-out tree, unless this run tests something else."""
    overrides = [name for name in OVERRIDES.split() if os.environ.get(name)] + ["--kafka"] * arguments.kafka + programs
    if not overrides and (tree := clean_tree()):
        return Journal(tree, "release" if arguments.tier == "long" else os.environ[cargo.MODE])
    cause = f"with {overrides[0]}; run without it" if overrides else "without a clean Git checkout; commit your changes"
    if arguments.resume:
        raise UsageError(f"cannot resume, because no results are recorded {cause}")
    if arguments.tier in ("full", "long"):
        print(f"No results are recorded {cause}")
    return None


def execute_and_record(arguments: Namespace, cases: list[Case], programs: list[str], report: Report) -> bool:
    """Run the tests, or those that remain, and record their results. Return whether all have passed."""
    if not (journal := open_journal(arguments, programs)):
        return execute(arguments, cases, programs, report)
    report.on_result, report.on_poll = journal.add, journal.check
    remaining = journal.unpassed(cases) if arguments.resume else cases
    has_passed = not remaining or execute(arguments, remaining, programs, report)
    if arguments.resume or arguments.tier in ("full", "long"):
        print(summary := journal.describe(cases))
        if remaining:
            journal.attach(f"scripts/test {' '.join(sys.argv[1:])}\n{summary}")
    return has_passed and not (arguments.resume and journal.has_failed(cases))


def execute(arguments: Namespace, cases: list[Case], programs: list[str], report: Report) -> bool:
    """Install and build, and then run the tests and the programs. Return whether all have passed."""
    if arguments.tier == "long":
        os.environ.update(LONG_ROUNDS | dict(os.environ))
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
    prerequisites = sorted(needs - cargo.BUILDS)
    check_toolchains(prerequisites)
    claim_logs(arguments.resume)

    def pytest_command(case: Case, logs: Path) -> list[str | Path]:
        wrapper = [machine.AS_NAMESPACE_ROOT] if "privileged" in case.markers else []
        options = [f"--binary={binary}", f"--logs={logs}", f"--keep-data={RUNS / logs.name}"]
        return [*wrapper, python_of(case.environment), "-m", "pytest", *options, *pytest_options(arguments)]

    report.progress(f"Preparing {', '.join(sorted(needs))}")
    released = set(cargo.BINARIES) if arguments.tier == "long" else {"server"} if is_release else set()
    builds = cargo.build_commands(needs, released, [case.rust_targets for case in cases if "rust-tests" in case.needs])
    run_steps({"build": builds, "install": [[INSTALLER, *prerequisites]]}, report)
    if len(jobs := divide(cases)) > 1:
        jobs = ordered(jobs, latest_passes(), is_limited=bool(arguments.minutes))
    # The summary of an interrupted run counts the unfinished tests, and fails.
    with contextlib.suppress(KeyboardInterrupt):
        with machine.data_directories(arguments.cores, may_use_memory=not is_release):
            run_jobs(jobs, pytest_command, LOGS, arguments.cores, report, 60 * (arguments.minutes or math.inf))
        for name in programs:
            run_program(name, binary, report)
    if has_passed := report.summarize(LOGS / "times.tsv"):
        shutil.rmtree(RUNS, ignore_errors=True)
    return has_passed


def main(arguments: Namespace) -> bool:
    """Carry out the command line, and return whether it has succeeded."""
    os.environ["PATH"] += f":/usr/sbin:/sbin:{CACHE}/bin"
    os.environ["KAFKA_LIBS"] = os.environ.get("KAFKA_LIBS") or f"{CACHE}/kafka/libs"
    report = Report()
    names = [it for name in arguments.names for it in (BENCHMARKS if name == "figures" else [name])]
    if arguments.update_seeds:
        os.environ["CHRONIK_UPDATE_SEEDS"] = "1"
        names.append("test_planted_bugs_are_detected")
    if arguments.install and names and set(names) <= known_prerequisites():
        install(["python", *names])
        return True

    is_default_tier = not names and arguments.tier in (None, "default")
    if not arguments.list:
        needs_little = is_default_tier or arguments.tier == "internals"
        check_toolchains(["python"] if names else ["python", "rust"] if needs_little else ALL_TOOLCHAINS)
        report.progress("Installing pytest and collecting the tests")
    install(["python"])
    programs = [name for name in dict.fromkeys(names) if name in PROGRAMS]
    if names:
        cases = collect_named([it for it in names if it not in PROGRAMS], arguments.tier, pytest_options(arguments))
    else:
        collected = collect(python_of("tests"), pytest_options(arguments))
        if arguments.list and not arguments.tier:
            list_suites(collected)
            return True
        cases = [case for case in collected if case.is_in(arguments.tier or "default")]
    if not cases and not programs:
        raise UsageError("no test is selected; check PYTEST_ADDOPTS")

    choose_build(arguments, cases)
    if arguments.list:
        for case in cases:
            print(case.tier, case.suite, case.node_id, ", ".join(case.covers), sep="\t")
    elif arguments.install:
        install(sorted(needs_of(cases, programs, arguments.kafka) - cargo.BUILDS))
    else:
        has_passed = execute_and_record(arguments, cases, programs, report)
        if is_default_tier:
            describe_left_out(collected)
        print(totals(result.outcome for result in report.results), flush=True)
        return has_passed
    return True


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        # `nohup` ignores SIGHUP.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        if (parsed := parse_arguments()).detach:
            worktree.run_detached([relative(word) for word in sys.argv[1:] if word != "--detach"])
        sys.exit(0 if main(parsed) else 1)
    except (UsageError, StepFailed, subprocess.TimeoutExpired) as error:
        print(f"scripts/test: {error}", file=sys.stderr)
        sys.exit(2 if isinstance(error, UsageError) else 1)
    except (KeyboardInterrupt, BrokenPipeError):
        sys.exit(130)
