"""The arithmetic of scripts/compare, and a tiny run of each case against Chronik."""

from __future__ import annotations

import contextlib
import json
import math
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

import cloud_disk
import compare_docs
import pytest
from compare_chart import BARS_WIDTH, BARS_X, chart
from compare_counts import METRICS, totals
from compare_node import alternate, running, warm_up_jvm
from compare_report import (
    CONDITIONS,
    OPERATIONS,
    TABLES,
    TARGETS,
    Results,
    builds_table,
    cluster_table,
    conditions_table,
    headline,
    level_or_ahead,
    node_table,
    omb_table,
    rows,
    rows_of,
    tables_table,
    traffic_table,
)
from compare_sizing import DESCRIPTIONS, Example, unit_costs
from compare_tools import Options, Runner, Sample, Samples, System, rates
from compare_traffic import warm_up
from train import train

from compare import GROUPS, ON_CLOUD_DISKS, measure, parse_arguments

from cluster import CLUSTERS_IN
from prerequisites import ROOT, go_suite

pytestmark = [
    pytest.mark.suite("compare"),
    pytest.mark.full,
    pytest.mark.needs("go", "kafka", "openssl"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


def result(case: str, samples: Samples) -> Results:
    return {case: {"run": "A test.", "is_standard": False, "samples": samples}}


def measured(case: str, metric: str, **systems: list[float]) -> Results:
    return result(case, {system: {metric: values} for system, values in systems.items()})


def compare(binary: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [ROOT / "scripts/compare", *arguments]
    environment = os.environ | {"CHRONIK_BINARY": str(binary), "TMPDIR": CLUSTERS_IN or tempfile.gettempdir()}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_rates_count_decimal_bytes_of_values() -> None:
    assert rates(500_000, 1000, 2, 0.25) == {"mb_s": 250, "cpu_s_gb": 0.5, "cpu_us_record": 0.5}


def test_systems_swap_their_order_each_round() -> None:
    order = []

    def turn(name: str) -> Sample:
        order.append(name)
        return {"turn": len(order)}

    samples = alternate({name: partial(turn, name) for name in "AB"}, 3)
    assert samples == {"A": {"turn": [1, 4, 5]}, "B": {"turn": [2, 3, 6]}}


@pytest.mark.parametrize(("allowance_s", "unused_count"), [(3600, 1), (-1, 5)])
def test_warm_up_ends_after_two_quiet_turns_or_its_allowance(allowance_s: float, unused_count: int) -> None:
    shares = [0.5, 0, 0.5, 0, 0, 0]
    warm_up_jvm(System("kafka", [], Path()), lambda: {"jit_cores": shares.pop(0)}, allowance_s)
    assert len(shares) == unused_count


def test_a_jvm_that_is_still_compiling_is_reported() -> None:
    results = measured("small", "jit_cores", kafka=[0.3]) | measured("fsync", "jit_cores", kafka=[0.05])
    assert "still active in `small` (30% of a core). " in node_table(results)


@pytest.mark.parametrize(("allowance_s", "unused_count"), [(60, 1), (2, 4)])
def test_traffic_warm_up_ends_after_two_quiet_turns_or_its_cpu_time(allowance_s: float, unused_count: int) -> None:
    shares = [0.5, 0, 0.5, 0, 0, 0]
    warm_up(lambda: {"jit_share": shares.pop(0)}, lambda: -len(shares), allowance_s)
    assert len(shares) == unused_count


def test_traffic_is_compared_with_kafka_and_with_one_node() -> None:
    three = result("bulk-3", {"chronik": {"cpu_s_gb": [7]}, "kafka": {"cpu_s_gb": [28], "jit_share": [0.4]}})
    text = traffic_table(measured("bulk", "cpu_s_gb", chronik=[2], kafka=[4]) | three)
    for part in ("| 7.00 | 28.0 | 0.25 |", "3.5 in `bulk`", "`bulk-3` (40%)"):
        assert part in text


def test_headline_has_the_range_of_ratios_and_the_slower_failover() -> None:
    text = headline(
        measured("json-zstd", "cpu_s_gb", chronik=[3], kafka=[4])
        | measured("json-gzip", "cpu_s_gb", chronik=[1], kafka=[4])
        | measured("json-behind", "cpu_s_gb", chronik=[5], kafka=[4])
        | result("failover", {"chronik": {"accepted_s_broker": [0.3], "accepted_s_controller": [0.5]}})
    )
    assert "takes 0.25 to 0.75 times" in text
    assert "a backlog\n1.25 times" in text
    assert "10,000 partitions accept writes in 0.5 s" in text


def test_a_row_has_medians_ranges_and_the_ratio_of_medians() -> None:
    text = node_table(measured("produce-1k", "cpu_s_gb", chronik=[9, 1, 2], kafka=[4, 8, 1200]))
    assert text.endswith("| 2.00 (1.00–9.00) | 8.00 (4.00–1,200) | 0.250 | ≤ 0.4 | yes |")


def test_a_cached_backlog_is_compared_with_sendfile_and_has_no_target() -> None:
    text = node_table(measured("consume-1", "cpu_s_gb", chronik=[3], kafka=[4], copy=[2]))
    assert "| 0.750 |  |  |" in text
    assert "`sendfile` of a cached file takes 2.00 CPU s/GB. Consuming a backlog from Chronik takes 1.50 times" in text


@pytest.mark.parametrize(
    ("results", "is_met"),
    [
        (measured("produce-1k", "cpu_s_gb", chronik=[4], kafka=[10]), True),
        (measured("produce-1k", "cpu_s_gb", chronik=[4.001], kafka=[10]), False),
        (measured("fsync", "mb_s", chronik=[50], kafka=[10]), True),
        (measured("fsync", "mb_s", chronik=[49], kafka=[10]), False),
        (measured("produce-1k", "cpu_s_gb", chronik=[6], kafka=[10], copy=[5]), True),
        (measured("produce-1k", "cpu_s_gb", chronik=[6], kafka=[10], copy=[4.9]), False),
        (measured("produce-1k", "mb_s", chronik=[6], kafka=[10], copy=[20]), False),
    ],
)
def test_a_target_is_met_up_to_its_bound(results: Results, is_met: bool) -> None:
    assert [row.is_met() for row in rows(results)] == [is_met]


@pytest.mark.parametrize(
    ("metric", "ours", "words"),
    [
        ("mb_s", [9], "Kafka is ahead"),
        ("cpu_s_gb", [12], "Kafka is ahead"),
        ("mb_s", [10.5], "level"),
        ("mb_s", [9, 20, 21], "ranges overlap"),
        ("cpu_s_gb", [5], "clearly ahead"),
    ],
)
def test_rows_without_a_clear_lead_are_listed(metric: str, ours: list[float], words: str) -> None:
    assert words in level_or_ahead(measured("small", metric, chronik=ours, kafka=[10]))


def test_traffic_and_conditions_without_a_lead_are_listed_unless_both_count_zero() -> None:
    counts: Samples = {
        "chronik": {"rejected": [3], "leader_changes": [0]},
        "kafka": {"rejected": [0], "leader_changes": [0]},
    }
    results = result("stall-all", counts) | measured("window", "link_mb", chronik=[5], kafka=[1])
    assert level_or_ahead(results | measured("json-behind-50", "cpu_s_gb", chronik=[1], kafka=[1])).splitlines()[
        2:
    ] == [
        "| Consume a backlog, 50 KB per partition: CPU s/GB | 1.00 | 1.00 | They are level |",
        "| All metadata disks stall: rejected writes | 3 | 0 | Kafka is ahead |",
    ]


def test_conditions_have_absolute_targets() -> None:
    text = conditions_table(
        measured("cold-backlog", "mb_s", chronik=[71]) | measured("stall-all", "rejected", chronik=[1])
    )
    assert "| 71.0 | ≥ 70 | yes |" in text
    assert "| 1 | ≤ 0 | **no** |" in text


def test_cases_after_a_failure_run_on_new_brokers() -> None:
    starts, recorded = [], dict[str, Samples]()

    @contextlib.contextmanager
    def start(cases: list[str]) -> Iterator[Runner]:
        starts.append(list(cases))
        yield lambda case: {"chronik": {"inverse": [1 / int(case)]}}

    assert not measure(["1", "0", "2"], start, recorded.__setitem__)
    assert (starts, list(recorded)) == ([["1", "0", "2"], ["2"]], ["1", "2"])


def test_a_failed_run_is_incomplete_until_it_is_resumed(binary: Path, tmp_path: Path) -> None:
    (tmp_path / "results.json").write_text(json.dumps(measured("window", "link_mb", chronik=[1234])))
    arguments = ["window", "acks", "--resume", "--chronik-only", "--scale=0.002", "--rounds=1", f"--output={tmp_path}"]
    failed = compare(binary, *arguments, "--set=num.network.threads=many")
    assert (failed.returncode, "no result for `acks`." in failed.stdout) == (1, True), failed.stderr
    resumed = compare(binary, *arguments)
    assert (resumed.returncode, "Incomplete" in resumed.stdout) == (0, False), resumed.stderr
    assert "| 1,234 |" in resumed.stdout


def test_cases_on_cloud_disks_are_skipped_without_root(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("sys.argv", ["compare", "crash", "acks"])
    assert parse_arguments().cases == ["acks"]
    assert capsys.readouterr().err == "Skipping crash: a cloud disk needs root.\n"


def test_builds_are_compared_only_with_another_binary(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["compare", "all"])
    assert "builds" not in parse_arguments().cases
    monkeypatch.setattr("sys.argv", ["compare", "builds"])
    with pytest.raises(SystemExit):
        parse_arguments()
    assert "add --beside BINARY" in capsys.readouterr().err


def test_inverse_ratios_of_builds_cancel_out() -> None:
    assert "| 1.000 | 22.3 |" in builds_table(measured("builds", "produce_small", chronik=[0.8, 1.25]))


def test_a_profile_omits_clock_reads_and_calls_within_the_allocator() -> None:
    profile = """fn=handle\ncfn=malloc\ncalls=3 0\ncfn=free\ncalls=9 0\ncfn=realloc'2\ncalls=2 0
fn=realloc\ncfn=malloc\ncalls=2 0\ncfn=clock_gettime@@GLIBC_2.17\ncalls=6 0\ntotals: 700 10 1"""
    assert totals(profile.splitlines()) == {"instructions": 700, "allocations": 5, "system_calls": 4}


@pytest.mark.long
@pytest.mark.needs("valgrind")
def test_a_tiny_run_counts_the_work_of_both_builds(binary: Path, tmp_path: Path) -> None:
    cases = ["count-1k-read", "count-access"]
    done = compare(binary, *cases, "--beside", binary, "--scale=0.05", "--rounds=1", "--output", tmp_path)
    assert done.returncode == 0, done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    counts = [it[metric][0] for case in cases for it in results[case]["samples"].values() for metric in METRICS]
    assert (len(counts), min(counts) > 1) == (12, True), counts


def test_idle_partitions_that_double_the_cost_miss_the_target() -> None:
    results = result("idle", {"chronik": {"record_us_none": [100], "record_us_many": [200]}})
    assert "| 2.00 | ≤ 1.5 | **no** |" in cluster_table(results)


def test_bars_are_proportional_to_the_medians() -> None:
    drawing = ElementTree.fromstring(chart(measured("small", "mb_s", chronik=[8], kafka=[1, 2, 6])))
    widths = [float(it.attrib["width"]) for it in drawing.findall(f"{{*}}rect[@x='{BARS_X}']")]
    assert widths == [BARS_WIDTH, BARS_WIDTH / 4]


def test_unit_costs_are_derived_only_from_measured_cases() -> None:
    costs = unit_costs(
        measured("produce-1k", "cpu_s_gb", chronik=[1])
        | measured("replicated", "cpu_s_gb", chronik=[4])
        | measured("consume-1", "cpu_s_gb", chronik=[1])
        | measured("tls-produce", "cpu_s_gb", chronik=[1], tls=[1.25])
        | result("idle", {"chronik": {"cpu_percent_none": [1], "cpu_percent_many": [11]}})
    )
    known = {name: cost for name, cost in costs.items() if not math.isnan(cost)}
    assert known == pytest.approx({"write": 1, "follow": 1.5, "tls_in": 0.25, "idle": 2})


def test_an_example_follows_the_documented_formulas() -> None:
    costs = dict(zip(DESCRIPTIONS, [1, 2, 0.5, 0.2, 0.1, 100, 10, 100, 8, 20, 1.4, 0.9, 20], strict=True))
    example = Example(nodes=5, mb_s=1000, readers=4, requests_s=7000, partitions=10_000, connections=2000, hours=1)
    assert list(example.needs(costs).values()) == pytest.approx([4, 4.6, 400, 5400, 750, 1500])
    example = replace(example, bucket_mb_s=1000, table_mb_s=100)
    assert list(example.needs(costs).values()) == pytest.approx([5.5, 6.1, 400, 5400, 750, 1775])


def test_a_page_without_its_markers_is_rejected() -> None:
    with pytest.raises(ValueError, match="restore the markers"):
        compare_docs.replace_section("<!-- scripts/compare: node -->\nText", "node", "")


@pytest.mark.default
def test_the_documentation_matches_the_published_results() -> None:
    stale = [path.name for path, content in compare_docs.generate(ROOT, {}).items() if path.read_text() != content]
    assert not stale, "run scripts/compare --render docs/performance.json --update-docs"


def test_table_targets_are_absolute_or_relative_to_the_connector() -> None:
    assert "| yes (0.33) |" in tables_table(measured("table-bulk", "cpu_s_gb", chronik=[33], connector=[100]))
    assert "| **no** (0.34) |" in tables_table(measured("table-bulk", "cpu_s_gb", chronik=[34], connector=[100]))
    assert "| 31 |  | ≤ 30 | **no** |" in tables_table(measured("table-commits", "files", chronik=[31]))


@pytest.mark.long
@pytest.mark.needs("connect", "iceberg-connector", "iceberg-python")
def test_a_tiny_run_of_the_tables_measures_both_systems(binary: Path, tmp_path: Path) -> None:
    done = compare(binary, "tables", "--scale=0.01", "--rounds=1", "--output", tmp_path)
    assert done.returncode == 0, done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    for case, metric, *_ in TABLES:
        assert [len(results[case]["samples"][it][metric]) for it in ("chronik", "connector")] == [1, 1]


@pytest.mark.namespaces
@pytest.mark.needs("network")
def test_a_tiny_run_fills_every_section_but_cannot_be_published(binary: Path, tmp_path: Path) -> None:
    cases = set(GROUPS["all"]) - ON_CLOUD_DISKS - {*GROUPS["tables"], *GROUPS["counts"]}
    done = compare(binary, *cases, "--beside", binary, "--scale=0.002", "--rounds=1", "--output", tmp_path)
    assert done.returncode == 0, done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    assert set(results) == {*cases, "memory"}
    assert [(len(row.ours), len(row.theirs)) for row in rows(results)] == [(1, 1)] * len(TARGETS)
    operations = rows_of(results, ((*it, None) for it in OPERATIONS))
    assert [(len(row.ours), len(row.theirs)) for row in operations] == [(1, 1)] * len(OPERATIONS)
    assert "| produce, replicated |" in done.stdout
    assert [done.stdout.count(f"| `{case}` |") for case in GROUPS["omb"]] == [2] * len(GROUPS["omb"])
    assert "not measured" not in omb_table(results)
    # Each partition starts with one record.
    assert results["consume-8"]["samples"]["chronik"]["records"] == [8 * (800 + 6)]
    assert [name for name, cost in unit_costs(results).items() if math.isnan(cost)] == ["table"]
    refused = compare(binary, "--render", tmp_path / "results.json", "--update-docs", "--output", tmp_path)
    assert (refused.returncode, "non-standard options" in refused.stderr) == (1, True)


def test_the_training_for_packages_runs_its_loads(binary: Path) -> None:
    train(Options(binary, go_suite(), 1, 0.01, 0))


@pytest.mark.long
@pytest.mark.root
@pytest.mark.needs("cloud-disk")
def test_a_tiny_run_of_the_conditions_fills_every_row(binary: Path, tmp_path: Path) -> None:
    if reason := cloud_disk.unavailable():
        pytest.skip(reason)
    done = compare(binary, "conditions", "--chronik-only", "--scale=0.05", "--rounds=1", "--output", tmp_path)
    assert done.returncode == 0, done.stderr
    results = json.loads((tmp_path / "results.json").read_text())
    assert len(rows_of(results, CONDITIONS)) == len(CONDITIONS)
    # Most of the 5 MB come from the disk. Pages that a socket still refers to cannot be evicted.
    assert results["cold-backlog"]["samples"]["chronik"]["read_mb"][0] > 2.5


@pytest.mark.long
@pytest.mark.root
@pytest.mark.needs("cloud-disk", "xfsprogs")
@pytest.mark.parametrize("file_system", cloud_disk.FILE_SYSTEMS)
def test_a_cloud_disk_keeps_data_and_is_removed_after_a_failure_in_a_stall(file_system: str, tmp_path: Path) -> None:
    if reason := cloud_disk.unavailable():
        pytest.skip(reason)
    file, content = tmp_path / "file", os.urandom(1 << 20)
    with (
        pytest.raises(ValueError, match="cannot stall"),
        cloud_disk.CloudDisk(tmp_path, file_system=file_system) as disk,
    ):
        file.write_bytes(content)
        disk.remount()
        before = disk.counts()
        disk.stall(0.1)
        assert file.read_bytes() == content
        assert disk.counts().read_bytes - before.read_bytes >= len(content)
        disk.stall(cloud_disk.STALL_MAX_S)
        disk.stall(math.inf)
    assert not tmp_path.is_mount()


def test_a_load_fails_on_rejected_or_unexpected_records(binary: Path) -> None:
    with running("chronik", binary, Options(binary, go_suite(), 1, 1, 0)) as system, system.topic("-size 10") as topic:
        with pytest.raises(RuntimeError, match="with 10 bytes, want offset 0 with 11 bytes"):
            system.load("consume", topic, "-size 11")
        with pytest.raises(RuntimeError, match="MESSAGE_TOO_LARGE"):
            system.load("produce", topic, "-size 2000000 -records 1")


def test_a_stall_of_the_sender_counts_for_every_record_that_was_due(binary: Path) -> None:
    with running("chronik", binary, Options(binary, go_suite(), 1, 1, 0)) as system, system.topic("") as topic:
        command = system.command("latency", topic, "-rate 200 -seconds 6 -until-eof")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as load:
            assert load.stdout
            load.stdout.readline()
            load.send_signal(signal.SIGSTOP)
            time.sleep(2)
            load.send_signal(signal.SIGCONT)
            result = json.loads(load.stdout.readline())
    # The 200 records of the stall's first second were sent at least a second late.
    assert (result["records"], result["p99_ms"] >= 1000, result["ack_p99_ms"] >= 1000) == (1200, True, True)
