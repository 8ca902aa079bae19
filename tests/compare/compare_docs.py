"""Generates the measured parts of the documentation from docs/performance.json."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import compare_report
import compare_sizing
from compare_chart import chart
from compare_report import Results

PUBLISHED = "docs/performance.json"
SECTIONS: dict[str, dict[str, Callable[[Results], str]]] = {
    "README.md": {"headline": compare_report.headline},
    "docs/performance.md": {
        "traffic": compare_report.traffic_table,
        "node": partial(compare_report.node_table, has_targets=False),
        "conditions": partial(compare_report.conditions_table, has_targets=False),
        "level": compare_report.level_or_ahead,
        "cluster": partial(compare_report.cluster_table, has_targets=False),
        "omb": compare_report.omb_table,
        "tls": compare_report.tls_table,
        "bucket": compare_report.bucket_table,
        "tables": partial(compare_report.tables_table, has_targets=False),
        "runs": compare_report.runs,
    },
    "docs/sizing.md": {"costs": compare_sizing.costs_table, "examples": compare_sizing.examples_table},
}


def to_json(results: Results) -> str:
    """Format results with each list of samples on one line."""
    return re.sub(r"\[\n[^]]*]", lambda found: json.dumps(json.loads(found[0])), json.dumps(results, indent=1)) + "\n"


def replace_section(page: str, name: str, content: str) -> str:
    """Replace the text between a section's markers."""
    begin, end = f"<!-- scripts/compare: {name} -->", f"<!-- end: {name} -->"
    before, _, rest = page.partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"cannot update section '{name}': restore the markers {begin} and {end}")
    return f"{before}{begin}\n\n{content}\n\n{end}{after}"


def generate(root: Path, new: Results) -> dict[Path, str]:
    """Return the content of each file, with the cases in `new` replacing the published ones."""
    results = json.loads((root / PUBLISHED).read_text()) | new
    files = {root / PUBLISHED: to_json(results), root / "docs/performance.svg": chart(results)}
    for name, sections in SECTIONS.items():
        page = (root / name).read_text()
        for section, render in sections.items():
            page = replace_section(page, section, render(results))
        files[root / name] = page
    return files
