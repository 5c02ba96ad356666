"""The client side of ``qunfs trace``: run the command, and print the events that the mount's daemon sends.

:mod:`qunfs.daemons.trace_source` is the other side, and describes the exchange.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Final, TextIO

from qunfs.admin.mounts import trace_address
from qunfs.base import records
from qunfs.base.formatting import counted, named, plain
from qunfs.cli.output import print_message
from qunfs.cli.round_view import round_lines
from qunfs.cli.text_layout import columns, wrapped
from qunfs.cli.time_summary import time_summary
from qunfs.host import mount_daemons
from qunfs.host.mount_table import Mount
from qunfs.net.unix_sockets import is_trusted
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.lease import CHECK

_CONNECT_TIMEOUT_S: Final = 30.0
_LINGER_S: Final = 0.2
"""Time to keep tracing after the program exits, while its files are closed and the mount sends queued updates."""
_LINE: Final = "{:<10.10} {:<6} {:<15} {:<8} {:>7} {:<5} {}"
"""Format of an operation's line: program, kind, method, result, milliseconds, "local", and name or object."""
_JSON_TOTALS: Final = ("round_trips", "repairs", "outvoted", "dropped")


def run(
    traced: Mount,
    command: Sequence[str],
    output: Path | None,
    *,
    everyone: bool,
    only_totals: bool,
    protocol: bool = False,
    leases: bool = False,
    as_json: bool = False,
) -> int:
    """Run and trace a command, and return its exit code as a shell would.

    Raise LocalError if the mount does not respond or the output cannot be written.
    """
    with (
        _opened(output) as out,  # Open it first, or creating it in the mount would count as the command's work.
        _connect(traced, 0 if everyone else os.getpid(), protocol=protocol) as mount,
        mount.makefile() as received,
    ):
        began = time.monotonic_ns()
        ended = Future[int]()
        try:
            child = subprocess.Popen(command, close_fds=False)
        except OSError as error:
            print_message(f"qunfs: {plain(command[0])}: {error.strerror}")
            return 127 if isinstance(error, FileNotFoundError) else 126
        # Ignore Ctrl-C while the child runs, because the child receives the signal too.
        signal.signal(signal.SIGINT, lambda *_: None if child.returncode is None else sys.exit(130))
        signal.signal(signal.SIGTERM, lambda *_: child.terminate() if child.returncode is None else sys.exit(143))
        waiter = threading.Thread(target=_end_trace_after, args=(child, mount, ended), daemon=True)
        waiter.start()
        events = filter(None, (records.load(dict[str, Any], line) for line in received if line.endswith("\n")))
        if as_json:
            lines = _json_lines(events, only_totals)
        else:
            lines = _lines(events if leases else _without_checks(events), only_totals, lambda: ended.result() - began)
        try:
            for line in lines:
                print(line, file=out, flush=True)
        finally:
            waiter.join()
    return child.returncode if child.returncode >= 0 else 128 - child.returncode


def _connect(traced: Mount, ancestor: int, *, protocol: bool = False) -> socket.socket:
    """Connect to the trace socket of the mount's daemon, and return the socket once tracing has started.

    The mount traces the process ``ancestor`` and its descendants, or all processes if that is 0.
    """
    if (daemon := mount_daemons.serving(traced)) is not None:
        if daemon.label.is_snapshot:
            raise LocalError(f"{traced.point}: a snapshot mount cannot be traced; time the command instead")
        mount = socket.socket(socket.AF_UNIX)
        with contextlib.suppress(OSError):
            mount.settimeout(_CONNECT_TIMEOUT_S)
            mount.connect(trace_address(daemon.pid, traced.device))
            mount.sendall(b"%d%s" % (ancestor, b" protocol" if protocol else b""))
            if is_trusted(mount) and mount.recv(1, socket.MSG_PEEK):
                mount.settimeout(None)
                return mount
        mount.close()
    raise LocalError(
        f"{traced.point}: its process does not answer; run this as the user who has mounted it, or mount it again"
    )


@contextlib.contextmanager
def _opened(output: Path | None) -> Iterator[TextIO]:
    if output is None:
        yield sys.stderr
        return
    try:
        with output.open("w", encoding="utf-8") as file:
            yield file
    except OSError as error:
        raise LocalError(f"{output}: {error.strerror}; choose another file") from error


