"""Drives one link with the `chronik link` commands."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from cli_tool import LONG_TIMEOUTS, Tool, printed
from link_site import POLICY_VIOLATION, TIMEOUT_S, Site, await_value, until_successful

from checks import expect

WAIT = ("--wait", f"{TIMEOUT_S:.0f}s")
# Longer than the quiet period of a promotion, for waits that are expected to fail.
SHORT_WAIT = ("--wait", "5s")
REFUSED, INVALID_ARGUMENTS, NO_RESPONSE, UNHEALTHY = 1, 2, 3, 10
NOT_WRITABLE = "Some partitions do not accept records yet"
# Each poll starts a process.
POLL_PAUSE_S = 0.25


def expect_match(label: str, text: str | None, *patterns: str) -> None:
    """Check that a text matches all patterns, in any case."""
    for pattern in patterns:
        assert re.search(pattern, text or "", re.IGNORECASE), f"{label} does not match {pattern!r}: {text!r}"


class Link:
    """A link from a source to a destination. It exists after `create`."""

    def __init__(self, binary: Path, source: Site, destination: Site, name: str = "move") -> None:
        self.source, self.destination, self.name = source, destination, name
        self.tool = Tool(binary, destination.bootstrap)
        self.home = Path(self.tool.directory.name)

    def words(self, command: str, *arguments: str) -> tuple[str, ...]:
        """Return the arguments of a command for this link, confirmed unless it is a dry run."""
        is_confirmed = command != "status" and "--dry-run" not in arguments
        return ("link", command, self.name, *arguments, *LONG_TIMEOUTS, *(["--yes"] if is_confirmed else []))

    def run(self, command: str, *arguments: str, code: int = 0) -> str:
        """Run a command and check its exit code. Return its standard error and standard output."""
        done = self.tool.run(*self.words(command, *arguments))
        expect(f"exit code of link {command} {' '.join(arguments)} ({printed(done)})", done.returncode, code)
        return (done.stderr + done.stdout).decode()

    def json(self, command: str, *arguments: str, code: int = 0) -> Any:
        """Run a command with JSON output, and return the document."""
        return self.tool.json(*self.words(command, *arguments), code=code)

    @contextmanager
    def promoting(self, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run `promote` in the background from the time that the topics are `promoting`, and then wait for its exit."""
        command = [str(self.tool.path), *self.words("promote", *arguments)]
        # The command prints to the output of the test.
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, env=self.tool.environment)

        def has_begun(status: Any) -> None:
            if process.poll() is not None:
                raise RuntimeError(f"the promotion has already exited with code {process.returncode}")
            assert "promoting" in [topic["state"] for topic in status["topics"]], status

        try:
            self.await_status(has_begun)
            yield process
            process.wait(2 * TIMEOUT_S)
        finally:
            process.kill()
            process.wait()
        self.destination.catch_up()

    def create(self, *arguments: str) -> str:
        return self.run("create", "--source", self.source.link_address, *arguments)

    def mirror(self, *arguments: str) -> None:
        """Create the link, and wait until everything is copied."""
        self.create(*arguments)
        self.sync()

    def sync(self) -> Any:
        """Wait until everything that the source has now is copied. Return the status."""
        return self.json("status", *WAIT)

    def promote(self, *arguments: str) -> str:
        """Promote topics, and wait until they accept records. Return the output."""
        output = self.run("promote", *arguments, *WAIT)
        # The command waits only 5 s for the leaders. Repeating it waits again.
        if NOT_WRITABLE in output:
            await_value(NOT_WRITABLE, lambda: NOT_WRITABLE in self.run("promote", *arguments, *WAIT), False)
        return output

    def await_refusal(self, *patterns: str, arguments: tuple[str, ...] = ()) -> None:
        """Check that promotions time out, until one gives a cause that matches the patterns.

        The cause is that of the promotion's last poll. On a busy machine, it may be a passing one, such as lag.
        """

        def attempt() -> None:
            done = self.tool.run(*self.words("promote", *arguments, *SHORT_WAIT))
            if done.returncode != REFUSED:
                raise RuntimeError(f"the promotion has exited with code {done.returncode}: {printed(done)}")
            expect_match("the refusal", printed(done), *patterns)

        until_successful(attempt)

    def names(self) -> list[str]:
        """Return the names of all links of the destination."""
        return [link["name"] for link in self.tool.json("link", "list", *LONG_TIMEOUTS)]

    def status(self) -> Any:
        return self.json("status")

    def topic(self, name: str) -> Any:
        """Return the status of one topic."""
        return _topic_in(self.status(), name)

    def states(self) -> dict[str, str]:
        return {topic["name"]: topic["state"] for topic in self.status()["topics"]}

    def await_status(self, check: Callable[[Any], None]) -> Any:
        """Wait until the assertions of `check` hold for the status, and return it."""

        def attempt() -> Any:
            time.sleep(POLL_PAUSE_S)
            check(status := self.status())
            return status

        return until_successful(attempt)

    def await_topic(self, name: str, state: str, *reason: str) -> Any:
        """Wait until a topic has a state, and a reason that matches the patterns or else none. Return its status."""

        def check(status: Any) -> None:
            topic = _topic_in(status, name)
            expect(f"state of {topic}", topic["state"], state)
            if reason:
                expect_match(f"the reason of {name}", topic["reason"], *reason)
            else:
                expect(f"the reason of {name}", topic["reason"], None)

        return _topic_in(self.await_status(check), name)

    def await_warning(self, *patterns: str) -> None:
        """Wait until the link's warnings match the patterns."""
        self.await_status(lambda status: expect_match("the warnings", "\n".join(status["warnings"]), *patterns))

    def expect_read_only(self, *topics: str) -> None:
        # A leader may not know yet that a promotion has failed.
        self.destination.catch_up()
        for topic in topics:
            expect(f"error of Produce to the mirror {topic}", self.destination.try_append(topic)[0], POLICY_VIOLATION)

    def expect_writable(self, *topics: str) -> None:
        """Check that each partition accepts a record at its end."""

        def write(topic: str, partition: int) -> tuple[int, int]:
            response = self.destination.produce_batch(topic, partition=partition)
            # After a kill of all nodes, the ISR is still full at the election, and then shrinks for a moment.
            assert "min.insync.replicas" not in (response["ErrorMessage"] or ""), response["ErrorMessage"]
            return response["ErrorCode"], response["BaseOffset"]

        for topic in topics:
            for partition, end in enumerate(self.destination.ends(topic)):
                result = until_successful(partial(write, topic, partition))
                expect(f"error and offset of Produce to {topic}-{partition}", result, (0, end))

    def client_properties(self, text: str, name: str = "client.properties") -> str:
        """Write a properties file, and return its path."""
        file = self.home / name
        file.write_bytes(text.encode())
        return str(file)


def _topic_in(status: Any, name: str) -> Any:
    found = [topic for topic in status["topics"] if topic["name"] == name]
    assert found, f"the status has no topic {name}: {status}"
    return found[0]
