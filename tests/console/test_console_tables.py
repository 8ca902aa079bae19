"""The console's pages for Iceberg tables."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer, admin
from console_driver import PHONE, check_both_themes, screenshot
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from playwright.sync_api import Browser

from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

# A part of the bucket's path.
MARKUP = "<i>bucket"


@pytest.fixture(scope="module")
def site(binary: Path, browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("tables")
    settings = {
        "CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD,
        "CHRONIK_CONSOLE": "write",
        "CHRONIK_REMOTE_STORAGE_URL": f"file://{directory}/{MARKUP}",
        "CHRONIK_REMOTE_LOG_MANAGER_TASK_INTERVAL_MS": "500",
    }
    with running(binary, browser, directory, settings) as site:
        configs = {"iceberg.mode": "text", "iceberg.commit.interval.ms": "200"}
        producer = Producer(site.settings)
        for name in ("clicks", "salaries"):
            site.admin.create_topics([admin.NewTopic(name, 1, config=configs)])[name].result()
            producer.produce(name, b"\xff")
        assert producer.flush(60) == 0
        eventually("the rows", lambda: len(list(directory.rglob("*.parquet"))) >= 2)
        yield site


def test_list_leads_to_a_table_and_its_topic(site: Site) -> None:
    with site.page("tables") as page:
        page.get_by_role("link", name="salaries").wait_for()
        check_both_themes(page, "tables")
        page.get_by_label("Find a table").fill("click")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="salaries").wait_for(state="detached")
        page.get_by_role("link", name="clicks").click()
        page.get_by_role("row", name="Invalid rows 1").wait_for()
        assert f"ENDPOINT '{site.console.url}iceberg', CLIENT_ID" in page.locator("pre").inner_text()
        assert MARKUP in page.get_by_role("row", name="Location").inner_text()
        page.get_by_role("region", name="Columns").get_by_role("row", name="kafka_offset long required").wait_for()
        check_both_themes(page, "a table")
        screenshot(page, "table")
        page.get_by_role("link", name="clicks").click()
        page.get_by_role("link", name="Table", exact=True).click()
        page.get_by_role("row", name="Invalid rows 1").wait_for()
        page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
        assert page.evaluate("document.documentElement.scrollWidth") == PHONE[0]


def test_forms_that_delete_records_say_that_the_rows_stay(site: Site) -> None:
    with site.page("topics/clicks/partitions") as page:
        for label in ("Trim…", "Delete…"):
            page.get_by_role("button", name=label).click()
            page.get_by_role("dialog").get_by_text("keeps its rows").wait_for()
            page.keyboard.press("Escape")


def test_user_sees_only_the_tables_of_permitted_topics(site: Site) -> None:
    site.add_user("ana")
    acl = admin.AclBinding("TOPIC", "clicks", "LITERAL", "User:ana", "*", "READ", "ALLOW")
    site.admin.create_acls([acl])[acl].result()
    with site.page("tables", "ana", PASSWORD) as page:
        page.get_by_role("link", name="clicks").wait_for()
        assert "salaries" not in page.content()
        site.console.open(page, "tables/salaries")
        page.locator("main button").wait_for()
        assert "file://" not in page.content()


def test_columns_require_read_as_in_the_catalog(site: Site) -> None:
    site.add_user("bo")
    acl = admin.AclBinding("TOPIC", "clicks", "LITERAL", "User:bo", "*", "DESCRIBE", "ALLOW")
    site.admin.create_acls([acl])[acl].result()
    with site.page("tables/clicks", "bo", PASSWORD) as page:
        page.get_by_role("row", name="Invalid rows 1").wait_for()
        page.get_by_text(re.compile("The columns require.*READ on the topic")).wait_for()
        assert "kafka_offset" not in page.content()
