"""Runs three nodes under load, churn and faults, verifies every record, and reports whether resources level off.

exit codes:
  0  everything is verified, and no resource grows
  1  a check failed, or the run was interrupted
  3  everything is verified, but a resource grows

variables:
  CHRONIK_BINARY  a chronik-server to run instead of building one
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import soak_cluster
from aged_producer import AGED_EPOCH, age
from soak_clients import Clients, compile_java
from soak_cluster import STALL_S, TIERED
from soak_faults import Faults
from soak_resources import GROWS, Resources
from table_readers import Readers

from prerequisites import CACHE, ROOT

EPOCH_LIMIT = 32_767
# A run that is too slow for the epoch limit may take this multiple of its duration.
OVERTIME = 1.5
POLL_S, SAMPLE_S, PROGRESS_S = 0.5, 15, 60
FAILURES_MAX = 100
SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Ended(BaseException):
    """The run ends early. Its failures give the cause."""


def parse_arguments() -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser("scripts/soak", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("--minutes", type=float, default=90, help="write for this long (default: 90)")
    add("--rate", type=float, default=10, help="run this many transactions a second (default: 10)")
    add("--fault-interval", type=float, default=300, metavar="SECONDS", help="pause between faults (default: 300)")
    add("--seed", type=int, default=int(time.time()), help="choose the faults and aborts (default: the time)")
    add("--aged", action="store_true", help="start the transactional id just below the epoch limit")
    add("--upgrade-from", type=Path, metavar="BINARY", help="start with this server, and upgrade as the first fault")
    add("--keep-going", action="store_true", help="continue after a failed check, and list all failures")
    add("--output", type=Path, metavar="DIRECTORY", help="write everything here (default: .cache/soak/TIME)")
    options = parser.parse_args()
    options.output = (options.output or CACHE / "soak" / time.strftime("%Y%m%d-%H%M%S")).resolve()
    if not (options.minutes > 0 and options.rate > 0 and options.fault_interval > 0):
        parser.error("--minutes, --rate and --fault-interval must be positive")
    if options.output.exists() and (options.output.is_file() or any(options.output.iterdir())):
        parser.error(f"{options.output} is not an empty directory; choose another --output")
    if (given := os.environ.get("CHRONIK_BINARY")) and not Path(given).is_file():
        parser.error(f"CHRONIK_BINARY is {given}, which is not a file")
    if options.upgrade_from and not options.upgrade_from.is_file():
        parser.error(f"--upgrade-from is {options.upgrade_from}, which is not a file")
    return options


def server_binary() -> Path:
    """Return `CHRONIK_BINARY`, or build the server."""
    if given := os.environ.get("CHRONIK_BINARY"):
        return Path(given)
    subprocess.run(["cargo", "build", "--release", "--locked", "--bin", "chronik-server"], cwd=ROOT, check=True)
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release/chronik-server"


class Soak:
    """One run. A single thread verifies, injects the faults and takes the samples."""

    def __init__(self, options: argparse.Namespace, binary: Path) -> None:
        self.options, self.binary = options, binary
        self.failures: list[str] = []
        self.audit_event_count = 0
        self.scratch, self.bucket = options.output / "clients", options.output / "bucket"
        self.scratch.mkdir(parents=True)
        # Restarts must not pick up a later build.
        self.copy = Path(shutil.copy(binary, options.output / "chronik-server"))
        self.cluster = soak_cluster.new_cluster(options.upgrade_from or self.copy, options.output, self.bucket)
        self.clients = Clients(self.scratch, self.fail)
        upgrade = self.copy if options.upgrade_from else None
        self.faults = Faults(self.cluster, options.seed, upgrade, self.log, self.fail)
        self.resources = Resources(self.cluster.nodes, self.bucket, options.output / "samples.tsv")
        self.began = time.monotonic()
        self.next_sample_s, self.next_progress_s = 0.0, float(PROGRESS_S)

    def elapsed_s(self) -> float:
        """Return the time since the clients started."""
        return time.monotonic() - self.began

    def log(self, text: str) -> None:
        """Print a line, with the time of day for finding it in the logs."""
        print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)

    def fail(self, problem: str) -> None:
        """Record a failed check."""
        if problem not in self.failures and len(self.failures) < FAILURES_MAX:
            self.failures.append(problem)
            self.log(f"FAILED: {problem}")

    def run(self) -> None:
        """Start everything, write for the duration, and verify the last records."""
        self.log(f"seed {self.options.seed}, output in {self.options.output}")
        class_path = compile_java(self.scratch)
        self.cluster.start()
        soak_cluster.create_topics(self.cluster)
        if self.options.aged:
            self.log(f"raising the producer epoch to {AGED_EPOCH}")
            age(self.cluster.nodes[0], TIERED)
        self.log("starting the clients")
        self.clients.start(self.cluster, class_path, self.options.rate, self.options.seed)
        self.began = time.monotonic()
        self.write()
        self.finish()

    def write(self) -> None:
        """Inject faults until the duration has passed, and the epoch limit too if the rate is meant to reach it."""
        duration_s = self.options.minutes * 60
        must_cross = AGED_EPOCH * self.options.aged + self.options.rate * duration_s > EPOCH_LIMIT
        # The last value of each counter, and when it changed.
        progress: dict[str, tuple[int, float]] = {}
        next_fault_s = self.options.fault_interval
        while (now_s := self.elapsed_s()) < duration_s or (must_cross and len(self.clients.producer_ids) < 2):
            if now_s > duration_s * (1 if "transactions" in self.clients.finished else OVERTIME):
                self.fail("the producer id did not change: the transactions did not cross the epoch limit")
                return
            if self.faults.steps is not None:
                next_fault_s = now_s + self.options.fault_interval
            elif now_s >= next_fault_s:
                self.faults.begin(now_s / duration_s)
            for name, value in self.clients.progress().items():
                if name not in progress or progress[name][0] != value:
                    progress[name] = value, now_s
                elif now_s - progress[name][1] > STALL_S:
                    self.fail(f"{name}: no progress beyond {value} for {STALL_S} s")
            self.poll()

    def finish(self) -> None:
        """Stop the clients in order, and check that every record was read and the nodes shut down gracefully."""
        clients = self.clients
        self.wait("the last fault ends", lambda: self.faults.steps is None)
        if self.faults.upgrade:
            self.fail("the run has ended before the upgrade; lower --fault-interval")
        self.log("verifying the last records")
        clients.stop_writing()
        self.wait("the writers end", clients.has_stopped_writing)
        self.wait("Kafka Streams counts its input", lambda: not clients.words.unread())
        clients.send("stop streams")
        self.wait("Kafka Streams closes", lambda: "streams" in clients.finished)
        # The last markers may still be in flight.
        self.wait("the last records are read", lambda: not any("reader live" in it for it in clients.unread()))
        clients.send("stop-reading")
        self.wait("the readers end", lambda: {"live", "lagging"} <= clients.finished)
        for problem in clients.unread():
            self.fail(problem)
        for ledger in clients.ledgers:
            if ledger.read_count == 0:
                self.fail(f"{ledger.name}: no record was read")
        self.verify_tables()
        clients.kill()
        self.cluster.stop()
        self.cluster.check_logs()
        self.verify_audit_logs()

    def verify_tables(self) -> None:
        """Wait until the tables have the records that the consumer has read."""
        self.log("verifying the tables")
        deadline = time.monotonic() + STALL_S
        with Readers(self.options.output) as readers:
            while problem := self.clients.tables.compare(readers, self.cluster.nodes[0]):
                if time.monotonic() > deadline:
                    self.fail(problem)
                    return
                time.sleep(SAMPLE_S)

    def verify_audit_logs(self) -> None:
        """Check that each node has written events, and that they include the new topics."""
        logs = [Path(node.settings["CHRONIK_AUDIT_LOG"]).read_bytes() for node in self.cluster.nodes]
        self.audit_event_count = sum(log.count(b"\n") for log in logs)
        if not all(logs) or not any(b'"CreateTopics"' in log for log in logs):
            self.fail("an audit log is empty, or none has a CreateTopics event")

    def wait(self, label: str, check: Callable[[], bool]) -> None:
        """Poll until a condition holds."""
        deadline = time.monotonic() + STALL_S
        while not check():
            if time.monotonic() > deadline:
                self.fail(f"{label}: not within {STALL_S} s")
                return
            self.poll()

    def poll(self) -> None:
        """Do the work that is due."""
        time.sleep(POLL_S)
        self.clients.poll()
        self.faults.step()
        now_s = self.elapsed_s()
        if now_s >= self.next_sample_s:
            self.next_sample_s = now_s + SAMPLE_S
            self.resources.sample(now_s)
        if now_s >= self.next_progress_s:
            self.next_progress_s += PROGRESS_S
            transactions = self.clients.transactions.end or 0
            self.log(
                f"minute {now_s / 60:.0f}: {transactions} transactions ({transactions / now_s:.1f}/s), "
                f"{sum(ledger.read_count for ledger in self.clients.ledgers)} records verified, "
                f"{self.clients.churn_rounds} churn rounds, {self.faults.counts.total()} faults, "
                f"{len(self.failures)} failures"
            )
        if self.failures and not self.options.keep_going:
            raise Ended

    def close(self) -> int:
        """Kill all processes, write the report, and return the exit code. Data is kept only after a failure."""
        if self.faults.steps:
            self.faults.steps.close()
        self.clients.kill()
        for node in self.cluster.nodes:
            node.kill()
        has_growth = any(verdict == GROWS for verdict, _ in self.resources.verdicts().values())
        code = 1 if self.failures else 3 if has_growth else 0
        report = self.report({0: "passed", 1: "FAILED", 3: "all records verified, but a resource grows"}[code])
        (self.options.output / "report.txt").write_text(report)
        self.copy.unlink()
        if code == 0:
            for directory in (self.bucket, *(node.data_dir for node in self.cluster.nodes)):
                shutil.rmtree(directory)
            self.clients.processes["java"].path.unlink()
        print(f"\n{report}", end="", flush=True)
        return code

    def report(self, result: str) -> str:
        """Return the report."""
        clients, transactions = self.clients, self.clients.transactions
        lines = [
            f"Result: {result}",
            *(f"  {failure}" for failure in self.failures),
            f"Run: {self.elapsed_s() / 60:.1f} minutes of {self.binary}, seed {self.options.seed}",
            *([f"Upgraded from: {self.options.upgrade_from}"] if self.options.upgrade_from else []),
            f"Output: {self.options.output}",
            "Faults: " + (", ".join(f"{count} × {kind}" for kind, count in self.faults.counts.items()) or "none"),
            f"Transactions: {transactions.end}, of which {transactions.abort_count} aborted",
            *(f"  {count} aborted after {error}" for error, count in clients.abortable_errors.most_common(10)),
            f"Producer id changes: {len(clients.producer_ids[1:])}, ids {clients.producer_ids}",
            "Records read: " + ", ".join(f"{ledger.read_count} of {ledger.name}" for ledger in clients.ledgers),
            "Table rows: "
            + (", ".join(f"{count} of {it}" for it, count in clients.tables.row_counts.items()) or "unread"),
            f"Audit events: {self.audit_event_count}",
            f"Churn: {clients.churn_rounds} rounds, {clients.deadlocks} restarts after librdkafka's known deadlock",
            "Resources:",
        ]
        for (owner, resource), (verdict, detail) in self.resources.verdicts().items():
            lines.append(f"  {owner:7} {resource:12} {verdict:18} {detail}")
        return "\n".join(lines) + "\n"


def main() -> int:
    """Run the soak. Every way out of it stops the processes and writes the report."""
    options = parse_arguments()
    soak = Soak(options, server_binary())

    def ignore_signals() -> None:
        for number in SIGNALS:
            signal.signal(number, signal.SIG_IGN)

    def interrupt(number: int, _: object) -> None:
        ignore_signals()
        soak.failures.append(f"interrupted by {signal.Signals(number).name}")
        raise Ended

    try:
        for number in SIGNALS:
            # nohup ignores SIGHUP.
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, interrupt)
        soak.run()
    except Ended:
        pass
    except Exception as error:
        soak.failures.append(f"{type(error).__name__}: {error}")
        traceback.print_exc()
    finally:
        ignore_signals()
        code = soak.close()
    return code


if __name__ == "__main__":
    sys.exit(main())
