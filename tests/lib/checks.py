"""An equality assertion with a short message, and SIGTERM handling for test programs."""

from __future__ import annotations

import signal

# The exit code that shells report for a process terminated by SIGTERM.
TERMINATED = 143
REPR_CHARS_MAX = 300


def expect(label: str, actual: object, expected: object) -> None:
    """Assert that two values are equal. Long values are truncated in the message."""
    __tracebackhide__ = True
    if actual != expected:
        raise AssertionError(f"{label}: got {_truncated(actual)}, want {_truncated(expected)}")


def _truncated(value: object) -> str:
    text = repr(value)
    return text if len(text) <= REPR_CHARS_MAX else f"{text[:REPR_CHARS_MAX]}… ({len(text)} characters)"


def unwind_when_terminated(error: BaseException | None = None) -> None:
    """Turn SIGTERM into an exception, `SystemExit` by default, so that cleanup code stops child processes."""

    def unwind(*_: object) -> None:
        # `timeout` signals the process and then its group. The second signal must not interrupt the cleanup.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        raise error or SystemExit(TERMINATED)

    signal.signal(signal.SIGTERM, unwind)
