"""A PostgreSQL server on loopback, with logical decoding."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ports import free_port
from services import running

import prerequisites
from checks import expect

# The superuser and its database.
USER = DATABASE = "postgres"


def program(name: str) -> str:
    """Return the path of one of PostgreSQL's programs."""
    return str(prerequisites.installed(prerequisites.CACHE / "postgresql/bin" / name, "postgresql"))


@dataclass(frozen=True)
class PostgreSql:
    """A server that accepts any password."""

    port: int

    def sql(self, statements: str) -> str:
        """Run statements in one transaction, and return their output."""
        command = [program("psql"), "--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--command", statements]
        command.append(f"postgresql://{USER}@127.0.0.1:{self.port}/{DATABASE}")
        done = subprocess.run(command, env={}, capture_output=True, encoding="utf-8", check=False, timeout=120)
        expect(f"exit code of psql ({done.stderr})", done.returncode, 0)
        return done.stdout.strip()


@contextmanager
def postgresql(log: Path) -> Iterator[PostgreSql]:
    """Run a server with an empty database. It refuses to run as root, so it then runs as `nobody`."""
    server = PostgreSql(free_port())
    with tempfile.TemporaryDirectory(prefix="chronik-postgresql-") as directory:
        options: dict[str, Any] = {"cwd": directory, "env": {"TZ": "UTC"}}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        command = [program("initdb"), "--no-sync", "--no-locale", "--encoding=UTF8", "--auth=trust", "-U", USER, "data"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **options)
        command = [program("postgres"), "-D", "data", f"--port={server.port}", "--listen_addresses=127.0.0.1"]
        command += ["--unix_socket_directories=", "--wal_level=logical", "--fsync=off"]
        with running(command, log, lambda: server.sql("SELECT 1"), signal.SIGQUIT, **options):
            yield server
