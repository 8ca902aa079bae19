"""Every route of the console and the schema registry has an audit event that identifies the account.

The routes come from the source, so a new one fails until it has a sample here. The catalog's are in tests/tables.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from access_site import Site
from audit_events import API_ACTIVITY, FAILURE, SUCCESS, Event
from brokers import Topic
from identity_providers import Claims, person
from web_client import Response, WebClient

import wire
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

SECRET = "the-value-of-a-record"
SCHEMA = {"subject": "cards-value", "type": "AVRO", "schema": '"string"'}
USER = {"user": "al", "password": SECRET}
ACL = {"principal": "User:al", "host": "*", "permission": "ALLOW", "operations": ["READ"]}
ACL |= {"resource_type": "topic", "resource_name": "other", "pattern_type": "LITERAL"}
RECORD = "topics/{topic}/records/{partition}/{offset}"
PARAMETERS = {"topic": "cards", "group": "cards", "table": "cards", "node": 1, "partition": 0, "offset": 0}

# The query of each GET, and the body of each POST.
DESCRIBES: dict[str, Any] = {
    **dict.fromkeys(
        ["GET overview", "GET pulse", "GET topics", "GET topics/{topic}", "GET topics/{topic}/configs"], ""
    ),
    **dict.fromkeys(["GET groups", "GET groups/{group}", "GET nodes", "GET nodes/{node}/configs", "GET links"], ""),
    **dict.fromkeys(["GET acls", "GET users", "GET quotas", "GET clients", "GET events", "GET remote-storage"], ""),
    **dict.fromkeys(["GET tables", "GET tables/{table}", "GET schemas"], ""),
    "GET groups/{group}/reset": "?to=end",
    "GET schemas/subject": "?subject=cards-value",
    "GET schemas/version": "?subject=cards-value",
    "GET schemas/id": "?id=1",
    "POST schemas/check": SCHEMA,
}
READS: dict[str, Any] = {
    "GET topics/{topic}/records": "",
    **{f"GET {RECORD}{part}": "" for part in ("", "/key", "/value", "/key/decoded", "/value/decoded")},
    "POST topics/{topic}/records/replay/plan": {"to": "other"},
}
# In an order in which all succeed.
CHANGES: dict[str, Any] = {
    "POST topics": {"topic": "new"},
    "POST topics/{topic}/configs": {"name": "retention.ms", "value": "99999999"},
    "POST topics/{topic}/records": {"value": SECRET},
    "POST topics/{topic}/records/encoded": {"record": {"value": SECRET}},
    "POST topics/{topic}/records/replay": {"to": "other"},
    "POST groups/{group}/reset": {"to": "end"},
    "POST groups/{group}/delete": {"name": "cards"},
    "POST topics/{topic}/trim": {"name": "cards", "before": "end"},
    "POST topics/{topic}/replicas": {"count": 1},
    "POST topics/{topic}/partitions": {"count": 2},
    "POST topics/{topic}/delete": {"name": "cards"},
    "POST moves/cancel": {},
    "POST schemas": SCHEMA | {"subject": "new-value"},
    "POST users": USER,
    "POST users/password": USER,
    "POST users/delete": {"user": "al", "name": "al"},
    "POST acls": ACL,
    "POST acls/delete": ACL,
    "POST quotas": {"entity": {"user": "al"}, "values": {"producer_byte_rate": "1000000"}},
}
CONSOLE = DESCRIBES | READS | CHANGES

# They return nothing about the cluster's data.
REGISTRY_WITHOUT_EVENT = ["GET /", "GET /v1/metadata/id", "GET /v1/metadata/version", "GET /schemas/types"]
TEXT, VERSION = {"schema": '"int"'}, "/subjects/{subject}/versions/{version}"
REGISTRY: dict[str, Any] = {
    "POST /subjects/{subject}/versions": TEXT,
    "POST /subjects/{subject}": TEXT,
    "POST /compatibility/subjects/{subject}/versions": TEXT,
    f"POST /compatibility{VERSION}": TEXT,
    "PUT /config/{subject}": {"compatibility": "NONE"},
    "PUT /mode/{subject}": {"mode": "READWRITE"},
    **dict.fromkeys(["GET /associations", "GET /contexts", "GET /subjects", "GET /schemas"]),
    **dict.fromkeys(["GET /subjects/{subject}/versions", "GET /subjects/{subject}/metadata"]),
    **dict.fromkeys(f"GET {VERSION}{part}" for part in ("", "/schema", "/referencedby")),
    **dict.fromkeys(f"GET /schemas/ids/{{id}}{part}" for part in ("", "/schema", "/subjects", "/versions")),
    **dict.fromkeys(["GET /schemas/guids/{guid}", "GET /schemas/guids/{guid}/ids"]),
    **dict.fromkeys(f"{method} /{kind}/{{subject}}" for method in ("GET", "DELETE") for kind in ("config", "mode")),
    **dict.fromkeys([f"DELETE {VERSION}", "DELETE /subjects/{subject}", "DELETE /contexts/{context}"]),
}


def account(name: str, *groups: str) -> Claims:
    """Return the claims of a user whose subject differs from the name."""
    return person(name, *groups) | {"sub": f"id of {name};"}


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A node with the topic, group and subject of the samples."""
    with Site(binary, tmp_path_factory.mktemp("routes")).running() as site:
        with site.registry(account("setup", "operators")) as registry:
            assert registry.register("cards-value").body["id"] == 1
        Topic.create(site.admin, name="other")
        yield site
    assert SECRET not in site.node.audit_path.read_text()


