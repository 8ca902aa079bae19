"""Tests with Kafka's group tools: the console and verifiable consumers, and kafka-consumer-groups."""

from __future__ import annotations

import json
import re
import tempfile
import time
from pathlib import Path

import pytest
from group_scenarios import GROUP_CONFIGS
from java_tools import Tools, assert_matches

from checks import expect

pytestmark = [
    pytest.mark.suite("groups-java-tools"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(GROUP_CONFIGS),
]


def filled(tools: Tools, purpose: str, count: int) -> str:
    """A topic of one partition with numbered lines."""
    topic = tools.create(purpose)
    tools.call("kafka-console-producer", "--topic", topic, given="".join(f"{number}\n" for number in range(count)))
    return topic


def consume_in_group(tools: Tools, topic: str, group: str, count: int) -> list[str]:
    settings = ["--topic", topic, "--group", group, "--from-beginning", "--max-messages", str(count)]
    return tools.call("kafka-console-consumer", *settings, "--timeout-ms", "40000").split()


def committed(tools: Tools, group: str) -> tuple[int, int, int]:
    """Committed offset, end and lag of the only partition."""
    output = tools.call("kafka-consumer-groups", "--describe", "--group", group)
    (line,) = [line.split() for line in output.splitlines() if line.startswith(group)]
    return int(line[3]), int(line[4]), int(line[5])


def test_console_consumer_resumes_from_the_committed_offset(tools: Tools) -> None:
    topic = filled(tools, "java-group", 100)
    expect("first 40", consume_in_group(tools, topic, topic, 40), [str(number) for number in range(40)])
    expect("committed, end, lag", committed(tools, topic), (40, 100, 60))
    expect("the rest", consume_in_group(tools, topic, topic, 60), [str(number) for number in range(40, 100)])
    expect("committed, end, lag", committed(tools, topic), (100, 100, 0))
    assert_matches("list", tools.call("kafka-consumer-groups", "--list"), f"^{topic}$")
    state = tools.call("kafka-consumer-groups", "--describe", "--state", "--group", topic)
    assert_matches("state", state, rf"^{topic}\s+\S+\s+\(\d+\)\s+.*Empty\s+0|^{topic}\s+.*Empty")


def reset(tools: Tools, group: str, *how: str, mode: str = "--execute") -> dict[tuple[str, int], int]:
    """Reset a group's offsets. Return the new offsets that the tool prints, by topic and partition."""
    output = tools.call("kafka-consumer-groups", "--reset-offsets", "--group", group, *how, mode)
    lines = [line.split() for line in output.splitlines() if line.startswith(group)]
    return {(line[1], int(line[2])): int(line[3]) for line in lines}


def test_reset_offsets_by_position_and_time(tools: Tools) -> None:
    topic = filled(tools, "java-reset", 50)
    consume_in_group(tools, topic, topic, 50)
    of_topic = ["--topic", topic]

    def to(*how: str, mode: str = "--execute") -> int:
        (offset,) = reset(tools, topic, *of_topic, *how, mode=mode).values()
        return offset

    expect("--to-earliest, dry", to("--to-earliest", mode="--dry-run"), 0)
    expect("committed after a dry run", committed(tools, topic)[0], 50)
    expect("--to-earliest", to("--to-earliest"), 0)
    expect("--shift-by 7", to("--shift-by", "7"), 7)
    expect("--to-offset 30", to("--to-offset", "30"), 30)
    expect("--shift-by -10", to("--shift-by", "-10"), 20)
    expect("--shift-by beyond the end", to("--shift-by", "1000"), 50)
    expect("--to-latest", to("--to-latest"), 50)
    expect("committed", committed(tools, topic)[0], 50)
    expect("--to-datetime of long ago", to("--to-datetime", "2020-01-01T00:00:00.000"), 0)
    expect("from there", consume_in_group(tools, topic, topic, 1), ["0"])


def test_reset_offsets_by_duration_file_and_partition(tools: Tools) -> None:
    topic = filled(tools, "java-reset-more", 50)
    consume_in_group(tools, topic, topic, 50)
    expect("--by-duration of a day", reset(tools, topic, "--all-topics", "--by-duration", "P1D"), {(topic, 0): 0})
    exported = tools.call(
        *["kafka-consumer-groups", "--reset-offsets", "--group", topic, "--all-topics"],
        *["--to-current", "--dry-run", "--export"],
    )
    expect("--to-current, exported", exported.split(), [f'"{topic}",0,0'])
    with tempfile.TemporaryDirectory() as directory:
        plan = Path(directory) / "plan.csv"
        plan.write_text(exported.strip().replace(",0,0", ",0,33") + "\n")
        expect("--from-file", reset(tools, topic, "--from-file", str(plan)), {(topic, 0): 33})
    expect("committed", committed(tools, topic), (33, 50, 17))
    expect(
        "--topic with partitions", reset(tools, topic, "--topic", f"{topic}:0", "--to-offset", "99"), {(topic, 0): 50}
    )


def test_active_group_is_described_and_cannot_be_deleted_or_reset(tools: Tools) -> None:
    topic = filled(tools, "java-shown", 10)
    member = tools.start("kafka-console-consumer", "--topic", topic, "--group", topic, "--from-beginning")
    try:
        deadline = time.monotonic() + 60
        while not re.search(rf"^{topic}.*Stable\s+1$", state(tools, topic), re.MULTILINE):
            if time.monotonic() > deadline:
                raise AssertionError(f"the group is not Stable: {state(tools, topic)}")
        output = tools.call("kafka-consumer-groups", "--describe", "--members", "--verbose", "--group", topic)
        assert_matches(
            "members", output, rf"^{topic}\s+console-consumer-\S+\s+/127.0.0.1\s+console-consumer\s+1\s+.*{topic}.*0"
        )
        output = tools.call("kafka-consumer-groups", "--describe", "--offsets", "--verbose", "--group", topic)
        assert_matches("offsets", output, rf"^{topic}\s+{topic}\s+0\s+.*console-consumer-\S+\s+/127.0.0.1")
        output = tools.call("kafka-consumer-groups", "--list", "--state")
        assert_matches("list with states", output, rf"^{topic}\s+.*Stable")
        output = tools.call("kafka-consumer-groups", "--list", "--state", "stable")
        assert_matches("list of Stable ones", output, rf"^{topic}\b")
        if topic in tools.call("kafka-consumer-groups", "--list", "--state", "empty"):
            raise AssertionError("a group in use is listed as empty")
        output = tools.call("kafka-consumer-groups", "--delete", "--group", topic)
        assert_matches("delete of a group in use", output, "GroupNotEmptyException|not empty")
        output = tools.call("kafka-consumer-groups", "--delete-offsets", "--group", topic, "--topic", topic)
        assert_matches("delete of offsets in use", output, "subscribed to")
        reset_arguments = ["--reset-offsets", "--group", topic, "--topic", topic, "--to-earliest", "--execute"]
        # The tool prints the reason and exits with code 0 or 1, depending on its version.
        output = tools.call("kafka-consumer-groups", *reset_arguments, code=None)
        assert_matches("reset of a group in use", output, "inactive")
    finally:
        member.terminate()
        member.wait()
    expect("described at the end", committed(tools, topic), (10, 10, 0))


def state(tools: Tools, group: str) -> str:
    return tools.call("kafka-consumer-groups", "--describe", "--state", "--group", group)


def test_offsets_and_empty_group_can_be_deleted(tools: Tools) -> None:
    topic = filled(tools, "java-delete", 5)
    consume_in_group(tools, topic, topic, 5)
    output = tools.call("kafka-consumer-groups", "--delete-offsets", "--group", topic, "--topic", topic)
    assert_matches("delete-offsets", output, rf"{topic}\s+0\s+Successful")
    consume_in_group(tools, topic, topic, 5)
    tools.call("kafka-consumer-groups", "--delete", "--group", topic)
    expect("still listed", topic in tools.call("kafka-consumer-groups", "--list").split(), False)
    # The tool still exits with code 0.
    assert_matches(
        "an unknown group", tools.call("kafka-consumer-groups", "--delete", "--group", topic), "GroupIdNotFound"
    )


def test_verifiable_consumer_commits_in_order(tools: Tools) -> None:
    topic = filled(tools, "java-verifiable-consumer", 2000)
    settings = ["--topic", topic, "--group-id", topic, "--max-messages", "2000", "--reset-policy", "earliest"]
    output = tools.call("kafka-verifiable-consumer", *settings)
    events = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    expect("consumed", sum(event["count"] for event in events if event["name"] == "records_consumed"), 2000)
    offsets = [
        place["offset"] for event in events if event["name"] == "offsets_committed" for place in event["offsets"]
    ]
    expect("committed offsets in order", offsets, sorted(offsets))
    expect("the last", offsets[-1], 2000)


def test_consumer_perf_test_reads_all_records(tools: Tools) -> None:
    topic = filled(tools, "java-consumer-perf", 5000)
    # The default timeout is 10 s, which includes joining the group.
    output = tools.call("kafka-consumer-perf-test", "--topic", topic, "--num-records", "5000", "--timeout", "60000")
    (numbers,) = [line.split(", ") for line in output.splitlines() if re.match(r"\d{4}-\d\d-\d\d", line)]
    expect("records", int(numbers[4]), 5000)


def test_kafka_formatters_read_the_offsets_topic(tools: Tools) -> None:
    # The stock formatter reads the offsets topic: its records are in Kafka's own format.
    topic = filled(tools, "java-offsets-topic", 5)
    consume_in_group(tools, topic, topic, 5)
    time.sleep(1)
    formatter = ["--formatter", "org.apache.kafka.tools.consumer.OffsetsMessageFormatter"]
    settings = ["--topic", "__consumer_offsets", "--from-beginning", "--timeout-ms", "15000", *formatter]
    output = tools.call("kafka-console-consumer", *settings)
    assert_matches("a commit of this group", output, rf'"group":"{topic}".*"topic":"{topic}".*"offset":5')
    settings[-1] = "org.apache.kafka.tools.consumer.GroupMetadataMessageFormatter"
    output = tools.call("kafka-console-consumer", *settings)
    assert_matches(
        "a generation of this group", output, rf'"group":"{topic}".*"protocolType":"consumer","generation":1,'
    )
