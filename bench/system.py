"""Create a temporary cluster with replicas and a mount for a benchmark, and remove all of it afterwards.

Each process of the cluster has the temporary directory on its command line, and each mount point is below that
directory.  Cleanup can therefore find everything, even if setup was interrupted halfway.
"""

import contextlib
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, Final, NoReturn

from qunfs import cluster
from qunfs.base import libc
from qunfs.base.formatting import quoted
from qunfs.base.own_code import arguments_of, daemon_environment, python_command
from qunfs.base.trees import remove_tree
from qunfs.cluster import Cluster
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.daemons.mount_options import as_words, parse_options
lazy from qunfs.server.blocks.supervisor import require_running

QUNFS: Final = tuple(python_command("qunfs.cli.main"))
INTERRUPTIONS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STOP_SECONDS_MAX: Final = 10.0
MOUNT_END_SECONDS_MAX: Final = 5.0
_MS_PRIVATE: Final = 1 << 18
REMOUNT_SECONDS_MAX: Final = 60.0
"""Timeout for unmounting.  It is long because a mount flushes all pending writes before it exits."""
IN_USE_SECONDS_MAX: Final = 5.0
_PLACES: Final = ("/tmp", "/var/tmp")  # noqa: S108 - each cluster gets a new private directory there


class Interrupted(KeyboardInterrupt):
    """Raised when the benchmark receives SIGINT, SIGTERM or SIGHUP."""


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Raise Interrupted in the ``with`` block on the first SIGINT, SIGTERM or SIGHUP, and ignore further signals.

    SIGHUP stays ignored if it is ignored now, as under nohup.
    """

    def on_signal(number: int, frame: FrameType | None) -> NoReturn:  # noqa: ARG001 - signal handler signature
        _ignore_interruptions()
        raise Interrupted(signal.Signals(number).name)

    heeded = [one for one in INTERRUPTIONS if one != signal.SIGHUP or signal.getsignal(one) != signal.SIG_IGN]
    before = {number: signal.signal(number, on_signal) for number in heeded}
    try:
        yield
    except Interrupted as interruption:
        print(f"qunfs: interrupted by {interruption}; nothing is left behind", file=sys.stderr)
        raise
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _ignore_interruptions() -> None:
    for number in INTERRUPTIONS:
        signal.signal(number, signal.SIG_IGN)


@dataclass(frozen=True, slots=True)
class System:
    """A running cluster under benchmark, with its mount point and working directories.

    ``scratch`` is a directory for the benchmark's own files, on the same local file system as ``directory``.
    """

    directory: Path
    cluster: Cluster
    mountpoint: Path
    scratch: Path
    durability: str
    delay_ms: float = 0
    """Simulated network delay on the servers' replies to clients."""
    is_temporary: bool = True
    """True if the cluster was created for the benchmark, which may then modify or damage it freely."""
    allowed_clients: Sequence[str] = ()
    """The clients that the benchmark may use, if it may not use all."""

    @property
    def clients(self) -> list[str]:
        """Names of the clients that the benchmark may use."""
        return [*self.allowed_clients] or [client.name for client in self.cluster.clients]

    @property
    def arguments(self) -> list[str]:
        """Command-line arguments for the cluster's replicas."""
        return ["--durability", self.durability]

    def as_server(self, module: str) -> str:
        """Return the arguments to ``python -m`` that run a server module with any network delay."""
        return f"qunfs.bench.distant {self.delay_ms} {module}" if self.delay_ms else module

    def statistics(self) -> dict[str, float]:
        """Return the statistics that the cluster's mount process last published, at most a second or two ago."""
        for record in mounts.records(self.cluster):
            return dict(record.statistics)
        return {}

    def waiting(self) -> str | None:
        """Return a description of what the mount's operations are blocked on, or None."""
        return next((record.waiting for record in mounts.records(self.cluster)), None)


def system_in(directory: Path, made: Cluster, durability: str, **more: Any) -> System:
    """Make a mount point and a scratch directory in a temporary directory.  ``more`` are further fields."""
    system = System(directory, made, directory / "mnt", directory / "scratch", durability, **more)
    system.mountpoint.mkdir()
    system.scratch.mkdir()
    return system