@pytest.fixture
def cards(site: Site) -> Iterator[Site]:
    """The site, with one record in `cards`, and a group of that name."""
    framed = b"\0\0\0\0\x01" + wire.varint(len(SECRET)) + SECRET.encode()
    batch = wire.batch(framed)
    batch.records = wire.record(0, framed, framed)
    Topic.create(site.admin, name="cards").append(batch)
    offsets = {"GroupId": "cards", "Topics": [{"Name": "cards", "Partitions": [{"CommittedOffset": 0}]}]}
    site.admin.call_coordinator("cards", 0, "OffsetCommit", 8, offsets)
    yield site
    site.admin.call("DeleteTopics", 5, {"TopicNames": ["cards"], "TimeoutMs": 60_000})


def send(site: Site, browser: WebClient, route: str, sample: Any) -> Response:
    """Send a sample to a route of the console."""
    method, path = route.format(**PARAMETERS).split()
    return browser.send(site.api(path + sample)) if method == "GET" else browser.post(site.api(path), sample)


def events_of(site: Site, name: str) -> list[Event]:
    """Return the requests of a user, which must all identify the account."""
    events = [it for it in site.events() if it.user == name and it["class_uid"] == API_ACTIVITY]
    for event in events:
        user = event["actor"]["user"]
        assert (user.get("uid"), user.get("domain")) == (f"id of {name};", site.provider.url), event
    return events


def operation(route: str) -> str:
    """Return the name of a console route in events."""
    return route.replace(" ", " /api/v1/")


@pytest.mark.no_server
def test_every_route_has_a_sample() -> None:
    source = (ROOT / "crates/chronik-console/src/route.rs").read_text()
    assert {" ".join(it) for it in re.findall(r'\("([A-Z]+)", "([^"]+)", Route::', source)} == CONSOLE.keys()
    source = (ROOT / "crates/chronik-registry/src/route.rs").read_text()
    assert set(re.findall(r'"([A-Z]+ /[^"]*)"', source)) == {*REGISTRY, *REGISTRY_WITHOUT_EVENT}


