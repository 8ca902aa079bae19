"""The failback after `link promote --deny-writes`, and the documents of refused dry runs."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable

import pytest
from link_site import TOPIC_AUTHORIZATION_FAILED
from link_source import Source
from link_tool import REFUSED, Link, expect_match

from checks import expect
from security import PASSWORD, java_sasl_properties

pytestmark = [pytest.mark.suite("link-behavior"), pytest.mark.full, pytest.mark.chronik_only]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]
REMOVAL = "chronik (acl delete .*)"


def test_failback_names_the_first_deny_and_the_command_that_removes_it(
    new_link: NewLink, new_source: NewSource
) -> None:
    primary, standby = new_source("SASL_PLAINTEXT"), new_source()
    primary.tool.text("acl", "create", "--allow-principal", "writer", "--producer", "--topic", "*")
    primary.fill("orders")
    out, back, writer = new_link(primary, standby, "dr"), new_link(standby, primary, "back"), primary.as_user("writer")
    login = "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "operator", PASSWORD)
    out.mirror("--source-config", out.client_properties(login))
    expect_match("the first promotion", out.promote("--deny-writes"), REMOVAL, primary.link_address)
    out.run("delete")

    primary.delete_topic("orders")
    expect_match("the new link", back.create(), "orders.*denies WRITE", REMOVAL)
    back.sync()
    expect_match("the plan", "".join(back.json("promote", "--dry-run")["warnings"]), REMOVAL)
    (command,) = re.findall(REMOVAL, back.promote())
    expect("error of Produce", writer.try_append("orders")[0], TOPIC_AUTHORIZATION_FAILED)
    assert command in primary.tool.text("doctor", "acls")

    primary.tool.text(*shlex.split(command), "--yes")
    writer.append("orders")
    expect("warnings", back.json("delete")["warnings"], [])


def test_refused_dry_run_prints_its_document(new_link: NewLink, new_source: NewSource) -> None:
    source, destination = new_source(), new_source()
    for site, topic in ((source, "orders"), (source, "taken"), (destination, "taken")):
        site.create_topic(topic)
    link = new_link(source, destination)

    def expect_refusal(command: str, arguments: list[str], topics: list[str], cause: str) -> None:
        document = link.json(command, *arguments, "--dry-run", code=REFUSED)
        expect_match("the warnings", "".join(document.pop("warnings")), cause)
        changes = [{"name": link.name, "action": command, "topics": topics}]
        expect("the document", document, {"changes": changes, "is_applied": False})

    address = ["--source", source.link_address]
    expect_refusal("create", [*address, "--topics", "zz"], [], "No topic of the source")
    expect_refusal("create", address, ["orders"], "taken.*already exists")
    link.mirror("--topics", "orders")
    expect_refusal("alter", ["--topics", ".*"], [], "taken.*already exists")
    expect_refusal("promote", ["--deny-writes"], ["orders"], "authorizer")
    expect_match("the output", link.run("resume"), "no topic to resume")
