"""``qunfs demo``: run PostMark on a temporary cluster while replicas crash and lie."""

import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from qunfs.cli.bench.options import FILES_MAX
from qunfs.cli.bench.postmark import FILES, TRANSACTIONS
from qunfs.cli.options import Durability, DurabilityOption
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.bench.system import System
    from qunfs.bench.workloads.postmark.postmark import Counts, Progress
    from qunfs.cli.demo_faults import FaultInjector
    from qunfs.cli.demo_replay import PostmarkReplay
    from qunfs.cli.demo_view import DemoDisplay

STALL_SECONDS_MAX: Final = 120.0
"""Timeout after which the demo fails if neither PostMark nor the client's counters have advanced."""

SETTLE_SECONDS: Final = 1.5
"""Time to wait for the mount's final counters, which it publishes once a second."""


def demo(
    malevolent: Annotated[
        int, typer.Option("-b", min=0, metavar="N", help="Lying (Byzantine) servers to tolerate.")
    ] = 1,
    durability: DurabilityOption = Durability.ASYNC,
    files: Annotated[
        int, typer.Option(min=1, max=FILES_MAX, metavar="N", help="Files that PostMark starts with.")
    ] = FILES,
    transactions: Annotated[
        int, typer.Option(min=10, metavar="N", help="Transactions that PostMark runs.")
    ] = TRANSACTIONS,
) -> None:
    """Run a benchmark while replicas crash and lie.

    The demo starts a cluster, mounts it and runs PostMark on the mount.  Halfway through, b replicas are killed and
    then restarted; after that, b others give wrong answers.  At the end, PostMark's counts are checked and tables show
    what happened.  Everything is in a temporary directory that is removed afterwards, even after Ctrl-C.

    Without FUSE or the postmark program, the same operations and faults run through the client library instead, on
    names and attributes only.

    \b
    Example:
      qunfs demo
      qunfs demo -b 2 --files 500 --transactions 2000

    Exit codes: 0 PostMark's counts are right, 1 they are not or the run failed, 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.machine import warn_if_uncompiled
    from qunfs.bench.system import interruptible, temporary_replicas
    from qunfs.bench.workloads.postmark import postmark, postmark_trace
    from qunfs.cli.demo_replay import PostmarkReplay
    from qunfs.cli.demo_view import DemoDisplay
    from qunfs.cli.output import console

    if transactions > postmark.COUNT_MAX:
        raise LocalError(f"PostMark counts only up to {postmark.COUNT_MAX}; give fewer transactions")
    may_mount = _check_machine()
    out = console()
    began = time.monotonic()
    out.print(f"b={malevolent}, durability {durability}, PostMark with {files} files and {transactions} transactions")
    if malevolent == 0:
        out.print("b=0 tolerates no fault: one replica, and the part with crashes and lies is left out")
    view = DemoDisplay(out, transactions)
    with interruptible():
        expected = postmark_trace.counts(files, transactions)
        with temporary_replicas(malevolent, durability.value, on_step=view.step) as system:
            replay = None if may_mount and _mount(system, view) else PostmarkReplay(system, files, transactions)
            _run(system, replay, view, expected, files, transactions)
    out.print(f"nothing is left of it; {time.monotonic() - began:.0f} s in all")
    warn_if_uncompiled()


def _check_machine() -> bool:
    """Return whether FUSE and PostMark are available.  If not, print which is missing."""
    from qunfs.bench.workloads.postmark.postmark import find_program
    from qunfs.host.fuse_checks import require_fuse

    try:
        find_program()
        require_fuse()
    except LocalError as error:
        _announce_replay(error)
        return False
    return True


def _mount(system: "System", view: "DemoDisplay") -> bool:
    """Mount the system.  Return False if the kernel refuses, as it does in an unprivileged container."""
    from qunfs.bench.system import mount

    view.step("mounting")
    try:
        mount(system)
    except LocalError as error:
        if "cannot be mounted" not in str(error):  # Any other failure is a problem in qunfs, and must not be hidden.
            raise
        _announce_replay(error)
        return False
    print(f"mounted on {system.mountpoint}", flush=True)
    return True


def _announce_replay(reason: LocalError) -> None:
    print(reason)
    print("continuing without a mount: PostMark's metadata operations go through the client library", flush=True)


def _run(
    system: "System",
    replay: "PostmarkReplay | None",
    view: "DemoDisplay",
    expected: "Counts",
    files: int,
    transactions: int,
) -> None:
    """Run PostMark, or its replay without a mount, with faults.  Print the results; raise LocalError if wrong."""
    from qunfs.bench.workloads.postmark import postmark
    from qunfs.bench.workloads.postmark.mounted import check
    from qunfs.cli.demo_faults import FaultInjector
    from qunfs.cli.demo_view import tables
    from qunfs.cli.output import console
    from qunfs.health.status_queries import cluster_status

    client = replay or system
    story = FaultInjector(system, view.event)
    watch = _ProgressWatcher(client, story, view)
    with view:
        if replay:
            result = replay.run(watch)
        else:
            result = postmark.run(system.mountpoint, system.scratch, files, transactions, watch)
        on_time = story.finished
        story.complete()
    if not replay:
        time.sleep(SETTLE_SECONDS)
    console().print(tables(result, cluster_status(system.cluster).rows(), story.roles, client.statistics()))
    check(result, expected)
    if not replay and (left := list(system.mountpoint.iterdir())):
        raise LocalError(f"PostMark deleted everything, yet the mount shows {len(left)} names")
    console().print("PostMark's counts are right and it left no file behind")
    if not on_time:
        console().print("the run was too short for all its faults; give more --transactions to see PostMark meet them")


class _ProgressWatcher:
    """A PostMark progress callback that injects the faults, updates the display and aborts a stalled run."""

    def __init__(self, client: "System | PostmarkReplay", story: "FaultInjector", view: "DemoDisplay") -> None:
        self._client, self._story, self._view = client, story, view
        self._last: object = None
        self._advanced_at = time.monotonic()

    def __call__(self, progress: "Progress") -> None:
        self._story.advance(progress)
        statistics, waiting = self._client.statistics(), self._client.waiting()
        self._view.progress(progress, self._story.doing, statistics, waiting)
        state = (progress.phase, progress.tenths, progress.share, statistics.get("operations"))
        if state != self._last:
            self._last, self._advanced_at = state, time.monotonic()
        elif time.monotonic() - self._advanced_at > STALL_SECONDS_MAX:
            raise LocalError(f"no progress for {STALL_SECONDS_MAX:.0f} s: {waiting or 'the reason is unknown'}")
