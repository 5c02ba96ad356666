"""Publish how far a gc, scrub or snapshot has come, for ``qunfs status`` and so that an interrupted scrub can resume.

Every client can read these registers, so they hold no file names and no whole block names.
"""

import time
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from qunfs.base.records import Natural
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster.model import is_upkeep_client
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.protocol.model.errors import QunfsError

_POSITION: Final = "upkeep/scrub-position"
_UNDECRYPTABLE: Final = "upkeep/scrub-undecryptable"
_PREFIX_BYTES: Final = 4
_PREFIXES_MAX: Final = 32
_PAUSED_MAX_S: Final = 7 * 86400
"""Total length of its interruptions after which a scrub starts over.  This bounds the harm of a replayed position."""
_EVERY_S: Final = 3.0
_STALE_S: Final = 60.0
"""Age of a progress report after which its job no longer counts as running."""
_WAIT_S: Final = 5.0


class Progress(notices.Notice, frozen=True):
    """The step that a job has reached, or an empty one if it has ended."""

    step: str
    done: Natural
    total: Natural


class _Position(notices.Notice, frozen=True):
    """A :class:`ScrubPosition` as it is published."""

    prefix: str
    paused_s: Natural
    unread: str = ""
    began_ns: Natural = 0


class _Undecryptable(notices.Notice, frozen=True):
    prefixes: str


async def _read[T: notices.Notice](registers: Registers, name: str, kind: type[T]) -> T | None:
    notice = await notices.read(registers, name, kind)
    if notice and is_upkeep_client(registers.cluster.client(notice.client)):
        return notice
    return None


async def _post(registers: Registers, name: str, notice: notices.Notice, wait_s: float = 0.0) -> None:
    """Try to publish a notice.  A job goes on without it."""
    with move_on_if_stalled(wait_s or _WAIT_S), suppress(QunfsError):
        await notices.post(registers, name, registers.principal.name, notice)


@dataclass(slots=True)
class ScrubPosition:
    """The position of a full scrub, which has read all blocks whose names sort before ``prefix``."""

    registers: Registers
    prefix: bytes = b""
    paused_s: int = 0
    """Total length of the scrub's interruptions so far."""
    unread: frozenset[int] = frozenset()
    """The servers that the interrupted scrub had left out, whose copies are still to be read."""
    began_ns: int = field(default_factory=time.time_ns)
    """When the scrub first began.  It has not seen the files that have changed since."""

    async def load(self) -> None:
        """Adopt the position of an unfinished scrub, if there is a valid one."""
        with move_on_if_stalled(_WAIT_S), suppress(QunfsError, ValueError):
            if saved := await _read(self.registers, _POSITION, _Position):
                paused_s = saved.paused_s + max(0, int(time.time()) - saved.at)
                if saved.prefix and paused_s < _PAUSED_MAX_S:
                    self.unread = frozenset(map(int, saved.unread.split()))
                    self.prefix = bytes.fromhex(saved.prefix)
                    self.paused_s = paused_s
                    self.began_ns = saved.began_ns or saved.at * 10**9

    async def save(self, name: bytes, left_out: Collection[int] = ()) -> None:
        """Publish that the scrub has reached a block.  An empty name makes the next scrub start from the beginning."""
        unread = " ".join(map(str, sorted(left_out)))
        position = _Position(name[:_PREFIX_BYTES].hex(), self.paused_s, unread, self.began_ns)
        await _post(self.registers, _POSITION, position)


async def undecryptable(registers: Registers) -> tuple[str, ...]:
    """Return hexadecimal prefixes that cover the blocks that the last full scrub could not decrypt."""
    with move_on_if_stalled(_WAIT_S), suppress(QunfsError):
        if saved := await _read(registers, _UNDECRYPTABLE, _Undecryptable):
            return tuple(saved.prefixes.split())
    return ()


async def save_undecryptable(registers: Registers, names: Collection[bytes]) -> None:
    """Publish prefixes of the blocks that cannot be decrypted, shortened until they are few enough."""
    digits = 2 * _PREFIX_BYTES
    prefixes = {name.hex()[:digits] for name in names}
    while len(prefixes) > _PREFIXES_MAX:
        digits -= 1
        prefixes = {prefix[:digits] for prefix in prefixes}
    await _post(registers, _UNDECRYPTABLE, _Undecryptable(" ".join(prefixes)))


async def running(registers: Registers, job: str) -> Progress | None:
    """Return the progress of a job, or None unless it is running.  May raise QunfsError."""
    notice = await _read(registers, f"upkeep/{job}-progress", Progress)
    is_running = notice and notice.step and time.time() - notice.at < _STALE_S
    return notice if is_running else None


@asynccontextmanager
async def publishing(registers: Registers, job: str, survey: ReferenceScan) -> AsyncIterator[None]:
    """Publish the progress of ``survey`` regularly during the ``async with`` block."""
    name = f"upkeep/{job}-progress"
    show = survey.progress
    latest = ("starting", 0, 0)

    def note(step: str, done: int, total: int) -> None:
        nonlocal latest
        latest = step, done, total
        show(step, done, total)

    async def publish() -> None:
        while True:
            await _post(registers, name, Progress(*latest))
            await trio.sleep(_EVERY_S)

    survey.progress = note
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish)
            yield
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            await _post(registers, name, Progress("", 0, 0), 1.0)
