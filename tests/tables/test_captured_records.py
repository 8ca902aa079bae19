"""Debezium's recorded records become a table that equals their source. test_change_capture.py records them."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest
from captured import FORMS, RECORDING, STEPS, check_table
from table_readers import Readers
from table_site import UPSERT, TableSite

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg-python"),
    pytest.mark.chronik_only,
]


@pytest.mark.parametrize("form", FORMS)
def test_table_equals_the_source_after_each_change(
    new_site: Callable[..., TableSite], readers: Readers, form: str
) -> None:
    table = new_site().without_registry().start().new_table("schema", UPSERT, partitions=2)
    recording = json.loads(RECORDING.read_text())
    for name, step in STEPS.items():
        table.send({"partition": partition, "key": key, "value": it} for partition, key, it in recording[name][form])
        check_table(readers, table, form, step.types, recording[name]["rows"])
