"""The display of ``qunfs top``, which computes rates from successive samples of the counters.

Each refresh queries the replicas' status and reads the records of this machine's mounts.  The problems below the table
also need a full health check, which runs less often.
"""

import contextlib
import itertools
import os
import signal
import sys
import termios
import time
import tty
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import trio
from rich.console import Console
from rich.control import Control
from rich.text import Text

from qunfs.admin.health.collect import collect
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.status_queries import status_through
from qunfs.admin.health.view import ClusterView
from qunfs.cli.remedies import causes
from qunfs.cli.replica_view import FIGURES, headline, problem_lines
from qunfs.cli.text_layout import columns, wrapped
from qunfs.client.driver.client import QuClient
from qunfs.daemons.client_process import RECORD_SECONDS
from qunfs.host import mounts
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.protocol.model.evidence import SuspicionReason

_COLLECT_EVERY_S: Final = 15.0
"""Interval between full health checks, which also poll the block servers and the records of gc and scrub.

A poll opens new connections, which would distort the rates if it happened at every refresh.
"""
_Rates = Mapping[str, tuple[Sequence[str], float]]
"""Map from column heading to the counters that it sums, and the divisor that gives its unit."""
_REPLICA_RATES: Final[_Rates] = {
    **{name.removeprefix("object "): (keys, 1) for name, keys in FIGURES.items()},
    "cpu%": (["cpu_s"], 0.01),
    "fsyncs": (["fsyncs"], 1),
    "kB": (["wire_bytes"], 1000),
}
_MOUNT_RATES: Final[_Rates] = {
    "updates": (["updates"], 1),
    "queries": (["queries"], 1),
    "local": (["queries answered here", "read lease hits", "updates gathered"], 1),
    "retries": (["retries"], 1),
    "kB": (["wire_bytes"], 1000),
    "block kB": (["block_wire_bytes"], 1000),
}


class _CounterSample(NamedTuple):
    """One sample of the counters of all replicas and local mounts."""

    at: float
    status: ClusterStatus
    records: dict[int, mounts.MountRecord]
    """Map from the pid of each local mount to its status record."""
    recorded_at: dict[int, float]
    """Map from the pid of each local mount to the time at which it wrote that record, on the same clock as ``at``."""


async def watch(core: QuClient, delay_s: float, iterations: int | None) -> None:
    """Print the tables ``iterations`` times or, if that is None, until the user quits."""
    console = Console()
    if iterations or not sys.stdout.isatty() or console.is_dumb_terminal:
        await _show(core, delay_s, iterations, lambda frame: print(frame, end="\n\n", flush=True))
        return
    while (number := await _run_full_screen(core, console, delay_s)) is not None:
        signal.raise_signal(number)  # The terminal is restored by now.  After Ctrl-Z and fg, the loop continues here.


