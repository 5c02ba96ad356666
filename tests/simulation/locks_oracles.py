"""What watches over locks: what programs were told, held against the claims and contents that are established.

A file is a few *cells*.  A write puts a stamp into one, and stamps ascend, so each tells who wrote it and when.
"""

import itertools
import math
import struct
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgpack

from qunfs.client.locks.claim_keeper import TURN_S
from qunfs.objects.locks import CLAIMS_MAX, CLIENT_CLAIMS_MAX, HELD_MAX, WANTED_MAX
from qunfs.objects.state import ATTRIBUTES_ROW, CLAIM_ROWS, ROOT_ROW
from qunfs.protocol.model.methods import FINAL_KEY
from tests.simulation.files_journal import TreeOracles
from tests.simulation.oracles import Violation

if TYPE_CHECKING:
    from qunfs.client.locks.ranges import Lock
    from tests.simulation.locks import LocksWorld
    from tests.simulation.locks_clients import LockingProcess

CELLS: Final = 4
ROOT: Final = struct.Struct(f">x{CELLS}Q")
"""The cells stand where a root would."""
RECORD = 1
FLOCK = 2
OVERTAKINGS_MAX: Final = 8
LATELY_S: Final = 10.0
"""A holder whose trouble has ended may need so long to connect and answer."""

Units = frozenset[tuple[int, int, bool]]


def cells_of(root: bytes | None) -> tuple[int, ...]:
    return ROOT.unpack(root) if root else (0,) * CELLS


def units(*spans: tuple) -> Units:
    """(kind, cell, whether to write) of all that spans allow.  One more cell stands for the rest of the file."""
    return frozenset(
        (kind, cell, writes)
        for kinds, start, end, exclusive, *_ in spans
        for kind in (RECORD, FLOCK)
        if kind & kinds
        for cell in range(min(start, CELLS), min(end, CELLS + 1))
        for writes in {False, exclusive}
    )


def offered(row: tuple) -> tuple:
    return row[8] if len(row) > 8 else ()


def clash(one: Units, other: Units) -> bool:
    return any((kind, cell, not writes) in other for kind, cell, writes in one)


@dataclass(eq=False)
class Attempt:
    """A request of a program, and the lock that comes of it."""

    site: LockingProcess
    lock: Lock
    began: float
    units: Units
    ended: float | None = None
    claim: bytes = b""
    """Under which it was granted."""
    stamp: int = 0
    """Of the last write before it was granted."""
    is_held: bool = False
    is_broken: bool = False
    overtakings: int = 0
    turns: dict[bytes, float] = field(default_factory=dict)
    """When each claim first overtook it since that claim last held nothing, by its locker's clock."""

    def __str__(self) -> str:
        lock = self.lock
        what = f"{'exclusive' if lock.exclusive else 'shared'} {lock.kind.name} {lock.start}-{min(lock.end, CELLS + 1)}"
        return f"{what} of {self.site.world.name_of(lock.obj)} by process {lock.pid} at {self.site.address}"

    def excludes(self, other: Attempt) -> bool:
        return self.lock.obj == other.lock.obj and self.lock.pid != other.lock.pid and clash(self.units, other.units)


class LockOracles(TreeOracles):
    """Tells of all that is established."""

    listener: Callable[[], None]

    def check_effects(self) -> None:
        self.listener()


