"""Start a cluster's replicas on this machine as daemons, find them by their pid files, and stop them reliably.

A replica writes its pid to ``DIR/run/server-I.pid``.  The file outlives a killed process, and the pid may then be
reused by another program.  So a process counts as the replica, and is signalled, only if its command line names
the replica and the process belongs to this cluster directory.

Each function imports psutil for itself, because every command imports this module and most inspect no process.
"""

import contextlib
import fcntl
import os
import re
import resource
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from qunfs.base import btrfs, lookups
from qunfs.base.own_code import daemon_environment, module_words, python_command
from qunfs.base.paths import absolute, make_folder, open_for_appending, open_log, read_small, replacing
from qunfs.base.system_errors import process_remedy
from qunfs.host import deaths, directory_tracking
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

START_SECONDS_MAX: Final = 60.0
"""Timeout for a replica to start listening.  It is long because opening a large store takes a while."""

STOP_SECONDS_MAX: Final = 10.0
"""Time from SIGTERM to SIGKILL.  A replica stops between two disk commits, so one that takes longer is stuck."""

POLL_SECONDS: Final = 0.02
LINKS_MAX: Final = 40
"""Maximum symbolic links to follow in one path, as in Linux (path_resolution(7))."""

_PID_BYTES: Final = 8
"""Length of the largest pid plus a newline."""
LOG_TAIL_BYTES: Final = 4096

SERVER_SET: Final = "QUNFS_SERVER_SET"
"""Environment variable behind --set, which selects whether a replica is an old or a new server during a resize."""

NO_METRICS: Final = "QUNFS_NO_METRICS"
"""Environment variable that makes a replica ignore --metrics."""

SERVE: Final = "qunfs.cli.main serve"
"""The module that runs a replica, and its first argument."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Child processes by pid, kept so that they can be reaped when they exit."""


# General process helpers


@contextlib.contextmanager
def if_inspectable() -> Iterator[None]:
    """Leave the block if psutil cannot inspect a process, because it is gone, a zombie or another user's."""
    import psutil

    with contextlib.suppress(psutil.Error, OSError, ValueError):  # ValueError means a negative pid.
        yield


def arguments_of(pid: int) -> list[str]:
    """Return a process's command line, or [] if it has exited or is a zombie.

    psutil would read the process's ``stat`` first, which blocks while its exec waits for a hung mount.
    """
    return _strings_in(f"/proc/{pid}/cmdline")


def variable_of(pid: int, name: str) -> str | None:
    """Return an environment variable that a process was started with.  psutil would change line ends in it."""
    for entry in _strings_in(f"/proc/{pid}/environ"):
        key, _, value = entry.partition("=")
        if key == name:
            return value
    return None


def _strings_in(path: str) -> list[str]:
    """Return the NUL-terminated strings in a file of /proc, or [] if it cannot be read."""
    try:
        raw = Path(path).read_bytes()
    except OSError:
        return []
    return [os.fsdecode(word) for word in raw.split(b"\0")[:-1]]


def children_of(pid: int) -> list[int]:
    """Return the child processes of a process, or [] if it has exited.

    psutil would read ``stat`` of every process.  That is slow, and can block (see :func:`arguments_of`).
    """
    children: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):  # The thread may have ended.
                children += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return children


def command_lines() -> Iterator[tuple[int, list[str]]]:
    """Yield the pid and the command line of each process."""
    import psutil

    for pid in psutil.pids():
        yield pid, arguments_of(pid)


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


def names_path(pid: int, path: Path) -> bool:
    """Return whether ``path`` is among a process's arguments, resolving them against its working directory."""
    import psutil

    start = "/"
    with if_inspectable():
        start = psutil.Process(pid).cwd() or start
    wanted = canonical(path)
    return any(canonical(word, start) == wanted for word in arguments_of(pid)[1:] if Path(word).name == wanted.name)


def works_in(pid: int, cluster: Cluster) -> bool:
    """Return whether a process listed in ``DIR/run`` belongs to this cluster directory, even after a move or copy."""
    held = directory_tracking.holds(pid, cluster.run_directory)
    return names_path(pid, cluster.directory) if held is None else held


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
    """Send a signal, ignoring a process that has already exited.  Raises LocalError if it is another user's."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
    except PermissionError as error:
        raise LocalError(f"process {pid} belongs to another user; run this as that user or as root") from error


def detached(
    command: Sequence[str],
    log: BinaryIO,
    stdin: BinaryIO | int = subprocess.DEVNULL,
    variables: Mapping[str, str] | None = None,
) -> int:
    """Start a program in a new session, and return its pid."""
    env = {**daemon_environment(), **(variables or {})}
    child = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log, start_new_session=True, cwd="/", env=env)
    _children[child.pid] = child
    while child.poll() is None and not arguments_of(child.pid):
        time.sleep(0)  # Just after exec, /proc may not show the command line yet.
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
    child = _children.get(pid)
    if child is not None and child.poll() is not None:
        del _children[pid]
    return bool(arguments_of(pid))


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


def _recorded_pid(cluster: Cluster, server: int) -> int | None:
    """Return the number in a replica's pid file, which may be stale, or None if there is none."""
    try:
        return int(read_small(_pid_file(cluster, server)))
    except (OSError, ValueError) as error:
        # This process lacks resources, which does not mean that the replica is down.
        if isinstance(error, OSError) and process_remedy(error):
            raise
        return None


