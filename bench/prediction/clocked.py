"""Run a server or mount with :mod:`.clocks`: ``python -m qunfs.bench.prediction.clocked CLOCKS MODULE ARGUMENTS...``.

This replaces the sockets and the epoll objects of the process, and of the qunfs processes that it starts.  The bytes on
the wire do not change.  Instead, the processes share a *stamp* for each direction of a connection, which is the
simulated time at which its last data arrives, and a *flag* for each connection to a server:

    0          the server has handled all its input
    1          the server has input to handle
    _BLOCKED   the server cannot go on until the mount reads

One request goes like this:

1. The mount stamps the request, sets the flag and sends.  Then it spins until no flag is 1, and takes the time that
   this has cost off the client's clock (:class:`_MountSocket`).
2. The server reads the request, and its clock jumps forward to the stamp.  From there it advances only by the server's
   own processor time and syncs, so waiting for a core costs nothing (:class:`_Server`).
3. The server stamps its reply with its clock.  Once it is idle, it clears its flags (:class:`_ServerEpoll`).
4. The reply is now in the mount's socket, while the client's clock still shows the time of step 1.  The mount notes how
   many bytes there are and when they are due, and hides them until then (:class:`_MountEpoll`).

Hidden bytes would keep a level-triggered epoll object readable, and the mount would spin.  So the servers' sockets are
edge-triggered, and a timer wakes the mount when something is due.

In simulated time, a server may still be busy when the mount wants to send again.  A real one would then read several
requests at once, which is cheaper.  So the mount holds its output until the server is free, and sends it in one piece.
"""

import contextlib
import fcntl
import heapq
import os
import runpy
import select
import socket
import struct
import subprocess
import sys
import termios
import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from qunfs.base import libc
from qunfs.base.own_code import module_words, python_command
from qunfs.bench.prediction.clocks import (
    CLIENT_CORE,
    DELAY_S,
    FIRST_STAMP,
    FLAGS,
    HOP_S,
    IS_PACED,
    PAUSED_S,
    SLOWDOWN,
    STAMPS,
    STOPPED_AT,
    SharedClocks,
)
from qunfs.cluster.model import TCP_ONLY
from qunfs.net import handshake
from qunfs.net.connection import Connection
lazy from qunfs.client.driver import base

_SERVERS_S_MAX: Final = 1.0
"""How long the mount's clock stays stopped for a server that does not handle its input, as when it was just killed."""
_BLOCKED: Final = 2
"""The flag of a connection whose server may read no more until the mount has read, so the mount must not wait."""
_EARLY_S: Final = 5e-6
"""How early a timer may fire, because the clock still stands while it is being set."""
_TIMER: Final = struct.Struct("@4l")
"""``struct itimerspec``: the seconds and nanoseconds of the interval, and then those of the first expiry."""
_epoll: Final = select.epoll
_send = socket.socket.send
_recv = socket.socket.recv


class _Socket(socket.socket):
    """A TCP socket that publishes the time at which its data arrives."""

    def __init__(self, connected: socket.socket, clocks: SharedClocks, leads_to_server: bool) -> None:
        super().__init__(fileno=connected.detach())
        self.setblocking(False)
        ports = self.getsockname()[1], 0
        with contextlib.suppress(OSError):  # The peer may be gone already.
            ports = ports[0], self.getpeername()[1]
        # Both ends compute the same two indexes, so one end's _out is the other's _in.
        self._out, self._in = (FIRST_STAMP + hash(pair) % (STAMPS - FIRST_STAMP) for pair in (ports, ports[::-1]))
        self._clocks = clocks
        self._values = clocks.values
        self._leads_to_server = leads_to_server

    def send(self, data: Any, _flags: int = 0, /) -> int:
        return self._send_at(time.monotonic(), data)

    def sendmsg(self, buffers: Iterable[Any], *_: Any) -> int:
        return self.send(b"".join(buffers))

    def _send_at(self, now: float, data: Any) -> int:
        values = self._values
        values[self._out] = now + values[HOP_S] + (0.0 if self._leads_to_server else values[DELAY_S])
        if self._leads_to_server:
            flags = self._clocks.flags
            flag = self._out % FLAGS
            flags[flag] = flags[flag] or 1  # _BLOCKED stays.
        return _send(self, data)


