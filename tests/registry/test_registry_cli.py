"""`chronik schema`, and `consume` and `produce` with schemas, on the Kafka connection and with an external URL."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, make_topic, printed, rows
from ports import free_port

from checks import expect
from cluster import Cluster, eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("registry-cli"), pytest.mark.full, pytest.mark.chronik_only]

SUBJECT_COUNT = 600
LARGE = 1152921504606846977
FIELDS = [{"name": "id", "type": "long"}, {"name": "state", "type": "string"}]
SCHEMAS = {
    "order.avsc": json.dumps({"type": "record", "name": "shop.Order", "fields": FIELDS}),
    "order.proto": 'syntax = "proto3";\r\nmessage Other {}\r\nmessage Order { int64 id = 1; string state = 2; }\r\n',
    "order.json": '{"type": "object", "properties": {"id": {}, "state": {}}, "additionalProperties": false}',
    "invoice.avsc": '{"type": "record", "name": "Invoice", "fields": [{"name": "order", "type": "shop.Order"}]}',
}
PAID, OPEN = f'{{"id":{LARGE},"state":"paid"}}', '{"id":2,"state":"open"}'


class Node(Tool):
    """The tool, connected to a node with a registry at `url`. The schema files are in its directory, in UTF-16."""

    url = ""

    def file(self, name: str, text: str | None = None) -> str:
        """Return the path of a file, after writing `text` to it."""
        path = Path(self.directory.name) / name
        if text is not None:
            path.write_bytes(text.encode("utf-16"))
        return str(path)

    def post(self, path: str, body: dict[str, Any]) -> None:
        """Send a request to the registry's port."""
        request = urllib.request.Request(
            self.url + path, json.dumps(body).encode(), {"Content-Type": "application/json"}
        )
        urllib.request.urlopen(request, timeout=60).close()


