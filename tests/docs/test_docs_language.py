"""Documentation and sources use standard Kafka terms.

The list holds only phrases that are never the best choice, so a match always calls for a rewrite.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from test_docs_links import ROOT, tracked_files

pytestmark = [
    pytest.mark.suite("docs", processes=3),
    pytest.mark.default,
    pytest.mark.needs("git"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

# A regular expression for each phrase to avoid, and the standard term. A space also matches a line break.
STANDARD_TERMS = {
    "in good order": "gracefully",
    "for good": "permanently",
    "anew": "again",
    "under way": "in flight, in progress",
    "(?:stands?|standing|stood) still": "stall",
    "pass(?:ed|es) over": "ignore, skip",
    "looked through": "validated, scanned",
    "held against": "verified against",
    "(?:sends?|sent) away": "reject",
    "taken back": "revoked, cancelled",
    "whoever": "the client, the caller, or another named subject",
    "whole number": "integer",
    "log-ins?": "authentication, login",
    "strangers?": "unauthenticated client",
    "lobby": "admission queue",
    "heirs?": "successor",
    "errands?": "action",
    "sabotages?": "planted bug",
    "rehearsed": "audit-only",
    "rot(?:s|ted|ten)": "corrupt",
    "(?:replication|security) points?": "the rule itself, or an invariant id",
}
# Whitespace, including the comment marker at the start of a continuation line.
GAP = r"\s+(?:(?://[/!]?|#)\s+)?"
PHRASES = re.compile("|".join(rf"\b({phrase.replace(' ', GAP)})\b" for phrase in STANDARD_TERMS), re.IGNORECASE)


def find_phrases(text: str) -> list[str]:
    """Return the line number and the standard term for each non-standard phrase in a text."""
    found = []
    for match in PHRASES.finditer(text):
        assert match.lastindex is not None
        line = text.count("\n", 0, match.start()) + 1
        term = list(STANDARD_TERMS.values())[match.lastindex - 1]
        found.append(f"{line}: replace {match[0]!r} with: {term}")
    return found


def assert_standard_terms(files: list[Path]) -> None:
    """Fail with the location of every non-standard phrase in the files."""
    found = [f"{file.relative_to(ROOT)}:{it}" for file in files for it in find_phrases(file.read_text())]
    assert not found, "\n".join(found)


def test_documentation_uses_standard_terms() -> None:
    assert_standard_terms(tracked_files("*.md", "docs/monitoring", "Dockerfile", "docker-compose*"))


def test_phrases_match_across_comment_lines_but_not_inside_words() -> None:
    assert find_phrases("Their rotation is for goods.\n/// It ends in good\n/// order.") == [
        "2: replace 'in good\\n/// order' with: gracefully"
    ]
