"""Start qunfs's programs by forking a process that has imported them, since imports outlast most tests.

:func:`install` replaces the function by which ``subprocess.Popen`` forks and executes.  The new process is a true child
of the caller, with the same command line, environment, descriptors, limits and signals as after a real start.  So
neither the tests nor qunfs need to know.  Whatever a fork cannot reproduce is started for real.

A forked process first forks a server of its own, so that a replica's block server is forked too.
"""

import atexit
import fcntl
import gc
import io
import os
import pickle
import pkgutil
import resource
import runpy
import signal
import socket
import subprocess
import sys
import threading
from collections import defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from qunfs import native
from tests.support import other_clock, process_calls
lazy from tests.support.warm_up import warm_up

ROOT: Final = Path(__file__).parents[2]
_USUAL_SERVERS: Final = 2
"""Servers that take turns.  Each has its own hash seed, so replicas disagree if an answer depends on a set's order."""
_FORKED: Final = (
    "qunfs.cli.",
    "qunfs.daemons.",
    "qunfs.bench.adversary.",
    "qunfs.bench.baselines.",
    "qunfs.bench.measure.",
    "tests.maintenance.resize.killed",
    "tests.support.fuse_process",
    "tests.support.lingering",
    "tests.support.self_description",
    "tests.system.mounting.io_comparison",
)
"""How the names of the modules begin that may be forked.  One that patches Python before it imports qunfs may not."""
_START_NOTHING: Final = ("down", "dump", "fsck", "init", "inspect", "load", "locks", "nfs", "status", "umount")
"""Frequent commands that need no server of their own."""
_LIBRARIES: Final = (
    "encodings.idna",
    "psutil",
    "pydantic.plugin._loader",
    "rich.console",
    "rich.table",
    "tomllib._re",
    "typer._adapters",
)
"""What most processes import only when they first use it.  PYTHONPROFILEIMPORTTIME=1 shows such modules."""
_READ_AT_START: Final = (b"PYTHON", b"LANG", b"LC_", b"TZ", b"LD_", b"MALLOC_", b"GLIBC_", b"OPENSSL_")
"""How the names of the variables begin that a running process no longer obeys."""
_PURE: Final = os.fsencode(native.PURE)
_SEARCH_PATH: Final = (b"PYTHONPATH", b"PYTHONSAFEPATH")
_INHERITED: Final = ("Tgid", "Uid", "Gid", "Groups", "NSpgid", "NSsid", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed")
_LIMITS: Final = sorted({getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")})
_REQUEST_BYTES_MAX: Final = 1 << 18
_DESCRIPTORS_MAX: Final = 253
_real_start: Final = subprocess._fork_exec


class _Kind(NamedTuple):
    """The ways in which servers differ."""

    is_pure: bool = False
    has_other_clock: bool = False

    @classmethod
    def of(cls, environment: dict[bytes, bytes]) -> _Kind:
        return cls(bool(environment.get(_PURE)), environment.get(b"PYTHONPATH") == bytes(other_clock.HOOK))

    def applied_to(self, environment: dict[bytes, bytes]) -> dict[bytes, bytes]:
        search_path = bytes(other_clock.HOOK) if self.has_other_clock else b""
        return environment | {_PURE: b"1" if self.is_pure else b"", b"PYTHONPATH": search_path}


@dataclass(frozen=True)
class _Request:
    """A process to start.  Its directory, Popen's error pipe and its descriptors are sent along, in this order."""

    command: list[str]
    environment: dict[bytes, bytes]
    search_path: list[str]
    descriptors: list[int]
    """The numbers that its descriptors get."""
    is_session: bool
    group: int
    umask: int
    niceness: int
    scheduler: int
    limits: dict[int, tuple[int, int]]
    ignored_signals: set[int]
    blocked_signals: set[int]

    @property
    def words(self) -> list[str]:
        """The module and its arguments."""
        return self.command[self.command.index("-m") + 1 :]

    @property
    def needs_server(self) -> bool:
        """Whether the process may start others that can be forked.  If not, a server would only be in the way."""
        match self.words:
            case ["qunfs.cli.main", command, *_] if command in _START_NOTHING:
                return False
            case ["qunfs.cli.main", "serve", directory, *_] if b"QUNFS_SERVER_SET" in self.environment:
                # qunfs has started it, and has just read this file.  Local contents need no block server.
                with suppress(OSError):
                    return b"replicated" in Path(directory, "cluster.toml").read_bytes()
        is_mount = "mount" in self.words[1:3] and not {"-f", "--foreground", "--report-to"}.isdisjoint(self.words)
        return not is_mount and not self.words[0].endswith(("serve_blocks", "upkeep_run", "fuse_process"))


def _status() -> dict[str, str]:
    lines = Path("/proc/thread-self/status").read_text().splitlines()
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


def _traits(environment: dict[bytes, bytes]) -> tuple[object, ...]:
    """Return what a child of this thread would have, and a forked process can only inherit from its server."""
    return (
        {name: value for name, value in _status().items() if name.startswith(_INHERITED)},
        [os.readlink(f"/proc/thread-self/ns/{kind}") for kind in ("mnt", "net", "pid_for_children", "user", "uts")],
        Path("/proc/thread-self/cgroup").read_bytes(),
        {name: value for name, value in environment.items() if name.startswith(_READ_AT_START)}
        | dict.fromkeys(_SEARCH_PATH),
    )


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(type=socket.SOCK_SEQPACKET)


# The caller's side


class _Server:
    """A child of this process that forks on request."""

    def __init__(self, pid: int, line: socket.socket) -> None:
        self._pid = pid
        self._line = line
        self._owner = os.getpid()
        atexit.register(self._end)

    @classmethod
    def started(cls, environment: dict[bytes, bytes]) -> _Server:
        ours, theirs = _socket_pair()
        program = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from {__name__} import main; main()"
        streams = {"stdin": theirs, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with theirs:
            process = subprocess.Popen([sys.executable, "-P", "-c", program], env=environment, **streams)
        process.returncode = 0  # Popen must not track it.
        return cls(process.pid, ours)

    def fork(self, request: _Request, descriptors: list[int]) -> int | None:
        """Return the new process's id, or None if the server has ended, as it does if this system lacks something."""
        try:
            socket.send_fds(self._line, [pickle.dumps(request)], descriptors)
            answer = self._line.recv(16)
        except ConnectionError:
            return None
        return int(answer) if answer else None

    def _end(self) -> None:
        if os.getpid() == self._owner:
            self._line.close()
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)


class Starter:
    """The replacement of ``subprocess._fork_exec``."""

    def __init__(self, servers: list[_Server] | None) -> None:
        self.is_enabled = True
        self._environment = dict(os.environb)
        self._traits = _traits(self._environment)
        self._starts_servers = servers is None
        self._servers = defaultdict(deque, {_Kind.of(self._environment): deque(servers or ())})
        self._lock = threading.Lock()

    def __call__(self, *arguments: object) -> int:
        return (self.is_enabled and self._forked(*arguments)) or _real_start(*arguments)

    def _forked(self, args, programs, closes_fds, kept, cwd, variables, *others) -> int | None:
        stdin, _, _, stdout, _, stderr, _, errors, _, is_session, group, gid, gids, uid, umask, preexec_fn = others
        is_plain = closes_fds and (gid, gids, uid, umask, preexec_fn) == (None, None, None, -1, None)
        if not is_plain or programs != (os.fsencode(sys.executable),):
            return None
        command = list(map(os.fsdecode, args))
        environment = dict(os.environb) if variables is None else dict(each.split(b"=", 1) for each in variables)
        search_path = _search_path(command, environment, cwd or ".")
        if search_path is None or _traits(environment) != self._traits:
            return None
        streams = {number: number if fd == -1 else fd for number, fd in enumerate((stdin, stdout, stderr))}
        descriptors = {fd: fd for fd in kept if fd != errors} | streams
        status = _status()
        ignored = int(status["SigIgn"], 16)
        request = _Request(
            command,
            environment,
            search_path,
            list(descriptors),
            is_session,
            group,
            int(status["Umask"], 8),
            os.getpriority(os.PRIO_PROCESS, 0),
            os.sched_getscheduler(0),
            {limit: resource.getrlimit(limit) for limit in _LIMITS},
            {number for number in signal.valid_signals() if ignored >> (number - 1) & 1},
            signal.pthread_sigmask(signal.SIG_BLOCK, ()),
        )
        directory = os.open(cwd or ".", os.O_PATH)
        try:
            return self._ask(request, [directory, errors, *descriptors.values()])
        finally:
            os.close(directory)

    def _ask(self, request: _Request, descriptors: list[int]) -> int | None:
        kind = _Kind.of(request.environment)
        # A block server dies with the thread that is its parent, which is the one that has started the server.
        may_start = self._starts_servers and threading.current_thread() is threading.main_thread()
        with self._lock:
            servers = self._servers[kind]
            if may_start and len(servers) < (_USUAL_SERVERS if kind == _Kind() else 1):
                servers.append(_Server.started(kind.applied_to(self._environment)))
            if not servers:
                return None
            servers.rotate()
            return servers[0].fork(request, descriptors)


def _search_path(command: list[str], environment: dict[bytes, bytes], cwd: str | Path) -> list[str] | None:
    """Return what a command adds to ``sys.path``, or None if it must not be forked, or could import another qunfs."""
    match command:
        case [_, "-P", "-m", module, *_]:
            is_safe = True
        case [_, "-m", module, *_]:
            is_safe = bool(environment.get(b"PYTHONSAFEPATH"))
        case _:
            return None
    given = os.fsdecode(environment.get(b"PYTHONPATH", b""))
    if not module.startswith(_FORKED) or given not in ("", str(ROOT), str(other_clock.HOOK)) or not os.path.isdir(cwd):
        return None
    added = [given] if given == str(ROOT) else []
    if is_safe:
        return added
    directory = Path(os.fsdecode(cwd)).resolve()
    has_other_qunfs = directory != ROOT and os.path.lexists(directory / "qunfs")
    return None if has_other_qunfs else [str(directory), *added]


def install(servers: list[_Server] | None = None) -> Starter:
    """Make ``subprocess.Popen`` use these servers, or else ones that start when they are first needed."""
    starter = Starter(servers)
    subprocess._USE_POSIX_SPAWN = False
    subprocess._fork_exec = starter
    return starter


# The server's side


def _import_all(package: str) -> None:
    for found in pkgutil.iter_modules(import_module(package).__path__, f"{package}."):
        if found.name == "qunfs.bench":  # It registers object types of its own.
            continue
        with suppress(ImportError):  # pyfuse3 is optional.
            (_import_all if found.ispkg else import_module)(found.name)


def _serve(line: socket.socket) -> tuple[_Request, list[int]]:
    """Fork for each request until the caller ends.  Return only in the new processes."""
    while True:
        message, descriptors, _, _ = socket.recv_fds(line, _REQUEST_BYTES_MAX, _DESCRIPTORS_MAX)
        if not message:
            os._exit(0)
        pid = process_calls.fork_sibling()
        if not pid:
            line.close()
            return pickle.loads(message), descriptors  # noqa: S301 - from the parent
        for fd in descriptors:
            os.close(fd)
        line.send(b"%d" % pid)


def _moved_up(fd: int, lowest: int) -> int:
    moved = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, lowest)
    os.close(fd)
    return moved


def _open_stream(number: int, name: str) -> None:
    """Open a standard stream as Python does at its start: its buffering depends on what it is connected to."""
    before = getattr(sys, name)
    binary = io.FileIO(number, "w" if number else "r", closefd=False)
    binary.name = f"<{name}>"
    if name == "stdin":
        binary = io.BufferedReader(binary)
    elif not before.write_through:
        binary = io.BufferedWriter(binary)
    is_by_line = not before.write_through and (name == "stderr" or binary.isatty())
    stream = io.TextIOWrapper(binary, before.encoding, before.errors, "\n", is_by_line, before.write_through)
    stream.mode = before.mode
    setattr(sys, name, stream)
    setattr(sys, f"__{name}__", stream)


def _take_over(request: _Request, directory: int, descriptors: list[int]) -> None:
    """Give this process the state that the request describes, but for its session and its signals."""
    os.fchdir(directory)
    os.close(directory)
    for number, fd in zip(request.descriptors, descriptors, strict=True):
        os.dup2(fd, number)
        os.close(fd)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        _open_stream(number, name)
    os.umask(request.umask)
    os.setpriority(os.PRIO_PROCESS, 0, request.niceness)
    os.sched_setscheduler(0, request.scheduler, os.sched_getparam(0))
    for limit, values in request.limits.items():
        resource.setrlimit(limit, values)
    os.environb.clear()
    os.environb.update(request.environment)
    variables = [b"%s=%s" % entry for entry in request.environment.items()]
    process_calls.show_in_proc(list(map(os.fsencode, request.command)), variables)
    sys.path[:0] = request.search_path
    sys.orig_argv = request.command
    sys.argv = ["-m", *request.words[1:]]
    sys.modules["trio"]._core._run._r.seed()  # It decides the order of tasks.  A fork seeds only ``random`` anew.


def _accept_signals(request: _Request) -> None:
    as_at_start = {
        signal.SIGINT: signal.default_int_handler,
        signal.SIGPIPE: signal.SIG_IGN,
        signal.SIGXFSZ: signal.SIG_IGN,
    }
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        is_ignored = number in request.ignored_signals
        signal.signal(number, signal.SIG_IGN if is_ignored else as_at_start.get(number, signal.SIG_DFL))
    signal.pthread_sigmask(signal.SIG_SETMASK, request.blocked_signals)


def _become_requested(line: socket.socket) -> _Request:
    """Serve, and return only in a new process, once it is ready to run its module."""
    while True:
        request, received = _serve(line)
        if request.is_session:
            os.setsid()
        if request.group >= 0:
            os.setpgid(0, request.group)
        free = max(*request.descriptors, *received) + 1
        directory, errors, *descriptors = [_moved_up(fd, free) for fd in received]
        if not request.needs_server:
            servers = []
            break
        ours, line = [socket.socket(fileno=_moved_up(end.detach(), free)) for end in _socket_pair()]
        if pid := os.fork():
            line.close()
            servers = [_Server(pid, ours)]
            break
        ours.close()
        for fd in (directory, *descriptors, errors):
            os.close(fd)
    _take_over(request, directory, descriptors)
    install(servers)
    os.close(errors)  # This lets Popen return.
    _accept_signals(request)
    return request


def _exempt_from_collection() -> None:
    """Keep the garbage collector off the imported objects for good.  A process has to copy each page that it visits."""
    gc.collect()
    gc.freeze()
    atexit.register(gc.freeze)
    gc.freeze = gc.unfreeze = lambda: None
    gc.get_freeze_count = lambda: 1


def _run(module: str) -> None:
    """Run a module as ``python -m`` does.  At an ordinary exit, do not take the modules apart: that copies them too."""
    sys.modules.pop(module, None)
    code = 0
    try:
        runpy._run_module_as_main(module)
    except SystemExit as ending:
        if not isinstance(ending.code, int | None):
            raise
        code = ending.code or 0
    threading._shutdown()
    atexit._run_exitfuncs()
    with suppress(OSError, ValueError):  # Python's own exit deals with a stream that is broken or closed.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
    sys.exit(code)


def main() -> None:
    """Run a server on standard input.  Each process that it forks goes on to run the requested module."""
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())  # Those for its process group are not for it.
    line = socket.socket(fileno=os.dup(0))
    os.dup2(1, 0)
    os.chdir("/")
    process_calls.show_in_proc([os.fsencode(__name__)], [])
    sys.path.remove(str(ROOT))
    _import_all("qunfs")
    for library in _LIBRARIES:
        with suppress(ImportError):  # Some names are private.
            import_module(library)
    warm_up()
    _exempt_from_collection()
    _run(_become_requested(line).words[0])
