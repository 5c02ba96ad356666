"""The ``qunfs bench`` commands.

A command turns its options into jobs and cells (:mod:`cell_options`), and has :mod:`running` measure them.  The rows
then go to :mod:`outputs`.  :mod:`options` has the options that commands share, and :mod:`progress` the progress line.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import typer

from qunfs.bench.commands import agent, attack, compare, contention, counter, creates, nfs, postmark, report, room, work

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
    "Measure your job": (
        compare.compare,
        postmark.postmark,
        work.work,
        report.report,
    ),
    "Repeat the Q/U paper's experiments": (
        counter.counter,
        contention.contention,
        nfs.nfs,
    ),
    "Measure parts of qunfs": (
        room.room,
        attack.attack,
        creates.creates,
    ),
}
for heading, commands in _SECTIONS.items():
    for command in commands:
        app.command(no_args_is_help=False, rich_help_panel=heading)(command)
app.command(hidden=True)(agent.agent)
