"""The changelog dates every release. Only the topmost one may still be unreleased."""

from __future__ import annotations

import re

import pytest
from test_docs_links import ROOT

pytestmark = [
    pytest.mark.suite("docs", processes=3),
    pytest.mark.default,
    pytest.mark.needs("git"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

DATED = re.compile(r"\d+\.\d+\.\d+ \(\d{4}-\d\d-\d\d\)")
UNRELEASED = re.compile(r"\d+\.\d+\.\d+ \(unreleased\)")


def undated_releases(changelog: str) -> list[str]:
    """Return the headings of the releases that must have a date, but lack it."""
    headings = re.findall(r"(?m)^## (.*)", changelog)
    assert headings, "the changelog has no release"
    released = headings[1:] if UNRELEASED.fullmatch(headings[0]) else headings
    return [heading for heading in released if not DATED.fullmatch(heading)]


def test_every_release_but_the_topmost_has_a_date() -> None:
    assert undated_releases((ROOT / "CHANGELOG.md").read_text()) == []


def test_earlier_release_without_a_date_is_found() -> None:
    changelog = "## 0.4.0 (unreleased)\n## 0.3.0 (unreleased)\n### Fixes\n## 0.2.0\n## 0.1.0 (2026-12-21)\n"
    assert undated_releases(changelog) == ["0.3.0 (unreleased)", "0.2.0"]
