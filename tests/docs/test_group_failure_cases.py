"""Every failure case of the group protocols names tests, and those tests exist."""

from __future__ import annotations

import re

from test_docs_links import ROOT, tracked_files

PAGE = ROOT / "docs/contributing/group-failure-cases.md"
CASE_COUNT = 46
ROW = re.compile(r"(?m)^\| (\d+) \|[^|]+\|([^|]*)\|$")
# The end of a file's path, and tests in that file.
CITATION = re.compile(r"`([\w/]+\.(?:rs|py))`: (`\w+`(?:, `\w+`)*)")
TEST = re.compile(r"(?m)(?:#\[test\]\s+(?:pub\(\w+\) )?fn |^def (?=test_))(\w+)\(")


def problems(cell: str, tests_by_path: dict[str, set[str]]) -> list[str]:
    """Return the parts of a table cell that are malformed or name no test."""
    found = []
    for part in cell.strip().split("; "):
        citation = CITATION.fullmatch(part)
        if not citation:
            found.append(f"write {part!r} as `file`: `test`, `test`")
            continue
        defined = {name for path, names in tests_by_path.items() if path.endswith(f"/{citation[1]}") for name in names}
        found += [
            f"{citation[1]} has no test {name}" for name in re.findall(r"\w+", citation[2]) if name not in defined
        ]
    return found


def test_table_lists_every_case_in_order() -> None:
    assert [int(number) for number, _ in ROW.findall(PAGE.read_text())] == list(range(1, CASE_COUNT + 1))


def test_every_case_names_existing_tests() -> None:
    tests = {str(file): set(TEST.findall(file.read_text())) for file in tracked_files("crates/*.rs", "tests/*.py")}
    found = [f"case {number}: {it}" for number, cell in ROW.findall(PAGE.read_text()) for it in problems(cell, tests)]
    assert not found, "\n".join(found)


def test_empty_cells_helper_functions_and_tests_of_other_files_are_detected() -> None:
    tests = {"src/a.rs": set(TEST.findall("fn helper() {}\n#[test]\nfn kept() {}")), "src/b.rs": {"moved"}}
    assert problems(" `a.rs`: `kept`; `b.rs`: `moved` ", tests) == []
    assert problems("`a.rs`: `kept`, `helper`, `moved`", tests) == ["a.rs has no test helper", "a.rs has no test moved"]
    assert problems(" ", tests) == ["write '' as `file`: `test`, `test`"]
