"""The chaos checkers report each kind of violation, and accept valid runs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import journal
import partition_checker
import pytest
import run_checker
from journal import code_of
from partition_checker import Verdict, batches, check_acknowledged, check_consumed, check_order, codes, compare
from run_checker import JAVA_TOPIC, PARTITIONS, TOPIC

import changes
import wire

pytestmark = [pytest.mark.suite("chaos-checker"), pytest.mark.default, pytest.mark.no_server]


def log(*batches: tuple[int, list[bytes]]) -> bytes:
    """Encode a log from (base offset, values) pairs."""
    return b"".join(wire.batch(*values, base_offset=offset).encode() for offset, values in batches)


VALID = log((0, [b"a:0", b"b:0"]), (2, [b"a:1"]), (3, [b"b:2", b"a:4"]))
# The acknowledgements of the valid log: the offset of each value, by producer.
ACKNOWLEDGED = {"a": [(0, b"a:0"), (2, b"a:1"), (4, b"a:4")], "b": [(1, b"b:0"), (3, b"b:2")]}


def entries(*records: tuple[int, bytes]) -> list[tuple[int, int, int]]:
    """Return the journal entries for (offset, value) pairs."""
    return [(offset, code_of(value), 0) for offset, value in records]


def verdict_of(data: bytes) -> Verdict:
    """Check one partition against `ACKNOWLEDGED`."""
    verdict = Verdict()
    found = codes(data, verdict, "t-0")
    check_order(found, {"a": 10, "b": 10}, verdict, "t-0")
    for acknowledged in ACKNOWLEDGED.values():
        check_acknowledged(found, entries(*acknowledged), verdict, "t-0")
    return verdict


def test_valid_log_has_no_violation() -> None:
    verdict = verdict_of(VALID)
    assert (verdict.messages, verdict.record_count, verdict.acknowledged_count) == ([], 5, 5)
    assert verdict.is_valid()


def test_lost_records_are_reported() -> None:
    verdict = verdict_of(log((0, [b"a:0", b"b:0"]), (2, [b"a:1"])))
    assert (verdict.lost, verdict.is_valid()) == (2, False)


def test_unacknowledged_records_may_be_present_or_absent() -> None:
    assert verdict_of(VALID + log((5, [b"a:9"]))).is_valid()


def test_records_at_other_offsets_are_reported() -> None:
    moved = log((0, [b"b:0", b"a:0"]), (2, [b"a:1"]), (3, [b"b:2", b"a:4"]))
    assert verdict_of(moved).misplaced == 2


def test_duplicate_is_reported() -> None:
    assert verdict_of(VALID + log((5, [b"a:4"]))).duplicated == 1


def test_reordered_record_is_reported() -> None:
    assert verdict_of(VALID + log((5, [b"a:3"]))).reordered == 1


@pytest.mark.parametrize(
    "value", [b"c:0", b"a:10", b"nonsense", b"", b"a:", b"a:07", b"a:-1", b"a:9\n", b"5", b"a:99999999999999999"]
)
def test_value_that_was_never_sent_is_reported(value: bytes) -> None:
    assert verdict_of(VALID + log((5, [value]))).unknown == 1


def test_values_with_and_without_a_letter_have_distinct_codes() -> None:
    assert [journal.decode(code_of(value)) for value in (b"0", b"17", b"a:17")] == ["0", "17", "a:17"]


def test_offset_gaps_torn_tails_and_overlaps_are_corrupt() -> None:
    assert verdict_of(VALID + log((6, [b"a:5"]))).corrupt == 1
    assert verdict_of(VALID + b"\0" * 7).corrupt == 1
    # An overlapping batch ends the scan.
    assert verdict_of(VALID + log((4, [b"a:5"]))).corrupt == 1


@pytest.mark.parametrize("attributes", [0x01, 0x20], ids=["compressed", "control"])
def test_batch_of_a_kind_that_no_client_sends_is_corrupt(attributes: int) -> None:
    assert verdict_of(VALID + wire.batch(b"a:5", base_offset=5, attributes=attributes).encode()).corrupt == 1


def test_batch_that_fails_its_checksum_is_corrupt() -> None:
    assert verdict_of(VALID + wire.batch(b"a:5", base_offset=5, crc=7).encode()).corrupt == 1
    # A timestamp, and the last record's header count: only the checksum covers them.
    for at in (partition_checker.CRC_FROM + 8, len(VALID) - 1):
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


ALL_RECORDS = [(0, b"a:0"), (1, b"b:0"), (2, b"a:1"), (3, b"b:2"), (4, b"a:4")]


@pytest.mark.parametrize(
    ("consumed", "kind", "count"),
    [
        pytest.param(ALL_RECORDS, "lost", 0, id="all"),
        pytest.param(ALL_RECORDS[:3], "unseen", 2, id="stopped-early"),
        pytest.param(ALL_RECORDS[:2] + ALL_RECORDS[3:], "misplaced", 1, id="skipped"),
        pytest.param(ALL_RECORDS[:2] + ALL_RECORDS[1:], "misplaced", 1, id="repeated"),
        pytest.param([(0, b"b:0"), *ALL_RECORDS[1:]], "lost", 1, id="other-value"),
        pytest.param([*ALL_RECORDS, (5, b"a:5")], "lost", 1, id="beyond-the-end"),
    ],
)
def test_consumed_records_must_equal_the_log(consumed: list[tuple[int, bytes]], kind: str, count: int) -> None:
    verdict = Verdict()
    check_consumed(codes(VALID, Verdict(), "t-0"), entries(*consumed), verdict, "t-0")
    assert (getattr(verdict, kind), verdict.is_valid()) == (count, count == 0)


@pytest.mark.parametrize(("value", "lost"), [(b"a:1", 0), (b"a:2", 1)])
def test_record_acknowledged_without_an_offset_must_be_in_the_log(value: bytes, lost: int) -> None:
    verdict = Verdict()
    check_acknowledged(codes(VALID, Verdict(), "t-0"), entries((0, b"a:0"), (-1, value)), verdict, "t-0")
    assert (verdict.lost, verdict.acknowledged_count, verdict.without_offset_count) == (lost, 2, 1)


def test_pause_in_acknowledgements_is_attributed_to_its_fault() -> None:
    found = codes(VALID, Verdict(), "t-0")
    acknowledged = [(0, code_of(b"a:0"), 1_000), (2, code_of(b"a:1"), 1_010), (4, code_of(b"a:4"), 3_010)]
    gaps = check_acknowledged(found, acknowledged, Verdict(), "t-0")
    assert gaps == [(1_010, 3_010)]
    history = run_checker.RunHistory(1, [1], [("early", 0.2, 0.6), ("it", 1.1, 3.5), ("late", 3.7, 4.0)])
    assert run_checker.gaps_by_kind(history, gaps) == {"early": [0.0], "it": [2.0], "late": [0.0]}


def java_end(sent: int, acknowledged: int) -> str:
    """Return the last line that Kafka's VerifiableProducer prints."""
    return json.dumps({"name": "tool_data", "sent": sent, "acked": acknowledged})


