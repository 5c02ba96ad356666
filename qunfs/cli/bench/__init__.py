"""The ``qunfs bench`` commands, one module per benchmark.

A command parses its options, runs a workload from ``qunfs.bench``, and defines the columns of its result table.  Read
:mod:`nfs` first, as a short example.  Four modules are shared: :mod:`options` (common options), :mod:`output` (progress
in a ``BenchmarkProgress``, results in a ``ResultWriter``), :mod:`levels` (fault injection options) and
:mod:`target_options` (the clusters and other file systems to compare).
"""

import typer

from qunfs.cli.bench import (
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

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None)


@app.callback()
def top() -> None:
    """Run benchmarks.

    Each benchmark sets up what it needs, and leaves behind only the output files that you ask for.

    \b
    Example:
      qunfs bench counter --faults 0-5 --clients 1,16 --json counter.json --plot plots
      qunfs bench postmark --faults 1 --durability async

    Exit codes: 0 measured, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """


for command in (
    attack.attack,
    counter.counter,
    compare.compare,
    contention.contention,
    contents.contents,
    creates.creates,
    nfs.nfs,
    nfs_server.nfs_server,
    postmark.postmark,
    registers.registers,
    report.report,
    resize.resize,
    room.room,
    scale.scale,
    snapshot.snapshot,
    soak.soak,
    sync.sync,
    work.work,
):
    app.command(no_args_is_help=False)(command)
