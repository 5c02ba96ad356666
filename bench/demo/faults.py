"""Fault injection for ``qunfs demo``: kill servers, and bring them back as liars."""

import signal
from collections.abc import Callable
from typing import Final

from qunfs.base.formatting import named
from qunfs.bench.system import System
from qunfs.host import processes

LIAR_MODULE: Final = "qunfs.bench.adversary.malevolent"
LIE: Final = "wrong-answers"


class FaultInjector:
    """The demo's faults: ``b`` servers die, and the same servers then lie.

    No other server is touched, so at most ``b`` are ever faulty.  A client stops asking a server that has given one
    wrong answer, so the liars begin by forging only histories.
    """

    def __init__(self, system: System, on_event: Callable[[str], None]) -> None:
        self._system = system
        self._on_event = on_event
        self._killed: list[int] = []
        self._cue = system.directory / "wrong-answers"
        """The file whose creation makes the liars switch from forged histories to wrong answers."""
        self.faulty = list(range(1, 1 + system.cluster.b))
        self.doing = dict.fromkeys(range(system.cluster.n), "correct")
        """Map from server number to its current state: "correct", "killed" or "lying"."""

    def kill(self) -> None:
        """Kill the servers, without waiting for them to exit."""
        for server in self.faulty:
            if pid := processes.replica_pid(self._system.cluster, server):
                processes.send_signal(pid, signal.SIGKILL)
                self._killed.append(pid)
        self._announce("killed", "killed with SIGKILL")

    def start_liars(self) -> None:
        """Restart the dead servers as liars.  Raises LocalError if one does not start."""
        system = self._system
        processes.wait_gone(self._killed, processes.STOP_SECONDS_MAX)
        arguments = [*system.arguments, "--kind", LIE, "--forge-until", str(self._cue)]
        processes.start_and_wait(system.cluster, self.faulty, arguments, module=system.as_server(LIAR_MODULE))
        self._announce("lying", "back, and forging version histories")

    def falsify_answers(self) -> None:
        """Make the liars give wrong answers from now on."""
        self._cue.touch()
        self._announce("lying", "now falsifying every answer")

    def _announce(self, state: str, text: str) -> None:
        self.doing |= dict.fromkeys(self.faulty, state)
        self._on_event(f"{named('server', self.faulty)} {text}")
