"""`user revoke` on Chronik and on Apache Kafka, where it can end only a part of a user's access."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from cli_tool import printed
from test_cli_admin import Secured

from daemon import Daemon

pytestmark = [pytest.mark.suite("cli-admin"), pytest.mark.full]


def test_revoke_deletes_the_password_and_fails_if_connections_remain(
    new_broker: Callable[[Path], Daemon], binary: Path, tmp_path: Path, is_kafka: bool
) -> None:
    daemon = new_broker(tmp_path / "data")
    try:
        secured = Secured(daemon, binary)
        secured.tool.text("user", "create", "eve", given=b"hers")
        secured.await_login("eve", "hers")
        for line, code in [("password eve", 0), ("sessions eve", int(is_kafka)), ("revoke eve --yes", int(is_kafka))]:
            done = secured.tool.run("user", *line.split(), given=b"hers")
            assert (done.returncode, b"Apache Kafka can neither" in done.stderr) == (code, is_kafka), printed(done)
        secured.await_login("eve", "hers", succeeds=False)
    finally:
        daemon.kill()