def test_console_routes_that_describe_are_logged_hourly_and_read_no_topic(cards: Site) -> None:
    browser = cards.sign_on(account("lister", "operators"))
    for route, sample in [*DESCRIBES.items()] * 2:
        response = send(cards, browser, route, sample)
        assert response.status == 200, (route, response.text)
    events = events_of(cards, "lister")
    assert [it.operation for it in events if "/api/v1/" in str(it.operation)] == [operation(it) for it in DESCRIBES]
    assert {(it["activity_id"], it["resources"][0]["type"]) for it in events} == {(2, "path")}


def test_console_routes_that_read_records_name_the_topic(cards: Site) -> None:
    for number, (route, sample) in enumerate(READS.items()):
        browser = cards.sign_on(account(f"reader-{number}", "operators"))
        assert send(cards, browser, "GET topics", "").status == 200
        assert send(cards, browser, route, sample).status == 200, route
        events = events_of(cards, f"reader-{number}")
        assert [it.operation for it in events if "cards" in it.resources] == ["Fetch"], route
        assert operation(route) in {it.operation for it in events}


def test_checks_of_a_write_in_the_console_neither_are_nor_hide_a_read(cards: Site) -> None:
    browser = cards.sign_on(account("author", "operators"))

    def fetch_count() -> int:
        return sum(it.operation == "Fetch" for it in events_of(cards, "author"))

    # A key without a subject is compared with the topic's latest keys.
    response = send(cards, browser, "POST topics/{topic}/records", {"key": "a", "value": "b"})
    assert response.status == 200 and "the latest keys of cards" in response.text
    assert fetch_count() == 0
    assert send(cards, browser, "GET topics/{topic}/records", "").status == 200
    assert fetch_count() == 1


def test_each_change_in_the_console_has_an_event_and_a_record_its_offset(cards: Site) -> None:
    browser, routes = cards.sign_on(account("changer", "operators")), ["POST topics/{topic}/records", *CHANGES]
    for route in routes:
        response = send(cards, browser, route, CHANGES[route])
        assert response.status == 200, (route, response.text)
    events = [it for it in events_of(cards, "changer") if "/api/v1/" in str(it.operation)]
    assert [(it.operation, it["status_id"]) for it in events] == [(operation(it), SUCCESS) for it in routes]
    written = [(it["name"], it["data"]) for event in events for it in event["resources"] if "data" in it]
    appended = [("cards", {"partitions": [{"partition": 0, "offset": offset}]}) for offset in (1, 2, 3)]
    assert written == [*appended, ("other", {"record_count": 4})]


def test_every_denial_in_the_console_is_403_and_has_an_event(cards: Site) -> None:
    browser = cards.sign_on(account("outsider"))
    responses = {route: send(cards, browser, route, sample) for route, sample in CONSOLE.items()}
    # These leave out what the user may not see.
    lists = ["overview", "pulse", "topics", "groups", "nodes", "clients", "events"]
    lists += ["schemas", "tables"]
    denied = [route for route in CONSOLE if route not in {f"GET {it}" for it in lists}]
    assert {route: it.text for route, it in responses.items() if it.status != (403 if route in denied else 200)} == {}
    for path in ("topics/cards/records?from=group:cards", "topics/absent", "groups/absent"):
        assert browser.send(cards.api(path)).status == 403, path
    assert send(cards, browser, "POST groups/{group}/reset", {"to": "start"}).status == 403
    refusals = [it for it in events_of(cards, "outsider") if it.get("status_code") == "403"]
    assert {it.operation for it in refusals if it["status_id"] == FAILURE} == {operation(it) for it in denied}
    assert [it.resources[1] for it in refusals if it.operation == "POST /api/v1/groups/{group}/reset"] == ["cards"] * 2