@contextmanager
def started(binary: Path, directory: Path, *, has_registry: bool = True) -> Iterator[Node]:
    """Run a node with an authorizer that allows everything that has no ACL."""
    daemon, port = Chronik(binary, directory / "data"), free_port()
    daemon.configs = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
    }
    daemon.settings = {"CHRONIK_SCHEMA_REGISTRY_PORT": str(port)} if has_registry else {}
    directory.mkdir(exist_ok=True)
    daemon.start()
    node = Node(binary, daemon.bootstrap)
    try:
        node.url = f"http://127.0.0.1:{port}"
        for name, text in SCHEMAS.items():
            node.file(name, text)
        yield node
    finally:
        daemon.kill()
        node.directory.cleanup()


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A node that the tests share."""
    with started(binary, tmp_path_factory.mktemp("registry-cli")) as running:
        yield running


def has(label: str, text: str, *parts: str) -> None:
    """Check that a text contains all parts."""
    expect(f"the missing parts of {label} ({text})", [part for part in parts if part not in text], [])


@pytest.mark.default(normal="readable-records")
@pytest.mark.parametrize("name", ["order.avsc", "order.proto", "order.json"])
def test_json_is_encoded_decoded_and_filtered(node: Node, name: str) -> None:
    """Records are decoded on a terminal or on request, keep their digits, and stay raw in a pipe."""
    topic, message = make_topic(node, "encoded", "-p", "1"), ["--message", "Order"] * name.endswith("proto")
    node.text("produce", topic, "--value-schema", node.file(name), *message, given=f"{PAID}\r\n\r\n".encode())
    node.text("produce", topic, OPEN, "--value-schema", "latest", *message)
    expect("the piped output starts with the magic byte", node.raw("consume", topic)[0], 0)
    has("the terminal", node.on_terminal("consume", topic, width=200), str(LARGE), '"state":"open"')
    decoded = node.text("consume", topic, "--value-format", "schema")
    values = [(int(it["id"]), it["state"]) for it in map(json.loads, decoded.splitlines())]
    expect("values", values, [(LARGE, "paid"), (2, "open")])
    for search in (["--grep", '"state":"paid"'], ["--filter", f"$.id = {LARGE}"]):
        found = node.json_lines("consume", topic, *search)
        expect(f"matches of {search}", [(it["offset"], it["value_decoded"]["state"]) for it in found], [(0, "paid")])
    error = node.error_text(
        "produce", topic, "--value-schema", "latest", *message, given=b'\n{"id":1,"state":"a","colour":1}\n', code=2
    )
    has("the error", error, "line 2", "colour")


def test_json_output_is_copied_as_stored_or_encoded_again(node: Node) -> None:
    """`produce --format json` accepts the added members, and encodes them if it has a schema."""
    source, copy = (make_topic(node, purpose, "-p", "1") for purpose in ("source", "copy"))
    avro, key = node.file("order.avsc"), node.file("key.avsc", '"string"')
    node.text("produce", source, PAID, "-k", '"c-1"', "--value-schema", avro, "--key-schema", key)
    lines = node.raw("consume", source, "--format", "json")
    node.json("produce", copy, given=lines)
    node.json("produce", copy, "--value-schema", node.file("order.json"), given=lines)
    copies = [
        (it["key_decoded"], it["value_decoded"], it["value_schema"]["type"]) for it in node.json_lines("consume", copy)
    ]
    expect("the copies", copies, [("c-1", json.loads(PAID), kind) for kind in ("AVRO", "JSON")])


@pytest.mark.default(failure="readable-records")
def test_an_undecodable_value_is_shown_raw_with_the_reason(node: Node) -> None:
    """Case 28: an integer resembles a frame. The command fails only if decoding was requested."""
    topic = make_topic(node, "integers", "-p", "1")
    node.text("produce", topic, "--verbatim", given=(42).to_bytes(8))
    has("the terminal", node.on_terminal("consume", topic), "0x000000000000002a", "has no schema 0")
    has("the JSON", node.json("consume", topic)["value_error"], "has no schema 0")
    expect("requested", node.text("consume", topic, "--value-format", "schema", code=1), "0x000000000000002a\n")


def test_check_names_the_field_and_the_remedy(node: Node) -> None:
    """An incompatible version fails `check` and `create`. A compatible one appears in `diff`."""
    node.text("schema", "create", "a/b c", node.file("order.avsc"))
    added: dict[str, Any] = {"name": "amount", "type": "int"}
    versions = [
        {"type": "record", "name": "shop.Order", "fields": [*FIELDS, it]} for it in (added, added | {"default": 0})
    ]
    bad, good = (node.file(name, json.dumps(it)) for name, it in zip(("bad", "good"), versions, strict=True))
    has("the verdict", node.text("schema", "check", "a/b c", bad, code=10), "incompatible", "amount", "Remedy")
    has("the error", node.error_text("schema", "create", "a/b c", bad), "amount")
    expect("is new", [node.json("schema", "create", "a/b c", good)["is_new"] for _ in range(2)], [True, False])
    has("the difference", node.text("schema", "diff", "a/b c"), '+      "name": "amount",')
    has("the refusal", node.error_text("schema", "delete", "a/b c", "--format", "json", code=2), "--yes")
    node.text("schema", "delete", "a/b c", "--version", "latest", "--yes")
    listed = rows(node.text("schema", "list", "a/b c", "--deleted"))
    expect("versions", [(row[1], row[-1]) for row in listed], [("1", "no"), ("2", "yes")])


def test_subject_acls_are_those_of_topic_resources(node: Node) -> None:
    """The broker stores the names, and the command says when the topic's records are affected."""
    subjects = [word for name in ("orders-value", "shop.Order", ":.c:orders-key") for word in ("--subject", name)]
    done = node.run("acl", "create", "--allow-principal", "ann", "--operation", "describe", *subjects)
    has("the notices", printed(done), "uses the ACLs of topic orders")
    names = sorted(row[5] for row in rows(node.text("acl", "list", *subjects)))
    expect("resources", names, ["@:.c:orders-key", "@shop.Order", "orders"])


def test_every_help_example_works(binary: Path, tmp_path: Path) -> None:
    """The examples run in the order of the page, with text and with JSON output."""
    with started(binary, tmp_path) as node:
        node.text("schema", "create", "orders-value", node.file("order.avsc"))
        node.text("topic", "create", "clicks")
        node.text("produce", "clicks", '{"page": "/home"}')
        lines = re.findall(r"^\$ (chronik schema .*)", node.text("commands-docs"), re.M)
        expect("there are examples", len(lines) > 15, True)
        for options in ("", " --format json"):
            for line in lines:
                done = node.shell(line if "--format" in line else line + options)
                expect(f"exit code of {line} ({printed(done)})", done.returncode, 0)
                if options and ">" not in line:
                    expect(f"{line} prints an object", type(json.loads(done.stdout)), dict)


