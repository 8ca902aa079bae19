"""Links authenticate with a keytab or a delegation token."""

from __future__ import annotations

import base64
import re
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kdc import MODULE, SERVICE, Kdc, running_kdc
from link_runbook import with_bucket
from link_site import await_same_records, until_successful
from link_source import Source
from link_tool import INVALID_ARGUMENTS, REFUSED, Link, expect_match

from checks import expect
from security import token_properties

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]
TICKET_S = 4


@pytest.fixture
def kdc(monkeypatch: pytest.MonkeyPatch) -> Iterator[Kdc]:
    with running_kdc() as running:
        for name, value in running.environment.items():
            monkeypatch.setenv(name, value)
        yield running


@pytest.fixture
def source(new_source: NewSource, kdc: Kdc) -> Source:
    # Clients derive the service's principal from the address of the proxy.
    entry = kdc.jaas_entry(SERVICE.replace("localhost", "127.0.0.1"))
    configs = {"sasl.enabled.mechanisms": "GSSAPI", "listener.name.link.gssapi.sasl.jaas.config": entry}
    started = new_source("SASL_PLAINTEXT", configs)
    started.fill("orders")
    return started


@pytest.mark.needs("kerberos")
def test_stored_keytab_outlasts_a_restart_and_a_stopped_kdc_and_is_never_revealed(
    new_link: NewLink, new_source: NewSource, source: Source, kdc: Kdc, tmp_path: Path
) -> None:
    destination = new_source(configs=with_bucket(tmp_path) | {"log": "debug"})
    link = new_link(source, destination)
    properties, keytab = kdc.java_properties("operator"), kdc.keytab("operator")
    for text, code, cause in (
        (
            f"security.protocol=SASL_PLAINTEXT\nsasl.jaas.config={MODULE} useTicketCache=true;",
            INVALID_ARGUMENTS,
            "keyTab",
        ),
        (properties.replace('"operator@', '"other@'), REFUSED, "Kerberos"),
    ):
        options = ("--source", source.link_address, "--source-config", link.client_properties(text))
        expect_match("the refusal", link.run("create", *options, code=code), cause)

    outputs = [link.create("--source-config", link.client_properties(properties))]
    content = Path(shutil.move(keytab, link.home)).read_bytes()
    await_same_records(source, destination, "orders")
    kdc.stop()
    destination.crash()
    source.write("orders")
    outputs.append(str(link.await_topic("orders", "mirroring", "Cannot contact any KDC")))
    kdc.start()
    await_same_records(source, destination, "orders")
    # The link has its tickets now.
    kdc.stop()
    source.crash()
    source.write("orders")
    outputs += [link.run("status"), link.tool.text("link", "list"), link.promote()]
    await_same_records(source, destination, "orders")
    until_successful(lambda: link.tool.text("remote", "flush"))
    destination.node.stop()
    outputs += [it.read_text("latin-1") for it in (destination.node.log_path, *tmp_path.rglob("*")) if it.is_file()]
    # The last entry ends with its key and the key's version.
    key = content[-20:-4]
    forms = (key.decode("latin-1"), key.hex(), str(list(key))[1:-1], base64.b64encode(content).decode())
    expect("revealed forms of the key", [it for it in forms if it in "".join(outputs)], [])


@pytest.mark.needs("kerberos")
def test_link_replaces_expired_tickets(new_link: NewLink, new_source: NewSource, source: Source, kdc: Kdc) -> None:
    link, properties = new_link(source, destination := new_source()), kdc.java_properties("operator")
    kdc.limit_tickets("operator", TICKET_S)
    link.create("--source-config", link.client_properties(properties))
    await_same_records(source, destination, "orders")
    source.node.kill()
    time.sleep(TICKET_S + 1)
    source.start_stopped_nodes()
    source.write("orders")
    await_same_records(source, destination, "orders")
    assert len(re.findall("AS_REQ.*ISSUE.* operator@", (kdc.directory / "kdc.log").read_text())) > 1


def test_link_copies_as_the_owner_of_a_delegation_token(new_link: NewLink, new_source: NewSource) -> None:
    source = new_source("SASL_PLAINTEXT", {"delegation.token.secret.key": "the key of the tokens"})
    source.fill("orders")
    source.allow_reading()
    token = source.as_user("reader").demand("CreateDelegationToken", 3, {"MaxLifetimeMs": -1})
    sasl = token_properties(token["TokenId"], base64.b64encode(token["Hmac"]).decode())
    link = new_link(source, destination := new_source())
    link.create("--source-config", link.client_properties(f"security.protocol=SASL_PLAINTEXT\n{sasl}"))
    await_same_records(source, destination, "orders")
