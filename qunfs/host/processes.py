"""Find a cluster's daemons on this machine by their locks (:mod:`.lock_files`), and start and stop its replicas."""

import contextlib
import fcntl
import os
import re
import resource
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

from qunfs.base import lookups, records
from qunfs.base.own_code import daemon_environment, python_command
from qunfs.base.paths import absolute, make_folder, open_for_appending, open_log
from qunfs.host import daemon_records, deaths, lock_files, protocol_18
from qunfs.host.daemon_records import Daemon, Stage
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.cluster import Cluster

START_SECONDS_MAX: Final = 60.0
"""Timeout for a replica to start listening.  It is long because opening a large store takes a while."""

STOP_SECONDS_MAX: Final = 10.0
"""Time from SIGTERM to SIGKILL.  A replica stops between two disk commits, so one that takes longer is stuck."""

POLL_SECONDS: Final = 0.02
LINKS_MAX: Final = 40
"""Maximum symbolic links to follow in one path, as in Linux (path_resolution(7))."""

LOG_TAIL_BYTES: Final = 4096

SERVER_SET: Final = "QUNFS_SERVER_SET"
"""Environment variable behind --set, which selects whether a replica is an old or a new server during a resize."""

NO_METRICS: Final = "QUNFS_NO_METRICS"
"""Environment variable that makes a replica ignore --metrics."""

_LAUNCH: Final = "QUNFS_LAUNCH"
"""Environment variable by which :func:`start` tells a replica what to record as its ``launch``."""

SERVE: Final = "qunfs.cli.main serve"
"""The module that runs a replica, and its first argument."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Child processes by pid, kept so that they can be reaped when they exit."""


# General process helpers


def children_of(pid: int) -> list[int]:
    """Return the child processes of a process, or [] if it has exited.

    psutil would read ``stat`` of every process.  That is slow, and can block (see ``arguments_of``).
    """
    children: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):  # The thread may have ended.
                children += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return children


def all_pids() -> list[int]:
    """Return the processes that this one can see."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def canonical(path: str | Path, start: str | Path = ".") -> Path:
    """Return an absolute path with the symbolic links in its parent resolved.

    The last component is not accessed, because it may be a hung mount.
    """
    if not os.path.isabs(path):
        path = absolute(Path(start)) / path
    whole = Path(os.path.normpath(path))
    return Path(os.path.realpath(whole.parent)) / whole.name


def followed(path: Path) -> Path:
    """Return the :func:`canonical` path, also following symbolic links in the last component."""
    whole = canonical(path)
    for _ in range(LINKS_MAX):
        try:
            whole = canonical(os.readlink(whole), whole.parent)
        except OSError:  # Not a link.  The kernel can tell that for a mount point without querying its daemon.
            break
    return whole


def wait_gone(pids: Sequence[int], seconds_max: float) -> list[int]:
    """Wait up to ``seconds_max`` for processes to exit, and return those that are still running.

    ``psutil.wait_procs`` would wait for a zombie whose parent does not reap it, as is common in a container.
    """
    end = time.monotonic() + seconds_max
    left = [pid for pid in pids if _runs(pid)]
    while left and time.monotonic() < end:
        time.sleep(POLL_SECONDS)
        left = [pid for pid in left if _runs(pid)]
    return left


def send_signal(pid: int, number: signal.Signals) -> None:
    """Send a signal, ignoring a process that has already exited.  Raises LocalError if it is out of reach."""
    if pid == 0:  # kill(2) would take that for this process's own group.
        raise LocalError("its process is in another container or on another machine; run this there")
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
    except PermissionError as error:
        raise LocalError(f"process {pid} belongs to another user; run this as that user or as root") from error


def detached(
    command: Sequence[str],
    log: BinaryIO,
    variables: Mapping[str, str] | None = None,
) -> int:
    """Start a program in a new session, and return its pid."""
    env = {**daemon_environment(), **(variables or {})}
    child = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, cwd="/", env=env
    )
    _children[child.pid] = child
    return child.pid


def tail_of(log: Path, start: int = 0) -> str:
    """Return the last non-empty line of a log after byte ``start``, or a message that there is none."""
    try:
        with log.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            # The log may have been rotated since ``start`` was taken.
            file.seek(max(start if start <= size else 0, size - LOG_TAIL_BYTES))
            lines = file.read().decode(errors="replace").split("\n")
    except OSError as error:
        return f"no log ({error.strerror})"
    return next((line.strip() for line in reversed(lines) if line.strip()), "it left no message")


def _runs(pid: int) -> bool:
    """Return whether a process has a thread that has not exited.  Its last thread frees its locks."""
    if (child := _children.get(pid)) is not None:
        if child.poll() is None:
            return True
        _children.pop(pid, None)
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
    except OSError:
        return False
    return not (b"\nState:\tZ" in status and b"\nThreads:\t1\n" in status)


# Daemons


def replica(cluster: Cluster, server: int) -> Daemon:
    """Return the present or last process of a replica."""
    return protocol_18.replica(daemon_records.read(_replica_file(cluster, server)))


def replica_pid(cluster: Cluster, server: int) -> int | None:
    """Return the :attr:`Daemon.pid` of a replica."""
    return replica(cluster, server).pid


def block_server(cluster: Cluster, server: int) -> Daemon:
    """Return the present or last process of a block server."""
    found = daemon_records.read(block_server_file(cluster, server))
    return protocol_18.daemon(found, cluster.blocks_directory(server))


def upkeep(cluster: Cluster) -> Daemon:
    """Return the present or last process of the upkeep that ``qunfs up`` starts."""
    path = upkeep_file(cluster)
    return protocol_18.daemon(daemon_records.read(path), path.with_suffix(".pid"))


def without_records(directory: Path) -> list[Daemon]:
    """Return the replicas and upkeep that still run, although their records were deleted from this directory."""
    run = Path(os.path.realpath(absolute(directory) / "run"))
    deleted = (found for pid in all_pids() for found in lock_files.deleted_by(pid, "server-*.json", "upkeep.json"))
    return [daemon_records.parsed(state) for path, state in deleted if path.parent == run]


def _replica_file(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"server-{cluster.label(server)}.json"


def block_server_file(cluster: Cluster, server: int) -> Path:
    """Return the path of a block server's record."""
    return cluster.run_directory / f"blocks-{cluster.label(server)}.json"