class LocksJournal:
    """The attempts and writes of a run."""

    def __init__(self, world: LocksWorld) -> None:
        self._world = world
        self._clock = world.clock
        self.operations: list[Attempt] = []
        self.seen: Counter[str] = Counter()
        self._writes: list[tuple[Attempt, int, int]] = []
        """By stamp, from 1 on: the lock, the file and the cell."""
        self._unsettled: set[int] = set()
        self._cells = dict.fromkeys((*world.files, *world.beside.values()), cells_of(None))
        self.claims: dict[int, dict[bytes, tuple]] = {obj: {} for obj in world.files}
        self.revokers: dict[bytes, LockingProcess] = {}
        self.forced: set[bytes] = set()
        """Claims that somebody has tried to break without waiting."""
        self.owners: dict[bytes, LockingProcess] = {}
        self.orphans: set[bytes] = set()
        """Claims of which their maker was not told."""
        self.copies: set[bytes] = set()
        """Claims that a restarted server has made from those of its last run."""
        self.squatted: set[int] = set()
        self._revoked: set[bytes] = set()

    def _open(self) -> list[Attempt]:
        return [attempt for attempt in self.operations if attempt.ended is None]

    def _is_covered(self, attempt: Attempt) -> bool:
        row = self.claims[attempt.lock.obj].get(attempt.claim)
        return row is not None and attempt.units <= units(*row[4])

    # ---- what programs report

    def begin(self, site: LockingProcess, lock: Lock) -> Attempt:
        attempt = Attempt(site, lock, self._clock.now, units((lock.kind, lock.start, lock.end, lock.exclusive)))
        self._world.trace(f"asked for: {attempt}")
        self.operations.append(attempt)
        return attempt

    def end(self, attempt: Attempt) -> None:
        self._world.trace(f"over: {attempt}")
        attempt.ended = self._clock.now
        attempt.is_held = False

    def granted(self, attempt: Attempt, claim: bytes, *, is_late: bool = False) -> None:
        """``is_late``: it was offered some time ago."""
        self._world.trace(f"granted: {attempt}")
        self.seen["locks granted"] += 1
        attempt.claim = claim
        attempt.stamp = len(self._writes)
        attempt.is_held = True
        self._inherit(attempt)
        if not self._is_covered(attempt):
            if claim not in self.forced and not (is_late and claim in self._revoked):
                raise Violation(f"exclusion: {attempt} is granted without a claim")
            attempt.is_broken = True
            return
        for other in filter(attempt.excludes, self._open()):
            if other.is_held and not other.is_broken:
                raise Violation(f"exclusion: {attempt} is granted beside {other}")
            if not other.claim:
                self._overtaken(other, attempt)
        for stamp in sorted(self._unsettled):
            writer, obj, cell = self._writes[stamp - 1]
            is_due = writer.site is not attempt.site and writer.site.up and writer.claim not in self._revoked
            if is_due and obj == attempt.lock.obj and (RECORD, cell, False) in attempt.units:
                raise Violation(f"stale: {attempt} is granted before the write under {writer} is committed")

    def _inherit(self, attempt: Attempt) -> None:
        """What becomes of the locks of its last run is the front end's business, unless others have had them."""
        for old in self.operations:
            if old.site.up or old.site.place != attempt.site.place or old.lock.obj != attempt.lock.obj:
                continue
            if old.lock is attempt.lock and old.is_broken and old.claim not in self.forced:
                raise Violation(f"exclusion: {attempt} is reclaimed after its revocation")
            if old.ended is None and clash(old.units, attempt.units):
                self.end(old)

    def _overtaken(self, waiter: Attempt, by: Attempt) -> None:
        """It counts, once a turn, if the replicas have the waiter's wish and the holder has heard of company."""
        if by.site.grace_until >= waiter.began:
            return
        if waiter.site is by.site and by.began <= waiter.began:  # Its locker's turn went to one that came first.
            waiter.overtakings = 0
        claims = self.claims[by.lock.obj]
        wishes = [span for name, row in claims.items() if self.owners.get(name) is waiter.site for span in row[5]]
        if waiter.site is not by.site and waiter.units <= by.units & units(*wishes) and claims[by.claim][2]:
            if by.site.now() < waiter.turns.get(by.claim, -math.inf) + TURN_S:
                self.seen["locks taken again in a turn"] += 1
                return
            waiter.turns.setdefault(by.claim, by.site.now())
            waiter.overtakings += 1
            self.seen["most overtakings"] = max(self.seen["most overtakings"], waiter.overtakings)
            if waiter.overtakings > OVERTAKINGS_MAX:
                raise Violation(f"starvation: {waiter} is overtaken again and again, now by {by}")

    def refused(self, attempt: Attempt) -> None:
        """Somebody must have had or wanted a lock in its way meanwhile."""
        self.seen["locks refused"] += 1
        rivals = [one for one in self.operations if one.ended is None or one.ended >= attempt.began]
        has_heir = any(site.grace_until >= attempt.began for site in self._world.sites)
        if not (any(map(attempt.excludes, rivals)) or has_heir or attempt.lock.obj in self.squatted):
            raise Violation(f"refusal: nothing was in the way of {attempt}")

    def found_free(self, attempt: Attempt, earlier: list[Attempt]) -> None:
        """A test has seen no obstacle; ``earlier`` were held when it began."""
        if not any(self.owners.get(name) is attempt.site for name in self.forced):
            for other in filter(attempt.excludes, earlier):
                if other.is_held and not other.is_broken:
                    raise Violation(f"exclusion: a test for {attempt} has missed {other}")

    def held(self) -> list[Attempt]:
        return [attempt for attempt in self._open() if attempt.is_held]

    def lost(self, site: LockingProcess, locks: list[Lock]) -> None:
        self.seen["locks lost"] += len(locks)
        for attempt in self.held():
            is_lost = attempt.site is site and any(lock.pid == attempt.lock.pid for lock in locks)
            if is_lost and not attempt.is_broken:
                raise Violation(f"loss: {attempt} is given up, and nobody has revoked it")

    def relies(self, attempt: Attempt) -> None:
        """A read or write under it is let through."""
        if attempt.is_broken and attempt.claim not in self.forced:
            raise Violation(f"exclusion: {attempt} is relied on after its revocation")

    def read(self, attempt: Attempt, cell: int, stamp: int) -> None:
        self.relies(attempt)
        if not attempt.is_broken:
            self.seen["reads compared"] += 1
            if stamp < self._cells[attempt.lock.obj][cell]:
                raise Violation(f"stale: under {attempt} an outdated cell {cell} is read")

    def write(self, attempt: Attempt, obj: int, cell: int) -> int:
        """Its stamp."""
        self._writes.append((attempt, obj, cell))
        if obj == attempt.lock.obj:
            self._unsettled.add(len(self._writes))
        return len(self._writes)

    def replaced(self, stamp: int) -> None:
        """A write is overwritten, or dropped with an error."""
        self._unsettled.discard(stamp)

    # ---- what is established

    def established(self) -> None:
        for obj, before in self._cells.items():
            state = self._world.oracles.state(obj)
            cells = self._cells[obj] = cells_of(state.get(ROOT_ROW))
            for old, new in zip(before, cells, strict=True):
                if new != old:
                    self._landed(new, old)
            if obj in self.claims:
                rows = {key[len(CLAIM_ROWS) :]: row for key, row in state.items() if key.startswith(CLAIM_ROWS)}
                if state and ATTRIBUTES_ROW not in state:
                    self.seen["claims on nameless files"] += bool(rows)
                    if bool(rows) == self.is_final(obj):
                        raise Violation("bounds: a removed file does not end with its last claim")
                self._claimed(obj, {name: msgpack.unpackb(row, use_list=False) for name, row in rows.items()})

    def is_final(self, obj: int) -> bool:
        return FINAL_KEY in self._world.oracles.state(obj)

    def _landed(self, stamp: int, over: int) -> None:
        """Of a file beside the locked one, a write that was on the wire may land until the next one has."""
        writer, obj, cell = self._writes[stamp - 1]
        self.seen["writes landed"] += 1
        self._unsettled.discard(stamp)
        if obj != writer.lock.obj:
            if stamp < over and not {writer.claim, self._writes[over - 1][0].claim} & self.forced:
                raise Violation(f"fencing: a write beside the file under {writer} lands over the next holder's")
            return
        if writer.claim not in self.claims[obj]:
            raise Violation(f"fencing: a write under {writer} lands when its claim is gone")
        for other in self.operations:
            is_next = other.stamp >= stamp and other.site is not writer.site and not other.is_broken
            if is_next and other.lock.obj == obj and (RECORD, cell, False) in other.units:
                raise Violation(f"fencing: a write under {writer} lands after the grant of {other}")

    def _claimed(self, obj: int, claims: dict[bytes, tuple]) -> None:
        before = self.claims[obj]
        self.claims[obj] = claims
        if claims == before:
            return
        _check_claims(claims, self._may_overlap)
        self.seen["offers withdrawn"] += any(len(row) > 8 and not row[5] for row in claims.values())
        for name in sorted(before.keys() - claims.keys()):
            self._gone(name)
        for attempt in self._open():
            if attempt.lock.obj == obj:
                attempt.turns = {name: at for name, at in attempt.turns.items() if name in claims and claims[name][4]}
        for attempt in self.held():
            if attempt.lock.obj == obj and not attempt.is_broken and not self._is_covered(attempt):
                self._broken(attempt)

    def _may_overlap(self, one: bytes, other: bytes) -> bool:
        """A copy overlaps only claims of its server's other runs."""
        if not {one, other} & self.copies or not {one, other} <= self.owners.keys():
            return False
        return self.owners[one].place == self.owners[other].place

    def _gone(self, name: bytes) -> None:
        revoker = self.revokers.get(name)
        owner = self.owners.get(name)
        if revoker is not None or name in self.forced:
            self._revoked.add(name)
        if revoker is None or owner is None or name in self.forced or name in self.orphans:
            return
        if not owner.up and revoker.place == owner.place:
            self.seen["claims of earlier runs revoked"] += 1
        elif not owner.up or self._clock.now < owner.troubled_until + LATELY_S:
            self.seen["silent claims revoked"] += 1
        else:
            raise Violation(f"loss: {revoker.address} revokes a claim of {owner.address}, which is well")

    def _broken(self, attempt: Attempt) -> None:
        self._world.trace(f"broken: {attempt}")
        attempt.is_broken = True
        if not attempt.site.up:
            self.end(attempt)
        elif attempt.claim not in self._revoked:
            raise Violation(f"exclusion: the claim under {attempt} is given back")
        elif attempt.site.admits(attempt.lock):
            self.relies(attempt)


def _check_claims(claims: dict[bytes, tuple], may_overlap: Callable[[bytes, bytes], bool]) -> None:
    most = max(Counter(name[:4] for name in claims).values(), default=0)
    if len(claims) > CLAIMS_MAX or most > CLIENT_CLAIMS_MAX:
        raise Violation(f"bounds: a file has {len(claims)} claims, {most} of one client")
    if any(len(row[4]) > HELD_MAX or len(row[5]) > WANTED_MAX for row in claims.values()):
        raise Violation("bounds: a claim has too many spans")
    if any(span not in row[5] for row in claims.values() for span in offered(row)):
        raise Violation("bounds: a claim is offered a span that it does not want")
    reserved = {name: units(*row[4], *offered(row)) for name, row in claims.items()}
    for one, other in itertools.combinations(claims, 2):
        if clash(reserved[one], reserved[other]) and not may_overlap(one, other):
            raise Violation("exclusion: two claims hold or are offered spans that exclude each other")
