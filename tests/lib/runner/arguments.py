"""The command line of scripts/test."""

from __future__ import annotations

import argparse
import os

from . import cargo, machine

DESCRIPTION = """\
Run Chronik's tests, after installing their prerequisites into .cache and building the server.

  scripts/test                   the default tier, which needs only Rust, a C compiler and Python
  scripts/test --full --resume   those tests of the full tier that have not passed on this Git tree
  scripts/test link kcat         the full tier of an area and of a suite
  scripts/test --default link    the default tier of an area
  scripts/test NAME              one Rust or Python test, or the tests in a file or directory
  scripts/test figures           the benchmarks; the results are saved in .cache/figures
"""
EPILOG = """\
variables (default; default with --long):
  CHRONIK_BINARY       a chronik-server to test instead of building one
  CHRONIK_OLD_BINARY   a released chronik-server for upgrade tests (built from OLD_COMMIT, or the last release)
  KAFKA_LIBS           a directory of Apache Kafka's jars (.cache/kafka/libs)
  KEEP_CLUSTERS        if set, keep the data of a failed test's cluster too, not only its logs
  CI                   if set, a test fails instead of being skipped, unless it is not applicable
  TEST_BUILD           `plain`, the incremental build of `cargo run`, or `optimized`, that of CI, with Clippy
                       (optimized with --internals, --clients, --full, --long and --update-seeds)
  SIMULATION_SEEDS     simulator seeds, as FIRST..END (new ones in each run)
  CRASH_ROUNDS         crashes of a single broker (6; 50)
  FAILOVER_ROUNDS      repetitions of each failover test (1; 3)
  KILL_ROUNDS          rounds of kills in the replication and transaction tests (2; 5)
  CHAOS_FAULTS         faults to inject (8; 47)
  CHAOS_RECORDS        records that must be acknowledged before the faults stop (0)
  CHAOS_SEED           seed of the fault schedule (the current time, or a fixed one in the clients tier)
  POWER_CUT_SEED       seed of the choice of nodes in repeated power cuts (a new one in each run)
  PYTEST_ADDOPTS       more options for pytest, such as "-k headers"

The logs of the last run are in .cache/logs.
"""
TIER_HELP = {
    "default": "run the core's Rust tests, three nodes, and a normal path and a failure of each feature",
    "internals": "run only the other Rust tests, the simulator's fixed seeds, stored formats and structure checks",
    "clients": "run only the linters, brief chaos, and the basic tests that need Java, Go, Node.js or other programs",
    "full": "run all three, all other cases of each feature, planted bugs, chaos and the upgrade",
    "long": "run all tests at full size, with a release build; some need root",
}


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"'{text}' is not a positive integer")
    return int(text)


def relative(name: str) -> str:
    """Make the path at the start of a name relative to the checkout."""
    path, separator, rest = name.partition("::")
    return os.path.relpath(path) + separator + rest if path.startswith(("/", "./")) else name


def parse_arguments() -> argparse.Namespace:
    """Parse the command line, or exit with code 2."""
    parser = argparse.ArgumentParser(
        "scripts/test",
        description=DESCRIPTION,
        epilog=EPILOG,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("names", nargs="*", type=relative, metavar="NAME", help="aliases, suites, paths, areas (in tests/) or tests")
    tiers = parser.add_mutually_exclusive_group()
    for tier, text in TIER_HELP.items():
        tiers.add_argument(f"--{tier}", dest="tier", action="store_const", const=tier, help=text)
    add("--kafka", action="store_true", help="run against Apache Kafka, to check the tests' expectations")
    cores = os.environ.get("SUITES_AT_ONCE") or machine.core_count()
    add("--cores", type=_positive, default=cores, help="run tests on this many cores (default: SUITES_AT_ONCE, or all)")
    add("--timeout", type=_positive, metavar="SECONDS", help="replace the time limit of each test")
    add("--resume", action="store_true", help="skip the tests that have passed on this Git tree with the same build")
    add("--minutes", type=_positive, help="resume, with the suites that passed longest ago; start none after this time")
    add("--detach", action="store_true", help="test the current commit in another worktree, so that you can edit here")
    action = parser.add_mutually_exclusive_group().add_argument
    action("--list", action="store_true", help="list the areas and suites, or the tests of a tier or NAME")
    action("--install", action="store_true", help="only install prerequisites; NAME may also be a prerequisite")
    action("--update-seeds", action="store_true", help="replace the stale seeds of the simulator's planted bugs")
    arguments = parser.parse_intermixed_args()
    arguments.resume |= bool(arguments.minutes)
    if os.environ.get(cargo.MODE, "") not in ("", cargo.PLAIN, cargo.OPTIMIZED):
        parser.error(f"{cargo.MODE} must be {cargo.PLAIN} or {cargo.OPTIMIZED}")
    if "" in arguments.names:
        parser.error("a name is empty")
    for variable in ("CHRONIK_BINARY", "CHRONIK_OLD_BINARY"):
        if (path := os.environ.get(variable)) and not os.access(path, os.X_OK):
            parser.error(f"{variable}={path} is not an executable file")
    return arguments
