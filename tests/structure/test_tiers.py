"""Every test is in a tier, the workflow runs every area, and the default tier covers the mission and each feature."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
from runner import cargo
from runner.cases import ALIASES, PUSH_TIERS, TIERS, Case, members
from runner.programs import PROGRAMS
from runner.steps import collect, known_prerequisites

from prerequisites import ROOT

pytestmark = [pytest.mark.suite("runner"), pytest.mark.default, pytest.mark.no_server]

# Each needs a test marked `default(normal=NAME)`, and one marked `default(failure=NAME)`.
FEATURES = """
    produce-and-fetch idempotence topic-configs retention compaction log-storage log-directories client-limits
    replication metadata-quorum dedicated-controllers cluster-identity scaling reassignment balancing racks upgrades
    classic-groups consumer-protocol share-groups dead-letters streams-groups transactions
    tiered-storage restore links import tables
    tls sasl oauthbearer acls quotas registry-port registry-security
    kerberos strimzi-oauth delegation-tokens client-telemetry audit-log group-acls single-sign-on
    controller-listener topic-policy
    registry-cluster registry-adoption schema-validation managed-schema-topic readable-records
    kafka-settings cli apply console monitoring chart image-scripts cluster-script dev bench
"""
# These need Helm or a Kerberos server, so the clients tier has them.
WITH_OTHER_PROGRAMS = {"normal chart", "failure chart", "normal kerberos", "failure kerberos"}
CORE_CRATES = "protocol raft metadata assignment controller replication"
MISSION = [f"M{number}" for number in range(1, 13)]


@pytest.fixture(scope="module")
def cases() -> list[Case]:
    """All tests. The collection fails if one lacks a suite or a tier."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(ROOT)
        patch.delenv("PYTEST_ADDOPTS", raising=False)
        return collect(Path(sys.executable), ["--long", "--kafka"])


def test_every_test_file_is_collected_into_the_tiers(cases: list[Case]) -> None:
    files = {path for path in ROOT.glob("tests/**/test_*.py") if "node_modules" not in path.parts}
    assert {ROOT / case.node_id.partition("::")[0] for case in cases} == files
    assert {case.tier for case in cases} == set(TIERS)


def test_default_tier_covers_the_mission_and_each_feature(cases: list[Case]) -> None:
    required = {f"mission {behaviour}" for behaviour in MISSION}
    required |= {f"{kind} {feature}" for feature in FEATURES.split() for kind in ("normal", "failure")}
    required |= {f"core chronik-{crate}" for crate in CORE_CRATES.split()}
    assert {reason for case in cases for reason in case.covers if case.tier in ("default", "clients")} == required
    covered = {reason for case in cases if case.tier == "default" for reason in case.covers}
    assert required - covered == WITH_OTHER_PROGRAMS


def test_default_tier_needs_no_privilege_and_only_the_long_tier_needs_root(cases: list[Case]) -> None:
    privileges = {"root", "privileged", "namespaces"}
    forbidden = dict.fromkeys(PUSH_TIERS, privileges) | {"full": {"root"}, "long": set()}
    assert [case.node_id for case in cases if forbidden[case.tier].intersection(case.markers)] == []


def test_every_prerequisite_can_be_installed(cases: list[Case]) -> None:
    needs = {need for case in cases for need in case.needs} | {need for it in PROGRAMS.values() for need in it.needs}
    assert needs - cargo.BUILDS <= known_prerequisites()


def test_nightly_workflow_runs_the_long_tier_of_each_test_once(cases: list[Case]) -> None:
    listed = re.findall(r'"--long ([^"]+)"', (ROOT / ".github/workflows/test.yml").read_text())
    selected = [case.node_id for name in " ".join(listed).split() for case in members(cases, name)]
    assert sorted(selected) == sorted(case.node_id for case in cases)


def test_ci_runs_each_tier_below_the_full_one() -> None:
    options = re.findall(r"(?m)^scripts/test(?: --(\w+))?$", (ROOT / ".ci/run").read_text())
    assert tuple(option or "default" for option in options) == PUSH_TIERS


def test_no_group_of_tests_is_named_like_a_rust_test(cases: list[Case]) -> None:
    assert [name for name in {*ALIASES, *(it for case in cases for it in (case.area, case.suite))} if "_" in name] == []


def test_every_part_of_an_alias_selects_a_test(cases: list[Case]) -> None:
    names = " ".join(ALIASES.values()).split()
    assert [name for name in names if not any(case.belongs_to(name) for case in cases)] == []


def test_name_selects_an_alias_before_a_suite_and_a_suite_before_an_area(cases: list[Case]) -> None:
    assert {case.area for case in members(cases, "cli")} > {"cli"}
    assert {case.suite for case in members(cases, "stored")} == {"stored"}
    assert members(cases, "link") == members(cases, "tests/link") != []
