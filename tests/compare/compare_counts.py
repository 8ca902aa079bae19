"""The group `counts`: instructions, allocations and system calls per request, which vary far less than CPU time.

Each node runs under Valgrind's callgrind, which does not see the kernel's instructions.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import compare_access
from compare_batches import Recording, recorded
from compare_node import running
from compare_tools import Options, Sample, Samples, System, add_sample

METRICS = {"instructions": "Instructions", "allocations": "Allocations", "system_calls": "System calls"}
ALLOCATING = {"malloc", "calloc", "realloc", "posix_memalign"}
CALLGRIND = "valgrind --quiet --tool=callgrind --instr-atstart=no --collect-systime=yes --compress-strings=no"
IDLE_S = 2.0


@dataclass(frozen=True)
class Load:
    """One producer with one request in flight."""

    label: str
    recording: Recording
    requests: int
    partitions: int = 100
    batches_per_request: int = 10
    readers: int = 0


ONE_RECORD = Load("One record of 100 B", Recording("franz-go", "none", 1000, 1, 100), 5000, 1, 1)
SMALL_BATCHES = Load("Ten zstd batches of 1 KB", Recording("franz-go", "zstd", 1000, 2), 1000)
LOADS = {
    "count-record": ONE_RECORD,
    "count-record-read": replace(ONE_RECORD, label="The same, with a tailing consumer", readers=1),
    "count-1k": SMALL_BATCHES,
    "count-1k-read": replace(SMALL_BATCHES, label="The same, with two tailing consumers", readers=2),
    "count-14k-read": Load("Ten lz4 batches of 14 KB, two consumers", Recording("franz-go", "lz4"), 500, readers=2),
}
ACCESS_CASE = "count-access"
CASES = [*LOADS, ACCESS_CASE]


def totals(lines: Iterable[str]) -> Counter[str]:
    """Sum a callgrind profile. An allocator's calls of its own functions are not allocations.

    Reading a clock is a system call only under Valgrind.
    """
    found, caller, callee = Counter[str](), "", ""
    for line in lines:
        if match := re.match(r"(c?)fn=(\w*)", line):
            caller, callee = (caller, match[2]) if match[1] else (match[2], "")
        elif line.startswith("calls=") and callee in ALLOCATING and caller not in ALLOCATING:
            found["allocations"] += int(line.removeprefix("calls=").split()[0])
        elif line.startswith("calls=") and callee == "clock_gettime":
            found["system_calls"] -= int(line.removeprefix("calls=").split()[0])
        elif line.startswith("totals:"):
            # Trailing zeros are omitted.
            found.update(dict(zip(("instructions", "system_calls"), map(int, line.split()[1:]), strict=False)))
    return found


@contextlib.contextmanager
def under_callgrind(binary: Path) -> Iterator[Path]:
    """Yield a program that runs `binary` under callgrind, and writes its profiles beside itself."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as directory:
        program = Path(directory, "chronik-server")
        arguments = shlex.join([f"--callgrind-out-file={directory}/profile", str(binary.resolve())])
        program.write_text(f'#!/bin/sh\nexec {CALLGRIND} {arguments} "$@"\n')
        program.chmod(0o755)
        yield program


def count(system: System, program: Path, work: Callable[[], object]) -> tuple[Counter[str], float]:
    """Return a node's counts during `work`, and the seconds that it took."""

    def control(*words: str) -> None:
        subprocess.run(["vgdb", f"--pid={system.pids()[0]}", *words], check=True, capture_output=True)

    control("instrumentation", "on")
    control("zero")
    began = time.monotonic()
    work()
    seconds = time.monotonic() - began
    control("dump")
    newest = max(program.parent.glob("profile.*"), key=lambda it: int(it.suffix[1:]))
    with newest.open() as lines:
        return totals(lines), seconds


def per_request(load: Load, system: System, program: Path, options: Options) -> Iterator[Sample]:
    """Yield each round's counts per Produce request, without those of an idle node."""
    file = recorded(replace(load.recording, batches=options.scaled(load.recording.batches)), options.binary)
    batches = options.scaled(load.requests * load.batches_per_request / load.partitions)
    requests = batches * load.partitions / load.batches_per_request
    flags = f"-file {file} -per-request {load.batches_per_request} -readers {load.readers}"
    with system.topic(f"-partitions {load.partitions} -size 1") as topic:
        # This fills the caches and grows the buffers.
        system.load("replay", topic, f"{flags} -batches {batches}")
        idle, idle_s = count(system, program, partial(time.sleep, IDLE_S))
        for _ in range(options.rounds):
            busy, busy_s = count(system, program, partial(system.load, "replay", topic, f"{flags} -batches {batches}"))
            yield {metric: (busy[metric] - idle[metric] * busy_s / idle_s) / requests for metric in METRICS}


def run(case: str, options: Options, programs: dict[str, Path]) -> Samples:
    """Count a load on each build, or on this build with and without the features of the group `access`."""
    samples: Samples = {}
    is_access = case == ACCESS_CASE
    builds = {name: it for name, it in programs.items() if name != "kafka"}
    for name, binary in dict.fromkeys(("chronik", "access"), options.binary).items() if is_access else builds.items():
        with under_callgrind(binary) as program, contextlib.ExitStack() as stack:
            if is_access:
                node = compare_access.running(replace(options, binary=program), name == "access")
            else:
                node = running(name, program, options)
            load = LOADS["count-record-read" if is_access else case]
            for sample in per_request(load, stack.enter_context(node), program, options):
                add_sample(samples, name, sample)
    return samples
