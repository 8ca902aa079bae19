"""Deadlocked clients are distinguished from idle ones, and a replacement resumes their work."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import client_processes
import journal
import pytest
from client_processes import Client, DeadlockError

from cluster import eventually

pytestmark = [pytest.mark.suite("chaos-checker"), pytest.mark.full, pytest.mark.no_server]

# A program whose threads are named like librdkafka's. Each holds a lock and waits for the next thread's lock. The
# arguments are the thread names, and the timeout of each wait, or -1 for none.
THREADS = """
import ctypes, signal, sys, threading, time
names, limit = sys.argv[1].split(","), float(sys.argv[2])
locks, held = [threading.Lock() for _ in names], threading.Barrier(len(names) + 1)
def work(index):
    ctypes.CDLL(None).prctl(15, names[index].encode())
    with locks[index]:
        held.wait()
        while not locks[(index + 1) % len(locks)].acquire(timeout=limit): pass
for index in range(len(names)): threading.Thread(target=work, args=(index,), daemon=True).start()
held.wait()
print("# all held", flush=True)
time.sleep(60)
"""


StartClient = Callable[[str, float], Client]


@pytest.fixture
def start_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StartClient]:
    """A function that starts `THREADS` with these thread names and this timeout, and waits until the threads block."""
    monkeypatch.setattr(client_processes, "DEADLOCK_S", 0.5)
    monkeypatch.setattr(client_processes, "START_S", 0.0)
    started: list[Client] = []

    def start(names: str, timeout_s: float) -> Client:
        client = Client("it", [sys.executable, "-c", THREADS, names, str(timeout_s)], tmp_path)
        started.append(client)
        eventually("all threads hold a lock", lambda: "# all held" in client.path.read_text())
        time.sleep(0.1)
        return client

    yield start
    for client in started:
        client.kill()


def test_two_threads_that_wait_without_a_timeout_are_deadlocked(start_client: StartClient) -> None:
    # The threads may not have reached their second lock yet.
    eventually("the client is deadlocked", start_client("rdk:main,rdk:broker1", -1).is_deadlocked)


@pytest.mark.parametrize("timeout_s", [0.05, 100])
def test_threads_that_wait_with_a_timeout_are_not_deadlocked(start_client: StartClient, timeout_s: float) -> None:
    assert not start_client("rdk:main,rdk:broker1", timeout_s).is_deadlocked()


@pytest.mark.parametrize("names", ["rdk:main,application", "rdk:broker1,rdk:broker2"])
def test_deadlock_needs_the_main_thread_and_another_librdkafka_thread(start_client: StartClient, names: str) -> None:
    assert not start_client(names, -1).is_deadlocked()


def test_client_that_exited_is_not_deadlocked(start_client: StartClient) -> None:
    client = start_client("rdk:main,rdk:broker1", -1)
    client.kill()
    assert not client.is_deadlocked()


def test_wait_distinguishes_a_deadlock_from_a_timeout(
    start_client: StartClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = start_client("rdk:main,rdk:broker1", -1)
    with pytest.raises(DeadlockError):
        client.wait()
    # An idle client does not exit either, but that is not the client's fault.
    idle = start_client("rdk:main,rdk:broker1", 100)
    monkeypatch.setattr(client_processes, "EXIT_TIMEOUT_S", 1)
    with pytest.raises(AssertionError, match="it does not exit"):
        idle.wait()


def test_replacement_appends_to_the_same_output(start_client: StartClient) -> None:
    client = start_client("rdk:main,rdk:broker1", -1)
    replacement = client.replace()
    try:
        assert client.process.poll() is not None
        assert replacement.process.poll() is None
        eventually("the replacement's output", lambda: replacement.path.read_text().count("# all held") == 2)
    finally:
        replacement.kill()


def test_resumed_journal_drops_a_partial_entry(tmp_path: Path) -> None:
    first, offsets = journal.Journal.resume(tmp_path, "it", 3)
    assert offsets == [0, 0, 0]
    first.write(0, 7, 70, 1)
    first.write(0, 8, 80, 2)
    first.write(1, 3, 30, 3)
    first.close()
    path = journal.path(tmp_path, "it", 0)
    path.write_bytes(path.read_bytes()[:-1])
    second, offsets = journal.Journal.resume(tmp_path, "it", 3)
    assert offsets == [8, 4, 0]
    second.write(0, 8, 80, 4)
    second.close()
    assert list(journal.read(path)) == [(7, 70, 1), (8, 80, 4)]
