"""The output of ``qunfs demo``: live progress (plain lines if not on a terminal), and the final table."""

import textwrap
import time
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import Any, Final, Self

from rich.console import Console, Group
from rich.live import Live
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.text import Text

from qunfs.base.formatting import counted, named
from qunfs.bench.demo.faults import FaultEvent
from qunfs.bench.workloads.postmark.postmark import Phase
from qunfs.bench.workloads.postmark.postmark import Progress as PostmarkProgress

_WIDTH: Final = 79
_LABEL_WIDTH: Final = 22

PHASES: Final = (Phase.CREATION, Phase.TRANSACTIONS, Phase.DELETION)
MARKS: Final = {
    "correct": ("●", "green"),
    "killed": ("✗", "red"),
    "starting": ("◌", "yellow"),
    "lying": ("☻", "magenta"),
}


class DemoDisplay:
    """The demo's live progress display.  As a context manager, it restores the terminal however the run ends."""

    def __init__(self, console: Console, transactions: int) -> None:
        self._console = console
        self._transactions = transactions
        self._bars = Progress(
            TextColumn("  {task.description:<13}"),
            BarColumn(40),
            TaskProgressColumn(),
            TextColumn("{task.fields[note]}"),
            TimeElapsedColumn(),
            console=console,
        )
        self._tasks = {phase: self._bars.add_task(phase, total=1.0, start=False, note="") for phase in PHASES}
        self._events: list[Text] = []
        self._servers = Text()
        self._waiting: list[Text] = []
        self._live = Live(self._render(), console=console, refresh_per_second=5, transient=False)
        self._plain = ""
        self._phase = Phase.START

    def __enter__(self) -> Self:
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._console.is_terminal:
            self._live.stop()

    def step(self, text: str) -> None:
        """Print the current setup or teardown step."""
        self._console.print(f"{text} ...")

    def event(self, event: FaultEvent) -> None:
        """Show a fault."""
        line = Text(f"  {_clock(event.seconds)}  {event.text}", style="bold")
        self._events.append(line)
        if not self._console.is_terminal:
            self._console.print(line)

    def progress(self, at: PostmarkProgress, doing: Mapping[int, str], waiting: str | None) -> None:
        """Show PostMark's progress, the state of each server, and what stalled operations are waiting for."""
        self._update_bars(at)
        self._servers = Text("  servers      ")
        for server, state in doing.items():
            mark, colour = MARKS[state]
            self._servers.append(f" {server} {mark} ", style=colour)
        self._waiting = [Text(f"  operations wait: {waiting}", style="red")] if waiting else []
        if self._console.is_terminal:
            self._live.update(self._render())
            return
        plain = f"  PostMark: {at.phase}" + (f", {at.tenths} of 10" if at.phase is Phase.TRANSACTIONS else "")
        if plain != self._plain and at.phase in PHASES:
            self._console.print(plain)
            self._plain = plain

    def _update_bars(self, at: PostmarkProgress) -> None:
        """Update the progress bars.  The bars of finished phases are filled and their timers stopped."""
        order = list(Phase)
        for phase, task in self._tasks.items():
            if order.index(phase) < order.index(at.phase):
                self._bars.update(task, completed=1.0, visible=True)
                self._bars.stop_task(task)
        if at.phase not in self._tasks:
            return
        task = self._tasks[at.phase]
        if at.phase is not self._phase:
            self._bars.start_task(task)
            self._phase = at.phase
        note = ""
        if at.phase is Phase.TRANSACTIONS and at.share and at.seconds > 1:
            note = f"{at.share * self._transactions / at.seconds:,.0f}/s"
        self._bars.update(task, completed=at.share or 0.0, note=note)

    def _render(self) -> Group:
        return Group(self._bars, self._servers, *self._waiting, *self._events)


def summary(b: int, rates: Sequence[float | None], proofs: Sequence[Mapping[str, Any]], lies: int = 0) -> str:
    """Return the final table of a run that passed its checks.

    ``rates`` has each stage's transactions per second, and ``proofs`` is the client's evidence of wrong answers.
    ``lies`` is the liars' own count of their false replies.
    """
    rows = []
    healthy = rates[0]
    labels = ("all servers healthy", f"{counted(b, 'server')} dead", f"{counted(b, 'server')} lying")
    for stage, rate in enumerate(rates):
        if not rate:
            rows.append((labels[stage], "too short to time; give more --transactions"))
            continue
        speed = f"{rate:,.0f} transactions/s"
        if stage and healthy:
            speed += f", {rate / healthy:.0%} of the healthy speed"
        rows.append((labels[stage], speed))
    if lies:
        rows.append(("false replies", f"{lies:,}, all outvoted"))
    if proofs:
        who = named("server", [proof["server"] for proof in proofs])
        answers = sum(proof["count"] for proof in proofs)
        how = f"{counted(answers, 'answer')} from {who} contradicted the other servers, which proves a lie"
        label = "liars caught" if len(proofs) > 1 else "liar caught"
        rows.append((label, f"{how}; the client then used the others"))
    elif b:
        rows.append(("no liar caught", "the client saw no proof; give more --transactions"))
    rows.append(("result checked", "PostMark's counts are right and it left no file behind"))
    indent = " " * _LABEL_WIDTH
    return "\n".join(
        textwrap.fill(text, _WIDTH, initial_indent=label.ljust(_LABEL_WIDTH), subsequent_indent=indent)
        for label, text in rows
    )


def _clock(seconds: float) -> str:
    return time.strftime("%M:%S", time.gmtime(seconds))
