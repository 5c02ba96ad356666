"""Compare the prediction for a machine per server with real runs: ``python -m qunfs.bench.levels.prediction_check``.

At b=0, a core for the server is as good as a machine.  At higher levels the servers are slowed down until they all fit
into their cores.  It needs an idle machine, and exits with 1 if a prediction is too far off.
"""

import argparse
import contextlib
import os
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from qunfs.base.trees import remove_tree
from qunfs.bench.clocks import Clocks, Machines, on_cores
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.rounds import ratio_of
from qunfs.bench.levels.prediction import METHOD_ERROR
from qunfs.bench.system import System, interruptible, temporary_directory, temporary_replicas
from qunfs.bench.workloads.work import shell, tree
from qunfs.cluster.model import TCP_ONLY

_JOBS: Final = {
    "PostMark": 'postmark "$SOURCE/postmark.conf"',
    "untar": 'tar -xf "$SOURCE/tree.tar"',
    "four at once": "for d in a b c d; do (mkdir $d; for i in $(seq 40); do echo $i >$d/$i; done) & done; wait",
}
_PARTS: Final = 3
"""The number of consecutive groups of rounds whose errors are shown separately."""


def _seconds(system: System, machines: Machines, command: str, source: Path) -> float:
    """Run a job in a new directory, and return its time on the cluster's clock."""
    top = system.mountpoint / "job"
    top.mkdir()
    with on_cores({machines.client}):
        began = system.clocks.now()
        shell.run(command, top, source)
        seconds = system.clocks.now() - began
    remove_tree(top)
    return seconds


@contextlib.contextmanager
def _mounted(machines: Machines, clocks: Clocks, b: int, options: argparse.Namespace) -> Iterator[System]:
    with (
        temporary_replicas(b, options.durability, contents=options.contents, clocks=clocks) as system,
        contextlib.ExitStack() as stack,
    ):
        with on_cores({machines.client}):
            stack.enter_context(mounted_with(system, options.options))
        yield system


def _errors(machines: Machines, b: int, source: Path, options: argparse.Namespace) -> Iterator[tuple[str, list[float]]]:
    """Yield each job's name, and the relative error of its prediction: overall, and in each group of rounds."""
    # Slowed down by twice the size of a quorum, the busy servers together need half a core.
    slowdown = 2 * (4 * b + 1) if b else 1
    real = machines.clocks(0, slowdown, is_paced=True) if b else Clocks()
    with (
        _mounted(machines, machines.clocks(0, slowdown), b, options) as ours,
        _mounted(machines, real, b, options) as other,
    ):
        for name, command in _JOBS.items():
            turn = partial(_seconds, machines=machines, command=command, source=source)
            rounds = _PARTS * options.repeat * (1 if b else 4)
            _warm_up, *pairs = [(turn(ours), turn(other)) for _ in range(1 + rounds)]
            size = len(pairs) // _PARTS
            groups = [pairs, *(pairs[at : at + size] for at in range(0, len(pairs), size))]
            seconds = f"{median(pair[1] for pair in pairs):.2f} s"
            yield f"{name}, {seconds}", [ratio_of(*zip(*group, strict=True)).value - 1 for group in groups]


def main(arguments: Sequence[str]) -> int:
    """Print the errors, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m qunfs.bench.levels.prediction_check", description=__doc__)
    parser.add_argument("--faults", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--repeat", type=int, default=2, help="rounds in each group; four times as many at b=0")
    parser.add_argument("--durability", choices=("sync", "async"), default="sync")
    parser.add_argument("--contents", choices=("local", "replicated"), default="local")
    parser.add_argument("-o", dest="options", default="", help="mount options")
    options = parser.parse_args(arguments)
    machines = Machines()
    worst = 0.0
    os.environ[TCP_ONLY] = "1"
    with interruptible(), on_cores(machines.servers), temporary_directory() as source:
        tree.generate(source / "tree", 60, 1)
        shell.run("tar -cf tree.tar tree", source, source)
        (source / "postmark.conf").write_text("set number 30\nset transactions 80\nrun\nquit\n")
        for b in options.faults:
            for name, (error, *parts) in _errors(machines, b, source, options):
                print(f"b={b}, {name:<24} {error:+5.0%}  ({', '.join(f'{part:+.0%}' for part in parts)})", flush=True)
                worst = max(worst, abs(error))
    return int(worst > METHOD_ERROR)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
