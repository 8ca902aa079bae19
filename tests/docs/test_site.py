"""The site of the manual builds, its links resolve, and its search and diagrams work without a network."""

from __future__ import annotations

import html
import os
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from playwright.sync_api import Page, sync_playwright
from test_docs_links import printed_links

from checks import expect
from prerequisites import ROOT, program

pytestmark = [
    pytest.mark.suite("site"),
    pytest.mark.default,
    pytest.mark.needs("git", "mdbook", "chromium"),
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

PHONE = {"width": 390, "height": 800}
LINK = re.compile(r'<(?:a|img|link|script)\b[^>]*\b(?:href|src)="(?![a-z]+:)([^"]*)"')


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of the site. mdBook warns about text that it takes for HTML."""
    directory = tmp_path_factory.mktemp("site")
    done = subprocess.run([ROOT / "scripts/site", directory], capture_output=True, text=True, check=False)
    expect("scripts/site", (done.returncode, done.stdout, done.stderr), (0, f"{directory}/index.html\n", ""))
    return directory


@pytest.fixture
def page() -> Iterator[Page]:
    """A phone's browser without a network. Any script error or request to a host fails the test."""
    problems: list[str] = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=os.environ.get("CHROMIUM") or program("chromium"),
            args=["--no-sandbox", "--disable-dev-shm-usage"],
        )
        opened = browser.new_page(viewport=PHONE, offline=True)
        opened.set_default_timeout(120_000)
        opened.on("pageerror", lambda error: problems.append(str(error)))
        opened.on("request", lambda it: problems.append(it.url) if it.url.startswith("http") else None)
        yield opened
    expect("script errors and requests to hosts", problems, [])


@cache
def ids(file: Path) -> set[str]:
    return {html.unescape(it) for it in re.findall(r'\bid="([^"]*)"', file.read_text())}


def resolves(link: str, source: Path) -> bool:
    name, _, anchor = html.unescape(link).partition("#")
    target = source.parent / name if name else source
    return target.exists() and (not anchor or anchor in ids(target))


def test_links_and_anchors_of_the_site_resolve(site: Path) -> None:
    pages = sorted(set(site.glob("*.html")) - {site / "404.html"})
    expect("pages were built", len(pages) > 50, True)
    broken = [f"{it.name}: {link}" for it in pages for link in LINK.findall(it.read_text()) if not resolves(link, it)]
    expect("broken links", broken, [])


def test_anchors_in_hints_and_alert_rules_resolve_on_the_site(site: Path) -> None:
    links = {link.removeprefix("docs/").replace(".md", ".html") for _, link in printed_links() if "#" in link}
    expect("broken links", [it for it in links if "/" not in it and not resolves(it, site / "index.html")], [])


def test_diagrams_are_drawn_and_fit_a_phone(site: Path, page: Page) -> None:
    pages = {it: count for it in site.glob("*.html") if (count := it.read_text().count('<pre class="mermaid">'))}
    expect("diagrams were found", sum(pages.values()) >= 8, True)
    for file, count in pages.items():
        page.goto(file.as_uri())
        page.locator("pre.mermaid > svg").nth(count - 1).wait_for()
        drawn = "".join(page.locator("pre.mermaid > svg > g").all_text_contents())
        expect(f"errors in the diagrams of {file.name}", re.findall("Syntax error|Unsupported markdown", drawn), [])
        overflow = page.evaluate("(main => main.scrollWidth - main.clientWidth)(document.querySelector('main'))")
        expect(f"the horizontal overflow of {file.name}", overflow, 0)


def test_search_finds_a_guide(site: Path, page: Page) -> None:
    page.goto((site / "index.html").as_uri())
    page.get_by_role("button", name="Toggle Searchbar").click()
    page.get_by_placeholder("Search this book").press_sequentially("dead node")
    page.locator("a[href^='replace-node.html?highlight']").first.click()
    page.get_by_role("heading", name="Replace a dead node", exact=True).wait_for()


def test_directory_with_files_is_refused_and_kept(tmp_path: Path) -> None:
    (tmp_path / "notes").touch()
    done = subprocess.run([ROOT / "scripts/site", tmp_path], capture_output=True, text=True, check=False)
    expect("the exit code and the files", (done.returncode, list(tmp_path.iterdir())), (2, [tmp_path / "notes"]))
    assert "is not empty" in done.stderr