def _ignore_step(step: str) -> None:
    """Discard a progress message."""


@contextlib.contextmanager
def temporary_replicas(
    b: int,
    durability: str,
    where: Path | None = None,
    on_step: Callable[[str], object] = _ignore_step,
    *,
    amend: Callable[[Cluster], Cluster] = lambda made: made,
    delay_ms: float = 0,
    **settings: Any,
) -> Iterator[System]:
    """Run a temporary cluster, without a mount, during the ``with`` block.  Raises LocalError if setup fails.

    Its files go below ``where``, or by default below :func:`default_place`.  ``on_step`` receives progress messages.
    ``settings`` go to :func:`cluster.create`, and ``amend`` may change its result before the replicas start.

    Use this inside :func:`interruptible`, so that the cluster is stopped and removed however the block ends.
    """
    with temporary_directory(where, on_step) as directory:
        on_step("making keys and certificates")
        made = amend(cluster.create(directory / "cluster", b=b, **settings))
        on_step(f"starting the replicas, {made.n} of them")
        system = system_in(directory, made, durability, delay_ms=delay_ms)
        processes.start_and_wait(made, range(made.n), system.arguments, module=system.as_server(processes.SERVE))
        if made.replicates_contents:
            require_running(made, range(made.n))
        yield system


@contextlib.contextmanager
def temporary_directory(where: Path | None = None, on_step: Callable[[str], object] = _ignore_step) -> Iterator[Path]:
    """Create a temporary directory.  On exit, stop all processes and mounts that use it, and remove it."""
    directory = Path(where or default_place()).absolute() / f"qunfs-{os.getpid()}-{secrets.token_hex(4)}"
    try:
        try:
            directory.mkdir(mode=0o700)
        except OSError as error:
            raise LocalError(f"{directory}: {error.strerror}; choose another place") from error
        try:
            yield directory
        finally:
            on_step("unmounting and stopping everything")
            tear_down(directory)
    finally:  # Tear down again, in case a signal arrived between the end of the block and the first tear_down().
        tear_down(directory)


def default_place() -> Path:
    """Return where temporary clusters go: $TMPDIR if it is set, or else /tmp or /var/tmp, whichever is on a disk."""
    usual = Path(tempfile.gettempdir())
    if os.environ.get("TMPDIR"):
        return usual
    writable = [Path(place) for place in (usual, *_PLACES) if os.access(place, os.W_OK)]
    return next((place for place in writable if not storage_of(place)["in_memory"]), usual)


def storage_of(directory: Path) -> dict[str, Any]:
    """Return the result fields that describe a directory's file system, on which the cost of fsync depends."""
    mountpoint, kind = mounts.mount_of(directory.resolve())
    is_ram_disk = (mounts.source_at(mountpoint) or "").startswith(("/dev/zram", "/dev/ram"))
    return {
        "file_system": kind,
        "in_memory": is_ram_disk or kind in ("tmpfs", "ramfs", "devtmpfs"),
        "has_journal": _has_journal(directory, kind),
    }


def _has_journal(directory: Path, kind: str) -> bool | None:
    """Return whether a directory's file system has a journal, or None if that is unknown."""
    if kind == "xfs":
        return True
    device = directory.stat().st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    try:
        return Path("/sys/fs/ext4", name, "journal_task").read_text().strip() != "<none>"
    except OSError:  # Another type of file system, or a container without /sys.
        return None


def scratch_name() -> str:
    """Return a random name for a scratch directory that is created among a user's files."""
    return f"qunfs-bench-{secrets.token_hex(6)}"


def mount(system: System, options: str = "", client: str | None = None) -> None:
    """Mount a running cluster.  Raises LocalError with the reason if that fails."""
    run_checked(mount_command(system, system.mountpoint, [options], client))


def mount_command(system: System, mountpoint: Path, options: Sequence[str], client: str | None) -> list[str]:
    """Return the command that mounts a running cluster.  Later ``options`` override earlier ones."""
    merged = ",".join(as_words(parse_options(options, later_wins=True)))
    flags = [*(["-o", merged] if merged else []), *(["--client", client] if client else [])]
    return [*QUNFS, "mount", str(system.cluster.directory), str(mountpoint), *flags]