def test_an_import_reproduces_the_export(binary: Path, tmp_path: Path) -> None:
    """Ids, deletions, references, contexts, contracts, aliases and modes arrive, also after an interruption."""
    with started(binary, tmp_path / "old") as old, started(binary, tmp_path / "new") as new:
        for context in ("", ":.c:"):
            old.text("schema", "create", f"{context}order", old.file("order.avsc"))
            old.text("schema", "create", f"{context}bill", old.file("invoice.avsc"), "--reference", "shop.Order=order")
        rules = {"domainRules": [{"name": "r", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "true"}]}
        contract = {"schema": '"int"', "metadata": {"properties": {"owner": "ann"}}, "ruleSet": rules}
        old.post("/subjects/contract/versions", contract)
        old.text("schema", "create", "proto", old.file("order.proto"))
        highest = old.json("schema", "create", "gone", old.file("order.json"))["id"]
        old.text("schema", "create", ":.emptied:gone", old.file("order.json"))
        for line in (
            "delete gone --permanent --yes",
            "delete :.emptied:gone --permanent --yes",
            "delete bill --yes",
            "delete order --yes",
            "config other --set alias=proto",
            "config :.c: --compatibility full",
            "config --compatibility none",
            "mode proto --set readonly",
            "mode :.c: --set readonly-override",
        ):
            old.text("schema", *line.split())
        export = old.json("schema", "export")
        expect("deleted", [it["subject"] for it in export["versions"] if it["deleted"]], ["bill", "order"])
        has("the export", json.dumps(export), '"alias": "proto"', '"owner": "ann"', "domainRules", "READONLY")
        own = {it["subject"]: (it["config"], it["mode"]) for it in export["settings"]}
        expect("inherited settings", (own["other"], ":.c:order" in own), (({"alias": "proto"}, None), False))
        part = {"versions": [it for it in export["versions"] if it["subject"] == ":.c:order"], "settings": []}
        new.text("schema", "import", "-", "--yes", given=json.dumps(part).encode())
        new.text("schema", "mode", "--set", "import", "--force")
        has("the findings", new.text("doctor", "schemas", "--strict", code=10), "mode IMPORT", "run it again")
        path = new.file("export.json", json.dumps(export))
        expect("applied", [new.json("schema", "import", path, "--yes")["is_applied"] for _ in range(2)], [True, False])
        expect("the copy", new.json("schema", "export"), export)
        new.text("doctor", "schemas", "--strict")
        expect("the next id", new.json("schema", "create", "next", new.file("long.avsc", '"long"'))["id"], highest + 1)
        expect("without versions", new.json("schema", "create", ":.emptied:a", new.file("order.avsc"))["id"], 2)
        expect("applied to its source", old.json("schema", "import", path, "--yes")["is_applied"], False)


