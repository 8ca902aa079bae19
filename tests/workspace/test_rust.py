"""Runs the Rust tests of each crate, and those that plain `cargo test` ignores because they need Kafka's jars.

The test programs run without Cargo, so that crates can run in parallel. There are no doctests.

The simulation in chronik-replication checks REPL-1 to 3, REPL-5 and MOVE-1 to 4. That in chronik-raft checks RAFT-1
to 4 and META-1 to 4. Counts of visits, syncs, reads and bytes show that cost follows the traffic: `idle_partitions`,
`fetcher_scaling` and `balance::scans` in the broker, and `concurrent_syncs`, `checkpoint_deltas`, `idle_logs` and
`read_costs` in chronik-log.
"""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from commands import cargo_messages, run
from runner import cargo
from runner.plugin import rust_targets_of

from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("cargo-test", processes=8),
    pytest.mark.default,
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.needs("rust-tests"),
]

# The simulator's tests take longest, so they start first.
CRATES = [
    crate.name
    for crate in sorted((ROOT / "crates").iterdir(), key=lambda it: (it.name != "chronik-sim", it.name))
    if any(re.search(rb"#\[(\w+::)?test\b", path.read_bytes()) for path in crate.rglob("*.rs"))
]
# The default tier runs the tests of these crates, and the internals tier those of the others.
CORE = [f"chronik-{name}" for name in ("protocol", "raft", "metadata", "assignment", "controller", "replication")]
WITH_OPENSSL = ("chronik-net", "chronik-tls")
PLANTED_BUGS = "planted_bugs"
FUZZ_TARGET = "fuzz::mutated_schemas_and_payloads_break_no_rule"
FULL_ELECTION_MODEL = "rules_hold_within_full_bounds"
FULL_SIZE = {"CHRONIK_EVERY_CASE": "1", "CHRONIK_SIMULATION_SEEDS": "2000", "CHRONIK_SIM_SEEDS": "3000"}


@dataclass
class Target:
    """A compiled test program."""

    name: str
    crate: Path
    executable: str
    variables: dict[str, str]

    def run(self, *arguments: str) -> str:
        variables = {"CARGO_MANIFEST_DIR": str(self.crate), **self.variables}
        return run(self.executable, *arguments, cwd=self.crate, variables=variables)

    def count_passed(self, *arguments: str) -> int:
        return int(re.findall(r"test result: ok\. (\d+) passed", self.run("--quiet", *arguments))[-1])


@pytest.fixture
def targets(request: pytest.FixtureRequest, is_long: bool) -> list[Target]:
    # The tests of a procedural macro link the standard library dynamically.
    libraries = [run("rustc", "--print=target-libdir").splitlines()[-1], os.environ.get("LD_LIBRARY_PATH")]
    variables = {"LD_LIBRARY_PATH": ":".join(filter(None, libraries)), **(FULL_SIZE if is_long else {})}
    return [
        Target(it["target"]["name"], Path(it["manifest_path"]).parent, it["executable"], variables)
        for it in cargo_messages(cargo.test_build(rust_targets_of(request.node)))
        if it.get("executable") and it["profile"]["test"] and it["target"]["test"]
    ]


def marks_of(crate: str) -> list[pytest.MarkDecorator]:
    return [
        *([] if crate in cargo.BUILD_TIME_CRATES else [pytest.mark.rust_targets(f"--package={crate}")]),
        *([pytest.mark.default(core=crate)] if crate in CORE else []),
        *([pytest.mark.needs("openssl")] if crate in WITH_OPENSSL else []),
        # It needs three CPU minutes, and shares the cores with many suites in the full tier.
        *([pytest.mark.timeout(1800)] if crate == "chronik-sim" else []),
    ]


@pytest.mark.parametrize("crate", [pytest.param(crate, marks=marks_of(crate)) for crate in CRATES])
def test_crate_passes(targets: list[Target], crate: str) -> None:
    assert sum(it.count_passed() for it in targets if it.crate.name == crate and it.name != PLANTED_BUGS) > 0


@pytest.mark.needs("kafka")
def test_ignored_tests_pass(targets: list[Target]) -> None:
    arguments = ("--ignored", "--skip", FULL_ELECTION_MODEL)
    assert sum(it.count_passed(*arguments) for it in targets if it.name != PLANTED_BUGS) > 0


@pytest.mark.full
@pytest.mark.timeout(3600)
@pytest.mark.rust_targets("--package=chronik-sim", f"--test={PLANTED_BUGS}")
def test_planted_bugs_are_detected(targets: list[Target]) -> None:
    assert sum(target.count_passed() for target in targets if target.name == PLANTED_BUGS) > 0


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.rust_targets("--package=chronik-table", "--test=tables")
def test_table_levels_off_in_ten_thousand_commits(targets: list[Target]) -> None:
    target = next(it for it in targets if (it.crate.name, it.name) == ("chronik-table", "tables"))
    variables = target.variables | {"CHRONIK_TABLE_COMMITS": "10000"}
    assert replace(target, variables=variables).count_passed("files_metadata_and_requests_level_off") == 1


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.rust_targets("--package=chronik-controller", "--test=election_model")
def test_election_rules_hold_within_full_bounds(targets: list[Target]) -> None:
    target = next(it for it in targets if (it.crate.name, it.name) == ("chronik-controller", "election_model"))
    assert target.count_passed("--ignored", "--exact", FULL_ELECTION_MODEL) == 1


@pytest.mark.long
@pytest.mark.parametrize("schema_format", ["AVRO", "JSON", "PROTOBUF"])
@pytest.mark.rust_targets("--package=chronik-schema", "--lib")
def test_mutated_schemas_and_payloads_break_no_rule(
    targets: list[Target], schema_format: str, record_property: Callable[[str, object], None]
) -> None:
    """Run the fuzz target with a new seed, which a failure prints."""
    target = next(it for it in targets if it.name == "chronik_schema")
    variables = {
        "CHRONIK_FUZZ_FORMAT": schema_format,
        "CHRONIK_FUZZ_ITERATIONS": "300000",
        "CHRONIK_FUZZ_SEED": os.environ.get("CHRONIK_FUZZ_SEED", str(secrets.randbits(32))),
    }
    record_property("seeds", variables["CHRONIK_FUZZ_SEED"])
    assert (
        replace(target, variables=target.variables | variables).count_passed("--ignored", "--exact", FUZZ_TARGET) == 1
    )


# `scripts/test NAME` sets this variable for single Rust tests.
if NAMES := os.environ.get("RUST_TEST_NAMES", "").split():

    @pytest.mark.parametrize(
        "name", [pytest.param(it, marks=pytest.mark.rust_targets(*cargo.targets_defining(it))) for it in NAMES]
    )
    def test_named_test_passes(targets: list[Target], name: str) -> None:
        passed_count = 0
        for target in targets:
            if tests := re.findall(rf"(?m)^((?:\S+::)?{re.escape(name)}): test$", target.run("--list", name)):
                passed_count += target.count_passed("--include-ignored", "--exact", *tests)
        assert passed_count > 0, f"no Rust test is named '{name}'"
