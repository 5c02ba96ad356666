"""Threads and processes on two mounts use one file: on separate bytes, under locks, or by appending records.

A model checks every read and the final file.  The seed fixes each program's calls, but not their timing.
"""

import argparse
import sys
import time
from collections.abc import Sequence

from qunfs.bench.system import Interrupted, interruptible
from tests.system.shared_file.model import Mismatch
from tests.system.shared_file.programs import SCENES
from tests.system.shared_file.running import Plan, run


def main(argv: Sequence[str]) -> int:
    """Return 0 if the model agrees, or else 1."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.shared_file", description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--minutes", type=float, default=0, help="default: one round of each scene")
    parser.add_argument("--contents", choices=("replicated", "local"), default=Plan.contents)
    parser.add_argument("-o", dest="options", default="", help="for all mounts, such as writeback")
    parser.add_argument("--scenes", nargs="+", choices=SCENES, default=Plan.scenes, help="only these")
    parser.add_argument("--steps", type=int, default=Plan.steps, help="of each program in a round")
    plan = Plan(**vars(parser.parse_args(argv)))
    began = time.monotonic()
    try:
        counts = run(plan, lambda text: print(f"{time.monotonic() - began:7.1f}  {text}", flush=True))
    except Mismatch as error:
        print(f"{error}\nMISMATCH. The same calls again: {plan}")
        return 1
    for name in sorted(counts):
        print(f"{counts[name]:>7}  {name}")
    return 0


if __name__ == "__main__":
    try:
        with interruptible():
            sys.exit(main(sys.argv[1:]))
    except Interrupted:
        sys.exit(130)
