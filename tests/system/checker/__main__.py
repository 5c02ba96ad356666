"""Appends, locked counters, truncations and renames on three mounts, under faults, against a model.

Half of the calls use io_uring, an i386 program, ``int 0x80``, ``openat2`` or an ``O_PATH`` descriptor.  A run names
those that its machine lacks.  With ``--writers 1``, one mount keeps writing back while two read.  ``--scripted`` tests
slow write-back, read leases, writes that a quota refuses, and how soon an open file shows an overwrite.

A fault must explain every error.  With ``-o locallocks`` a run must fail.
"""

import argparse
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from pathlib import Path

from qunfs.bench.adversary.lying_blocks import KINDS
from qunfs.bench.system import Interrupted, interruptible
from tests.simulation.oracles import Violation
from tests.system.checker.running import FAULTS, MOUNTS, Plan, run
from tests.system.checker.scripted import SCRIPTED


def _plan(argv: Sequence[str]) -> Plan:
    parser = argparse.ArgumentParser(prog="python -m tests.system.checker", description=__doc__)
    parser.add_argument("--seed", type=int, required=True, help="of faults and calls; if odd, one mount writes back")
    parser.add_argument("--rounds", type=int, help="each has one fault (default: one round of each kind)")
    parser.add_argument("--faults", nargs="+", choices=[*FAULTS, *SCRIPTED], default=tuple(FAULTS), help="only these")
    parser.add_argument(
        "--scripted",
        dest="faults",
        action="store_const",
        const=tuple(SCRIPTED),
        help=f"short for --faults {' '.join(SCRIPTED)}",
    )
    parser.add_argument("-o", dest="options", default="", help="for all mounts; with locallocks the run must fail")
    parser.add_argument(
        "--writers", type=int, choices=range(1, MOUNTS + 1), default=MOUNTS, help="the others only read"
    )
    parser.add_argument("--liar", choices=KINDS, default="", help="a block server lies; leave out the fault server")
    arguments = parser.parse_args(argv)
    arguments.rounds = arguments.rounds or len(arguments.faults)
    return Plan(**vars(arguments))


def main(argv: Sequence[str]) -> int:
    """Exit code 0 if the model agrees, else 1; then histories and logs are kept."""
    plan = _plan(argv)
    began = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="qunfs-checker-"))
    try:
        seen = run(
            plan, directory, lambda text: print(f"{time.monotonic() - began:7.1f}  {text}", flush=True), SCRIPTED
        )
    except Exception as error:  # whatever escapes is a failure
        print(error if isinstance(error, Violation) else "".join(traceback.format_exception(error)))
        print(f"VIOLATION. Histories and logs: {directory}\nThe same calls and faults again: {plan}")
        return 1
    except BaseException:
        shutil.rmtree(directory)
        raise
    shutil.rmtree(directory)
    for name in sorted(seen):
        print(f"{seen[name]:>7}  {name}")
    return 0


if __name__ == "__main__":
    try:
        with interruptible():
            sys.exit(main(sys.argv[1:]))
    except Interrupted:
        sys.exit(130)
