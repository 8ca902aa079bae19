"""Draws the single-node results as an SVG bar chart. Each pair of bars has its own scale, which starts at zero."""

from __future__ import annotations

import statistics

from compare_report import LABELS, NOT_MEASURED, UNITS, Results, Row, baseline, number, rows

WIDTH, BARS_X, BARS_WIDTH, ROW_HEIGHT = 860, 250, 380, 40
OURS, THEIRS, INK = "#0b6bcb", "#b4bcc6", "#1f2328"
BOLD, RIGHT = 'font-weight="bold"', 'text-anchor="end"'


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    """Draw a text."""
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{content}</text>'


def bar(x: float, y: float, width: float, colour: str) -> str:
    """Draw a bar."""
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.1f}" height="14" fill="{colour}"/>'


def pair(row: Row, y: int) -> list[str]:
    """Draw the medians of a row as bars, and their ranges as lines."""
    scale = BARS_WIDTH / max(row.ours + row.theirs)
    shapes = [text(16, y + 19, LABELS[row.case])]
    for samples, colour, top in ((row.ours, OURS, y), (row.theirs, THEIRS, y + 16)):
        if samples:
            middle, low, high = statistics.median(samples), BARS_X + min(samples) * scale, BARS_X + max(samples) * scale
            shapes += [
                bar(BARS_X, top, middle * scale, colour),
                f'<path d="M{low:.1f} {top + 7}H{high:.1f}" stroke="{INK}"/>',
                text(high + 6, top + 11, f"{number(middle)} {UNITS[row.metric]}", 'font-size="11"'),
            ]
    if row.theirs:
        shapes.append(text(WIDTH - 16, y + 19, f"{row.ratio:.2f} ×", f"{BOLD} {RIGHT}"))
    return shapes


def chart(results: Results) -> str:
    """Return the SVG document."""
    measured, y = rows(results), 36
    shapes = [bar(16, 14, 14, OURS), text(36, 26, "Chronik")]
    if other := baseline(results):
        shapes += [bar(106, 14, 14, THEIRS), text(126, 26, other.title())]
        shapes.append(text(WIDTH - 16, 26, f"Chronik ÷ {other.title()}", RIGHT))
    shapes.append(text(BARS_X, 26, "Bars are medians, and lines are ranges." if measured else NOT_MEASURED))
    for title, is_throughput in (("Cost and latency: lower is better", False), ("Throughput: higher is better", True)):
        if group := [row for row in measured if row.is_throughput == is_throughput]:
            shapes.append(text(16, y + 24, title, f'{BOLD} font-size="15"'))
            y += 36
            for row in group:
                shapes += pair(row, y)
                y += ROW_HEIGHT
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y + 8}" viewBox="0 0 {WIDTH} {y + 8}" '
        f'font-family="sans-serif" font-size="13" fill="{INK}">'
    )
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *shapes, "</svg>\n"])
