"""Copies the user manual out of the repository, for the packages and the site.

    python3 packaging/manual.py DIRECTORY [--summary]

The copy has the pages that docs/README.md lists above its part for contributors, and the files in docs/ that they
link to. A link to any other file becomes text that names the file. --summary adds mdBook's table of contents.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
END_OF_MANUAL = "\n## For contributors\n"
# A fenced block or a code span, which stay as they are, or else a relative link.
CODE_OR_LINK = re.compile(
    r"(?ms)^ *```.*?^ *```$|`[^`]*`|\[(?P<text>[^\[\]]*)\]\((?![a-z]+:)(?P<file>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)"
)
# In the index, the heading of a part or the entry of a page.
PART_OR_PAGE = re.compile(r"(?m)^## (?P<part>.*)|^- \[(?P<title>[^\]]*)\]\((?P<file>[^)]*)\)")


def linked_file(page: Path, name: str) -> Path:
    """Return the target of a link, without following symbolic links."""
    return Path(os.path.normpath(page.parent / name))


def copy_page(page: Path, text: str, names: dict[Path, str], output: Path) -> None:
    """Write a page with its links adapted, and copy its images and attachments. `names` has the pages' new names."""

    def adapt(match: re.Match[str]) -> str:
        if not match["file"]:
            return match[0]
        target = linked_file(page, match["file"])
        if target in names:
            name = names[target]
        elif DOCS in target.parents and target.is_file() and target.suffix != ".md":
            name = str(target.relative_to(DOCS))
            (output / name).parent.mkdir(exist_ok=True)
            shutil.copyfile(target, output / name)
        else:
            return f"{match['text']} (`{target.relative_to(ROOT)}` in the repository)"
        return f"[{match['text']}]({name}{match['anchor'] or ''})"

    (output / names[page]).write_text(CODE_OR_LINK.sub(adapt, text), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--summary", action="store_true")
    options = parser.parse_args()

    index = INDEX.read_text(encoding="utf-8").partition(END_OF_MANUAL)[0]
    names, summary = {INDEX: "index.md"}, ["# Summary\n\n[Chronik manual](index.md)\n"]
    for entry in PART_OR_PAGE.finditer(index):
        if entry["part"]:
            summary.append(f"\n# {entry['part']}\n\n")
        else:
            page = linked_file(INDEX, entry["file"])
            names[page] = page.name.lower()
            summary.append(f"- [{entry['title']}]({names[page]})\n")
    options.directory.mkdir(parents=True, exist_ok=True)
    for page in names:
        copy_page(page, index if page == INDEX else page.read_text(encoding="utf-8"), names, options.directory)
    if options.summary:
        (options.directory / "SUMMARY.md").write_text("".join(summary), encoding="utf-8")


if __name__ == "__main__":
    main()
