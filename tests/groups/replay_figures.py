"""Measures how long a broker takes to load committed offsets after `kill -9`.

    replay_figures.py BROKER [--binary FILE] [--libs DIRECTORY] [--groups N] [--offsets N] [--seconds-max S]

It commits offsets for many groups, kills and restarts the broker, and fetches the offsets of every group. It fails if
an offset is lost, or if loading takes longer than `--seconds-max`. `test_offset_replay.py` checks only for loss.
"""

from __future__ import annotations

import argparse
import os
import shutil
import tempfile
import time
from pathlib import Path

from offset_commits import await_offsets, commit_offsets

import daemon
from checks import unwind_when_terminated


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("broker", choices=["chronik", "kafka"])
    parser.add_argument("--binary", type=Path, default="target/release/chronik-server", help="the server to run")
    parser.add_argument("--libs", type=Path, default=os.environ.get("KAFKA_LIBS", ""), help="directory of Kafka's jars")
    parser.add_argument("--set", action="append", default=[], metavar="CONFIG=VALUE", help="a broker config")
    parser.add_argument("--groups", type=int, default=1000)
    parser.add_argument("--offsets", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=1, help="how often each offset is committed")
    parser.add_argument("--seconds-max", type=float, default=0, help="fail if loading takes longer; 0 only measures")
    options = parser.parse_args()
    groups = [f"group-{number}" for number in range(options.groups)]
    partitions = options.offsets // options.groups
    directory = Path(tempfile.mkdtemp(prefix="chronik-replay-"))
    data_dir = directory / "data"
    is_kafka = options.broker == "kafka"
    broker = daemon.Kafka(options.libs, data_dir) if is_kafka else daemon.Chronik(options.binary, data_dir)
    broker.configs.update(setting.split("=", 1) for setting in options.set)
    unwind_when_terminated()
    try:
        broker.start()
        commit_offsets(broker, groups, partitions, options.rounds)
        broker.kill()
        started = time.monotonic()
        broker.start()
        ready = time.monotonic()
        last = 1000 * (options.rounds - 1)
        # Time only one offset per group: fetching all of them takes this program longer than it takes the broker.
        await_offsets(broker, groups, {partitions - 1: last + partitions - 1})
        ended = time.monotonic()
        cpu = broker.cpu_s()
        await_offsets(broker, groups, {partition: last + partition for partition in range(partitions)})
        records = options.rounds * options.offsets
        print(f"{options.groups} groups, {options.offsets} offsets, {records} records in the log")
        print(f"the broker responds {ready - started:.2f} s after its start")
        print(f"every group has its offsets {ended - ready:.2f} s after that")
        print(f"the broker used {cpu:.2f} s of CPU time until then")
        if options.seconds_max and ended - ready > options.seconds_max:
            print(f"loading took more than {options.seconds_max:.1f} s")
            return 1
    finally:
        broker.kill()
        shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