def replica_pid(cluster: Cluster, server: int) -> int | None:
    """Return the pid of a replica on this machine, or None if it is not running."""
    pid = _recorded_pid(cluster, server)
    if pid is None or pid <= 0 or not _runs(pid):
        return None
    words = arguments_of(pid)
    numbers = [after for word, after in pairwise(words) if word == "--server"]
    joined = [word.removeprefix("--server=") for word in words if word.startswith("--server=")]
    is_this_replica = str(server) in numbers + joined and works_in(pid, cluster)
    return pid if is_this_replica else None


@contextlib.contextmanager
def registered(cluster: Cluster, server: int) -> Iterator[None]:
    """Record this process in a replica's pid file within the block.  Raises LocalError if the replica already runs."""
    running = _claim_pid_file(cluster, server, os.getpid())
    if running != os.getpid():
        raise LocalError(f"server {server} runs already as process {running}; stop it with: kill {running}")
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            _remove_pid_file(cluster, server, os.getpid())


def start(cluster: Cluster, server: int, arguments: Sequence[str] = (), module: str = SERVE) -> int:
    """Start a replica in a new session with its output in its log file, and return its pid.

    ``module`` is the Python module to run, followed by a first argument if it needs one.  ``arguments`` go last.
    """
    log = server_log(cluster, server)
    command = python_command(*module.split(), str(cluster.directory), "--server", str(server), *arguments)
    # After a downgrade, the previous release must recognize these replicas, and it expects -m as the first argument.
    command.remove("-P")
    variables = {"PYTHONSAFEPATH": "1", SERVER_SET: str(cluster.server_set)}
    with _writing(cluster):
        output = open_log(log)
    with output:
        pid = detached(command, output, variables=variables)
    _claim_pid_file(cluster, server, pid)
    return pid


def start_and_wait(
    cluster: Cluster,
    servers: Sequence[int],
    arguments: Sequence[str] = (),
    *,
    module: str = SERVE,
    on_listening: Callable[[int], None] | None = None,
) -> None:
    """Start replicas and wait until each is listening.

    If another process concurrently starts the same replica with the same arguments, that one counts.  Raises LocalError
    for the first replica that exits (quoting the last line of its log) or does not listen in time.
    """
    sizes = {server: _size(server_log(cluster, server)) for server in servers}
    pids = {server: start(cluster, server, arguments, module) for server in servers}
    end = time.monotonic() + START_SECONDS_MAX
    listening: dict[int, int] = {}
    while pids:
        for server, pid in list(pids.items()):
            if listens(pid, cluster.servers[server].port):
                listening[server] = pids.pop(server)
                if on_listening is not None:
                    on_listening(server)
            elif not _runs(pid):
                _remove_pid_file(cluster, server, pid)
                other = replica_pid(cluster, server)
                if other is not None and _is_started_with(other, module, arguments):
                    pids[server] = other
                    continue
                raise _ended(cluster, server, pid, "did not start", sizes[server])
            elif time.monotonic() > end:
                log = server_log(cluster, server)
                raise LocalError(f"server {server} does not listen after {START_SECONDS_MAX:.0f} s (log: {log})")
        time.sleep(POLL_SECONDS)
    for server, pid in listening.items():
        if not _runs(pid):  # A replica may find its store damaged only after it has begun to listen.
            _remove_pid_file(cluster, server, pid)
            raise _ended(cluster, server, pid, "has stopped again", sizes[server])


def _ended(cluster: Cluster, server: int, pid: int, how: str, log_start: int) -> LocalError:
    """Return the error for a replica that has exited, with the signal that ended it or the last line of its log."""
    log = server_log(cluster, server)
    death = deaths.last_death(cluster, server)
    if death and death.pid == pid:
        return LocalError(f"server {server} {how}: {death}; for the remedy, see: qunfs status DIR")
    reason = tail_of(log, log_start).removeprefix("qunfs: ")
    return LocalError(f"server {server} {how}: {reason} (log: {log})")


def options_of(pid: int) -> list[str] | None:
    """Return the ``arguments`` that :func:`start` gave a replica, or None if something else has started it."""
    match module_words(arguments_of(pid)):
        case [module, command, _, "--server", _, *options] if [module, command] == SERVE.split():
            return options
    return None


def stop(cluster: Cluster, servers: Sequence[int], seconds_max: float = STOP_SECONDS_MAX) -> dict[int, bool]:
    """Stop replicas with SIGTERM, and after ``seconds_max`` with SIGKILL.

    Return a map from each replica that was running to whether it needed SIGKILL.
    """
    pids = {server: request_stop(cluster, server) for server in servers}
    running = {server: pid for server, pid in pids.items() if pid is not None}
    stuck = _wait_or_kill(list(running.values()), seconds_max)
    for server, pid in running.items():
        _remove_pid_file(cluster, server, pid)
    return {server: pid in stuck for server, pid in running.items()}


