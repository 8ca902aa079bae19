"""Links to and within the documentation resolve, including those that the product and the alert rules print."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.suite("docs", processes=3),
    pytest.mark.default,
    pytest.mark.needs("git"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

ROOT = Path(__file__).resolve().parents[2]
FENCED_BLOCK = re.compile(r"(?ms)^ *```.*?^ *```$")
CODE_SPAN = re.compile(r"`[^`\n]*`")
RELATIVE_LINK = re.compile(r"\]\((?![a-z]+:)([^)\s]+)\)")
PAGE_REFERENCE = re.compile(r"(?<![\w/.-])docs/[\w/.-]+\.md(?:#[\w-]+)?")
# Released binaries and deployed alert rules print these links, so they must resolve even if the sources change.
RELEASED_TROUBLESHOOTING_ANCHORS = """
    advertised balance clocks data disk-failed disk-stalled disks exposed groups limits loss metrics-omitted nodes
    partition-offline partitions produce-slow quorum reach records-lost replicas-behind retention versions
    writes-refused
"""
RELEASED_LINKS = """
    apply.md audit-log.md authorization.md#groups commands.md configuration.md kafka-settings.md
    kubernetes.md#change-security kubernetes.md#enlarge-the-volumes kubernetes.md#replace-a-volume
    kubernetes.md#schema-registry limits.md operations.md#memory rotation.md schema-registry.md single-sign-on.md
    tables.md testing-applications.md
"""


def tracked_files(*patterns: str) -> list[Path]:
    """Return the files in the repository that match the Git pathspecs."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "--", *patterns], cwd=ROOT, text=True)
    files = [ROOT / name for name in listing.split("\0") if name]
    assert files, f"no file matches {patterns}"
    return files


def anchors(markdown: str) -> set[str]:
    """Return a page's explicit anchors, and those that GitHub derives from its headings."""
    text = FENCED_BLOCK.sub("", markdown)
    headings = re.findall(r"(?m)^#+ (.*)", text)
    derived = {re.sub(r"<[^>]*>|[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}
    return derived | set(re.findall(r'<a id="([^"]+)">', text))


def resolves(link: str, source: Path) -> bool:
    """Return whether a relative link in the file `source` leads to an existing file and anchor."""
    name, _, anchor = link.partition("#")
    target = source.parent / name if name else source
    return target.exists() and (not anchor or anchor in anchors(target.read_text()))


def test_relative_links_in_markdown_files_resolve() -> None:
    broken = [
        f"{page.relative_to(ROOT)}: {link}"
        for page in tracked_files("*.md", ":!crates")
        for link in RELATIVE_LINK.findall(CODE_SPAN.sub("", FENCED_BLOCK.sub("", page.read_text())))
        if not resolves(link, page)
    ]
    assert not broken, "\n".join(broken)


def printed_links() -> list[tuple[str, str]]:
    """Return the links from the repository's root that sources, alert rules and releases name, each with its origin."""
    code = ["crates/*.rs", "crates/*.js", "crates/*.md", "scripts", "charts", "packaging", "*.yml", "Dockerfile"]
    sources = {str(it.relative_to(ROOT)): it.read_text() for it in tracked_files(*code)}
    released = [f"troubleshooting.md#{anchor}" for anchor in RELEASED_TROUBLESHOOTING_ANCHORS.split()]
    sources["a release"] = " ".join(f"docs/{link}" for link in released + RELEASED_LINKS.split())
    return [(origin, link) for origin, text in sources.items() for link in PAGE_REFERENCE.findall(text)]


def test_links_in_hints_and_alert_rules_resolve() -> None:
    broken = [f"{origin}: {link}" for origin, link in printed_links() if not resolves(link, ROOT / "README.md")]
    assert not broken, "\n".join(broken)


def test_indexes_list_every_page() -> None:
    missing = []
    for index, pages in [
        (ROOT / "docs/README.md", tracked_files("docs/*.md", ":!docs/adr/0*")),
        (ROOT / "docs/adr/README.md", tracked_files("docs/adr/*.md")),
    ]:
        linked = {index.parent / link for link in RELATIVE_LINK.findall(index.read_text())}
        missing += [f"{index.relative_to(ROOT)} lacks {page.name}" for page in set(pages) - linked - {index}]
    assert not missing, "\n".join(missing)


def test_missing_files_and_anchors_do_not_resolve(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text('## A node\'s `log`\n### <a id="kept"></a>Title\n```sh\n# comment\n```\n')
    links = ["page.md", "#a-nodes-log", "page.md#kept", "#title", "other.md", "#other", "#comment"]
    assert [resolves(link, page) for link in links] == [True] * 4 + [False] * 3
