"""The chaos checkers report each kind of violation, and accept valid runs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import journal
import pytest
import replica_checker
import run_checker
from journal import code_of
from replica_checker import Verdict, batches, check_batches, compare
from run_checker import JAVA_TOPIC, PARTITIONS, TOPIC
from runner import cargo

import changes
import wire

pytestmark = [
    pytest.mark.suite("chaos-checker"),
    pytest.mark.default,
    pytest.mark.no_server,
    pytest.mark.needs("checker"),
]


def log(*batches: tuple[int, list[bytes]]) -> bytes:
    """Encode a log from (base offset, values) pairs."""
    return b"".join(wire.batch(*values, base_offset=offset).encode() for offset, values in batches)


VALID = log((0, [b"a:0", b"b:0"]), (2, [b"a:1"]), (3, [b"b:2", b"a:4"]))


def verdict_of(data: bytes) -> Verdict:
    """Check the batches of one log."""
    verdict = Verdict()
    check_batches(data, verdict, "t-0")
    return verdict


def test_valid_log_has_no_violation() -> None:
    verdict = verdict_of(VALID)
    assert (verdict.messages, verdict.record_count, verdict.is_valid()) == ([], 5, True)


def test_offset_gaps_torn_tails_and_overlaps_are_corrupt() -> None:
    assert verdict_of(VALID + log((6, [b"a:5"]))).corrupt == 1
    assert verdict_of(VALID + b"\0" * 7).corrupt == 1
    assert verdict_of(VALID + log((4, [b"a:5"]))).corrupt == 1


@pytest.mark.parametrize("attributes", [0x01, 0x20], ids=["compressed", "control"])
def test_batch_of_a_kind_that_no_client_sends_is_corrupt(attributes: int) -> None:
    assert verdict_of(VALID + wire.batch(b"a:5", base_offset=5, attributes=attributes).encode()).corrupt == 1


def test_batch_that_fails_its_checksum_is_corrupt() -> None:
    assert verdict_of(VALID + wire.batch(b"a:5", base_offset=5, crc=7).encode()).corrupt == 1
    # A timestamp, and the last record's header count: only the checksum covers them.
    for at in (replica_checker.CRC_FROM + 8, len(VALID) - 1):
        flipped = bytearray(VALID)
        flipped[at] ^= 1
        assert verdict_of(bytes(flipped)).corrupt == 1, at


def test_decreasing_leader_epoch_is_corrupt() -> None:
    def with_epochs(*epochs: int) -> bytes:
        data = bytearray(VALID)
        for (at, _, _), epoch in zip(batches(VALID), epochs, strict=True):
            data[at + 12 : at + 16] = wire.i32(epoch)
        return bytes(data)

    assert verdict_of(with_epochs(1, 1, 3)).is_valid()
    assert verdict_of(with_epochs(1, 3, 2)).corrupt == 1


@pytest.mark.parametrize(
    ("other", "count"),
    [(VALID, 0), (VALID[:-3], 3), (VALID[:70] + b"X" + VALID[71:], 1)],
    ids=["equal", "shorter", "changed"],
)
def test_differing_bytes_between_replicas_are_counted(other: bytes, count: int) -> None:
    verdict = Verdict()
    compare({"1": VALID, "2": VALID, "3": other}, verdict, "t-0")
    assert (verdict.different_bytes, verdict.is_valid()) == (count, count == 0)


def test_pause_in_acknowledgements_is_attributed_to_its_fault() -> None:
    gaps = list(run_checker.pauses([(0, 0, 1_000), (2, 1, 1_010), (4, 4, 3_010)]))
    assert gaps == [(1_010, 3_010)]
    history = run_checker.RunHistory(1, [1], [("early", 0.2, 0.6), ("it", 1.1, 3.5), ("late", 3.7, 4.0)])
    assert run_checker.gaps_by_kind(history, gaps) == {"early": [0.0], "it": [2.0], "late": [0.0]}


def java_end(sent: int, acknowledged: int) -> str:
    """Return the last line that Kafka's VerifiableProducer prints."""
    return json.dumps({"name": "tool_data", "sent": sent, "acked": acknowledged})


CONSUMERS = ("reader", "final-1", "final-2", "final-3")