def stop_deleted(directory: Path) -> int:
    """Stop the replicas whose cluster directory was deleted from this path, with their pid files.  Return how many."""
    pids = [
        pid
        for pid, words in command_lines()
        if "serve" in words
        and any(word.partition("=")[0] == "--server" for word in words)
        and directory_tracking.holds_deleted(pid, directory / "run")
    ]
    for pid in pids:
        send_signal(pid, signal.SIGTERM)
    _wait_or_kill(pids, STOP_SECONDS_MAX)
    return len(pids)


def _wait_or_kill(pids: Sequence[int], seconds_max: float) -> list[int]:
    """Wait for processes to exit, kill those that have not after ``seconds_max``, and return the latter."""
    stuck = wait_gone(pids, seconds_max)
    for pid in stuck:
        send_signal(pid, signal.SIGKILL)
    if wait_gone(stuck, STOP_SECONDS_MAX):
        raise LocalError(f"processes {stuck} survive SIGKILL: they wait for the disk; try again when it answers")
    return stuck


def request_stop(cluster: Cluster, server: int) -> int | None:
    """Send SIGTERM to a replica without waiting.  Return its pid, or None if it is not running on this machine."""
    pid = replica_pid(cluster, server)
    if pid is not None:
        send_signal(pid, signal.SIGTERM)
    return pid


def kill(cluster: Cluster, server: int) -> None:
    """Kill a replica with SIGKILL, as if it had crashed."""
    pid = replica_pid(cluster, server)
    if pid is None:
        raise LocalError(f"server {server} does not run on this machine")
    send_signal(pid, signal.SIGKILL)
    wait_gone([pid], STOP_SECONDS_MAX)


def listens(pid: int, port: int) -> bool:
    """Return whether a process listens on a TCP port, without connecting to it."""
    import psutil

    with if_inspectable():
        sockets = psutil.Process(pid).net_connections("tcp")
        return any(each.status == psutil.CONN_LISTEN and each.laddr[1:] == (port,) for each in sockets)
    return False


def _pid_file(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"server-{cluster.label(server)}.pid"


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


@contextlib.contextmanager
def _pid_files_locked(cluster: Cluster) -> Iterator[None]:
    """Lock the pid files within the block, so that of two processes starting a replica, one sees the other."""
    directory = os.open(cluster.run_directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
    finally:
        os.close(directory)


def _claim_pid_file(cluster: Cluster, server: int, pid: int) -> int:
    """Write ``pid`` to a replica's pid file unless another process runs the replica.  Return the pid that won."""
    path = _pid_file(cluster, server)
    with _writing(cluster):
        make_folder(path.parent)
    with _writing(cluster), _pid_files_locked(cluster):
        # A replica usually finds its own pid there, and so starts without loading psutil.
        if _recorded_pid(cluster, server) != pid:
            running = replica_pid(cluster, server)
            if running is not None:
                return running
        write_pid_file(path, pid)
    return pid


def write_pid_file(path: Path, pid: int) -> None:
    """Write a pid file.  On a full disk, overwrite the previous run's file in place.  Raises OSError."""
    try:
        _replace_pid_file(path, pid)
    except OSError:
        if not lookups.exists(path):
            if not lookups.exists(_spare_of(path)):
                raise
            _spare_of(path).rename(path)
        with path.open("r+b", buffering=0) as file:
            file.write(f"{pid}\n".encode().ljust(_PID_BYTES, b"\n"))


def _replace_pid_file(path: Path, pid: int) -> None:
    """Write a pid file that can be overwritten on a full disk.  A reader never sees a partial pid."""
    with replacing(path) as draft:
        draft.unlink(missing_ok=True)
        with draft.open("xb") as file:
            data = f"{pid}\n".encode()
            if btrfs.uuid_of(path.parent) is not None:
                btrfs.set_nocow(file.fileno())
                data = data.ljust(btrfs.NOT_INLINE_BYTES, b"\n")
            file.write(data)


def _spare_of(pid_file: Path) -> Path:
    return pid_file.with_name(f".{pid_file.name}.spare")


def _remove_pid_file(cluster: Cluster, server: int, pid: int) -> None:
    """Remove a replica's pid file if it still contains ``pid``.  Keep it as a spare: a full disk takes no new file."""
    path = _pid_file(cluster, server)
    with contextlib.suppress(FileNotFoundError, ValueError), _pid_files_locked(cluster):
        if int(read_small(path)) == pid:
            try:
                path.replace(_spare_of(path))
            except OSError:
                path.unlink()


def _is_started_with(pid: int, module: str, arguments: Sequence[str]) -> bool:
    """Return whether a process's command line matches what :func:`start` builds from these arguments."""
    words = module_words(arguments_of(pid))
    called = module.split()
    return words[: len(called)] == called and words[len(words) - len(arguments) :] == list(arguments)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def raise_descriptor_limit() -> None:
    """Raise the file descriptor limit to the hard limit.  Each open file and each connection needs one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
