"""Crates and modules depend only on lower layers. edges.py defines the layers."""

from __future__ import annotations

from pathlib import Path

import edges
import pytest

from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("scripts"),
    pytest.mark.default,
    pytest.mark.needs("git"),
    pytest.mark.no_server,
]


@pytest.fixture(autouse=True)
def in_repository_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)


def test_crates_depend_only_on_lower_layers() -> None:
    assert edges.forbidden(edges.crate_edges(), edges.CRATES, set()) == []


def test_broker_modules_depend_only_on_lower_layers() -> None:
    assert edges.broker_violations(Path("crates/chronik-broker/src")) == []


def test_upward_dependency_is_detected() -> None:
    assert edges.forbidden({"a": {"b"}, "b": {"a"}}, [["a"], ["b"]], set()) == ["a uses b, which is not below it"]


def test_server_modules_depend_only_on_lower_layers() -> None:
    assert edges.forbidden(edges.module_edges(Path("crates/chronik-server/src")), edges.SERVER, set()) == []
