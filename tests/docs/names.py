"""Tests that docs/reliability.md and docs/tested/ name are there: a row with a lost test promises what nothing holds.

names.py, from the top of the repository
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

PAGES = [Path("docs/reliability.md"), *sorted(Path("docs/tested").glob("*.md"))]
# `leader/tests.rs`: `kip_207_…`, `a_replica_below_the_start_…`
NAMED = re.compile(r"`([\w/.-]+\.(?:rs|py))`: ((?:`[\w…]+`(?:, )?)+)")


def missing(page: str, sources: dict[str, str]) -> list[str]:
    """The tests that a page names and no source of that name has; `…` stands for the rest of a name."""
    lost = []
    for file, names in NAMED.findall(page):
        texts = [text for path, text in sources.items() if f"/{path}".endswith(f"/{file}")]
        for name in re.findall(r"`([\w…]+)`", names):
            whole = name.replace("…", r"\w*")
            # A function, or a row of the simulation's table of sabotages.
            defined = re.compile(rf"\b(?:fn|def) {whole}\(|^ +{whole} at \d+:", re.MULTILINE)
            if not any(defined.search(text) for text in texts):
                lost.append(f"{file}: {name}")
    return lost


def main() -> int:
    """Check the pages, and itself by a page that names what is not there."""
    assert missing("`a.rs`: `kept_…`, `lost_…`", {"src/a.rs": "fn kept_here() {}"}) == ["a.rs: lost_…"]
    assert missing("`a.py`: `kept`, `kep`", {"a.py": "def kept(): kep()"}) == ["a.py: kep"]
    listing = ["git", "ls-files", "crates/*.rs", "tests/*.py"]
    listed = subprocess.run(listing, check=True, stdout=subprocess.PIPE, text=True).stdout
    sources = {path: Path(path).read_text() for path in listed.split()}
    lost = [(page, words) for page in PAGES for words in missing(page.read_text(), sources)]
    for page, words in lost:
        print(f"{page} names a test that does not exist: {words}")
    return 1 if lost else 0


if __name__ == "__main__":
    sys.exit(main())