def upkeep_file(cluster: Cluster) -> Path:
    """Return the path of upkeep's record."""
    return cluster.run_directory / "upkeep.json"


def await_lock(pid: int, find: Callable[[], Daemon]) -> bool:
    """Wait until a child holds the lock of the daemon that ``find`` returns.  Return False if it exits or is late."""
    end = time.monotonic() + START_SECONDS_MAX
    while find().pid != pid:
        if not _runs(pid) or time.monotonic() > end:
            return False
        time.sleep(POLL_SECONDS)
    return True


def await_end(daemons: Sequence[Daemon], seconds_max: float) -> list[Daemon]:
    """Wait until daemons have freed their locks and exited, and return those that have not after ``seconds_max``."""
    end = time.monotonic() + seconds_max
    while True:
        left = [one for one in daemons if one.pid and (_runs(one.pid) or lock_files.again(one.state).pid == one.pid)]
        if not left or time.monotonic() > end:
            return left
        time.sleep(POLL_SECONDS)


def end_all(daemons: Sequence[Daemon], seconds_max: float = STOP_SECONDS_MAX) -> list[Daemon]:
    """End daemons with SIGTERM, and after ``seconds_max`` with SIGKILL.  Return the latter.  Raises LocalError."""
    for daemon in daemons:
        if daemon.pid:
            send_signal(daemon.pid, signal.SIGTERM)
    stuck = await_end(daemons, seconds_max)
    for daemon in stuck:
        signal_daemon(daemon, signal.SIGKILL)
    if pids := [daemon.pid for daemon in await_end(stuck, STOP_SECONDS_MAX)]:
        raise LocalError(f"processes {pids} survive SIGKILL: they wait for the disk; try again when it answers")
    for daemon in daemons:
        require_in_reach(daemon)
    return stuck


def signal_daemon(daemon: Daemon, number: signal.Signals) -> None:
    """Send a signal to a daemon, if it runs.  Raises LocalError."""
    require_in_reach(daemon)
    if daemon.pid is not None:
        send_signal(daemon.pid, number)


