"""A block server's record of the data that it has lost, kept until a scrub has repaired the loss.

A server has a *loss* if a block does not match its name, a segment is missing or too short, a database is gone, or its
directory has been emptied.  It also has one if its directory is not the last that held blocks, since those may be
hidden below a disk that was mounted late.  It checks all its files when it starts, and some of them each second and at
each health query.  It denies having the lost blocks, and reports the loss until a scrub that began later has repaired
it.

Damage seldom hits only one block.  So a damaged block starts a *verification*, which reads all the others from the
disk, in name order:

* The server denies having the blocks that it has yet to read, though it still serves them.  So a quick scrub need not
  wait.  It puts them again, and a put rewrites a damaged copy.
* The verification takes as much time as one client gets.  It saves its position, and a restart resumes there.
* The server reports a loss until the verification has ended and all damaged blocks are mended, or until a scrub that
  began later has ended.  No file needs a damaged block that it finds after such a scrub.
* No client can prolong it.  It skips the blocks that were put since its start.  It starts again only if a block goes
  bad that it has found sound, or that was put since.

The last record of the log may be torn by a crash, so there only damage before another record counts.  A power cut can
tear several, which costs one needless verification.
"""

import contextlib
import logging
import sqlite3
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from qunfs.base.formatting import counted
from qunfs.server.blocks.index import Index, IndexEntry, Verification

log = logging.getLogger("qunfs.blocks")

_UNKNOWN: Final = b""
"""Placeholder name for lost blocks and pins whose names are unknown."""
_SAVE_NS: Final = 5 * 10**9
"""Time after which a verification saves its progress, and so the most work that a restart repeats."""


class LostDataRecord:
    """The blocks and pins that a server has lost.  Saved in the index, or kept in memory while the disk is full."""

    def __init__(self, index: Index, clock: Callable[[], int]) -> None:
        self._index = index
        self._clock = clock
        self._noticed_ns = index.losses()
        """Map from the name of each damaged block to the time of detection, or 0 once a scrub has handled it."""
        self._unhandled = {name: at for name, at in self._noticed_ns.items() if at}
        self._unsaved: dict[bytes, int | None] = {}
        self.verification = index.verification()
        self._saved_verification = self.verification
        self._saved_ns = clock()

    def __contains__(self, name: bytes) -> bool:
        return name in self._noticed_ns

    def count(self) -> int:
        """Return the number of losses that no scrub has handled yet.  It is not 0 while more may be found."""
        may_find_more = self.verification is not None and self.verification.noticed_ns > 0
        return max(len(self._unhandled), int(may_find_more))

    def is_unverified(self, entry: IndexEntry) -> bool:
        """Return whether a verification has yet to read a block.  A PUT since its start has read or written it."""
        if self.verification is None or 0 < self.verification.began_ns < entry.put_ns:
            return False
        return entry.record.name > self.verification.name

    def note(self, what: str, level: int = logging.ERROR) -> None:
        """Record and log a loss of unknown blocks or pins."""
        _report(what, level)
        self._set(_UNKNOWN, self._clock())
        self._save()

    def note_damaged(self, entry: IndexEntry, where: Path, run_ns: int) -> None:
        """Record a newly found damaged block, and start a verification unless the running one has yet to reach it.

        In the latter case the loss is dated at the start of that verification.  The server has denied having the block
        since then, so no scrub has counted on it.
        """
        if self.verification is not None and self.is_unverified(entry):
            self._set(entry.record.name, self.verification.noticed_ns)
            return
        self._verify_all(entry.record.name, where, run_ns)

    def note_gap(self, where: Path, run_ns: int) -> None:
        """Record damaged blocks that were not indexed yet, and verify all others."""
        self._verify_all(_UNKNOWN, where, run_ns)

    def verified(self, name: bytes | None) -> None:
        """Record that the verification has reached ``name``, or its end if that is None."""
        if self.verification is not None and name is not None:
            self.verification = self.verification._replace(name=name)
        else:
            self.verification = None
            damaged = len(self._noticed_ns) - (_UNKNOWN in self._noticed_ns)
            log.warning("all blocks are verified: %s still damaged", counted(damaged, "block"))
        if name is None or abs(self._clock() - self._saved_ns) >= _SAVE_NS:
            self._save()

    def forget(self, names: Iterable[bytes]) -> None:
        """Remove the losses of blocks that have been repaired or deleted."""
        if known := self._noticed_ns.keys() & names:
            for name in known:
                self._set(name, None)
            self._save()

    def scrubbed(self, began_ns: int) -> None:
        """Mark the losses detected before ``began_ns``, or dated in the future, as handled by a scrub.

        Blocks that are still damaged stay in the set, but :meth:`count` no longer includes them.  Nor does it wait for
        an earlier verification: the scrub has put each unverified block that is needed here.
        """
        now = self._clock()
        for name in [name for name, at in self._unhandled.items() if not began_ns <= at <= now]:
            self._set(name, 0)
        if self.verification is not None and not began_ns <= self.verification.noticed_ns <= now:
            self.verification = self.verification._replace(noticed_ns=0)
        self._save()

    def _verify_all(self, damaged: bytes, where: Path, run_ns: int) -> None:
        _report(f"a block in {where} is damaged, so all are being verified", logging.ERROR)
        # PUT times that were stored as dates may be ahead of the run clock.
        began_ns = max(run_ns, self._index.latest_put_ns())
        self.verification = Verification(b"", began_ns, self._clock())
        self._set(damaged, self.verification.noticed_ns)
        self._save()

    def _set(self, name: bytes, at: int | None) -> None:
        self._unsaved[name] = at
        if at is None:
            del self._noticed_ns[name]
        else:
            self._noticed_ns[name] = at
        if at:
            self._unhandled[name] = at
        else:
            self._unhandled.pop(name, None)

    def _save(self) -> None:
        self._saved_ns = self._clock()
        if self._unsaved or self.verification != self._saved_verification:
            with contextlib.suppress(sqlite3.OperationalError):
                self._index.save_losses(self._unsaved, self.verification)
                self._unsaved = {}
                self._saved_verification = self.verification


def _report(what: str, level: int) -> None:
    log.log(level, "%s: check the disk; upkeep will scrub, or run: qunfs contents scrub", what)