class RunFiles:
    """The files of a valid run, which a test then damages."""

    def __init__(self, directory: Path, checker: Path) -> None:
        self.directory, self.checker = directory, checker
        self.history = run_checker.RunHistory(1, [1, 2, 3], scans=dict.fromkeys(CONSUMERS[1:], 10))
        for partition in range(PARTITIONS):
            self.write_journal("c", partition, (0, b"c:%d" % partition))
            self.write_journal("k", partition, (1, b"k:%d" % partition))
            self.write_partition(TOPIC, partition, b"c:%d" % partition, b"k:%d" % partition)
            self.write_partition(JAVA_TOPIC, partition, b"%d" % partition)
        for node in self.history.nodes:
            self.log(node, f"Leader of chaos-1 is now 2 (leader epoch {node}): broker 1 is fenced")
        for name in ("c", "k"):
            self.write_output(name, f"# sent {PARTITIONS}")
        self.write_output("reader", "# read all")
        acknowledged = [
            {"name": "producer_send_success", "partition": n, "offset": 0, "value": str(n)} for n in range(6)
        ]
        self.write_output("java", *map(json.dumps, acknowledged), java_end(6, 6), '{"name": "producer_send_suc')

    def write_journal(self, name: str, partition: int, *records: tuple[int, bytes], at_ms: int = 0) -> None:
        """Replace a client's journal of a partition with these offsets and values."""
        entries = (journal.ENTRY.pack(offset, code_of(value), at_ms) for offset, value in records)
        journal.path(self.directory, name, partition).write_bytes(b"".join(entries))

    def write_partition(self, topic: str, partition: int, *values: bytes) -> None:
        """Make all replicas hold these values, and all consumers read them."""
        self.write_segment(topic, partition, log((0, list(values))))
        for consumer in CONSUMERS:
            self.write_journal(journal.consumer_name(topic, consumer), partition, *enumerate(values))

    def violated(self) -> set[str]:
        """Return the assertions that the clients' history violates."""
        return {violation.split()[0] for violation in self.check().violations}

    def write_segment(self, topic: str, partition: int, data: bytes, nodes: tuple[int, ...] = (1, 2, 3)) -> None:
        """Write a partition's segment on these nodes."""
        for node in nodes:
            directory = self.directory / f"chronik-data-{node}" / f"{topic}-{partition}"
            directory.mkdir(parents=True, exist_ok=True)
            (directory / f"{0:020}.log").write_bytes(data)

    def write_output(self, name: str, *lines: str) -> None:
        """Replace a client's output."""
        (self.directory / f"{name}.out").write_text("\n".join(lines))

    def log(self, node: int, *lines: str) -> None:
        """Replace a node's log."""
        (self.directory / f"node-{node}.log").write_text("\n".join(lines))

    def check(self) -> run_checker.Outcome:
        """Run the checker."""
        return run_checker.check_run(self.directory, self.history, self.checker)


@pytest.fixture
def run(tmp_path: Path, is_long: bool) -> RunFiles:
    return RunFiles(tmp_path, cargo.program("chronik-history", is_long))


def test_valid_run_has_no_violation(run: RunFiles) -> None:
    outcome = run.check()
    assert (outcome.errors, outcome.violations, outcome.verdict.messages) == ([], [], [])
    assert (outcome.acknowledged_count, outcome.verdict.record_count, outcome.is_valid()) == (18, 18, True)


@pytest.mark.parametrize(
    ("values", "assertions"),
    [
        pytest.param([b"c:0", b"k:0", b"c:6", b"c:12"], set(), id="unacknowledged"),
        pytest.param([b"c:0"], {"Acknowledged"}, id="lost"),
        pytest.param([b"k:0", b"c:0"], {"Acknowledged", "OneValue", "NoSkips", "Order"}, id="moved"),
        pytest.param([b"c:0", b"k:0", b"c:0"], {"Order"}, id="duplicated"),
        pytest.param([b"c:0", b"k:0", b"c:12", b"c:6"], {"Order"}, id="reordered"),
        *(
            pytest.param([b"c:0", b"k:0", value], {"Sent"}, id=f"unsent-{value.decode()}")
            for value in (b"c:18", b"c:7", b"a:6", b"c:06", b"6", b"nonsense", b"c:99999999999999999")
        ),
    ],
)
def test_records_are_compared_with_what_was_sent(run: RunFiles, values: list[bytes], assertions: set[str]) -> None:
    run.write_output("c", "# sent 18")
    run.write_partition(TOPIC, 0, *values)
    assert run.violated() == assertions


