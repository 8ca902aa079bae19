"""Each fragment in tests/lib/log_messages.py occurs in a string literal of the shipped code."""

from __future__ import annotations

import re

import pytest

import log_messages
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("scripts"), pytest.mark.default, pytest.mark.no_server]

# Matches comments and character literals too, so that a quote inside one does not start a string.
TOKEN = re.compile(r"""//[^\n]*|'(?:[^'\\]|\\.)'|"((?:[^"\\]|\\.)*)\"""", re.DOTALL)
LINE_CONTINUATION = re.compile(r"\\\n\s*")
NOT_SHIPPED = re.compile(r"/tests/|/tests\.rs$|/chronik-(sim|history)/")
FRAGMENTS = {name: text for name, text in vars(log_messages).items() if name.isupper()}


def string_literals(source: str) -> list[str]:
    """Return the string literals of a Rust file, without those of its test module."""
    shipped = source.partition("#[cfg(test)]\nmod tests {")[0]
    return [LINE_CONTINUATION.sub("", literal) for literal in TOKEN.findall(shipped) if literal]


@pytest.fixture(scope="module")
def shipped_text() -> str:
    paths = [path for path in ROOT.glob("crates/*/src/**/*.rs") if not NOT_SHIPPED.search(str(path.relative_to(ROOT)))]
    return "\n".join(literal for path in paths for literal in string_literals(path.read_text()))


@pytest.mark.parametrize("name", FRAGMENTS)
def test_fragment_occurs_in_the_sources(shipped_text: str, name: str) -> None:
    is_found = FRAGMENTS[name] in shipped_text
    assert is_found, f"no message contains {FRAGMENTS[name]!r}; update {name} in tests/lib/log_messages.py"


def test_comments_and_test_modules_are_not_searched() -> None:
    source = '// "comment"\nwarn!("first \\\n    second");\n#[cfg(test)]\nmod tests {\n"test"\n}'
    assert string_literals(source) == ["first second"]