class _Server:
    """A server's own clock."""

    def __init__(self, clocks: SharedClocks) -> None:
        self.clocks = clocks
        self.now = 0.0
        self._used_s = time.process_time()
        self.unhandled: set[int] = set()
        """The flags of the connections that this server has read since it was last idle."""

    def leave_client_core(self) -> None:
        """Move all threads to the other cores.  A server may start on any, which is faster."""
        cores = os.sched_getaffinity(0) - {int(self.clocks.values[CLIENT_CORE])}
        for thread in os.listdir("/proc/self/task") if cores else ():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), cores)

    def advance(self, at_least: float = 0.0) -> float:
        """Add the processor time since the last call, and return the time."""
        before = self._used_s
        self._used_s = time.process_time()
        self.now = max(at_least, self.now + self.clocks.values[SLOWDOWN] * (self._used_s - before))
        return self.now

    def sync(self, real: Callable[[int], None], file: int) -> None:
        """Sync a file, and add the time that it took.  No other server uses the disk meanwhile."""
        self.advance()
        began = time.monotonic()
        real(file)
        self.now = self.now + time.monotonic() - began
        self._used_s = time.process_time()

    def pace(self) -> None:
        """If the server is paced, sleep until the real time has caught up with its clock."""
        if not self.clocks.values[IS_PACED]:
            return
        ahead_s = self.advance() - time.monotonic()
        if ahead_s > 0:
            time.sleep(ahead_s)
            self._used_s = time.process_time()


class _ServerSocket(_Socket):
    """A server's socket, which moves its clock to the arrival of what it reads."""

    def __init__(self, connected: socket.socket, server: _Server, leads_to_server: bool) -> None:
        super().__init__(connected, server.clocks, leads_to_server)
        self._server = server

    def send(self, data: Any, _flags: int = 0, /) -> int:
        self._server.pace()
        flags = self._clocks.flags
        flag = self._in % FLAGS
        sent = 0
        try:
            sent = self._send_at(self._server.advance(), data)
            return sent
        finally:
            if sent < len(data):
                flags[flag] = _BLOCKED
            elif flags[flag] == _BLOCKED:
                flags[flag] = 0

    def recv(self, size: int, _flags: int = 0, /) -> bytes:
        self._server.advance(self._values[self._in])
        self._server.unhandled.add(self._in % FLAGS)
        return _recv(self, size)


class _ServerEpoll:
    """A server's epoll object, which tells the mount when the server is idle."""

    def __init__(self, server: _Server) -> None:
        self._server = server
        self.real = _epoll()
        server.leave_client_core()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def poll(self, timeout_s: float = -1, most: int = -1) -> list[tuple[int, int]]:
        server = self._server
        events = self.real.poll(0, most)
        if events or not timeout_s:  # With input left, the server is not idle.
            return events
        while server.unhandled:
            server.clocks.flags[server.unhandled.pop()] &= _BLOCKED  # This clears a 1, and keeps _BLOCKED.
        events = self.real.poll(timeout_s, most)
        # If a timeout has woken the server, no stamp moves its clock, so it catches up with the client's.
        server.advance(0.0 if events else server.clocks.now())
        return events