def _end_trace_after(child: subprocess.Popen[bytes], mount: socket.socket, ended: Future[int]) -> None:
    """Wait for the traced program to exit, then end the trace by shutting down the socket's sending side."""
    child.wait()
    ended.set_result(time.monotonic_ns())
    time.sleep(_LINGER_S)
    with contextlib.suppress(OSError):
        mount.shutdown(socket.SHUT_WR)


def _without_checks(events: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Drop the round trips that only check a lease, unless they show a lie, and add their number to the totals."""
    hidden = 0
    for event in events:
        rounds = event.get("rounds", [])
        kept = [report for report in rounds if report["method"] != CHECK or report["outvoted"]]
        hidden += len(rounds) - len(kept)
        if "totals" in event:
            yield event | {"totals": event["totals"] | {"lease checks": hidden}}
        elif kept or not rounds or event["kind"] != "own":
            yield event | {"rounds": kept}


def _json_lines(events: Iterable[dict[str, Any]], only_totals: bool) -> Iterator[str]:
    for event in events:
        if "totals" in event:
            totals = {name: event["totals"].get(name, 0) for name in _JSON_TOTALS}
            yield json.dumps({"totals": totals, "proofs": event.get("proofs", [])})
        elif not only_totals:
            yield json.dumps(event)


def _lines(events: Iterable[dict[str, Any]], only_totals: bool, elapsed_ns: Callable[[], int]) -> Iterator[str]:
    """Yield a line for each operation as it arrives, and then the totals, which the mount sends in its last event."""
    sums: defaultdict[str, Counter[str]] = defaultdict(Counter)
    totals: Counter[str] | None = None
    times = None
    proofs = []
    if not only_totals:
        yield _LINE.format("program", "kind", "method", "result", "ms", "", "name or object")
    for event in events:
        if "totals" in event:
            totals = Counter(event["totals"])
            times = event["times"]
            proofs = event.get("proofs", [])
            continue
        if event["kind"] != "own":  # "own" is the mount's background work, such as sending queued updates.
            sums[event["method"]].update(calls=1, local=int(event["local"]), seconds=event["seconds"])
        if not only_totals:
            yield _line(event)
            for report in event.get("rounds", ()):
                yield from round_lines(report)
    by_time = sorted(sums.items(), key=lambda item: -item[1]["seconds"])
    rows = [(method, total["calls"], total["local"], f"{total['seconds'] * 1000:.2f}") for method, total in by_time]
    yield from ("", *columns(("method", "calls", "local", "ms"), rows, texts=1, needed=4))
    if totals is None:
        yield "the mount has ended before the command"
    else:
        yield from _totals(totals)
    if times is not None:
        yield from time_summary(times, elapsed_ns())
    for proof in proofs:
        yield from ("", *wrapped(f"server {proof['server']} is proven to lie, and is asked last: {proof['text']}"))


def _line(event: dict[str, Any]) -> str:
    words = [plain(event[key]) for key in ("program", "kind", "method", "result")]
    local = "local" if event["local"] else ""
    line = _LINE.format(*words, f"{event['seconds'] * 1000:.2f}", local, plain(event["on"]))
    if event.get("outvoted"):
        line += f"  ({named('server', event['outvoted'])} outvoted)"
    return line


def _totals(totals: Counter[str]) -> Iterator[str]:
    work = f"{counted(totals['round_trips'], 'round trip')}, {counted(totals['repairs'], 'repair')}"
    if totals["blocks_put"] or totals["blocks_got"]:
        work += f", {counted(totals['blocks_put'], 'block')} written, {totals['blocks_got']} read"
    yield f"the whole mount meanwhile: {work}"
    if totals["outvoted"]:
        yield f"outvoted meanwhile: {counted(totals['outvoted'], 'wrong answer')}"
    if totals["of others"]:
        yield f"left out: {counted(totals['of others'], 'operation')} of other programs (--all shows them)"
    if totals["lease checks"]:
        yield f"left out: {counted(totals['lease checks'], 'lease check')} (--leases shows them)"
    if totals["dropped"]:
        yield f"lost: {counted(totals['dropped'], 'operation')}, because the output was too slow (try -c or -o)"