@pytest.mark.parametrize(("topic", "kept"), [(TOPIC, [(0, b"c:5")]), (JAVA_TOPIC, [])])
def test_record_that_one_leader_lacks_is_lost(run: RunFiles, topic: str, kept: list[tuple[int, bytes]]) -> None:
    run.write_journal(journal.consumer_name(topic, "final-2"), 5, *kept)
    assert (run.violated(), run.check().is_valid()) == ({"Acknowledged"}, False)


@pytest.mark.parametrize("records", [[(1, b"k:0")], [(0, b"c:0"), (0, b"c:0"), (1, b"k:0")]], ids=["skip", "repeat"])
def test_consumer_must_receive_each_record_once(run: RunFiles, records: list[tuple[int, bytes]]) -> None:
    run.write_journal(journal.consumer_name(TOPIC), 0, *records)
    assert run.violated() == {"NoSkips"}


@pytest.mark.parametrize(("value", "assertions"), [(b"c:0", set()), (b"c:6", {"Acknowledged"})])
def test_record_acknowledged_without_an_offset_must_be_read(run: RunFiles, value: bytes, assertions: set[str]) -> None:
    run.write_journal("c", 0, (journal.NO_OFFSET, value))
    assert run.violated() == assertions


def test_two_leaders_of_one_epoch_are_reported(run: RunFiles) -> None:
    run.history.leaders = [((TOPIC, 0, 4, 1), 0), ((TOPIC, 1, 4, 2), 0), ((JAVA_TOPIC, 0, 4, 2), 0)]
    assert run.violated() == set()
    run.history.leaders.append(((TOPIC, 0, 4, 2), 0))
    assert run.violated() == {"OneLeader"}


def test_late_acknowledgement_after_the_last_fault_is_reported(run: RunFiles) -> None:
    run.history.faults = [("it", 0.5, 1.0)]
    run.write_journal("c", 0, (0, b"c:0"), at_ms=1_001 + run_checker.DEADLINE_MS)
    assert run.violated() == {"Deadline"}


def test_run_without_all_final_reads_fails(run: RunFiles) -> None:
    run.history.scans.popitem()
    assert run.check().errors == ["the final reads did not finish"]


def test_checker_that_cannot_read_the_history_fails_the_run(run: RunFiles) -> None:
    run.history.scans["final-1"] = -1
    with pytest.raises(RuntimeError, match="code 2: Cannot read the history: line"):
        run.check()


@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize(("topic", "value"), [(TOPIC, b"c:3"), (JAVA_TOPIC, b"3")])
def test_difference_on_any_replica_is_reported(run: RunFiles, node: int, topic: str, value: bytes) -> None:
    run.write_segment(topic, 3, log((0, [value, b"k:3"])) + b"\0", (node,))
    assert run.check().verdict.different_bytes > 0


def test_replicas_of_the_side_topic_are_compared(run: RunFiles) -> None:
    run.write_segment("side", 1, log((0, [b"side"])), (2,))
    assert run.check().verdict.different_bytes > 0


@pytest.mark.parametrize(("topic", "value"), [(TOPIC, b"c:4"), (JAVA_TOPIC, b"4"), ("side", b"side-1")])
def test_identical_corruption_on_all_replicas_is_reported(run: RunFiles, topic: str, value: bytes) -> None:
    run.write_segment(topic, 2, wire.batch(value, crc=7).encode())
    assert run.check().verdict.corrupt == 1


def test_unconsumed_record_of_the_java_producer_is_reported(run: RunFiles) -> None:
    journal.path(run.directory, journal.consumer_name(JAVA_TOPIC), 2).write_bytes(b"")
    assert run.check().errors == ["reader: read 0 of the 1 records in chaos-java-2"]


CLIENT_ERRORS = {
    "c": "timed out",
    "k": "timed out",
    "reader": "out of range",
    "java": json.dumps({"name": "producer_send_error", "exception": "E", "message": "m"}),
}


