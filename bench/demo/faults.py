"""Fault injection for ``qunfs demo``: kill servers during PostMark, bring them back as liars, and time each stage.

A *tenth* numbers the progress dots that PostMark prints, from 1.  Tenth k begins when (k-1)/10 of the transactions are
done.
"""

import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from qunfs.base.formatting import named
from qunfs.bench.system import System, processes_of
from qunfs.bench.workloads.postmark.postmark import TENTHS, Phase, Progress
from qunfs.client.driver.base import REDIAL_MAX_S
from qunfs.host import processes

_HEALTHY_TENTH: Final = 2
"""The tenth of PostMark's transactions with which timing begins.  The first is a warm-up, and each stage has three."""
CRASH_TENTH: Final = 5
LIE_TENTH: Final = 8
_END: Final = TENTHS + 1

_TIMED_SECONDS_MIN: Final = 0.25
"""Minimum duration of a stage that gets a speed.  Progress reports are too coarse for a shorter one."""

LIAR_MODULE: Final = "qunfs.bench.adversary.malevolent"
LIE: Final = "wrong-answers"


@dataclass(frozen=True, slots=True)
class FaultEvent:
    """A fault, which happened ``seconds`` after PostMark started."""

    seconds: float
    text: str


class FaultInjector:
    """The demo's stages: healthy, with ``b`` servers dead, and with the same servers lying.

    No other server is touched, so at most ``b`` are ever faulty.  A client stops asking a server that has given one
    wrong answer, so until the last tenth the liars forge only histories.
    """

    def __init__(
        self, system: System, on_event: Callable[[FaultEvent], None], pause: Callable[[bool], None] | None = None
    ) -> None:
        """``pause`` stops or resumes the workload.  By default it signals the PostMark program."""
        b = system.cluster.b
        self._system = system
        self._on_event = on_event
        self._pause = pause or self._signal_postmark
        faults = [(CRASH_TENTH, self._kill), (LIE_TENTH, self._start_liars)] if b else []
        self._steps: list[tuple[int, Callable[[], None]]] = [
            (_HEALTHY_TENTH, lambda: None),
            *faults,
            (_END, lambda: None),
        ]
        self._start = time.monotonic()
        self._killed: list[int] = []
        self._cue = system.directory / "wrong-answers"
        """The file whose creation makes the liars switch from forged histories to wrong answers."""
        self._stage: tuple[int, float] | None = None
        """The tenth and the time at which the current stage began."""
        self.speeds: list[float | None] = []
        """Speed of each completed stage, in fractions of the whole run per second.  None if too short to time."""
        self.crashing = self.lying = list(range(1, 1 + b))
        self.doing = dict.fromkeys(range(system.cluster.n), "correct")
        """Map from server number to its current state: "correct", "killed" or "lying"."""
        self.roles = dict(self.doing)
        """Map from server number to its role during the whole run."""
        self.finished = b == 0

    def advance(self, progress: Progress) -> None:
        """Begin the next stage if PostMark has got far enough.  Raises LocalError if a liar does not start."""
        is_over = progress.phase in (Phase.DELETION, Phase.REPORT)
        self._reach(_END if is_over else min(progress.tenths, TENTHS))

    def complete(self) -> None:
        """Go through the stages that remain after PostMark has ended."""
        self._reach(_END)

    def _reach(self, tenth: int) -> None:
        """Time each stage that has ended by this tenth of the transactions, and inject the next stage's fault."""
        while self._steps and self._steps[0][0] <= tenth:
            if self._stage:
                began_tenth, began = self._stage
                done = (tenth - began_tenth) / TENTHS
                seconds = time.monotonic() - began
                self.speeds.append(done / seconds if done and seconds >= _TIMED_SECONDS_MIN else None)
            _, begin_stage = self._steps.pop(0)
            begin_stage()
            self._stage = tenth, time.monotonic()
        if self.lying and tenth >= TENTHS and not self._cue.exists():
            self._cue.touch()
            self._announce("lying", "now falsifying every answer")

    def _kill(self) -> None:
        """Kill the servers without waiting for them to exit, because the workload is running but not yet timed."""
        for server in self.crashing:
            if pid := processes.replica_pid(self._system.cluster, server):
                processes.send_signal(pid, signal.SIGKILL)
                self._killed.append(pid)
        self._announce("killed", "killed with SIGKILL")

    def _start_liars(self) -> None:
        """Restart the dead servers as liars.  The workload pauses meanwhile, so that the whole stage has them."""
        system = self._system
        self._pause(True)
        try:
            processes.wait_gone(self._killed, processes.STOP_SECONDS_MAX)
            arguments = [*system.arguments, "--kind", LIE, "--forge-until", str(self._cue)]
            processes.start_and_wait(system.cluster, self.lying, arguments, module=system.as_server(LIAR_MODULE))
            time.sleep(REDIAL_MAX_S)  # The client reconnects within this time.
        finally:
            self._pause(False)
        self.roles |= dict.fromkeys(self.lying, f"killed, then lied ({LIE})")
        self._announce("lying", "back, and forging version histories")
        self.finished = True

    def _signal_postmark(self, paused: bool) -> None:
        for pid in processes_of(self._system.directory, "postmark"):
            processes.send_signal(pid, signal.SIGSTOP if paused else signal.SIGCONT)

    def _announce(self, state: str, text: str) -> None:
        self.doing |= dict.fromkeys(self.crashing, state)
        self._on_event(FaultEvent(time.monotonic() - self._start, f"{named('server', self.crashing)} {text}"))
