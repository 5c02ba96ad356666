"""The ``qunfs bench`` commands, one module per benchmark.

A command parses its options, runs a workload from ``qunfs.bench``, and defines the columns of its result table.  Read
:mod:`nfs` first, as a short example.  These modules are shared: :mod:`options` (common options), :mod:`progress` (the
progress line), :mod:`output` (results, in a ``ResultWriter``), :mod:`terminal_table` (fitting a table to the terminal),
:mod:`levels` (fault injection options) and :mod:`target_options` (the clusters and other file systems to compare).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import typer

from qunfs.bench.commands import (
    attack,
    compare,
    contention,
    contents,
    counter,
    creates,
    nfs,
    nfs_server,
    postmark,
    registers,
    report,
    resize,
    room,
    scale,
    snapshot,
    soak,
    sync,
    work,
)

app = typer.Typer(rich_markup_mode=None)


@app.callback()
def top() -> None:
    """Run benchmarks.

    Each benchmark sets up what it needs, and leaves behind only the output files that you ask for.

    \b
    Example:
      qunfs bench compare --faults 0-2 --quick
      qunfs bench postmark --faults 1
      qunfs bench counter --faults 0-5 --clients 1,16 --json counter.json --plot plots

    Exit codes: 0 measured, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """


_SECTIONS: Final[Mapping[str, Sequence[Callable[..., None]]]] = {
    "Measure your job": (compare.compare, postmark.postmark, report.report),
    "Repeat the Q/U paper's experiments": (counter.counter, contention.contention, nfs.nfs),
    "Measure parts of qunfs": (
        work.work,
        attack.attack,
        contents.contents,
        creates.creates,
        nfs_server.nfs_server,
        registers.registers,
        resize.resize,
        room.room,
        scale.scale,
        snapshot.snapshot,
        soak.soak,
        sync.sync,
    ),
}
for heading, commands in _SECTIONS.items():
    for command in commands:
        app.command(no_args_is_help=False, rich_help_panel=heading)(command)