@pytest.mark.parametrize("client", CLIENT_ERRORS)
def test_error_that_reached_an_application_is_reported(run: RunFiles, client: str) -> None:
    path = run.directory / f"{client}.out"
    path.write_text(f"{CLIENT_ERRORS[client]}\n{path.read_text()}")
    assert len(run.check().errors) == 1


def test_record_sent_after_the_java_producer_closed_is_not_an_error(run: RunFiles) -> None:
    path = run.directory / "java.out"
    late = json.dumps({"name": "producer_send_error", "exception": "E", "message": run_checker.CLOSED[0]})
    path.write_text(f"{late}\n{path.read_text().replace(java_end(6, 6), java_end(7, 6))}")
    assert run.check().errors == []
    path.write_text(path.read_text().replace(late, ""))
    assert run.check().errors == ["java: 7 sent, 6 acknowledged, 6 reported individually"]


def test_leader_change_must_be_logged_once_with_a_valid_cause(run: RunFiles) -> None:
    line = "Leader of chaos-1 is now 2 (leader epoch 1): broker 1 is fenced"
    run.log(3, line)
    assert run.check().errors == ["leader epoch 1 of chaos-1 is logged more than once"]
    # A repetition is allowed for a recreated topic, or if the line is marked as one.
    again = f"{line} (written by the controller of term 2, which may have logged it)"
    run.log(3, "Leader of side-1 is now 2 (leader epoch 1): broker 1 is fenced", again)
    run.log(2, "Leader of side-1 is now 2 (leader epoch 1): broker 1 is fenced")
    assert run.check().errors == []
    run.log(3, "chaos-1 has no leader (leader epoch 9): it was elected")
    assert len(run.check().errors) == 1
    for node in run.history.nodes:
        run.log(node, "chaos-1: an unrelated line")
    assert run.check().errors == ["no node logged any leader"]


ISR_LINE = "ISR of chaos-1 is now [2, 3] (partition epoch 4): broker 1 is fenced"


def test_isr_change_must_be_logged_once(run: RunFiles) -> None:
    run.log(2, ISR_LINE)
    run.log(3, ISR_LINE)
    assert run.check().errors == ["partition epoch 4 of chaos-1 is logged more than once"]
    run.log(3, ISR_LINE.replace("4", "5"), ISR_LINE.replace("chaos-1", "chaos-2"))
    assert run.check().errors == []


def test_leader_change_that_no_node_logged_is_reported(tmp_path: Path) -> None:
    logs = {node: tmp_path / f"node-{node}.log" for node in (1, 2)}
    logs[1].write_text("Leader of t-0 is now 2 (leader epoch 1): broker 1 is fenced\n")
    logs[2].write_text("Leader of t-0 is now 1 (leader epoch 3): it is the preferred leader\n")
    assert changes.unlogged_changes(logs, {}) == ["no node logged the leader epochs [2] of t-0"]
    with logs[2].open("a") as file:
        file.write("t-0 has no leader (leader epoch 2): broker 2 is fenced\n")
    assert changes.unlogged_changes(logs, {"t-0": 1, "t-1": 1}) == []
    assert len(changes.unlogged_changes(logs, {"t-0": 2})) == 1


FIRST = f"{ISR_LINE} (some::module)"
REPEATED = f"{ISR_LINE} (written by the controller of term 2, which may have logged it) (some::module)"
TWICE_BY_ONE_NODE = "partition epoch 4 of chaos-1 is logged more than once by one node"
INCONSISTENT = "partition epoch 4 of chaos-1 is logged in more than one way"


@pytest.mark.parametrize(
    ("second_log", "third_log", "errors"),
    [
        pytest.param([FIRST], [REPEATED], [], id="repeated-by-another-node"),
        pytest.param([REPEATED], [REPEATED], [], id="repeated-by-two-nodes"),
        pytest.param([], [FIRST, REPEATED], [TWICE_BY_ONE_NODE], id="repeated-by-the-same-node"),
        pytest.param([], [REPEATED, REPEATED], [TWICE_BY_ONE_NODE], id="repeated-twice-by-one-node"),
        pytest.param([FIRST], [REPEATED.replace("broker 1", "broker 2")], [INCONSISTENT], id="other-cause"),
        pytest.param([FIRST], [REPEATED.replace("[2, 3]", "[3]")], [INCONSISTENT], id="other-isr"),
    ],
)
def test_repeated_change_must_be_identical_and_logged_once_per_node(
    run: RunFiles, second_log: list[str], third_log: list[str], errors: list[str]
) -> None:
    run.log(2, *second_log)
    run.log(3, *third_log)
    assert run.check().errors == errors


