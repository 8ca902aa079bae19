"""Compares the authorization decisions of Chronik and Apache Kafka for a user with one ACL or none.

Both brokers have the same settings: SASL, the authorizer and two users. The requests are in
`CompareAuthorization.java`. The default run tries four ACLs, and `--long` all of them.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from secured_brokers import SecuredChronik, SecuredKafka

pytestmark = [
    pytest.mark.suite("rights"),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kafka"),
    pytest.mark.heavy,
]


def test_responses_match_kafka_for_each_acl(binary: Path, kafka_libs: Path, is_long: bool, tmp_path: Path) -> None:
    brokers = [SecuredKafka(kafka_libs, tmp_path / "kafka"), SecuredChronik(binary, tmp_path / "chronik")]
    try:
        for broker in brokers:
            broker.spawn()
        for broker in brokers:
            broker.wait_until_ready()
        java = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{kafka_libs.resolve()}/*"]
        program = str(Path(__file__).with_name("CompareAuthorization.java"))
        addresses = [broker.bootstrap for broker in brokers]
        # The program prints the responses that differ.
        done = subprocess.run([*java, program, "all" if is_long else "some", *addresses], check=False)
        assert done.returncode == 0, brokers[-1].log_tail()
    finally:
        for broker in brokers:
            broker.kill()
