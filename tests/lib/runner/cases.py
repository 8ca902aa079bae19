"""Describes the collected tests, and selects them by tier and name."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

# CI runs these on each push, one after another. The other tiers include all before them.
PUSH_TIERS = ("default", "internals", "clients")
TIERS = (*PUSH_TIERS, "full", "long")
# Programs that nearly every machine has. The default and internals tiers skip the tests of a missing one.
COMMON_PROGRAMS = frozenset({"git", "openssl", "ps"})
# A test that is marked `default` and needs anything else is in the `clients` tier.
DEFAULT_NEEDS = COMMON_PROGRAMS | {"rust", "server", "simulator", "checker", "rust-tests"}
# Names for several directories and suites. They take precedence over a suite or an area of the same name.
ALIASES = {
    "chaos": "tests/chaos",
    "cli": "tests/cli tests/compare tests/docs kafka-scripts",
    "clients": "tests/clients tests/protocol",
    "cluster": "tests/cluster tests/kraft cluster-groups",
    "crash": "tests/crash",
    "groups": "tests/groups groups-*",
    "lint": "tests/structure clippy deny fmt macos scripts",
    "ops": "tests/chart tests/config tests/console tests/import tests/monitoring tests/packaging tests/security "
    "tests/tls docker testcontainers",
    "production": "cluster-compaction cluster-disks cluster-fetch-window cluster-identity cluster-limits "
    "cluster-many-partitions cluster-mixed-load cluster-overload log-dirs",
    "rust": "builds cargo-test simulation",
    "transactions": "tests/transactions transactions-*",
    "upgrade": "tests/stored semver",
}


@dataclass
class Case:
    """One test, as its markers describe it."""

    node_id: str
    suite: str
    tier: str
    # Whether the tier is the test's own, instead of its module's.
    has_own_tier: bool = False
    # The names of all its markers.
    markers: list[str] = field(default_factory=list)
    # Prerequisites, and the names in `cargo.BUILDS`.
    needs: list[str] = field(default_factory=list)
    # The Cargo options that select its Rust tests, if it does not need all.
    rust_targets: list[str] = field(default_factory=list)
    # The reasons for its place in the default tier, such as "mission M1" or "failure links".
    covers: list[str] = field(default_factory=list)
    # The number of processes among which its suite may be split.
    processes: int = 1
    # The Python environment, under .cache/venv.
    environment: str = "tests"
    timeout_s: float = 0

    @property
    def key(self) -> tuple[str, str]:
        """The test's identity. Its node id alone is repeated if it runs in several environments."""
        return self.suite, self.node_id

    @property
    def area(self) -> str:
        """The directory in `tests` that contains this test."""
        return self.node_id.removeprefix("tests/").partition("/")[0]

    def is_in(self, tier: str) -> bool:
        """Return whether a run of `tier` includes this test."""
        return self.tier == tier if tier in PUSH_TIERS else TIERS.index(self.tier) <= TIERS.index(tier)

    def is_named(self, name: str) -> bool:
        """Return whether `name` is this test's node id or function, with or without parameters, or its parameters."""
        qualified, _, parameters = self.node_id.partition("[")
        function = qualified.rpartition("::")[2]
        parameters = parameters.removesuffix("]")
        return name in (self.node_id, qualified, function, f"{function}[{parameters}]", parameters)

    def belongs_to(self, name: str) -> bool:
        """Return whether `name` is this test's suite, directory, file or class, or `mission` if it covers it."""
        if name == "mission":
            return any(reason.startswith("mission ") for reason in self.covers)
        path = os.path.relpath(name)
        return fnmatchcase(self.suite, name) or self.node_id.startswith((f"{path}/", f"{path}::"))


def members(cases: list[Case], name: str) -> list[Case]:
    """Return the tests of an alias, else those of a suite or path, else those of an area."""
    names = ALIASES[name].split() if name in ALIASES else [name]
    found = [case for case in cases if any(map(case.belongs_to, names))]
    return found or [case for case in cases if case.area == name]


def select(cases: list[Case], name: str, tier: str | None) -> list[Case]:
    """Return the tests that a name on the command line refers to.

    A single test runs whatever its tier. Without a tier, a group of tests runs its full tier. If all its modules are in
    the long tier, it leaves out only the tests that are also marked `long` individually.
    """
    group = members(cases, name)
    if not group:
        return [case for case in cases if case.is_named(name)]
    if tier is None and all("long" in case.markers for case in group):
        return [case for case in group if case.is_in("full") or not case.has_own_tier] or group
    return [case for case in group if case.is_in(tier or "full")]