def command_line(system: System, *words: str) -> list[str]:
    """Return the argument list for a qunfs command that takes the cluster directory as its last argument."""
    return [*QUNFS, *words, str(system.cluster.directory)]


def run_checked(command: list[str]) -> None:
    """Run one of qunfs's programs in ``/`` and in a session of its own.  Raises LocalError with its error message."""
    process = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        start_new_session=True,
        cwd="/",
        env=daemon_environment(),
    )
    if process.returncode != 0:
        error_lines = process.stderr.strip().splitlines() or [f"{quoted(*command)} ended with {process.returncode}"]
        raise LocalError(error_lines[-1].removeprefix("qunfs: ").removeprefix("Error: Invalid value: "))


def unmount(system: System) -> None:
    """Unmount the cluster, retrying briefly while another program, such as a file manager, keeps it busy.

    Raises LocalError.
    """
    end = time.monotonic() + IN_USE_SECONDS_MAX
    while True:
        try:
            mounts.unmount(system.mountpoint, seconds_max=REMOUNT_SECONDS_MAX)
            return
        except LocalError:
            if mounts.filesystem_at(system.mountpoint) is None or time.monotonic() > end:
                raise
        time.sleep(processes.POLL_SECONDS)


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Put off SIGINT, SIGTERM and SIGHUP until the block has ended.  If it fails, its error takes their place."""
    arrived: list[int] = []

    def on_signal(number: int, frame: FrameType | None) -> None:  # noqa: ARG001 - signal handler signature
        _ignore_interruptions()  # Children inherit this, so that another Ctrl-C does not end them.
        arrived.append(number)

    heeded = [number for number in INTERRUPTIONS if signal.getsignal(number) != signal.SIG_IGN]
    before = {number: signal.signal(number, on_signal) for number in heeded}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    if arrived:
        signal.raise_signal(arrived[0])


def tear_down(directory: Path) -> None:
    """Stop all processes and mounts of a temporary cluster, and remove its directory.  Safe to call twice."""
    with uninterrupted():
        stop_all(directory)
        remove_tree(directory, ignore_errors=True)


def stop_all(directory: Path) -> None:
    """Stop all processes and mounts that use ``directory``, but keep the directory."""
    with uninterrupted():
        _signal_all(directory, signal.SIGKILL, program="postmark")
        detach_below(directory)
        processes.wait_gone(_signal_all(directory, signal.SIGTERM, program="mount"), MOUNT_END_SECONDS_MAX)
        processes.wait_gone(_signal_all(directory, signal.SIGTERM), STOP_SECONDS_MAX)
        left = processes.wait_gone(_signal_all(directory, signal.SIGKILL), STOP_SECONDS_MAX)
        detach_below(directory)  # A mount may have been starting at the first attempt.
        if left:
            raise LocalError(f"processes {left} could not be stopped; their files are in {directory}")


def detach_below(directory: Path) -> None:
    """Detach all mounts at or below a directory, even busy ones, and none elsewhere.  Raises LocalError."""
    points = mounts.mounted_below(directory)
    for point in points:  # After "mount --rbind", an unmount would otherwise propagate to the original.
        with contextlib.suppress(OSError):  # Only root may do either.
            libc.call("mount", None, bytes(point), None, _MS_PRIVATE, None)
    for point in points:
        try:
            mounts.detach(point)
        except LocalError:  # The mount is busy, for example as a shell's working directory.
            mounts.detach(point, lazy=True)


def _signal_all(directory: Path, number: signal.Signals, program: str = "") -> list[int]:
    """Send a signal to the processes that :func:`processes_of` finds, and return their PIDs."""
    found = processes_of(directory, program)
    for pid in found:
        processes.send_signal(pid, number)
    return found


def processes_of(directory: Path, program: str = "") -> list[int]:
    """Return the PIDs of other processes whose command line contains ``directory``, and ``program`` if given.

    The directory's name is unique, so no unrelated process matches.
    """
    pids = []
    for pid in processes.all_pids():
        arguments = arguments_of(pid)
        uses_directory = any(str(directory) in argument for argument in arguments)
        is_program = not program or any(Path(argument).name == program for argument in arguments)
        if uses_directory and is_program and pid != os.getpid():
            pids.append(pid)
    return pids
