"""The replicas of a cluster that run on this machine: started on their own, found by pid files, stopped for certain.

A replica writes its number to ``DIR/run/server-I.pid``.  The file outlives a killed process, and the number may by
then be another program's: a process counts, and is signalled, only when ``/proc/PID/cmdline`` names the replica
and it works in this very directory.
"""

import contextlib
import fcntl
import os
import re
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from qunfs.base.paths import absolute, make_folder, open_log, read_small, replacing, write_draft
from qunfs.base.system_errors import process_remedy
from qunfs.host import whereabouts
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

START_SECONDS_MAX: Final = 60.0
"""Opening a large store takes a while; a replica that does not listen by then never will."""

STOP_SECONDS_MAX: Final = 10.0
"""A replica stops between two commits; one that takes longer is stuck and gets SIGKILL."""

POLL_SECONDS: Final = 0.02
LINKS_MAX: Final = 40
"""As many as Linux follows in one path (path_resolution(7))."""

_PID_BYTES: Final = 8
"""As many as the largest number and the end of its line have."""
LOG_TAIL_BYTES: Final = 4096
LISTENING: Final = "0A"
"""The state column of /proc/net/tcp for a listening socket."""

SERVER_SET: Final = "QUNFS_SERVER_SET"
"""This environment variable is behind --set.  It tells a replica to which set of a resize it belongs."""

NO_METRICS: Final = "QUNFS_NO_METRICS"
"""This environment variable makes a replica ignore --metrics."""

SERVE: Final = "qunfs.cli.main serve"
"""The module that runs a replica, and its first argument."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Those that this process started, kept so that they are reaped when they end."""


# Any process


def arguments_of(pid: int) -> list[str]:
    """The command line of a process; empty when it is gone or a zombie."""
    try:
        raw = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return []
    return [os.fsdecode(word) for word in raw.split(b"\0")[:-1]]


def variable_of(pid: int, name: str) -> str | None:
    """Return an environment variable that a process was started with."""
    with contextlib.suppress(OSError):
        for entry in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
            if entry.startswith(prefix := os.fsencode(f"{name}=")):
                return os.fsdecode(entry.removeprefix(prefix))
    return None


def children_of(pid: int) -> list[int]:
    """Return the child processes of a process."""
    found = []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if b"\nPPid:\t%d\n" % pid in Path("/proc", name, "status").read_bytes():
                found.append(int(name))
    return found


def canonical(path: str | Path, start: str | Path = ".") -> Path:
    """An absolute path without links, found without touching its last part: that may be a mount that hangs."""
    if not os.path.isabs(path):
        path = absolute(Path(start)) / path
    whole = Path(os.path.normpath(path))
    return Path(os.path.realpath(whole.parent)) / whole.name


def followed(path: Path) -> Path:
    """The same, and where it leads if its last part is a link."""
    whole = canonical(path)
    for _ in range(LINKS_MAX):
        try:
            whole = canonical(os.readlink(whole), whole.parent)
        except OSError:  # no link; the kernel knows that of a mount point without asking whoever serves it
            break
    return whole


def names_path(pid: int, path: Path) -> bool:
    """Whether an argument of a process is ``path``; relative ones are seen from the process's directory."""
    return path_in(pid, arguments_of(pid)[1:], path)


def works_in(pid: int, cluster: "Cluster") -> bool:
    """Whether a process that ``DIR/run`` names is of this directory, which may be a moved one or a copy."""
    held = whereabouts.holds(pid, cluster.run_directory)
    return names_path(pid, cluster.directory) if held is None else held


def path_in(pid: int, words: Iterable[str], path: Path) -> bool:
    """Whether one of some arguments of a process is ``path``."""
    try:
        start = os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        start = "/"
    wanted = canonical(path)
    return any(canonical(word, start) == wanted for word in words if Path(word).name == wanted.name)


def wait_gone(pids: Sequence[int], seconds_max: float) -> list[int]:
    """Wait for processes to end; those that did not."""
    end = time.monotonic() + seconds_max
    left = [pid for pid in pids if _runs(pid)]
    while left and time.monotonic() < end:
        time.sleep(POLL_SECONDS)
        left = [pid for pid in left if _runs(pid)]
    return left


def send_signal(pid: int, number: signal.Signals) -> None:
    """Signal a process; one that is already gone is no error.  Raises LocalError when it belongs to someone else."""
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
    """Start a program in a session of its own; its process number."""
    env = {**os.environ, **(variables or {})}
    child = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log, start_new_session=True, cwd="/", env=env)
    _children[child.pid] = child
    while child.poll() is None and not arguments_of(child.pid):
        time.sleep(0)  # the kernel says that a program has been started a moment before it shows its command line
    return child.pid


