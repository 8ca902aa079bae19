"""The types that a public crate re-exports, or names in a signature, keep their released members.

`cargo-semver-checks` does not follow a type into another crate, so this compares declarations in the sources, which
rustfmt has laid out. It finds removed and changed members, but not added ones, nor those that a macro generates.
"""

from __future__ import annotations

import functools
import re
import subprocess
from collections import defaultdict

import pytest
from test_released_crates import CRATES, CURRENT, RELEASES, accepted

from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("semver"),
    pytest.mark.full,
    pytest.mark.no_server,
    pytest.mark.needs("git"),
]

Declarations = dict[str, set[str]]

# The other crates that the public ones depend on.
INTERNAL = ("types", "disk", "gssapi", "security", "metadata", "tls")

BLOCK = re.compile(
    r"^((?:#\[.*\]\n)*)(?:pub (struct|enum|trait)|impl(?:<.*?>)?(?: (.+) for)?) (\w+)"
    r"[^;{]*(?:\{\}|;|\{\n((?s:.*?))^\})",
    re.MULTILINE,
)
MEMBERS = {
    "struct": r"pub (\w+: [^\n]+),",
    "enum": r"([A-Z]\w*(?:\(.*\)| \{[^}]*\})?),",
    "trait": r"(fn [^{;]+)",
    None: r"pub (?:const )?(fn [^{;]+|[A-Z_]+: [^=]+)",
}


@functools.cache
def source(commit: str, crate: str) -> str:
    """Return a crate's source without comments and tests. It is empty if the crate does not exist."""
    where = ["--untracked"] if commit == CURRENT else [commit]
    command = ["git", "grep", "-h", "-e", "", *where, "--", f"crates/chronik-{crate}/src", ":!*tests*"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert not done.stderr, done.stderr
    return re.sub(r"^ *//.*\n", "", done.stdout, flags=re.MULTILINE)


def normalized(member: str) -> str:
    """Remove attributes, paths, line breaks and the names of parameters."""
    member = " ".join(re.sub(r"^ *#\[.*\]$|\b[a-z_]+::", "", member, flags=re.MULTILINE).split())
    member = re.sub(r",? ?([)}])", r"\1", re.sub(r"([({]) ", r"\1", member))
    return re.sub(r"(?:mut )?\b[a-z_]\w*: ", "", member) if member.startswith("fn ") else member


@functools.cache
def declarations(text: str) -> Declarations:
    """Return the public members and the traits of each public item, with type aliases expanded."""
    found: Declarations = defaultdict(set)
    for attributes, kind, trait, name, body in BLOCK.findall(text):
        derived = ",".join(re.findall(r"derive\((.*)\)", attributes))
        found[name] |= {f"impl {it}" for it in ([trait] if trait else re.findall(r"\w+", derived))}
        found[name] |= {kind} if kind else set()
        if not trait:
            found[name] |= {normalized(it) for it in re.findall(f"^    {MEMBERS[kind or None]}", body, re.MULTILINE)}
    for name, rest in re.findall(r"^pub (?:const|type) (\w+)(?:<.*?>)?(: [^=]+| =[^;]+)", text, re.MULTILINE):
        found[name].add(normalized(rest))
    # An item that is also exported under a former name counts under that one.
    renamed = dict(re.findall(r"\b([A-Z]\w+) as (\w+)", " ".join(re.findall(r"^pub use [^;]+", text, re.MULTILINE))))
    aliases = dict(re.findall(r"^pub type (\w+)(?:<.*?>)? =\s([^;]+)", text, re.MULTILINE))

    def expanded(member: str) -> str:
        member = re.sub(r"(\w+)(?:<'_>)?", lambda it: aliases.get(it[1], it[0]), member)
        return normalized(re.sub(r"\w+", lambda it: renamed.get(it[0], it[0]), re.sub(r"&'\w+ ", "&", member)))

    own = set(re.findall(r"^pub \w+ (\w+)", text, re.MULTILINE))
    return {renamed.get(name, name): set(map(expanded, members)) for name, members in found.items() if name in own}


def exposed_names(text: str) -> set[str]:
    """Return the words in a crate's public declarations and re-exports."""
    others = re.findall(r"^ *pub use chronik_[^;]+|^pub fn [^{]+", text, re.MULTILINE)
    return set(re.findall(r"\w+", " ".join([*others, *(it for item in declarations(text).values() for it in item)])))


def lost(before: Declarations, now: Declarations, roots: set[str]) -> set[str]:
    """Return the members that are gone from the `roots`, or from a type that their members name."""
    pending, seen = roots & before.keys(), set()
    while pending:
        seen |= pending
        pending = (
            set(re.findall(r"\w+", " ".join(it for name in pending for it in before[name]))) & before.keys() - seen
        )
    return {f"{name}: {member}" for name in seen for member in before[name] - now.get(name, set())}


def lost_since(commit: str, later: str) -> set[str]:
    """Return the members of exposed types that a later commit lacks."""
    before, now = (declarations("".join(source(it, crate) for crate in INTERNAL)) for it in (commit, later))
    found = set()
    for crate in CRATES[commit]:
        # A type may have moved out of the public crate, which re-exports it since.
        own, kept = declarations(source(commit, crate)), declarations(source(later, crate))
        moved = {name: own[name] for name in (own.keys() - kept.keys()) & exposed_names(source(later, crate))}
        roots = exposed_names(source(commit, crate)) - own.keys() | moved.keys()
        found |= lost(before | moved, now, roots)
    return found


@pytest.mark.parametrize("commit", RELEASES)
def test_exposed_types_keep_their_members(commit: str) -> None:
    found = {f"member_missing: {it}" for it in lost_since(commit, CURRENT)}
    assert sorted(it for it in found if not any(re.fullmatch(pattern, it) for pattern in accepted(commit))) == []


def test_method_that_release_4_lacks_is_found() -> None:
    assert "MetadataImage: fn was_mirror_id(&self, TopicId) -> bool" in lost_since("e6809aa", "2fda79e3")
