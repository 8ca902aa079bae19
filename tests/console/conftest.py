"""Fixtures of the console tests. `CHROMIUM` overrides the path of the browser."""

from __future__ import annotations

import ctypes
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, sync_playwright

from prerequisites import program

CLONE_NEWNET = 0x4000_0000


@pytest.fixture(scope="module", autouse=True)
def private_network() -> Iterator[None]:
    """Run the module in a network namespace that has only loopback.

    Chromium aborts its requests with ERR_NETWORK_CHANGED if another suite creates a bridge or starts a container.
    Threads and processes inherit the namespace of the thread that starts them. Without root privileges, the tests
    run in the host's namespace instead, which other tests without root cannot change.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        if libc.unshare(CLONE_NEWNET) != 0:
            yield
            return
        try:
            subprocess.run([program("ip", "iproute2"), "link", "set", "lo", "up"], check=True)
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "cannot return to the original network namespace")


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """A headless Chromium."""
    executable = os.environ.get("CHROMIUM") or program("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=executable, args=["--no-sandbox", "--disable-dev-shm-usage"])
