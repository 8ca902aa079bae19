"""Fixtures for the tests of Kafka's cluster settings."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kraft_setups import Setup

from security import openssl


@pytest.fixture(scope="session")
def secrets(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`ca.pem`, and for each name below `NAME.pem`, `NAME.key` and `NAME.p12` (password `store-test`)."""
    directory = tmp_path_factory.mktemp("secrets")
    key = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    openssl(directory, f"{key} -subj /CN=ca -keyout ca.key -out ca.pem")
    for name in ["node-1", "node-2", "node-3", "auditor", "shop"]:
        hosts = "DNS:shop" if name == "shop" else "DNS:localhost"
        extensions = f"-addext subjectAltName={hosts} -addext basicConstraints=CA:FALSE"
        files = f"-CA ca.pem -CAkey ca.key -keyout {name}.key -out {name}.pem"
        openssl(directory, f"{key} -subj /CN={name} {extensions} {files}")
        openssl(directory, f"pkcs12 -export -in {name}.pem -inkey {name}.key -out {name}.p12 -passout pass:store-test")
    return directory


@pytest.fixture
def setup_of(binary: Path, tmp_path: Path, secrets: Path) -> Iterator[Callable[[str], Setup]]:
    """Creates the nodes of a configuration without starting them, and kills them after the test."""
    setups: list[Setup] = []

    def create(name: str) -> Setup:
        directory = tmp_path / str(len(setups))
        directory.mkdir()
        setups.append(Setup(binary, directory, name, secrets))
        return setups[-1]

    yield create
    for setup in setups:
        setup.close()