def require_in_reach(daemon: Daemon) -> None:
    """Raise LocalError if a daemon runs out of this process's sight, or may do so."""
    path = daemon.state.path
    if daemon.state.is_unreadable:
        raise LocalError(f"{path} cannot be read, so {path.stem} may be running; run this as its owner or as root")
    if daemon.pid == 0:
        raise LocalError(f"{path.stem} runs in another container or on another machine; run this there")


# Replicas


def _named_set() -> int | None:
    text = os.environ.get(SERVER_SET, "")
    return int(text) if text.isdecimal() else None


def set_to_serve(cluster: Cluster, server: int) -> Cluster:
    """Return the cluster as seen by this process's set of servers, old or new during a resize.  Raises LocalError.

    Unless SERVER_SET names the set, it is the first one that has the server's directory on this machine.
    """
    named_set = _named_set()
    if named_set is not None:
        return cluster.require_set(named_set)
    return next(
        (one for one in cluster.sets() if server < one.n and lookups.is_dir(one.server_directory(server))), cluster
    )


def is_retired(cluster: Cluster, server: int) -> bool:
    """Return whether a resize has removed the server that this process is to run."""
    named_set = _named_set()
    if named_set is not None:
        return named_set < cluster.version and all(one.server_set != named_set for one in cluster.sets())
    if any(server < one.n and os.path.lexists(one.server_directory(server)) for one in cluster.sets()):
        return False
    # A missing directory alone proves nothing, since its disk may not be mounted yet.
    if server < cluster.n and cluster.is_here(server):
        return False
    was_here = any(
        re.fullmatch(rf"(\d+\.)?{server}", path.name) for path in lookups.glob(cluster.directory, "servers/*")
    )
    return was_here or (cluster.server_set > 1 and server >= cluster.n)


def log_directory(cluster: Cluster) -> Path:
    """Return the directory in which a cluster's processes write their logs."""
    return cluster.directory / "log"


def server_log(cluster: Cluster, server: int) -> Path:
    """Return the log file of a replica started by :func:`start`."""
    return log_directory(cluster) / f"server-{cluster.label(server)}.log"


@contextlib.contextmanager
def registered(cluster: Cluster, server: int, **fields: Any) -> Iterator[Daemon]:
    """Be a replica within the block, and yield its previous process.  Raises LocalError if the replica already runs.

    ``fields`` go into the record.
    """
    last = replica(cluster, server)
    path = _replica_file(cluster, server)
    launch = records.load(tuple[str, ...], os.environ.pop(_LAUNCH, "[]"))
    with contextlib.ExitStack() as stack:
        is_claimed = False
        if last.pid is None:
            with _writing(cluster), contextlib.suppress(BlockingIOError):
                stack.enter_context(daemon_records.claimed(path, launch=launch, **fields))
                is_claimed = True
        if not is_claimed:
            pid = last.pid or replica_pid(cluster, server)
            where = f"as process {pid}; stop it with: kill {pid}" if pid else "in another container or machine"
            raise LocalError(f"server {server} runs already {where}")
        protocol_18.forget_replica(path)
        yield last


def start(cluster: Cluster, server: int, arguments: Sequence[str] = (), module: str = SERVE) -> int:
    """Start a replica in a new session with its output in its log file.  Return its pid once it runs or has failed.

    ``module`` is the Python module to run, followed by a first argument if it needs one.  ``arguments`` go last.
    """
    pid = _spawn(cluster, server, arguments, module)
    await_lock(pid, lambda: replica(cluster, server))
    return pid


def _spawn(cluster: Cluster, server: int, arguments: Sequence[str], module: str) -> int:
    command = python_command(*module.split(), str(cluster.directory), "--server", str(server), *arguments)
    launch = records.save([*module.split(), *arguments]).decode()
    with _writing(cluster):
        make_folder(cluster.run_directory)
        log = open_log(server_log(cluster, server))
    with log:
        return detached(command, log, variables={SERVER_SET: str(cluster.server_set), _LAUNCH: launch})