def tail_of(log: Path, start: int = 0) -> str:
    """The last line that a log got after byte ``start``; says so when there is none."""
    try:
        with log.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(start if start <= size else 0, size - LOG_TAIL_BYTES))  # it may have been rotated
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


def set_to_serve(cluster: "Cluster", server: int) -> "Cluster":
    """Return the cluster with the set to which this process's server belongs.  Raises LocalError.

    Unless that is given, it is the first set that has the server's folder on this machine.
    """
    if (given := os.environ.get(SERVER_SET, "")).isdecimal():
        return cluster.require_set(int(given))
    return next((one for one in cluster.sets() if server < one.n and one.server_directory(server).is_dir()), cluster)


def is_retired(cluster: "Cluster", server: int) -> bool:
    """Return whether a resize has removed the server that this process is to run."""
    if (given := os.environ.get(SERVER_SET, "")).isdecimal():
        return int(given) < cluster.version and all(one.server_set != int(given) for one in cluster.sets())
    if any(server < one.n and os.path.lexists(one.server_directory(server)) for one in cluster.sets()):
        return False
    # A missing folder alone proves nothing, since its disk may not be mounted yet.
    if server < cluster.n and cluster.is_here(server):
        return False
    was_here = any(re.fullmatch(rf"(\d+\.)?{server}", path.name) for path in cluster.directory.glob("servers/*"))
    return was_here or (cluster.server_set > 1 and server >= cluster.n)


def log_directory(cluster: "Cluster") -> Path:
    """Where the processes of a cluster write their logs."""
    return cluster.directory / "log"


def server_log(cluster: "Cluster", server: int) -> Path:
    """The log of a replica that :func:`start` started."""
    return log_directory(cluster) / f"server-{cluster.label(server)}.log"


def replica_pid(cluster: "Cluster", server: int) -> int | None:
    """The process that runs a replica on this machine, or None."""
    try:
        pid = int(read_small(_pid_file(cluster, server)))
    except (OSError, ValueError) as error:
        if isinstance(error, OSError) and process_remedy(error):  # that does not say that none runs
            raise
        return None
    words = arguments_of(pid) if pid > 0 and _runs(pid) else []
    numbers = [after for word, after in pairwise(words) if word == "--server"]
    joined = [word.removeprefix("--server=") for word in words if word.startswith("--server=")]
    return pid if str(server) in numbers + joined and works_in(pid, cluster) else None


@contextlib.contextmanager
def registered(cluster: "Cluster", server: int) -> Iterator[None]:
    """The block runs a replica: others find this process.  Raises LocalError when the replica runs already."""
    running = _enter(cluster, server, os.getpid())
    if running != os.getpid():
        raise LocalError(f"server {server} runs already as process {running}; stop it with: kill {running}")
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            _strike(cluster, server, os.getpid())


def start(cluster: "Cluster", server: int, arguments: Sequence[str] = (), module: str = SERVE) -> int:
    """Start a replica in a session of its own, logging to its log; its process number.

    ``module`` is the Python module to run, with a first argument if it needs one; ``arguments`` go last.
    """
    log = server_log(cluster, server)
    command = [sys.executable, "-m", *module.split(), str(cluster.directory), "--server", str(server), *arguments]
    with _writing(cluster):
        output = open_log(log)
    with output:
        pid = detached(command, output, variables={SERVER_SET: str(cluster.server_set)})
    _enter(cluster, server, pid)
    return pid


