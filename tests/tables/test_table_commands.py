"""`chronik table`, the doctor's findings, and the queries that the commands and the manual show."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool
from pages import blocks, is_as_shown
from remote_site import LONG_TIMEOUTS, until_reported
from table_readers import Readers, Source
from table_site import FAST, Table, TableSite

from prerequisites import iceberg_python
from security import broker

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.chronik_only]

NewSite = Callable[..., TableSite]


def described(site: TableSite, name: str, **fields: object) -> dict[str, Any]:
    """Wait until a table has these fields, and return all of them."""

    def check() -> dict[str, Any]:
        found = site.run("table", "describe", name)
        assert {field: found[field] for field in fields} == fields, found
        return found

    return until_reported(check)


def refusal(site: TableSite, *arguments: str, code: int = 1) -> str:
    done = site.chronik("table", *arguments)
    assert done.returncode == code, done
    return done.stderr


def filled(site: TableSite, name: str = "") -> Table:
    """Return a table with three rows, of which one is invalid."""
    table = site.new_table("text", name=name)
    table.send([b"first", b"\xff", b"third"])
    described(site, table.name, state="active", row_count=3, invalid_row_count=1, lag_records=0)
    return table


def test_cluster_without_a_bucket_has_no_tables_and_says_what_to_add(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, {}) as node:
        tool = Tool(binary, node.bootstrap)
        assert tool.json("table", "list") == {"tables": [], "missing": []}
        assert "tables" not in tool.run("doctor").stdout.decode().replace(",", "").split()
        for command in ("describe", "rebuild", "drop"):
            assert "table clicks does not exist" in tool.error_text("table", command, "clicks")
        error = tool.error_text("topic", "create", "clicks", "--config", "iceberg.mode=schema")
        assert "remote.storage.url" in error and "chronik dev" in error, error


@pytest.mark.needs("iceberg-python")
def test_described_query_runs_also_after_the_topic_is_deleted(single: TableSite, readers: Readers) -> None:
    table = filled(single, "web.page-views")
    assert re.search(r"web.page-views +active +0 +3 +1 +0 ", single.chronik("table", "list").stdout)
    for state, start in (("active", "ATTACH"), ("deleted", "SELECT")):
        described(single, table.name, state=state, location=table.location)
        facts, query = single.chronik("table", "describe", table.name).stdout.split("DuckDB:")
        assert table.location in facts and query.split()[0] == start
        assert re.search(r"kafka_offset +long, required\n", facts) and re.search(r"kafka_headers +list<struct<", facts)
        assert readers.sql(Source(), query) == [{"count_star()": 3}]
        single.run("topic", "delete", table.name, "--if-exists", "--yes")


def test_rebuild_shows_its_loss_first_and_resumes_a_paused_table(single: TableSite) -> None:
    table = filled(single)
    assert "keeps its rows" in single.chronik("topic", "trim", table.name, "--before", "2", "--yes").stderr
    table.configure({"iceberg.mode": "bytes"})
    assert "iceberg.mode" in described(single, table.name, state="paused")["last_error"]
    report = single.chronik("doctor", "tables")
    assert report.returncode == 10 and f"{table.name} is paused" in report.stdout and "invalid row" in report.stdout

    def check_plan() -> None:
        plan = single.run("table", "rebuild", table.name, "--dry-run")
        assert (plan["is_applied"], plan["changes"][0]["lost_row_count"]) == (False, 2)

    until_reported(check_plan)
    unconfirmed = Tool(single.node(1).binary, single.bootstrap).run("table", "rebuild", table.name, *LONG_TIMEOUTS)
    assert unconfirmed.returncode == 2 and b"loses up to 2 rows" in unconfirmed.stderr, unconfirmed
    described(single, table.name, state="paused", row_count=3)
    assert single.run("table", "rebuild", table.name, "--yes")["is_applied"]
    described(single, table.name, state="active", mode="bytes", row_count=1, location=table.location)


def test_name_of_a_recreated_topic_is_ambiguous_for_a_drop(single: TableSite) -> None:
    old = filled(single)
    assert "iceberg.mode" in refusal(single, "drop", old.name, "--dry-run")
    assert "keeps its rows" in single.chronik("topic", "delete", old.name, "--yes").stderr
    old_id = described(single, old.name, state="deleted")["id"]
    assert "deleted topic" in single.chronik("doctor", "tables").stdout
    new = filled(single, old.name)
    new_id = described(single, new.name, location=new.location)["id"]
    assert old_id in single.chronik("table", "describe", new.name).stderr
    error = refusal(single, "drop", new.name, "--yes")
    assert old_id in error and new_id in error and old.files("data/")
    single.run("table", "drop", old_id, "--yes")
    assert old.files() == {}
    assert "does not exist" in refusal(single, "describe", old_id)
    described(single, new_id, row_count=3)


def test_help_examples_and_completion_work(binary: Path, single: TableSite) -> None:
    table, tool = filled(single, "clicks"), Tool(binary, single.bootstrap)
    shell = Tool(binary, single.bootstrap, {"_CHRONIK_COMPLETE": "bash", "_CLAP_COMPLETE_INDEX": "3"})

    def check_completion() -> None:
        assert shell.text("--", "chronik", "table", "describe", "click").split() == ["clicks"]

    until_reported(check_completion)
    for line in re.findall(r"^\$ chronik (table .*)", tool.text("commands-docs"), re.M):
        if "drop" in line:
            table.configure({"iceberg.mode": "off"})
        assert tool.text(*line.split(), *LONG_TIMEOUTS)
    assert table.files("data/") == {}


@pytest.mark.heavy
def test_result_is_incomplete_while_a_writer_is_offline(binary: Path, new_site: NewSite) -> None:
    site = new_site(3).start()
    filled(site, "replicated")
    site.new_topic(FAST | {"iceberg.mode": "bytes"}, [3], name="single")
    described(site, "single", state="active", writer=3)
    tool = Tool(binary, site.node(2).bootstrap)
    site.node(3).kill()

    def check() -> None:
        found = tool.json("table", "list", code=1)
        states = [(it["topic"], it["state"] == "failing", it["row_count"]) for it in found["tables"]]
        assert states == [("replicated", False, 3), ("single", True, None)] and found["missing"]
        done = tool.run("table", "describe", "single")
        assert done.returncode == 1 and b"the result is incomplete" in done.stderr, done
        assert tool.json("table", "describe", "replicated")["missing"] == []
        assert "single has no writer" in tool.text("doctor", "tables", "--strict", code=10)

    until_reported(check)
    assert "leader of partition 0" in tool.error_text("table", "rebuild", "single", "--yes", code=3)


@pytest.mark.needs("iceberg-python")
def test_queries_of_the_demo_and_of_the_manual_run(binary: Path, tmp_path: Path, readers: Readers) -> None:
    tool, pipe = Tool(binary, "", {"TMPDIR": str(tmp_path)}), subprocess.PIPE
    del tool.environment["CHRONIK_BOOTSTRAP"]
    # The cluster ends with its standard input.
    command = [str(tool.path), "dev", "--demo", "--format=json", "--", "cat"]
    with (
        (tmp_path / "message").open("w") as message,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=message, env=tool.environment) as process,
    ):
        assert process.stdout
        ready = json.loads(process.stdout.readline())
        attach, total, grouped = re.findall(r"(?:ATTACH|SELECT).*;", (tmp_path / "message").read_text())
        assert readers.sql(Source(), attach + total) == [{"count_star()": 60}]
        counts = [(it["state"], it["orders"]) for it in readers.sql(Source(), attach + grouped)]
        assert counts == [("PAID", 21), ("PLACED", 20), ("SHIPPED", 19)]

        tool.environment["CHRONIK_BOOTSTRAP"] = ready["bootstrap_servers"]
        url = ready["iceberg_catalog_url"]
        [query] = [it.text for it in blocks("docs/getting-started.md") if it.language == "sql"]
        rows = readers.sql(Source(), query.replace("http://localhost:9644/iceberg", url))
        assert [(it["state"], it["orders"]) for it in rows] == counts
        check_guide(tool, url, readers, tmp_path)


def check_guide(tool: Tool, url: str, readers: Readers, home: Path) -> None:
    """Create the guide's table, and compare its queries' results. The suite `docs` compares the commands' output."""
    found = blocks("docs/tables.md")
    shown = {it.language: it.text.replace("http://localhost:9644/iceberg", url) for it in found}
    for block in found:
        if block.language == "console" and not block.rule.suite and not block.rule.background:
            for command, _ in block.commands():
                # The check below repeats this command until the table is open.
                if "table describe" not in command:
                    done = tool.shell(command)
                    assert done.returncode == 0, done

    def check() -> None:
        assert tool.json("table", "describe", "clicks")["row_count"] == 3

    until_reported(check)
    names, _types, *rows = [line.replace("│", " ").split() for line in shown["text"].splitlines() if "│" in line]
    result = [{name: str(value) for name, value in it.items()} for it in readers.sql(Source(), shown["sql"])]
    assert result == [dict(zip(names, row, strict=True)) for row in rows]

    [output] = [output for it in found for command, output in it.commands() if command == "python3 clicks.py\n"]
    printed = subprocess.check_output(
        [iceberg_python(), "-I", "-c", shown["python"]], env={"HOME": str(home)}, text=True
    )
    assert is_as_shown(output, printed), printed
