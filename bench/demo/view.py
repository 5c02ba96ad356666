"""The output of ``qunfs demo``: live progress (plain lines if not on a terminal), and the final table."""

import textwrap
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from rich.console import Console, Group
from rich.live import Live
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn
from rich.text import Text

from qunfs.base.formatting import counted, named

_WIDTH: Final = 79
_LABEL_WIDTH: Final = 22

MARKS: Final = {
    "correct": ("●", "green"),
    "killed": ("✗", "red"),
    "lying": ("☻", "magenta"),
}


class DemoDisplay:
    """The demo's live progress display."""

    def __init__(self, console: Console, b: int) -> None:
        self._console = console
        self._bars = Progress(
            TextColumn("  {task.description:<19}"),
            BarColumn(30),
            TaskProgressColumn(),
            TextColumn("{task.fields[note]}"),
            console=console,
        )
        self._tasks = [self._bars.add_task(label, total=1.0, note="") for label in _stage_labels(b)]
        self._events: list[Text] = []
        self._servers = Text()
        self._waiting: list[Text] = []
        self._began = 0.0

    def shown(self) -> AbstractContextManager[object]:
        """Begin the stages.  The context manager restores the terminal however they end."""
        self._began = time.monotonic()
        live = Live(get_renderable=self._render, console=self._console, refresh_per_second=5)
        return live if self._console.is_terminal else nullcontext()

    def step(self, text: str) -> None:
        """Print the current setup or teardown step."""
        self._console.print(f"{text} ...")

    def event(self, text: str) -> None:
        """Show a fault."""
        line = Text(f"  {time.monotonic() - self._began:4.1f} s  {text}", style="bold")
        self._events.append(line)
        if not self._console.is_terminal:
            self._console.print(line)

    def stage(self, number: int, share: float, rate: float) -> None:
        """Show the completed fraction of a stage, and its transactions per second."""
        self._bars.update(self._tasks[number], completed=min(share, 1.0), note=f"{rate:,.0f}/s")

    def servers(self, doing: Mapping[int, str], waiting: str | None) -> None:
        """Show the state of each server, and what stalled operations are waiting for."""
        marks = [(f" {server} {MARKS[state][0]} ", MARKS[state][1]) for server, state in doing.items()]
        self._servers = Text.assemble("  servers            ", *marks)
        self._waiting = [Text(f"  operations wait: {waiting}", style="red")] if waiting else []

    def _render(self) -> Group:
        return Group(self._bars, self._servers, *self._waiting, *self._events)


def summary(b: int, rates: Sequence[float], proofs: Sequence[Mapping[str, Any]], lies: int = 0) -> str:
    """Return the final table of a run that passed its checks.

    ``rates`` has each stage's transactions per second, and ``proofs`` is the client's evidence of wrong answers.
    ``lies`` is the liars' own count of their false replies.
    """
    rows: list[tuple[str, str]] = []
    for label, rate in zip(_stage_labels(b), rates, strict=True):
        speed = f"{rate:,.0f} transactions/s"
        if rows:
            speed += f", {rate / rates[0]:.0%} of the healthy speed"
        rows.append((label, speed))
    if lies:
        rows.append(("false replies", f"{lies:,}, all outvoted"))
    if proofs:
        who = named("server", [proof["server"] for proof in proofs])
        answers = sum(proof["count"] for proof in proofs)
        how = f"{counted(answers, 'answer')} from {who} contradicted the other servers, which proves a lie"
        label = "liars caught" if len(proofs) > 1 else "liar caught"
        rows.append((label, f"{how}; the client then used the others"))
    elif b:
        rows.append(("no liar caught", "the client saw no proof in time; give more --files"))
    rows.append(("result checked", "PostMark's counts are right and it left no file behind"))
    indent = " " * _LABEL_WIDTH
    return "\n".join(
        textwrap.fill(text, _WIDTH, initial_indent=label.ljust(_LABEL_WIDTH), subsequent_indent=indent)
        for label, text in rows
    )


def _stage_labels(b: int) -> list[str]:
    faults = [f"{counted(b, 'server')} dead", f"{counted(b, 'server')} lying"] if b else []
    return ["all servers healthy", *faults]
