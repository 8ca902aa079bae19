"""Every test that the contributor docs cite must exist. Otherwise the docs claim coverage that is gone."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from prerequisites import ROOT

PAGES = sorted(ROOT.glob("docs/contributing/*.md"))
# A file and its tests, for example `leader/tests.rs`: `kip_207_…`, `a_replica_below_the_start_…`
NAMED = re.compile(r"`([\w/.-]+\.(?:rs|py))`: ((?:`[\w…]+`(?:, )?)+)")


def missing(page: str, sources: dict[str, str]) -> list[str]:
    """Return the cited tests that their source file does not define. `…` stands for any part of a name."""
    lost = []
    for file, names in NAMED.findall(page):
        texts = [text for path, text in sources.items() if f"/{path}".endswith(f"/{file}")]
        for name in re.findall(r"`([\w…]+)`", names):
            whole = name.replace("…", r"\w*")
            # A function, or a row of the simulator's table of planted bugs.
            defined = re.compile(rf"\b(?:fn|def) {whole}\(|^ +{whole} at \d+:", re.MULTILINE)
            if not any(defined.search(text) for text in texts):
                lost.append(f"{file}: {name}")
    return lost


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    """The text of every Rust and Python source, by its path in the repository."""
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "crates/*.rs", "tests/*.py"]
    paths = subprocess.run(listing, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.split()
    return {path: (ROOT / path).read_text() for path in paths if (ROOT / path).exists()}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_cited_tests_exist(page: Path, sources: dict[str, str]) -> None:
    lost = missing(page.read_text(), sources)
    assert not lost, "\n".join([f"{page.name} cites tests that do not exist:", *lost])


def test_missing_test_is_detected() -> None:
    assert missing("`a.rs`: `kept_…`, `lost_…`", {"src/a.rs": "fn kept_here() {}"}) == ["a.rs: lost_…"]
    assert missing("`a.py`: `kept`, `kep`", {"a.py": "def kept(): kep()"}) == ["a.py: kep"]
