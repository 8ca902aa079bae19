"""Where the console listens, and how the startup message announces it."""

from __future__ import annotations

import contextlib
import itertools
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from console_driver import Console, request
from playwright.sync_api import Browser
from ports import free_port, free_ports

from checks import expect
from cluster import eventually
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


@contextlib.contextmanager
def announced_port(binary: Path, data_dir: Path, settings: dict[str, str]) -> Iterator[int | None]:
    """Run a node, and yield the console port in its startup message, if there is one."""
    node = Chronik(binary, data_dir)
    node.settings |= settings
    try:
        node.start()
        eventually("the startup message", lambda: "is ready for Kafka clients" in node.log_path.read_text())
        found = re.search(r"Console +http://localhost:(\d+)", node.log_path.read_text())
        yield int(found[1]) if found else None
    finally:
        node.stop()


def overview_status(port: int) -> int:
    """Return the HTTP status of the overview."""
    return request(port, "/api/v1/overview")[0]


def test_console_is_on_and_announced_by_default(binary: Path, tmp_path: Path) -> None:
    attempts = itertools.count()
    statuses = list[int]()

    def has_a_default_port() -> bool:
        with announced_port(binary, tmp_path / f"node-{next(attempts)}", {}) as port:
            if port:
                statuses.append(overview_status(port))
        return bool(port)

    # Other nodes on the same host may hold all ten default ports for a while.
    eventually("a console by default", has_a_default_port, 600)
    expect("status of the overview", statuses, [200])


@pytest.mark.parametrize(("mode", "status"), [(None, 403), ("read", 200), ("metadata", 200), ("off", 403)])
@pytest.mark.default(normal="console", failure="console")
@pytest.mark.needs_only()
def test_console_on_a_public_port_is_off_unless_enabled(
    binary: Path, tmp_path: Path, mode: str | None, status: int
) -> None:
    public = free_port()
    settings = {"CHRONIK_HTTP_PORT": str(public)} | ({"CHRONIK_CONSOLE": mode} if mode else {})
    with announced_port(binary, tmp_path / "node", settings) as port:
        expect(
            "announced port and status", (port, overview_status(public)), (public if status == 200 else None, status)
        )
        expect("metrics", request(public, "/metrics", host="any.name")[0], 200)
        if mode == "metadata":
            expect("records", request(public, "/api/v1/topics/x/records")[0], 403)


def test_standalone_console_reports_an_unreachable_advertised_address(
    binary: Path, browser: Browser, tmp_path: Path
) -> None:
    port, closed = free_ports(2)
    with contextlib.ExitStack() as stack:
        node = Chronik(binary, tmp_path / "node")
        node.settings["CHRONIK_ADVERTISE"] = f"127.0.0.1:{closed}"
        node.start()
        stack.callback(node.kill)
        command = [str(binary), "console", "-b", node.bootstrap, "--port", str(port)]
        stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
        eventually("the console", lambda: request(port, "/")[0] == 200)
        with Console(browser, f"http://127.0.0.1:{port}/").page() as page:
            page.get_by_label("Findings").get_by_text(f"at its advertised address 127.0.0.1:{closed}").first.wait_for()