@pytest.mark.parametrize(
    ("client", "output", "error"),
    [
        pytest.param("reader", [], "reader: did not finish", id="unfinished"),
        pytest.param("c", ["# sent 7"], "13 records were sent and 12 acknowledged", id="unacknowledged"),
        pytest.param("java", [java_end(0, 0)], "nothing in chaos-java was acknowledged", id="idle"),
    ],
)
def test_unfinished_or_idle_client_is_reported(run: RunFiles, client: str, output: list[str], error: str) -> None:
    run.write_output(client, *output)
    assert run.check().errors == [error]


def test_java_producer_that_died_or_miscounted_is_reported(run: RunFiles) -> None:
    *successes, _, _ = (run.directory / "java.out").read_text().splitlines()
    run.write_output("java", *successes)
    assert run.check().errors == ["java: did not finish"]
    for end in (java_end(7, 6), java_end(7, 7), java_end(6, 5)):
        run.write_output("java", *successes, end)
        assert len(run.check().errors) == 1, end
    # The log now holds a sixth record that the producer never sent.
    run.write_output("java", *successes[:5], java_end(5, 5))
    assert (run.check().errors, run.violated()) == ([], {"Sent"})


# A fake `confluent_kafka` whose consumer returns the offsets in BATCHES and then sends itself SIGTERM.
FAKE_CONSUMER = """
import os, signal
class TopicPartition:
    def __init__(self, *place): self.place = place
class Message:
    def __init__(self, offset): self.at = offset
    error = lambda self: "broken" if self.at is None else None
    topic, partition, offset, value = lambda _: "t", lambda _: 0, lambda self: self.at, lambda _: b"a:1"
class Consumer:
    def __init__(self, settings): self.batches = BATCHES
    def assign(self, places): print("# assigned", *[place.place[2] for place in places], flush=True)
    def close(self): pass
    def consume(self, *_):
        if self.batches: return [Message(offset) for offset in self.batches.pop(0)]
        os.kill(os.getpid(), signal.SIGTERM)
        return []
"""


def consumer_output(directory: Path, *batches: list[int | None]) -> list[str]:
    """Run the consumer program on batches of offsets, in which `None` is an error. Each assignment prints a line."""
    (directory / "confluent_kafka.py").write_text(FAKE_CONSUMER.replace("BATCHES", repr(list(batches))))
    program = Path(__file__).parent / "consumer_confluent.py"
    done = subprocess.run(
        [sys.executable, "-B", str(program), str(directory), "b", "t", "1"],
        env={**os.environ, "PYTHONPATH": f"{directory}:{os.environ.get('PYTHONPATH', '')}"},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    return done.stdout.splitlines()


@pytest.mark.parametrize(
    ("second_batch", "errors"), [([2], []), ([1, 2], ["t-0 goes back from 2 to 1"])], ids=["in-order", "repeated"]
)
def test_consumer_reports_offsets_that_go_back(
    tmp_path: Path, second_batch: list[int | None], errors: list[str]
) -> None:
    assert consumer_output(tmp_path, [0, 1], second_batch) == ["# assigned 0", *errors, "# read all"]


def test_consumer_continues_after_the_records_returned_with_an_error(tmp_path: Path) -> None:
    assert consumer_output(tmp_path, [0, None, 1], [2]) == ["# assigned 0", "broken", "# assigned 2", "# read all"]


def test_consumer_resumes_where_its_predecessor_stopped(tmp_path: Path) -> None:
    consumer_output(tmp_path, [0, 1], [2])
    assert consumer_output(tmp_path, [3]) == ["# assigned 3", "# read all"]
    seen = list(journal.read(journal.path(tmp_path, journal.consumer_name("t"), 0)))
    assert [offset for offset, _, _ in seen] == [0, 1, 2, 3]
