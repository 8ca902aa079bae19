"""The build has all settings, variables, flags, commands, metrics, routes and JSON fields of the recorded releases."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from interface_facts import (
    Facts,
    alias_facts,
    command_facts,
    json_facts,
    metric_facts,
    missing,
    read_snapshot,
    setting_facts,
)
from interface_tour import TIMEOUT_S, Queries, tour

pytestmark = [pytest.mark.suite("interfaces"), pytest.mark.default, pytest.mark.chronik_only]

POLL_S = 0.5
# Releases ignored a custom class in these settings, a wrong result. The built-in assignors are still accepted.
REFUSED_IF_CUSTOM = {"group.share.assignors", "group.streams.assignors"}


def released(name: str) -> Facts:
    facts: Facts = {}
    for path in Path(__file__).parent.glob(f"interfaces-*/{name}.txt"):
        for subject, lines in read_snapshot(path).items():
            facts.setdefault(subject, set()).update(lines)
    assert facts, f"no release has a snapshot of its {name}"
    return facts


def expect_superset(expected: Facts, current: Facts) -> None:
    if lost := missing(expected, current):
        pytest.fail("\n".join(["this build lacks released interfaces:", *lost]), pytrace=False)


def test_released_settings_and_variables_exist(binary: Path) -> None:
    expected = released("settings")
    expected["accepted Kafka settings"] -= REFUSED_IF_CUSTOM
    expect_superset(expected, setting_facts(binary))


def test_released_commands_and_flags_exist(binary: Path) -> None:
    expect_superset(released("commands"), command_facts(binary))
    expect_superset(released("aliases"), alias_facts(binary, released("aliases")))


@pytest.mark.needs("openssl")
def test_released_metrics_routes_and_json_fields_exist(binary: Path, tmp_path: Path) -> None:
    expected = released("responses")

    def until_complete(queries: Queries) -> Facts:
        facts = {subject: query() for subject, query in queries.items()}
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline and (pending := [it for it in facts if expected.get(it, set()) - facts[it]]):
            time.sleep(POLL_S)
            for subject in pending:
                facts[subject] |= queries[subject]()
        return facts

    expect_superset(expected, tour(binary, tmp_path, until_complete))


def test_removals_and_changed_types_are_found_and_additions_are_allowed() -> None:
    def facts(document: object, page: str) -> Facts:
        return {"it": {*json_facts(document), *metric_facts(page)}}

    before = facts([{"a": 1, "b": None}], '# TYPE m gauge\nm{topic="t"} 1')
    assert not missing(before, facts([{"a": 2, "b": "x", "c": 1}], '# TYPE m gauge\nm{topic="u",more="v"} 1'))
    lost = missing(before, facts([{"a": "1"}], '# TYPE m counter\nm{name="t"} 1'))
    assert lost == ["it: $[].a is number", "it: $[].b", "it: m has topic", "it: m is gauge"]
    assert missing(before, {}) == ["it"]