def test_an_import_and_an_export_survive_the_loss_of_the_bootstrap_node(binary: Path) -> None:
    """An import that loses its node either completes, or fails and completes when it is repeated."""
    versions = [
        {"subject": f"s-{n:04}", "version": 2, "id": n, "schema": f'{{"type":"fixed","name":"F","size":{n}}}'}
        for n in range(1, SUBJECT_COUNT + 1)
    ]
    document = json.dumps({"versions": versions, "settings": [{"mode": "READWRITE"}]}).encode()
    with Cluster(binary) as cluster, ThreadPoolExecutor() as pool:
        for member in cluster.nodes:
            member.settings["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(free_port())
        cluster.start()
        first, second = (Tool(binary, member.bootstrap) for member in cluster.nodes[:2])
        words = ("schema", "import", "-", "--yes", *LONG_TIMEOUTS)
        running = pool.submit(first.run, *words, given=document)
        eventually("the import has begun", lambda: second.run("schema", "get", "s-0001").returncode == 0)
        cluster.nodes[0].kill()
        if running.result().returncode != 0:
            eventually("the repeated import succeeds", lambda: second.run(*words, given=document).returncode == 0)
        exported = second.json("schema", "export", *LONG_TIMEOUTS)["versions"]
        expect("versions", [{name: it[name] for name in versions[0]} for it in exported], versions)
        expect("listed", len(rows(second.text("schema", "list", *LONG_TIMEOUTS))), SUBJECT_COUNT)
        expect("the mode", second.json("schema", "mode")["mode"], "READWRITE")


def test_a_user_who_lacks_a_subject_gets_no_complete_result(binary: Path, tmp_path: Path) -> None:
    """An ACL of `acl --subject` takes effect. An export and a search that it limits exit with code 1."""
    with started(binary, tmp_path) as node:
        topic = make_topic(node, "denied", "-p", "1")
        schema_id = node.json("schema", "create", "shop.Order", node.file("order.avsc"))["id"]
        node.text("produce", topic, PAID, "--value-schema", str(schema_id))
        expect("subjects", [it["subject"] for it in node.json("schema", "export")["versions"]], ["shop.Order"])
        node.text("acl", "create", "--allow-principal", "ann", "--operation", "describe", "--subject", "shop.Order")
        eventually("the subject is denied", lambda: node.run("schema", "get", "shop.Order").returncode == 1)
        for words in (("schema", "export"), ("consume", topic, "--grep", '"state"')):
            done = node.run(*words)
            expect(printed(done), (done.returncode, "is incomplete" in done.stderr.decode()), (1, True))


def test_dry_runs_fail_for_a_user_who_may_only_read(binary: Path, tmp_path: Path) -> None:
    """They name the permission that the real run would lack."""
    with started(binary, tmp_path) as node:
        node.text("schema", "create", "shop.Order", node.file("order.avsc"))
        version = {"subject": "shop.Order", "version": 2, "id": 2, "schema": '"int"'}
        path = node.file("export.json", json.dumps({"versions": [version], "settings": []}))
        reader = ("--allow-principal", "ANONYMOUS", "--operation", "describe")
        node.text("acl", "create", *reader, "--subject", "shop.Order")
        delete = ("schema", "delete", "shop.Order", "--dry-run")
        eventually("the deletion is denied", lambda: node.run(*delete).returncode == 1)
        has("the deletion", node.error_text(*delete), "Grant DELETE")
        has("the import", printed(node.run("schema", "import", path, "--dry-run")), "Grant WRITE")
        node.text("acl", "create", *reader, "--cluster")
        release = ("schema", "release", "--dry-run")
        eventually("the release is denied", lambda: "ALTER_CONFIGS" in printed(node.run(*release)))


def test_an_external_registry_serves_a_cluster_without_one(node: Node, binary: Path, tmp_path: Path) -> None:
    """The option, the property and the variable select it, and its password is never printed."""
    with started(binary, tmp_path, has_registry=False) as plain:
        topic = make_topic(plain, "external", "-p", "1")
        has("the error", plain.error_text("schema", "list"), "CHRONIK_SCHEMA_REGISTRY_PORT", "--schema-registry")
        plain.text("produce", topic, PAID, "--value-schema", plain.file("order.avsc"), "--schema-registry", node.url)
        expect("added members", [name for name in plain.json("consume", topic) if name.endswith("_error")], [])
        consume = ("consume", topic, "--value-format", "schema")
        properties = plain.file("client.properties", f"schema.registry.url={node.url}\n")
        expect("with the property", plain.text(*consume, "--command-config", properties), f"{PAID}\n")
        plain.environment["CHRONIK_SCHEMA_REGISTRY_URL"] = node.url
        expect("with the variable", plain.text(*consume), f"{PAID}\n")
        has("the subjects", plain.text("schema", "list"), f"{topic}-value")
        # Nothing listens on this node's registry port.
        dead = ("--schema-registry", plain.url.replace("//", "//ann:s3cret@"))
        for words, code in ((consume, 1), (("schema", "list"), 3)):
            done = plain.run(*words, *dead)
            expect(
                printed(done),
                (done.returncode, plain.url in printed(done), "s3cret" in printed(done)),
                (code, True, False),
            )


def test_doctor_reports_a_topic_that_adoption_refuses(binary: Path, tmp_path: Path) -> None:
    """Case 11: the topic has several partitions and `cleanup.policy=delete`. A correct one is adopted and released."""
    with started(binary, tmp_path) as node:
        node.text("topic", "create", "_schemas", "-p", "2")
        has("the findings", node.text("doctor", "schemas", "--strict", code=10), "partition", "cleanup.policy")
        has("the refusal", node.error_text("schema", "adopt", "--yes", "--format", "json"), "cannot adopt")
        node.text("topic", "delete", "_schemas", "--yes")
        node.text("topic", "create", "_schemas", "-p", "1", "cleanup.policy=compact")
        for command, owner in (("adopt", "managed"), ("release", "external")):
            node.text("schema", command, "--yes")
            expect(f"the owner after {command}", node.json("schema", "status")["owner"], owner)


def test_apply_accepts_the_configs_of_the_managed_topic(node: Node, binary: Path, tmp_path: Path) -> None:
    """A file with the configs of one cluster changes nothing there, and leaves the topic to another's registry."""
    node.text("schema", "create", "applied", node.file("order.avsc"))
    text = "topics:\n- name: _schemas\n  config: {cleanup.policy: compact, schema.registry.managed: true}\n"
    path = node.file("topics.yaml", text)
    with started(binary, tmp_path) as empty:
        expect("changes", [it.json("apply", "-f", path, "--yes")["changes"] for it in (node, empty)], [[], []])
