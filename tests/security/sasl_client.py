"""SASL authentication with each mechanism on a raw connection."""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass

import wire
from security import SASL_AUTHENTICATE, SASL_HANDSHAKE, sized


class Rejected(Exception):
    """The broker has rejected the mechanism or the credentials with an error code."""


@dataclass
class Session:
    """An authenticated connection."""

    connection: wire.Connection
    lifetime_ms: int = 0

    def exchange(self, message: str) -> str:
        """Send one SASL message, and return the broker's."""
        reader = self.connection.request(SASL_AUTHENTICATE, 1, sized(message.encode()))
        if code := reader.i16():
            raise Rejected(code)
        reader.string()
        response = reader.take(reader.i32()).decode()
        self.lifetime_ms = reader.i64()
        return response


def log_in(
    connection: wire.Connection,
    mechanism: str,
    user: str,
    secret: str,
    extensions: str = "",
    before_proof: Callable[[], object] = lambda: None,
) -> Session:
    """Authenticate with a password, or with a token for OAUTHBEARER. The last two arguments apply to SCRAM."""
    if code := connection.request(SASL_HANDSHAKE, 1, wire.string(mechanism)).i16():
        raise Rejected(code)
    session = Session(connection)
    if mechanism == "PLAIN":
        session.exchange(f"\0{user}\0{secret}")
    elif mechanism == "OAUTHBEARER":
        if session.exchange(f"n,,\x01auth=Bearer {secret}\x01\x01"):
            session.exchange("\x01")
    else:
        _scram(session, "sha" + mechanism[-3:], user, secret, extensions, before_proof)
    return session


def _scram(
    session: Session, digest: str, user: str, password: str, extensions: str, before_proof: Callable[[], object]
) -> None:
    first = f"n={user},r=nonce{extensions}"
    challenge = session.exchange(f"n,,{first}")
    fields = dict(field.split("=", 1) for field in challenge.split(","))
    salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
    key = hmac.digest(salted, b"Client Key", digest)
    final = f"c=biws,r={fields['r']}"
    signature = hmac.digest(hashlib.new(digest, key).digest(), f"{first},{challenge},{final}".encode(), digest)
    proof = bytes(one ^ other for one, other in zip(key, signature, strict=True))
    before_proof()
    session.exchange(f"{final},p={base64.b64encode(proof).decode()}")


def is_accepted(address: str, mechanism: str, user: str, secret: str, extensions: str = "") -> bool:
    """Return whether the broker accepts the credentials. A closed connection is an error, not a rejection."""
    with wire.Connection(address) as connection:
        try:
            log_in(connection, mechanism, user, secret, extensions)
        except Rejected:
            return False
        return True