def test_user_who_may_only_describe_gets_403_for_reads_and_changes(cards: Site) -> None:
    allowed = ("--operation", "describe", "--topic", "cards", "--topic", "other", "--group", "cards")
    cards.tool.text("acl", "create", "--allow-principal", "Group:viewers", *allowed)
    browser = cards.sign_on(account("viewer", "viewers"))
    responses = {route: send(cards, browser, route, sample) for route, sample in (READS | CHANGES).items()}
    # The topic already has this replication factor.
    assert responses.pop("POST topics/{topic}/replicas").status == 200
    assert {route: it.text for route, it in responses.items() if it.status != 403} == {}


def test_mistakes_are_no_failures_of_the_node(cards: Site) -> None:
    browser, long = cards.sign_on(account("careless", "operators")), "x" * 40_000
    paths = ["topics/a%20b/records", "topics/a%20b/configs", "topics/absent/records", "topics/cards/records/9/0"]
    paths += ["topics/cards/records/-1/0/key", "topics/cards/records/0/9", "nodes/9/configs", "events?own=1&limit=a"]
    paths += ["topics/cards/records?partition=9", "schemas/id?id=99", "schemas/subject?subject=%01", "topics/a%20b"]
    paths += ["groups/cards/reset?to=end&topic=absent", "groups/cards/reset?to=end&topic=cards&partitions=9"]
    responses = {path: browser.send(cards.api(path)) for path in paths}
    copy = {"record": {}, "original": {"topic": "cards", "partition": 9, "offset": 0}}
    posts: list[tuple[str, Any]] = [
        ("topics", {"topic": long}),
        ("topics", {"topic": "wide", "replicas": 9}),
        ("topics/absent/records", {"value": "a"}),
        ("topics/cards/records", {"value": "a", "partition": 9}),
        ("topics/cards/records/encoded", copy),
        ("topics/__consumer_offsets/records", {"value": "a"}),
        ("topics/cards/records/replay", {"to": "absent"}),
        ("topics/cards/records/replay", {"to": "other", "partition": 9}),
        ("topics/cards/configs", {"name": "retention.ms", "value": long}),
        ("topics/absent/configs", {"name": "retention.ms", "value": "1"}),
        ("topics/absent/partitions", {"count": 2}),
        ("topics/absent/delete", {"name": "absent"}),
        ("topics/cards/replicas", {"count": 9}),
        ("groups/absent/delete", {"name": "absent"}),
        ("users", {"user": long, "password": "a"}),
        ("schemas", SCHEMA | {"schema": "{"}),
    ]
    responses |= {f"{at} {path}": browser.post(cards.api(path), body) for at, (path, body) in enumerate(posts)}
    assert {path: (it.status, it.text[:300]) for path, it in responses.items() if not 400 <= it.status < 500} == {}


def test_registry_routes_have_an_event(site: Site) -> None:
    with site.registry(account("setup", "operators")) as registry:
        body = {"schema": '"int"', "metadata": {"properties": {"a": "b"}}}
        assert registry.call("POST", "/subjects/tagged/versions", body).status == 200
        known = registry.get("/subjects/tagged/versions/1").body
    values = {"subject": "routed", "version": 1, "id": known["id"], "guid": known["guid"], "context": "empty"}
    paths = {
        "GET /associations": "GET /associations/subjects/routed",
        "GET /subjects/{subject}/metadata": "GET /subjects/tagged/metadata?key=a&value=b",
        "DELETE /subjects/{subject}": "DELETE /subjects/tagged",
    }
    with site.registry(account("schemer", "operators")) as registry:
        for route in [*REGISTRY, *REGISTRY_WITHOUT_EVENT]:
            sample = REGISTRY.get(route)
            method, path = paths.get(route, route).format(**values).split()
            headers = {"Authorization": str(registry.authorization), "Content-Type": "application/json"}
            registry.connection.request(method, path, sample and json.dumps(sample), headers)
            response = registry.connection.getresponse()
            text = response.read()
            assert response.status < 400, (route, text)
    assert [it.operation for it in events_of(site, "schemer")] == list(REGISTRY)