async def _run_full_screen(core: QuClient, console: Console, delay_s: float) -> int | None:
    """Run the full-screen display until q is pressed or a signal arrives.  Return the signal, if any."""
    with (
        trio.open_signal_receiver(signal.SIGTERM, signal.SIGTSTP) as signals,
        _cbreak_mode(),
        console.screen() as screen,
    ):
        number = None
        screen.update(Text("querying the replicas; q quits"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_show, core, delay_s, None, lambda frame: _draw(console, screen.update, frame))
            nursery.start_soon(_cancel_at_q, nursery.cancel_scope)
            number = await anext(signals)
            nursery.cancel_scope.cancel()
    return number


def _draw(console: Console, update: Callable[[Text], None], frame: str) -> None:
    lines = frame.splitlines()
    hidden = len(lines) - console.height + 1
    foot = "q quits"
    if hidden > 0:
        foot = f"{hidden} more lines need a taller window; {foot}"
    console.control(Control.home())
    update(Text("\n".join([*lines[: console.height - 1], foot])))


@contextlib.contextmanager
def _cbreak_mode() -> Iterator[None]:
    """Put the terminal into cbreak mode for the block, so that keys are read without waiting for Enter."""
    if not os.isatty(0):
        yield
        return
    before = termios.tcgetattr(0)
    try:
        tty.setcbreak(0, termios.TCSANOW)
        yield
    finally:
        with contextlib.suppress(termios.error):  # The terminal may have been closed.
            termios.tcsetattr(0, termios.TCSANOW, before)


async def _cancel_at_q(scope: trio.CancelScope) -> None:
    while os.isatty(0):
        await trio.lowlevel.wait_readable(0)
        if os.read(0, 1) in (b"q", b"Q", b""):
            scope.cancel()
            return


async def _show(core: QuClient, delay_s: float, iterations: int | None, show: Callable[[str], None]) -> None:
    client = next(one.name for one in core.cluster.clients if one.index == core.index)

    async def collect_view() -> ClusterView:
        return await trio.to_thread.run_sync(collect, core.cluster, client, abandon_on_cancel=True)

    view = await collect_view()
    before = await _sample(core)
    for _ in itertools.islice(itertools.count(), iterations):
        await trio.sleep_until(before.at + delay_s)
        now = await _sample(core)
        if abs(time.time() - view.now) > _COLLECT_EVERY_S:
            view = await collect_view()
        show("\n".join(_frame(view, before, now)))
        before = now


async def _sample(core: QuClient) -> _CounterSample:
    at = trio.current_time()
    records = {record.pid: record for record in mounts.records(core.cluster)}
    recorded_at = {pid: at - min(RECORD_SECONDS, mounts.record_age(core.cluster, pid)) for pid in records}
    return _CounterSample(at, await status_through(core), records, recorded_at)


def _frame(view: ClusterView, before: _CounterSample, now: _CounterSample) -> Iterator[str]:
    seconds = now.at - before.at
    yield from wrapped(f"{time.strftime('%H:%M:%S')}  {headline(now.status)}; numbers are per second")
    yield ""
    rows = [_replica(server, before.status, now.status, seconds) for server in range(now.status.cluster.n)]
    yield from columns(["replica", "state", *_REPLICA_RATES], rows, texts=2, needed=4)
    if view.resize is None:  # During a resize, the health check may have queried the other set of servers.
        view = replace(view, status=now.status, rows=now.status.rows(), mounts=list(now.records.values()))
    for _, line in problem_lines(causes(view)):
        yield from wrapped(line)
    if not now.records:
        return
    yield ""
    rows = [_mount(pid, before, now) for pid in now.records]
    heads = ["mount", *_MOUNT_RATES, "reqs", "ms/req"]
    yield from columns(heads, rows, texts=1, needed=len(heads))
    counts = [f"{count} from replica {server}" for server, count in sorted(_outvoted(now.records.values()).items())]
    yield from wrapped(f"answers outvoted at these mounts, in all: {', '.join(counts) or 0}")


def _outvoted(records: Iterable[mounts.MountRecord]) -> Counter[int]:
    """Count each replica's wrong answers.  A rate would hide them, since a mount avoids a liar after the first."""
    counts: Counter[int] = Counter()
    for record in records:
        for suspect in record.suspects:
            if suspect["evidence"] == SuspicionReason.WRONG_ANSWER.value:
                counts[suspect["server"]] += suspect["count"]
    return counts


def _replica(server: int, before: ClusterStatus, now: ClusterStatus, seconds: float) -> list[Any]:
    old, new = (status.replicas.get(server, ReplicaStatus({})) for status in (before, now))
    states = {"rebuilding": new.is_rebuilding, "starting": new.is_starting, "disk full": new.is_full}
    states["in a drill"] = bool(new.drill)
    state = now.cause(server) or next((state for state, is_so in states.items() if is_so), "running")
    is_same_process = 0 < old.count("uptime_s") < new.count("uptime_s")
    return [server, state, *_rates(_REPLICA_RATES, old.values if is_same_process else None, new.values, seconds)]


def _mount(pid: int, before: _CounterSample, now: _CounterSample) -> list[Any]:
    """Return a mount's table row.  Rates use the times when the mount published its counters, not the poll times."""
    old = before.records.get(pid)
    new = now.records[pid]
    seconds = max(RECORD_SECONDS, now.recorded_at[pid] - before.recorded_at.get(pid, 0))
    rates = _rates(_MOUNT_RATES, old.statistics if old else None, new.statistics, seconds)
    if old is None or mounts.REQUESTS not in old.statistics:  # NFS servers and snapshots do not count them.
        return [new.mountpoint, *rates, None, None]
    count, ns = (_sum(new.statistics, [key]) - old.statistics[key] for key in (mounts.REQUESTS, mounts.REQUEST_NS))
    return [new.mountpoint, *rates, f"{count / seconds:,.0f}", f"{ns / count / 1e6:,.2f}" if count > 0 else None]


def _rates(wanted: _Rates, old: Mapping[str, Any] | None, new: Mapping[str, Any], seconds: float) -> Iterator[str]:
    """Yield each column's rate per second, or a dash if there is no earlier sample or the rate is implausible."""
    for keys, unit in wanted.values():
        rate = -1 if old is None else (_sum(new, keys) - _sum(old, keys)) / seconds / unit
        yield f"{rate:,.0f}" if 0 <= rate < 1e9 else "-"


def _sum(counters: Mapping[str, Any], keys: Sequence[str]) -> float:
    values = [counters.get(key) for key in keys]
    return sum(value for value in values if isinstance(value, int | float))
