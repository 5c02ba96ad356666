"""Benchmark the PBFT baseline.

Example: ``python -m qunfs.bench.baselines.pbft --faults 1 --clients 1 --seconds 5 --json -``

This runs Castro and Liskov's PBFT, for failure-free runs only.  It uses the same counter objects, network, MAC and
storage code as qunfs, and the same harness as ``qunfs bench counter``.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from qunfs.base.formatting import plain
from qunfs.bench.baselines.pbft.options import add_tuning, tuning_of
from qunfs.bench.baselines.pbft.runner import measure, temporary_group
from qunfs.bench.harness.machine import warn_if_uncompiled
from qunfs.bench.harness.result_format import Figures, as_text, document, save
from qunfs.bench.harness.runs import ATTEMPTS, Timing
from qunfs.bench.system import Interrupted, interruptible
from qunfs.bench.workloads.counters.counter import Load, summary_of
from qunfs.protocol.model.errors import QunfsError

INTERRUPTED = 130


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit code: 0 for success, 1 for failure, or 130 if interrupted.

    A failure prints a one-line reason.  A usage error exits with code 2.
    """
    parser = _parser()
    options = parser.parse_args(arguments)
    if min(options.repeat, options.attempts, *options.clients) < 1:
        parser.error("--clients, --repeat and --attempts must be at least 1")
    try:
        with interruptible():
            records: list[Figures] = []
            for faults in options.faults:
                records += _level(faults, options)
        if options.json == "-":
            sys.stdout.write(as_text(document("pbft", records)))
        elif options.json is not None:
            save(document("pbft", records), Path(options.json))
    except QunfsError as error:
        print(f"qunfs: {plain(str(error))}", file=sys.stderr)
        return 1
    except Interrupted:
        return INTERRUPTED
    warn_if_uncompiled()
    return 0


def _level(faults: int, options: argparse.Namespace) -> list[Figures]:
    timing = Timing(options.seconds, options.warm_up, options.repeat, options.attempts)
    records: list[Figures] = []
    loads = [Load(c, options.processes, options.operation, variant=options.variant) for c in options.clients]
    names = 1 + max(load.process_count for load in loads)
    tuning = tuning_of(options)
    with temporary_group(faults, options.durability, options.place, _report, tuning, clients=names) as group:
        for load in loads:
            records.append(measure(group, load, timing, _progress))
            _report(summary_of(records[-1]))
    return records


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m qunfs.bench.baselines.pbft",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--faults",
        type=_numbers,
        default=[1],
        metavar="F",
        help="faults to tolerate, such as 1, 0-5 or 1,5 (default 1)",
    )
    parser.add_argument(
        "--clients", type=_numbers, default=[1, 16], metavar="C", help="concurrent clients (default 1,16)"
    )
    parser.add_argument("--processes", type=int, default=0, metavar="P", help="client processes; 0: one per 32 clients")
    parser.add_argument("--operation", choices=("increment", "fetch"), default="increment")
    parser.add_argument(
        "--seconds", type=float, default=5.0, metavar="S", help="length of a run, excluding the warm-up"
    )
    parser.add_argument("--warm-up", type=float, default=1.0, metavar="S")
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="number of runs; results are their medians")
    parser.add_argument(
        "--attempts",
        type=int,
        default=ATTEMPTS,
        metavar="N",
        help="maximum attempts at a run that other programs disturb",
    )
    parser.add_argument("--durability", choices=("sync", "async"), default="async")
    parser.add_argument("--place", type=Path, metavar="DIR", help="directory for the replicas' temporary data")
    parser.add_argument("--variant", default="normal", metavar="NAME", help="label for this tuning in the results")
    parser.add_argument("--json", metavar="FILE", help="write the results to FILE; - for standard output")
    add_tuning(parser)
    return parser


def _numbers(text: str) -> list[int]:
    """Parse a comma-separated list of numbers and ranges, such as "1,4" or "0-5"."""
    found: list[int] = []
    for part in text.split(","):
        low, dash, high = part.partition("-")
        found += range(int(low), int(high if dash else low) + 1)
    if not found or min(found) < 0:
        raise argparse.ArgumentTypeError("expected non-negative numbers, such as 1,4 or 0-5")
    return found


def _report(text: str) -> None:
    print(text, file=sys.stderr)


def _progress(text: str) -> None:
    """Overwrite the current line on stderr with a progress message, but only if stderr is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="\r", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