class _MountEpoll:
    """A mount's epoll object, which reports a reply only when it is due.  A timer makes it readable then."""

    def __init__(self, clocks: SharedClocks) -> None:
        self._clocks = clocks
        self.real = _epoll()
        self.sockets: dict[int, _MountSocket] = {}
        self.due: list[tuple[float, int, int]] = []
        """A heap of (time, descriptor, events).  No events mean that the socket's held output is to be sent."""
        self._timer = libc.call("timerfd_create", time.CLOCK_MONOTONIC, os.O_CLOEXEC, holds_gil=True)
        self._is_set = False
        self.real.register(self._timer, select.EPOLLIN)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def register(self, fd: int, events: int) -> None:
        self.real.register(fd, self._triggered(fd, events))

    def modify(self, fd: int, events: int) -> None:
        self.real.modify(fd, self._triggered(fd, events))

    def _triggered(self, fd: int, events: int) -> int:
        return events | select.EPOLLET if fd in self.sockets else events

    def unregister(self, fd: int) -> None:
        self.sockets.pop(fd, None)
        self.real.unregister(fd)

    def poll(self, timeout_s: float = -1, most: int = -1) -> list[tuple[int, int]]:
        """Return the events that are due by the client's clock, and send any held output that is due."""
        events = self.real.poll(timeout_s, most)
        began = time.monotonic()
        values = self._clocks.values
        if not (events or self.due):
            return events
        now = began - values[PAUSED_S]
        ready = dict(self.note(events))
        releasing = []
        while self.due and self.due[0][0] <= now + _EARLY_S:
            _, fd, mask = heapq.heappop(self.due)
            if fd in self.sockets and mask:
                ready[fd] = ready.get(fd, 0) | mask
                self.sockets[fd].allow(now + _EARLY_S)
            elif fd in self.sockets:
                releasing.append(self.sockets[fd])
        self.set_timer(now)
        values[PAUSED_S] += time.monotonic() - began  # A real mount would not spend this time.
        for sock in releasing:
            sock.release()
        return list(ready.items())

    def note(self, events: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Schedule the events of the servers' sockets, which are reported only once.  Return the others."""
        for fd, mask in events:
            if fd in self.sockets:
                if mask & select.EPOLLOUT:
                    heapq.heappush(self.due, (0.0, fd, select.EPOLLOUT))
                input_mask = mask & ~select.EPOLLOUT
                if input_mask:
                    due_at = self.sockets[fd].note_input(has_ended=input_mask != select.EPOLLIN)
                    heapq.heappush(self.due, (due_at, fd, input_mask))
        return [event for event in events if event[0] not in self.sockets and event[0] != self._timer]

    def set_timer(self, now: float) -> None:
        """Set the timer to what is due next."""
        if self.due or self._is_set:
            left_ns = max(1, int((self.due[0][0] - now) * 1e9)) if self.due else 0
            setting = _TIMER.pack(0, 0, *divmod(left_ns, 10**9))
            libc.call("timerfd_settime", self._timer, 0, setting, None, holds_gil=True)
            self._is_set = bool(self.due)


class _MountSocket(_Socket):
    """A mount's socket, which stops the clock while the servers work, and withholds replies until they are due."""

    def __init__(self, connected: socket.socket, clocks: SharedClocks, own: int, polls: dict[int, _MountEpoll]) -> None:
        """Wrap a socket.  ``polls`` has all the mount's epoll objects by descriptor, and ``own`` is this socket's."""
        super().__init__(connected, clocks, True)
        self._poll = polls[own]
        self._polls = polls
        self._fd = self.fileno()
        self._poll.sockets[self._fd] = self
        self._arrivals: deque[tuple[float, int]] = deque()
        """The time at which each piece of input is due, and the total of bytes up to its end."""
        self._read = self._allowed = 0
        self._held = b""

    def send(self, data: Any, _flags: int = 0, /) -> int:
        values = self._values
        now = time.monotonic() - values[PAUSED_S]
        # The server was free when it sent its last reply.  A request that leaves one hop before that finds it so.
        free_at = values[self._in] - 2 * values[HOP_S] - values[DELAY_S]
        if not self._held and free_at <= now:
            return self._send_and_wait(now, data)
        # A server that is still busy would take all that has arrived meanwhile as one batch.
        if not self._held:
            self._schedule(free_at, 0)
        self._held += data
        return len(data)

    def release(self) -> None:
        """Send the output that was held for a busy server."""
        try:
            sent = self._send_and_wait(self._clocks.now(), self._held)
            self._held = self._held[sent:]
        except BlockingIOError:
            pass
        except OSError:  # The reader notices that the peer is gone.
            self._held = b""
        if self._held:
            self._schedule(0.0, 0)

    def _schedule(self, at: float, mask: int) -> None:
        heapq.heappush(self._poll.due, (at, self._fd, mask))
        self._poll.set_timer(self._clocks.now())

    def _send_and_wait(self, now: float, data: Any) -> int:
        """Send data, and stop the client's clock until the servers have handled all their input."""
        values = self._values
        flags = self._clocks.flags
        try:
            return self._send_at(now, data)
        finally:
            # Count this thread's time only, because the job may get the core meanwhile, as it would on a real client.
            began = time.monotonic()
            used_s = time.thread_time()
            values[STOPPED_AT] = began - values[PAUSED_S]
            while flags.find(b"\1", 0, FLAGS) >= 0:
                if time.monotonic() > began + _SERVERS_S_MAX:
                    flags[:FLAGS] = bytes(FLAGS)
            self._poll.note(self._poll.real.poll(0))
            now = time.monotonic() - values[PAUSED_S] - (time.thread_time() - used_s)
            for poll in self._polls.values():
                poll.set_timer(now)
            values[PAUSED_S] += time.thread_time() - used_s
            values[STOPPED_AT] = 0.0

    def note_input(self, has_ended: bool) -> float:
        """Record the input that the kernel has now, and return the time at which it is due."""
        (waiting,) = struct.unpack("i", fcntl.ioctl(self._fd, termios.FIONREAD, bytes(4)))
        total = self._read + waiting
        if has_ended or not waiting:
            total += 1  # This lets recv() reach the kernel, which reports the end of the connection or an error.
        due_at = self._values[self._in]
        self._arrivals.append((due_at, total))
        return due_at

    def allow(self, now: float) -> None:
        """Let :meth:`recv` return the input that is due."""
        while self._arrivals and self._arrivals[0][0] <= now:
            self._allowed = self._arrivals.popleft()[1]

    def recv(self, size: int, _flags: int = 0, /) -> bytes:
        if self._allowed <= self._read:
            raise BlockingIOError
        data = _recv(self, min(size, self._allowed - self._read))
        self._read += len(data)
        if data and self._read < self._allowed:
            self._schedule(0.0, select.EPOLLIN)
        return data


def _install_in_server(clocks: SharedClocks) -> Callable[[Any, socket.socket, bool], socket.socket]:
    """Replace a server's epoll and sync functions, and return the function that wraps its sockets."""
    server = _Server(clocks)
    vars(select)["epoll"] = partial(_ServerEpoll, server)
    vars(os).update(fsync=partial(server.sync, os.fsync), fdatasync=partial(server.sync, os.fdatasync))
    return lambda _owner, sock, leads_to_server: _ServerSocket(sock, server, leads_to_server)


def _install_in_mount(clocks: SharedClocks) -> Callable[[Any, socket.socket, bool], socket.socket]:
    """Give the mount's reactors a :class:`_MountEpoll`, and return the function that wraps their sockets."""
    os.sched_setaffinity(0, {int(clocks.values[CLIENT_CORE])})
    clocks.flags[:FLAGS] = bytes(FLAGS)  # Processes that have ended may have left some.
    if clocks.values[IS_PACED]:
        return lambda _owner, sock, _: _Socket(sock, clocks, True)
    polls = dict[int, _MountEpoll]()
    real = vars(base)["Reactor"]

    def reactor(*arguments: Any) -> Any:
        created: list[_MountEpoll] = []

        def epoll() -> _MountEpoll:
            created.append(_MountEpoll(clocks))
            return created[-1]

        vars(select)["epoll"] = epoll
        try:
            return real(*arguments)
        finally:
            vars(select)["epoll"] = _epoll
            polls.update({poll.fileno(): poll for poll in created})

    vars(base)["Reactor"] = reactor

    def wrap(owner: Any, sock: socket.socket, _leads_to_server: bool) -> socket.socket:
        own = owner.fileno()
        return _MountSocket(sock, clocks, own, polls) if own in polls else sock

    return wrap


def main(path: str, module: str, *arguments: str) -> None:
    """Install the clocks, and then run the module as ``__main__``."""
    clocks = SharedClocks(path)
    os.environ[TCP_ONLY] = "1"
    wrap = (_install_in_mount if arguments[0] == "mount" else _install_in_server)(clocks)

    def connection(owner: Any, sock: socket.socket, channel: Any, decoder: Any, peer: Any) -> Connection:
        clocked = sock if channel is None else wrap(owner, sock, peer.kind == "server")
        wrapped = Connection(owner, clocked, channel, decoder, peer)
        wrapped.shares_processors = False  # Each process stands for a machine.
        return wrapped

    class Popen(subprocess.Popen[bytes]):
        def __init__(self, command: Any, *more: Any, **options: Any) -> None:
            if words := module_words(command):
                command = python_command(*clocks.wrapping(words[0]).split(), *words[1:])
            super().__init__(command, *more, **options)

    vars(handshake)["Connection"] = connection
    vars(subprocess)["Popen"] = Popen
    sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
