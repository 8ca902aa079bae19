"""The warnings of a table in each tool, and the mode `schema` in a cluster without a registry."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import probes
import pytest
from archives import unpack
from cli_tool import LONG_TIMEOUTS, Tool
from registry_port import PORT
from remote_site import until_reported
from table_site import SECURED, Table, TableSite
from table_values import record

from security import PASSWORD, broker, java_sasl_properties

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.chronik_only]

NewSite = Callable[..., TableSite]
STORED = Path(__file__).resolve().parents[1] / "stored"
COUNT = 200


def with_garbage(site: TableSite) -> Table:
    table = site.new_table("schema")
    table.commit([b"garbage"] * COUNT)
    return table


def with_two_columns(site: TableSite) -> Table:
    table = site.new_table("schema")
    # Avro's encodings of 7 and of "a".
    for kind, value in (("int", b"\x0e"), ("string", b"\x02a")):
        table.commit([site.register(f"{table.name}-value", record(zone=kind)) + value])
    return table


def await_warnings(tool: Tool, table: Table) -> list[str]:
    def check() -> list[str]:
        warnings = tool.json("table", "describe", table.name, *LONG_TIMEOUTS)["warnings"]
        assert warnings
        return warnings

    return until_reported(check)


@pytest.mark.parametrize(
    ("prepare", "patterns"), [(with_garbage, ["invalid"]), (with_two_columns, [r"zone\b", "zone_2"])]
)
def test_warning_is_shown_by_each_tool(
    binary: Path, new_site: NewSite, prepare: Callable[[TableSite], Table], patterns: list[str]
) -> None:
    site = new_site(configs={"console": "read"}).start()
    tool, healthy = Tool(binary, site.bootstrap), site.new_table("text", name="healthy")
    healthy.commit([b"text"])
    table = prepare(site)
    (warning,) = await_warnings(tool, table)
    assert all(re.search(it, warning) for it in patterns), warning

    # In text, a suggested command gets the cluster's address.
    start = warning.split("chronik ")[0]
    assert re.search(rf"^Warning +{re.escape(start)}", site.chronik("table", "describe", table.name).stdout, re.M)
    listed = {it["topic"]: it["warnings"] for it in site.run("table", "list")["tables"]}
    assert listed == {table.name: [warning], healthy.name: []}
    assert site.chronik("table", "list").stdout.count("active, warning") == 1
    report = site.chronik("doctor", "tables", "--format", "json")
    findings = [it for it in json.loads(report.stdout)["findings"] if it["level"] == "warning"]
    assert [it["sentence"].split("chronik ")[0] for it in findings] == [f"table {table.name}: {start}"]
    assert [site.metric(f'chronik_table_warnings{{topic="{it.name}"}}') for it in (table, healthy)] == [1, 0]

    def check_console() -> None:
        status, body = probes.get(site.node(1), "/api/v1/tables")
        assert status == 200 and [it["warnings"] for it in json.loads(body)["tables"]] == [[warning], []], body

    until_reported(check_console)


def test_text_of_a_warning_requires_read(binary: Path, new_site: NewSite, tmp_path: Path) -> None:
    def tool_of(user: str) -> Tool:
        path = tmp_path / user
        path.write_text(f"security.protocol=SASL_PLAINTEXT\n{java_sasl_properties('PLAIN', user, PASSWORD)}")
        return Tool(binary, site.bootstrap, {"CHRONIK_COMMAND_CONFIG": str(path)})

    def allow(operation: str) -> None:
        admin.text("acl", "create", "--allow-principal", "analyst", "--operation", operation, "--topic", table.name)

    site = new_site(configs=SECURED).start()
    table, admin, analyst = with_two_columns(site), tool_of("admin"), tool_of("analyst")
    assert admin.run("user", "create", "analyst", given=f"{PASSWORD}\n".encode()).returncode == 0
    allow("describe")
    warnings = await_warnings(admin, table)
    (generic,) = await_warnings(analyst, table)
    assert "READ" in generic and "zone" not in generic
    assert [it["warnings"] for it in analyst.json("table", "list")["tables"]] == [[generic]]
    allow("read")

    def check_text() -> None:
        assert analyst.json("table", "describe", table.name)["warnings"] == warnings

    until_reported(check_text)


def test_embedded_schema_gives_columns_without_a_registry(new_site: NewSite) -> None:
    site = new_site()
    del site.node(1).settings[PORT]
    table = site.start().new_table("schema")
    schema = {"type": "struct", "fields": [{"field": "total", "type": "int64", "optional": False}]}
    table.commit([json.dumps({"schema": schema, "payload": {"total": 5}}).encode()])

    def check() -> None:
        found = site.run("table", "describe", table.name)
        assert (found["state"], found["row_count"], found["invalid_row_count"]) == ("active", 1, 0), found
        assert {it["name"]: it["type"] for it in found["columns"]}["total"] == "long" and found["warnings"] == []

    until_reported(check)


def test_mode_schema_without_a_registry_waits_for_the_finalization(binary: Path, tmp_path: Path) -> None:
    unpack(STORED / "format-15/node.tar.xz", tmp_path / "data")
    (tmp_path / "bucket").mkdir()
    settings = {"CHRONIK_DATA_DIR": str(tmp_path / "data"), "CHRONIK_REMOTE_STORAGE_URL": f"file://{tmp_path}/bucket"}
    with broker(binary, tmp_path, settings) as node:
        tool = Tool(binary, node.bootstrap)
        create = ("topic", "create", "changes", "--config", "iceberg.mode=schema")
        error = tool.error_text(*create)
        for remedy in ("schema.registry.port", "iceberg.mode=text", "chronik upgrade finalize"):
            assert remedy in error, error
        assert tool.json("upgrade", "finalize")["previous_data_format"] == 15
        tool.text(*create)