def start_and_wait(
    cluster: Cluster,
    servers: Sequence[int],
    arguments: Sequence[str] = (),
    *,
    module: str = SERVE,
    on_listening: Callable[[int], None] | None = None,
    on_progress: Callable[[str], None] = lambda _: None,
) -> None:
    """Start replicas and wait until each is listening.

    If another process concurrently starts the same replica with the same arguments, that one counts.  Raises LocalError
    for the first replica that exits (quoting the last line of its log) or does not listen in time.  The time does
    not run while a replica converts its data, and ``on_progress`` gets each new report of that.
    """
    sizes = {server: _size(server_log(cluster, server)) for server in servers}
    pids: dict[int, int] = {}
    waiting = list(servers)
    end = time.monotonic() + START_SECONDS_MAX
    reports: set[str] = set()

    def is_listening(server: int) -> bool:
        nonlocal end
        has_exited = not _runs(pids[server])
        found = replica(cluster, server)
        if found.pid is not None and (progress := found.record.progress):
            if progress not in reports:
                reports.add(progress)
                on_progress(progress)
            end = time.monotonic() + START_SECONDS_MAX
        if has_exited and (found.pid is None or found.record.launch != (*module.split(), *arguments)):
            raise _ended(cluster, server, pids[server], "did not start", sizes[server])
        return found.state.is_listening and (has_exited or found.pid == pids[server])

    try:
        for server in servers:
            pids[server] = _spawn(cluster, server, arguments, module)
        while waiting:
            time.sleep(POLL_SECONDS)
            for server in filter(is_listening, list(waiting)):
                waiting.remove(server)
                if on_listening is not None:
                    on_listening(server)
            if waiting and time.monotonic() > end:
                log = server_log(cluster, waiting[0])
                raise LocalError(f"server {waiting[0]} does not listen after {START_SECONDS_MAX:.0f} s (log: {log})")
    except BaseException:
        for server, pid in pids.items():  # Until a replica has its lock, ``qunfs down`` would miss it.
            await_lock(pid, partial(replica, cluster, server))
        raise
    for server, pid in pids.items():
        if replica_pid(cluster, server) is None:  # A replica may find its store damaged after it has begun to listen.
            wait_gone([pid], STOP_SECONDS_MAX)
            raise _ended(cluster, server, pid, "has stopped again", sizes[server])


def _ended(cluster: Cluster, server: int, pid: int, how: str, log_start: int) -> LocalError:
    """Return the error for a replica that has exited, with the signal that ended it or the last line of its log."""
    log = server_log(cluster, server)
    last = replica(cluster, server)
    if last.record.pid == pid and (death := deaths.death_of(last)):
        return LocalError(f"server {server} {how}: {death}; for the remedy, see: qunfs status DIR")
    reason = tail_of(log, log_start).removeprefix("qunfs: ")
    return LocalError(f"server {server} {how}: {reason} (log: {log})")


def stop(cluster: Cluster, servers: Sequence[int], seconds_max: float = STOP_SECONDS_MAX) -> dict[int, bool]:
    """Stop replicas with SIGTERM, and after ``seconds_max`` with SIGKILL.

    Return a map from each replica that was running to whether it needed SIGKILL.
    """
    found = {server: replica(cluster, server) for server in servers}
    stuck = end_all(list(found.values()), seconds_max)
    for server, daemon in found.items():
        if daemon.state.is_deleted:  # The copy of its record would say that it was killed.
            with contextlib.suppress(OSError):
                daemon_records.leave(_replica_file(cluster, server), replace(daemon.record, stage=Stage.ENDED))
    return {server: daemon in stuck for server, daemon in found.items() if daemon.pid is not None}


@contextlib.contextmanager
def _writing(cluster: Cluster) -> Iterator[None]:
    """Convert an OSError within the block to a LocalError with advice."""
    try:
        yield
    except OSError as error:
        where = error.filename or cluster.directory
        remedy = "run this as its owner" if isinstance(error, PermissionError) else "free space or repair the disk"
        raise LocalError(f"cannot write {where} ({error.strerror}): {remedy}") from error


@contextlib.contextmanager
def maintenance_lock(cluster: Cluster) -> Iterator[None]:
    """Keep other commands from rebuilding, replacing or rotating a server within the block.  Raises LocalError."""
    with _writing(cluster):
        lock = open_for_appending(cluster.run_directory / "maintenance.lock")
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LocalError(
                "nothing changed: another command is rebuilding, replacing or rotating a server; "
                "try again when the cluster is healthy: qunfs status DIR"
            ) from None
        yield


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def raise_descriptor_limit() -> None:
    """Raise the file descriptor limit to the hard limit.  Each open file and each connection needs one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
