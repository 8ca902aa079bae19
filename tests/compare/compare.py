"""Compare Chronik with Apache Kafka on this machine, and write results.json, report.md and chart.svg.

cases, by group:
  traffic     json-lz4 json-lz4-go json-snappy json-zstd json-gzip json-none json-small json-behind json-behind-50 bulk
              json-tls compact-lz4-go compact-zstd compact-gzip compact-small (one node), json-lz4-3 bulk-3 (three)
  node        small latency produce-100 produce-1k consume-1 consume-8 fsync
  cluster     replicated idle topics failover (three Chronik nodes)
  tls         tls-produce tls-consume (Chronik with and without TLS)
  bucket      bucket-produce (Chronik with and without uploads to a directory)
  access      access-small access-latency access-produce-1k access-consume-1 (a secured node with and without the
              audit log, single sign-on and 300 groups in each token)
  conditions  cold-backlog cold-backlog-200 cold-append slow-writes crash (one node on a cloud disk; needs root)
              stall-follower stall-controller stall-all (three nodes whose metadata disks stall; needs root)
              acks window new-replica transactions-far (three distant nodes)
              rack-failure (nine nodes), isolated-leader slow-node (three), all in network namespaces
  operations  start acls (one node), latency-3 produce-100-3 produce-1k-3 transactions catch-up kill-leader (three)
  omb         omb-1 omb-16 omb-100 omb-highest omb-backlog omb-1000 omb-kill omb-restart (the OpenMessaging
              Benchmark's workloads on three nodes, with a million records each)
  tables      table-bulk table-latency table-commits (an Iceberg table, beside iceberg-kafka-connect)
  counts      count-record count-record-read count-1k count-1k-read count-14k-read count-access (instructions,
              allocations and system calls per request; with --beside, of two builds)
  builds      the CPU time of two builds under simultaneous load; needs --beside
  all         all of these

variables:
  CHRONIK_BINARY  a chronik-server to measure instead of a release build, or with --update-docs the package's
  TMPDIR          the directory for the brokers' data; it needs 5 GB
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

import cloud_disk
import compare_access
import compare_cluster
import compare_counts
import compare_disk
import compare_docs
import compare_faults
import compare_node
import compare_omb
import compare_operations
import compare_pairs
import compare_tables
import compare_traffic
import compare_zones
from compare_chart import chart
from compare_node import ACCESS_WORKLOADS, BUCKET_WORKLOADS, TLS_WORKLOADS, WORKLOADS
from compare_report import Results, report
from compare_tools import Options, Runner, Samples
from compare_traffic import TRAFFIC

from checks import unwind_when_terminated
from prerequisites import CACHE, ROOT, go_suite, kafka_libs

GROUPS = {
    "traffic": list(TRAFFIC),
    "node": list(WORKLOADS),
    "tls": list(TLS_WORKLOADS),
    "bucket": list(BUCKET_WORKLOADS),
    "access": list(ACCESS_WORKLOADS),
    "cluster": list(compare_cluster.CASES),
    "conditions": [*compare_disk.CASES, *compare_zones.CASES, *compare_faults.CASES],
    "operations": ["start", "acls", *compare_operations.CASES],
    "omb": list(compare_omb.WORKLOADS),
    "tables": list(compare_tables.CASES),
    "counts": compare_counts.CASES,
    "builds": ["builds"],
}
GROUPS["all"] = [case for cases in GROUPS.values() for case in cases]
ON_CLOUD_DISKS = {*compare_disk.CASES, *compare_zones.STALLS}
WARM_UP_S = 10.0
# Cargo names a binary's directory after its profile.
BUILDS = {"dist": " as packaged", "release": " as a release build"}
# These cases start their own brokers of each system.
SEPARATE: dict[str, Callable[[Options, dict[str, Path]], Samples]] = {
    "start": compare_operations.starts,
    "acls": compare_pairs.acls,
    "builds": compare_pairs.builds,
}
SEPARATE |= {case: partial(compare_faults.run, case) for case in compare_faults.CASES}
SEPARATE |= {case: partial(compare_counts.run, case) for case in compare_counts.CASES}

Started = contextlib.AbstractContextManager[Runner]
# The cases that share brokers, in their order, and the function that starts the brokers.
SETUPS: list[tuple[list[str], Callable[[Options, dict[str, Path], list[str]], Started]]] = [
    *(([case for case, it in TRAFFIC.items() if it.nodes == nodes], compare_traffic.started) for nodes in (1, 3)),
    ([*WORKLOADS, "memory"], compare_node.started),
    (GROUPS["tls"], compare_node.started_with_tls),
    (GROUPS["bucket"], compare_node.started_with_bucket),
    (GROUPS["access"], compare_access.started),
    (list(compare_disk.CASES), compare_disk.started),
    (list(compare_zones.CASES), compare_zones.started),
    (GROUPS["cluster"], lambda options, *_: contextlib.nullcontext(lambda it: compare_cluster.CASES[it](options))),
    (list(compare_operations.CASES), compare_operations.started),
    (GROUPS["omb"], compare_omb.started),
    (GROUPS["tables"], compare_tables.started),
    (list(SEPARATE), lambda options, programs, _: contextlib.nullcontext(lambda it: SEPARATE[it](options, programs))),
]


def parse_arguments() -> argparse.Namespace:
    """Parse and validate the command line, and expand the groups of cases."""
    parser = argparse.ArgumentParser(
        "scripts/compare", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("cases", nargs="*", default=["traffic"], metavar="CASE", help="cases or groups to run (default: traffic)")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--chronik-only", action="store_true", help="do not run Kafka or its connector")
    other.add_argument("--beside", type=Path, metavar="BINARY", help="run another chronik-server in place of Kafka")
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="configure Chronik, but not --beside")
    add("--rounds", type=int, default=5, help="measure each system this many times (default: 5)")
    add("--warm-up", type=float, default=WARM_UP_S, metavar="SECONDS", help="Kafka's time per case (default: 10)")
    add("--scale", type=float, default=1.0, help="multiply volumes, durations and the cluster's partitions and topics")
    add("--output", type=Path, default=CACHE / "compare", metavar="DIR", help="write here (default: .cache/compare)")
    add("--update-docs", action="store_true", help="replace the measured cases in the README and the manual")
    add("--resume", action="store_true", help="keep the results in the output directory, and run the missing cases")
    add("--render", type=Path, metavar="JSON", help="use the results of an earlier run instead of measuring")
    arguments = parser.parse_args()
    named = {case for name in arguments.cases for case in GROUPS.get(name, [name])}
    if unknown := sorted(named - set(GROUPS["all"])):
        parser.error(f"unknown case '{unknown[0]}'; --help lists the cases")
    if not arguments.beside:
        if "builds" in arguments.cases:
            parser.error("the case 'builds' compares two binaries; add --beside BINARY")
        named.discard("builds")
    arguments.cases = [case for case in GROUPS["all"] if case in named]
    if WORKLOADS.keys() & named:
        arguments.cases.append("memory")
    if (skipped := ON_CLOUD_DISKS & named) and (reason := cloud_disk.unavailable()):
        print(f"Skipping {', '.join(sorted(skipped))}: {reason}.", file=sys.stderr)
        arguments.cases = [case for case in arguments.cases if case not in skipped]
    if arguments.rounds < 1 or not arguments.scale > 0:
        parser.error("--rounds and --scale must be positive")
    if any("=" not in setting for setting in arguments.set):
        parser.error("--set needs NAME=VALUE")
    resumed = arguments.resume and arguments.output / "results.json"
    for path in (arguments.beside, arguments.render, resumed, os.environ.get("CHRONIK_BINARY")):
        if path and not Path(path).is_file():
            parser.error(f"{path} is not a file")
    is_reduced = arguments.scale != 1 or arguments.warm_up < WARM_UP_S
    arguments.is_standard = not (is_reduced or arguments.chronik_only or arguments.beside or arguments.set)
    if arguments.update_docs and not arguments.is_standard:
        parser.error("--update-docs excludes --scale, --set, --beside, --chronik-only and a shorter --warm-up")
    return arguments


def prepare(arguments: argparse.Namespace) -> tuple[Options, dict[str, Path]]:
    """Install and build what the cases need. Return the options, and the programs of the compared systems."""
    others, needs = {}, ["go"]
    has_traffic = bool(TRAFFIC.keys() & arguments.cases)
    compared = (GROUPS[group] for group in ("traffic", "node", "conditions", "operations", "omb"))
    is_compared = set().union(*compared).intersection(arguments.cases)
    runs_kafka = is_compared and not (arguments.beside or arguments.chronik_only)
    # Kafka's jars include the Java client.
    if runs_kafka or has_traffic:
        needs.append("kafka")
    secured = {*TLS_WORKLOADS, *ACCESS_WORKLOADS, "acls", compare_counts.ACCESS_CASE}
    if has_traffic or secured.intersection(arguments.cases):
        needs.append("openssl")
    if set(compare_counts.CASES).intersection(arguments.cases):
        needs.append("valgrind")
    if ON_CLOUD_DISKS.intersection(arguments.cases):
        needs.append("cloud-disk")
    if set(compare_faults.CASES).intersection(arguments.cases):
        needs += ["network", "python"]
    runs_connector = not (arguments.beside or arguments.chronik_only)
    if compare_tables.CASES.keys() & arguments.cases:
        needs += ["iceberg-python", *(["connect", "iceberg-connector"] if runs_connector else [])]
    subprocess.run([ROOT / "scripts/install-test-tools", *needs], check=True)
    if arguments.beside:
        others["other"] = arguments.beside
    elif runs_kafka:
        others["kafka"] = kafka_libs()
    if given := os.environ.get("CHRONIK_BINARY"):
        binary = Path(given).resolve()
    elif arguments.update_docs:
        binary = Path(subprocess.check_output([ROOT / "scripts/build-dist"], text=True).splitlines()[-1])
    else:
        subprocess.run(["cargo", "build", "--release", "--locked", "--bin", "chronik-server"], cwd=ROOT, check=True)
        binary = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release/chronik-server"
    if arguments.is_standard:
        # The kernel would otherwise write back the build's files during the measurement.
        os.sync()
    pairs = (setting.split("=", 1) for setting in arguments.set)
    settings = {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in pairs}
    options = Options(
        binary, go_suite(), arguments.rounds, arguments.scale, arguments.warm_up, settings, runs_connector
    )
    return options, {"chronik": binary, **others}


def describe_run(options: Options, programs: dict[str, Path]) -> str:
    """Describe the hardware, the software and the size of this run."""

    def first_line(*command: str | Path) -> str:
        return subprocess.check_output(command, text=True).splitlines()[0]

    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = first_line("findmnt", "--noheadings", "--output=FSTYPE", "--target", tempfile.gettempdir())
    software = [first_line(options.binary, "--version") + BUILDS.get(options.binary.parent.name, "")]
    software += re.findall(r"franz-go v\S+", (ROOT / "tests/clients/go/go.mod").read_text())
    if "kafka" in programs:
        version = next(programs["kafka"].glob("kafka_*.jar")).stem.split("-", 1)[1]
        software.append(f"Apache Kafka {version} on {' '.join(first_line('java', '--version').split()[:2])}")
    scale = "" if options.scale == 1 else f" **Volumes and counts are scaled by {options.scale:g}.**"
    return (
        f"Measured on {time.strftime('%Y-%m-%d')} with {len(os.sched_getaffinity(0))} cores "
        f"({model[1] if model else platform.machine()}), {memory_gib:.0f} GiB of memory, {file_system} and "
        f"Linux {platform.release().split('-')[0]}: {', '.join(software)}. Rounds: {options.rounds}.{scale}"
    )


def measure(cases: list[str], start: Callable[[list[str]], Started], record: Callable[[str, Samples], None]) -> bool:
    """Run cases that share brokers, and return whether all succeeded. After a failure, the rest get new brokers."""
    left, has_succeeded = list(cases), True
    while left:
        case = None
        try:
            with start(left) as run:
                while left:
                    case = left.pop(0)
                    record(case, run(case))
        except Exception:
            print(f"{case or 'Starting the brokers'} failed:\n{traceback.format_exc()}", file=sys.stderr, flush=True)
            if case is None:
                return False
            has_succeeded = False
    return has_succeeded


def save(results: Results, cases: list[str], output: Path) -> None:
    """Write the output files. The report names the cases that have no result."""
    output.mkdir(parents=True, exist_ok=True)
    missing = ", ".join(f"`{case}`" for case in cases if case not in results)
    (output / "results.json").write_text(compare_docs.to_json(results))
    (output / "report.md").write_text(report(results) + (missing and f"\n**Incomplete:** no result for {missing}.\n"))
    (output / "chart.svg").write_text(chart(results))


def publish(results: Results) -> None:
    """Replace the measured cases in the documentation."""
    if not all(result["is_standard"] for result in results.values()):
        sys.exit("cannot update the docs: the results come from a run with non-standard options; measure again")
    # The published peak covers all single-node cases.
    new = {case: it for case, it in results.items() if case != "memory" or results.keys() >= WORKLOADS.keys()}
    for path, content in compare_docs.generate(ROOT, new).items():
        path.write_text(content)


def measure_missing(results: Results, arguments: argparse.Namespace) -> bool:
    """Run the cases that have no result, and save the results after each. Return whether all succeeded."""
    options, programs = prepare(arguments)
    run, began, outcomes = describe_run(options, programs), time.monotonic(), []

    def record(case: str, samples: Samples) -> None:
        results[case] = {"run": run, "is_standard": arguments.is_standard, "samples": samples}
        save(results, arguments.cases, arguments.output)
        print(f"{time.monotonic() - began:4.0f} s  {case}", file=sys.stderr, flush=True)

    for shared, start in SETUPS:
        selected = [case for case in shared if case in arguments.cases]
        if missing := [case for case in selected if case not in results]:
            # The peak memory is that of one process over all its cases.
            cases = selected if "memory" in selected else missing
            outcomes.append(measure(cases, partial(start, options, programs), record))
    return all(outcomes)


def main() -> None:
    """Run the comparison."""
    arguments = parse_arguments()
    unwind_when_terminated()
    earlier = arguments.render or (arguments.resume and arguments.output / "results.json")
    results: Results = json.loads(earlier.read_text()) if earlier else {}
    has_succeeded = arguments.render or measure_missing(results, arguments)
    save(results, [] if arguments.render else arguments.cases, arguments.output)
    print(f"\n{(arguments.output / 'report.md').read_text()}\nThe results are in {arguments.output}.")
    if not has_succeeded:
        sys.exit("a case has failed, so the docs are unchanged; add --resume to run only the missing cases")
    if arguments.update_docs:
        publish(results)


if __name__ == "__main__":
    main()
