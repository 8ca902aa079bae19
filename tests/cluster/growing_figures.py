"""Measures producer latency while a cluster grows and shrinks. See `steady_load.py` for the scenario.

growing_figures.py --binary target/release/chronik-server [--rate 20] [--old 2000] [--calm 600]
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from steady_load import LoadOptions, grow_and_shrink_under_load

from checks import unwind_when_terminated


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--rate", type=float, default=20, help="MB/s that the producer writes")
    parser.add_argument("--old", type=int, default=2000, help="MB to write before the load starts")
    parser.add_argument("--calm", type=float, default=600, help="seconds at the end in which no replica may move")
    options = parser.parse_args()
    unwind_when_terminated()
    # The producer shares the interpreter with the consumers and the polling thread, and would wait 5 ms for each.
    sys.setswitchinterval(0.0005)
    grow_and_shrink_under_load(options.binary, LoadOptions(options.rate, options.old, options.calm))


if __name__ == "__main__":
    main()
