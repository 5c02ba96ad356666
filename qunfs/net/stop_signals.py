"""Signal handling for a process with its own event loop: SIGTERM and SIGINT to stop, SIGHUP to reload."""

import contextlib
import os
import signal
import socket
from collections.abc import Iterator

from qunfs.net.reactor import Reactor


class StopSignals:
    """A record of received stop and reload signals, for a main loop to check."""

    def __init__(self) -> None:
        self.signal: signal.Signals | None = None
        self.hung_up = False
        """True once SIGHUP has arrived.  The main loop resets it before reloading."""
        self.has_drill_order = False
        """True once SIGUSR2 has arrived.  The main loop resets it."""

    def listen(self) -> None:
        """Install handlers that record SIGTERM and SIGINT as a request to stop."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_signal)

    def listen_for_hangups(self) -> None:
        """Install a handler that records SIGHUP as a request to reload.  By default, SIGHUP kills the process."""
        signal.signal(signal.SIGHUP, self._on_hangup)

    def listen_for_drills(self) -> None:
        """Install a handler that records SIGUSR2, with which ``qunfs drill`` announces an order."""
        signal.signal(signal.SIGUSR2, self._on_drill_order)

    def _on_drill_order(self, _number: int, _frame: object) -> None:
        self.has_drill_order = True

    def _on_hangup(self, _number: int, _frame: object) -> None:
        self.hung_up = True

    def _on_signal(self, number: int, _frame: object) -> None:
        self.signal = signal.Signals(number)

    @contextlib.contextmanager
    def waking(self, reactor: Reactor) -> Iterator[None]:
        """Make signals wake the reactor's ``poll`` within the block, and close the reactor on exit."""
        wake, ring = socket.socketpair()
        for end in (wake, ring):
            end.setblocking(False)
        before = signal.set_wakeup_fd(ring.fileno(), warn_on_full_buffer=False)
        reactor.add_reader(wake.fileno(), lambda: _drain(wake))
        try:
            yield
        finally:
            signal.set_wakeup_fd(before)
            reactor.remove_reader(wake.fileno())
            reactor.close()
            wake.close()
            ring.close()


def _drain(wake: socket.socket) -> None:
    wake.recv(4096)


def finish_requests_first() -> None:
    """Switch to SCHED_BATCH, so that replicas that share cores do not preempt each other in mid-request."""
    with contextlib.suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
