"""OAUTHBEARER authentication. The test acts as the issuer and publishes its keys over HTTPS."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import kafka
import pytest
from kafka.net.sasl.oauth import AbstractTokenProvider
from ports import free_ports
from token_issuer import Issuer

from checks import expect
from cluster import eventually
from security import PASSWORD, broker, certificate_authority

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kcat", "kafka"),
    pytest.mark.chronik_only,
]


def is_written(address: str, token: Callable[[], tuple[str, float]], value: str) -> bool:
    """Return whether a producer that authenticates with `token` can write a record."""

    class Provider(AbstractTokenProvider):  # type: ignore[misc]
        def token(self) -> str:
            return token()[0]

    producer = None
    try:
        producer = kafka.KafkaProducer(
            bootstrap_servers=address,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=Provider(),
            max_block_ms=4_000,
            bootstrap_timeout_ms=4_000,
        )
        producer.send("tokens", value.encode()).get(8)
    except kafka.errors.KafkaError:
        return False
    finally:
        if producer is not None:
            producer.close(timeout=0)
    return True


@pytest.mark.default(normal="oauthbearer", failure="oauthbearer")
@pytest.mark.needs_only("openssl")
def test_tokens_are_accepted_once_the_issuer_is_reachable(binary: Path) -> None:
    with certificate_authority("server") as directory:
        issuer = Issuer(directory)
        port, keys_port = free_ports(2)
        settings = {
            "CHRONIK_KAFKA_PORT": str(port),
            "CHRONIK_ADMIN_PASSWORD": PASSWORD,
            "CHRONIK_SASL_ENABLED_MECHANISMS": "OAUTHBEARER,SCRAM-SHA-256",
            **issuer.settings(f"https://localhost:{keys_port}/moved"),
            "CHRONIK_SASL_OAUTHBEARER_JWKS_CA": str(directory / "ca.pem"),
            "CHRONIK_SUPER_USERS": "User:svc",
        }
        with broker(binary, directory, settings) as node:
            address = f"localhost:{port}"
            good = partial(issuer.token, "svc")
            expect("a record before the keys are available", is_written(address, good, "early"), False)
            by_password = kafka.KafkaProducer(
                bootstrap_servers=address,
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism="SCRAM-SHA-256",
                sasl_plain_username="admin",
                sasl_plain_password=PASSWORD,
            )
            expect("SCRAM needs no issuer", by_password.send("tokens", b"scram").get(60).offset, 0)
            by_password.close()
            with issuer.published(directory, keys_port):
                eventually("the keys are read", lambda: is_written(address, good, "first"), 60)
                other = partial(issuer.token, "svc", "somebody-else")

                def is_refused() -> bool:
                    if is_written(address, other, "never"):
                        raise RuntimeError("a token for another audience was accepted")
                    return "the token has a wrong audience (aud)" in node.log_path.read_text()

                eventually("a token for another audience is rejected", is_refused)
            # The cached keys remain valid.
            eventually("a record without the issuer", lambda: is_written(address, good, "more"))
            log = node.log_path.read_text()
            head, claims, _ = good()[0].split(".")
            expect("parts of tokens in the log", [part for part in (head, claims[:16]) if part in log], [])