def start_and_wait(
    cluster: "Cluster",
    servers: Sequence[int],
    arguments: Sequence[str] = (),
    *,
    module: str = SERVE,
    on_listening: Callable[[int], None] | None = None,
) -> None:
    """Start replicas and wait until each one listens; of the same that somebody else starts meanwhile one is enough.

    Raises LocalError that names the first one that died or stayed silent, with the last line of its log.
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
                _strike(cluster, server, pid)
                other = replica_pid(cluster, server)
                if other is not None and _is_started_with(other, module, arguments):
                    pids[server] = other
                    continue
                raise _ended(cluster, server, "did not start", sizes[server])
            elif time.monotonic() > end:
                log = server_log(cluster, server)
                raise LocalError(f"server {server} does not listen after {START_SECONDS_MAX:.0f} s (log: {log})")
        time.sleep(POLL_SECONDS)
    for server, pid in listening.items():
        if not _runs(pid):  # what it has stored is damaged where it looked only then
            _strike(cluster, server, pid)
            raise _ended(cluster, server, "has stopped again", sizes[server])


def _ended(cluster: "Cluster", server: int, how: str, log_start: int) -> LocalError:
    """The error of a replica that has ended, with its last words."""
    log = server_log(cluster, server)
    reason = tail_of(log, log_start).removeprefix("qunfs: ")
    return LocalError(f"server {server} {how}: {reason} (log: {log})")


def options_of(pid: int) -> list[str] | None:
    """Return the ``arguments`` that :func:`start` gave a replica, or None if something else has started it."""
    words, called = arguments_of(pid), ["-m", *SERVE.split()]
    match words[1 + len(called) :]:
        case [_, "--server", _, *options] if words[1 : 1 + len(called)] == called:
            return options
    return None


def stop(cluster: "Cluster", servers: Sequence[int], seconds_max: float = STOP_SECONDS_MAX) -> dict[int, bool]:
    """Stop replicas with SIGTERM, after ``seconds_max`` with SIGKILL: for each that ran, whether it needed SIGKILL."""
    running = {server: pid for server in servers if (pid := request_stop(cluster, server)) is not None}
    stuck = wait_gone(list(running.values()), seconds_max)
    for pid in stuck:
        send_signal(pid, signal.SIGKILL)
    if wait_gone(stuck, STOP_SECONDS_MAX):
        raise LocalError(f"processes {stuck} survive SIGKILL: they wait for the disk; try again when it answers")
    for server, pid in running.items():
        _strike(cluster, server, pid)
    return {server: pid in stuck for server, pid in running.items()}


def request_stop(cluster: "Cluster", server: int) -> int | None:
    """Ask a replica to stop, without waiting; its process number, None when it does not run on this machine."""
    pid = replica_pid(cluster, server)
    if pid is not None:
        send_signal(pid, signal.SIGTERM)
    return pid


def kill(cluster: "Cluster", server: int) -> None:
    """Kill a replica on the spot, as a crash would."""
    pid = replica_pid(cluster, server)
    if pid is None:
        raise LocalError(f"server {server} does not run on this machine")
    send_signal(pid, signal.SIGKILL)
    wait_gone([pid], STOP_SECONDS_MAX)


def listens(pid: int, port: int) -> bool:
    """Whether a process has a listening TCP socket on a port; asked of the kernel, so that no connection is made.

    The tables of all sockets take it milliseconds: they are looked at when the process has one to look for.
    """
    held = {target for _, target in whereabouts.open_files(pid)}
    return any(link.startswith("socket:") for link in held) and any(link in held for link in _listening(port))


def _listening(port: int) -> Iterator[str]:
    """The sockets of this machine that listen on a port, as links in /proc/PID/fd name them."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError):
            for row in Path(table).read_text("ascii").splitlines()[1:]:
                fields = row.split()
                local_port = int(fields[1].rpartition(":")[2], 16)
                if fields[3] == LISTENING and local_port == port:
                    yield f"socket:[{fields[9]}]"


def _pid_file(cluster: "Cluster", server: int) -> Path:
    return cluster.run_directory / f"server-{cluster.label(server)}.pid"


@contextlib.contextmanager
def _writing(cluster: "Cluster") -> Iterator[None]:
    """Errors of the disk within the block are LocalErrors."""
    try:
        yield
    except OSError as error:
        where = error.filename or cluster.directory
        remedy = "run this as its owner" if isinstance(error, PermissionError) else "free space or repair the disk"
        raise LocalError(f"cannot write {where} ({error.strerror}): {remedy}") from error


@contextlib.contextmanager
def _pid_files(cluster: "Cluster") -> Iterator[None]:
    """Nobody else changes pid files within the block: of two that start a replica, one sees the other's."""
    directory = os.open(cluster.run_directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
    finally:
        os.close(directory)


def _enter(cluster: "Cluster", server: int, pid: int) -> int:
    """Name the process that runs a replica, unless another one does; whichever it is then."""
    path = _pid_file(cluster, server)
    with _writing(cluster):
        make_folder(path.parent)
    with _writing(cluster), _pid_files(cluster):
        running = replica_pid(cluster, server)
        if running is not None and running != pid:
            return running
        try:
            with replacing(path) as draft:  # a reader never sees half a number
                write_draft(draft, f"{pid}\n")
        except OSError:  # a full disk; after a crash the old file is still there and takes another number
            if not path.exists():
                raise
            with path.open("r+b", buffering=0) as file:
                file.write(f"{pid}\n".encode().ljust(_PID_BYTES, b"\n"))
    return pid


def _strike(cluster: "Cluster", server: int, pid: int) -> None:
    """A process runs a replica no more."""
    path = _pid_file(cluster, server)
    with contextlib.suppress(FileNotFoundError, ValueError), _pid_files(cluster):
        if int(read_small(path)) == pid:
            path.unlink()


def _is_started_with(pid: int, module: str, arguments: Sequence[str]) -> bool:
    """Whether a replica is what :func:`start` would start with these."""
    words, last = arguments_of(pid), list(arguments)
    called = ["-m", *module.split()]
    return words[1 : 1 + len(called)] == called and words[len(words) - len(last) :] == last


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def raise_descriptor_limit() -> None:
    """Allow this process as many descriptors as it may have.  Each open file of a mount or NFS server holds one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