class RunFiles:
    """The files of a valid run, which a test then damages."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.history = run_checker.RunHistory(1, [1, 2, 3])
        names = ("c", "k", *map(journal.consumer_name, (TOPIC, JAVA_TOPIC)))
        clients = [journal.Journal(self.directory, name, PARTITIONS) for name in names]
        for partition in range(PARTITIONS):
            values = [f"c:{partition}".encode(), f"k:{partition}".encode()]
            self.write_segment(TOPIC, partition, log((0, values)))
            self.write_segment(JAVA_TOPIC, partition, log((0, [str(partition).encode()])))
            for offset, value in enumerate(values):
                clients[offset].write(partition, offset, code_of(value), 0)
                clients[2].write(partition, offset, code_of(value), 0)
            clients[3].write(partition, 0, code_of(b"%d" % partition), 0)
        for client in clients:
            client.close()
        for node in self.history.nodes:
            self.log(node, f"Leader of chaos-1 is now 2 (leader epoch {node}): broker 1 is fenced")
        for name in ("c", "k"):
            self.write_output(name, f"# sent {PARTITIONS}")
        self.write_output("reader", "# read all")
        acknowledged = [
            {"name": "producer_send_success", "partition": n, "offset": 0, "value": str(n)} for n in range(6)
        ]
        self.write_output("java", *map(json.dumps, acknowledged), java_end(6, 6), '{"name": "producer_send_suc')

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
        return run_checker.check_run(self.directory, self.history)


@pytest.fixture
def run(tmp_path: Path) -> RunFiles:
    return RunFiles(tmp_path)


def test_valid_run_has_no_violation(run: RunFiles) -> None:
    outcome = run.check()
    assert (outcome.errors, outcome.verdict.messages) == ([], [])
    verdict = outcome.verdict
    assert (verdict.acknowledged_count, verdict.record_count, verdict.seen_count) == (18, 18, 18)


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
    assert run.check().verdict.unseen == 1


@pytest.mark.parametrize("topic", [TOPIC, JAVA_TOPIC])
def test_records_lost_on_all_replicas_are_reported(run: RunFiles, topic: str) -> None:
    run.write_segment(topic, 5, b"")
    assert run.check().verdict.lost > 0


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
    outcome = run.check()
    assert (outcome.errors, outcome.verdict.unknown) == ([], 1)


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
