"""What must hold of updates that come late (docs/reference/semantics.md, "Delegations and writeback").

Each update leaves a *sign* that no other does: a mode, a name, a piece of contents.  The oracles compare the signs in
established versions with what callers were told.  They know nothing of outages, chains, marks or journals.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from math import inf
from typing import Final

from qunfs.objects.state import ATTRIBUTES_ROW, ENTRY_ROWS, ROOT_ROW, unpack_attributes, unpack_entry
from qunfs.protocol.model.history import Candidate
from qunfs.protocol.model.methods import RESERVED_PREFIX
from qunfs.protocol.model.quorum import QuorumSystem
from tests.simulation.files_journal import TreeOracles
from tests.simulation.oracles import Violation
from tests.simulation.reaping_oracles import ReapingOracles
from tests.simulation.watched import Change
from tests.support.simulated_clock import Clock

Place = tuple[int, bytes]
"""A directory and a name."""
Sign = tuple[object, ...]
Rows = dict[bytes, bytes]

MAKING: Final = ("create", "mkdir")
WRITING: Final = ("append", "rewrite", "truncate", "report")
"""A report tells of writes to local contents, whose bytes no server sees."""
OVERWRITES: Final = {
    "chmod": ("chmod",),
    "rewrite": WRITING,
    "truncate": WRITING,
    "report": WRITING,
    "rename": ("rename",),
    "replace": ("rename",),
}
"""By kind of update, the kinds whose signs it wipes from its object.  A removal wipes all."""
KNOWN_FOR_S: Final = 1800.0
"""Servers keep an answer for an hour, even if its object is removed.  Correct clocks take less than half of that."""


class Told(Enum):
    """What the caller of an update knows."""

    NOTHING = "nothing"
    RAN = "that it ran"
    NOT_RUN = "that it did not run"


@dataclass(eq=False)
class Update:
    """One update of a user.  Its moments are counts of events, which no wrong clock affects."""

    client: int
    kind: str
    obj: int = 0
    """What it makes, changes or moves."""
    victim: int = 0
    """What it removes."""
    places: tuple[Place, ...] = ()
    """The names that it gives or takes; a rename has the new one last."""
    number: int = 0
    told: Told = Told.NOTHING
    words: str = ""
    """The status or the error that its caller got."""
    ended: int | None = None
    unaware_since: float = inf
    """From this moment on its mount may have missed what others did."""
    ran: float = inf
    """The moment when its sign appeared."""
    began_s: float = 0.0
    """In true seconds.  Servers count the age of its answer from then, even if a repair completes it days later."""
    has_wrong_clock: bool = False
    """Whether its machine's clock was behind while its caller waited."""
    covered: float = inf
    """At this moment a later update of its client first wiped its sign, maybe before any version had that."""

    def __str__(self) -> str:
        return f"{self.kind} {self.number} of c{self.client}"

    @property
    def sign(self) -> Sign:
        if self.victim:
            return "gone", self.victim, self.client
        if self.kind in MAKING:
            return "there", self.obj
        if self.kind == "rename":
            return "name", self.places[-1], self.obj
        return {"chmod": "mode", "truncate": "mtime", "report": "mtime"}.get(self.kind, "piece"), self.obj, self.number

    @property
    def settled(self) -> float:
        """By this moment the update has had its turn, so later changes are no conflict for it."""
        return min(self.ran, self.covered)

    @property
    def has_run(self) -> bool:
        return self.settled < inf

    def wipes(self, other: Update) -> bool:
        if other.victim:
            return False
        return other.obj == self.victim or (other.obj == self.obj and other.kind in OVERWRITES.get(self.kind, ()))

    def needs(self) -> set[object]:
        """What others must change for this update to be in conflict: a new name beside its own is not enough."""
        objects = [obj for obj in (self.obj, self.victim, *[where for where, _ in self.places]) if obj]
        overwritten = [self.obj] if self.kind in ("chmod", "rewrite", "truncate", "report") else []
        overwritten += [self.victim] if self.victim else []
        spoilt = [("spoilt", self.obj), ("spoilt", self.victim), ("not emptied", self.victim)]
        return {*overwritten, *self.places, *spoilt, *[("gone", obj) for obj in objects]}

    def spoils(self) -> set[object]:
        """What later updates of its queue cannot count on when this one has met a conflict."""
        spoilt: set[object] = {*self.places, *[("not emptied", where) for where, _ in self.places]}
        if self.ran == inf:  # One that a later update covers may have been refused all the same.
            spoilt.update(("spoilt", obj) for obj in (self.obj, self.victim) if obj)
            spoilt.update([("gone", self.obj)] if self.kind in MAKING else [])
        return spoilt


class OutageOracles(ReapingOracles, TreeOracles):
    """The invariants of runs on files with reaping, and the three promises about late updates."""

    def __init__(
        self, quorums: QuorumSystem, malevolent: Sequence[int], clock: Clock, trace: Callable[[str], None]
    ) -> None:
        super().__init__(quorums, (), malevolent)
        self._clock = clock
        self._trace = trace
        self.updates: list[Update] = []
        self.pieces: dict[bytes, tuple[int, ...]] = {b"": ()}
        """The contents below each root, as the numbers of the updates that wrote them."""
        self.by_sign: dict[Sign, Update] = {}
        self._rows: dict[int, Rows] = {}
        """The states with which the next established ones are compared."""
        self._changes: dict[object, list[tuple[int, int]]] = defaultdict(list)
        """By what an update may need, when it was changed and by whom."""
        self._takers: dict[int, set[int]] = defaultdict(set)
        self._queued: dict[int, list[Update]] = defaultdict(list)

    # ---- what servers report

    def know(self, obj: int) -> None:
        """Mounts have objects of their own, which are watched from when somebody first names them."""
        if obj not in self.established:
            self.meet(obj)

    def meet(self, obj: int, state: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        super().meet(obj, state)
        self._rows[obj] = self._visible(obj)

    def committed(self, server: int, changes: Sequence[Change]) -> list[Candidate]:
        for change in changes:
            self.know(change.obj)
        return super().committed(server, changes)

    def _visible(self, obj: int) -> Rows:
        return {key: row for key, row in self.state(obj).items() if not key.startswith(RESERVED_PREFIX)}

    def places(self) -> dict[int, Place]:
        """Where each object is."""
        return {child: place for obj, rows in self._rows.items() for place, child in _names(obj, rows)}

    def _establish(self, record: Candidate) -> None:
        living = [obj for obj in record.objects if not self.is_dead(obj)]
        super()._establish(record)
        client = record.src.client
        before = Counter[Sign]()
        after = Counter[Sign]()
        for obj in living:
            old = self._rows[obj]
            new = self._visible(obj)
            self._rows[obj] = new
            before.update(self._signs(obj, old))
            after.update([("gone", obj, client)] if self.is_dead(obj) else self._signs(obj, new))
            changed: list[object] = [place for place, _ in set(_names(obj, old)) ^ set(_names(obj, new))]
            if old != new:
                changed.append(obj)
            if self.is_dead(obj):
                changed.append(("gone", obj))
            for key in changed:
                self._changes[key].append((self._clock.events, client))
        waiting = [update for update in self.updates if update.client == client and not update.has_run]
        for sign in (after - before).elements():
            if sign in self.by_sign:
                self._has_run(self.by_sign[sign], before)
        causes = [update for update in waiting if update.ran < inf or (update.has_run and update.kind == "truncate")]
        for sign in before - after:
            if sign in self.by_sign:
                self._check_wiped(self.by_sign[sign], client, causes)

    def _signs(self, obj: int, rows: Rows) -> Iterator[Sign]:
        if ATTRIBUTES_ROW in rows:
            attributes = unpack_attributes(rows[ATTRIBUTES_ROW])
            yield from (("there", obj), ("mode", obj, attributes.mode), ("mtime", obj, attributes.mtime))
            yield from (("piece", obj, number) for number in self.pieces[rows.get(ROOT_ROW, b"")])
            yield from (("name", place, child) for place, child in _names(obj, rows))

    def _has_run(self, update: Update, before: Counter[Sign]) -> None:
        self._trace(f"{update} takes effect")
        if update.ran < inf:
            raise Violation(f"twice: {update} has taken effect again")
        update.ran = self._clock.events
        self._check_truth(update)
        wiping = [update]
        for earlier in reversed(self.updates[: update.number - 1]):
            is_hidden = any(later.wipes(earlier) for later in wiping) or self._builds_on(update, earlier, before)
            if earlier.client == update.client and is_hidden:
                earlier.covered = min(earlier.covered, update.ran)
                wiping.append(earlier)

    def _builds_on(self, update: Update, earlier: Update, before: Counter[Sign]) -> bool:
        """An append hides the time that a truncation sets in the same version, which then keeps no piece of the last.

        The pieces' numbers alone do not tell: another mount's rewrite leaves only later ones too.
        """
        if (update.kind, earlier.kind) != ("append", "truncate") or update.obj != earlier.obj:
            return False
        pieces = self.pieces[self._rows[update.obj][ROOT_ROW]]
        return all(number > earlier.number and ("piece", update.obj, number) not in before for number in pieces)

    def _check_wiped(self, lost: Update, client: int, causes: Sequence[Update]) -> None:
        """Only an update that was still to be acknowledged when another client's ran may wipe that out."""
        if lost.client == client or lost.kind == "truncate":
            return
        wiping = [update for update in causes if update.wipes(lost)]
        if all(update.ended is not None and update.ended < lost.ran and update.told is Told.RAN for update in wiping):
            by = f"{wiping[-1]}, which was acknowledged before" if wiping else f"c{client}, where nobody asked for that"
            raise Violation(f"destroyed: {lost} is undone by {by}")

    def _check_truth(self, update: Update) -> None:
        if update.told is Told.NOT_RUN and update.ran < inf:
            raise Violation(f"untrue: {update} has taken effect, and its caller is told {update.words}")

    # ---- what clients report

    def can_tell_apart(self, update: Update) -> bool:
        """Whether the sign of an update is its own: a file that gets an earlier name again shows nothing new."""
        had = {place for other in self.updates if other.obj == update.obj for place in other.places}
        return update.sign not in self.by_sign and had.isdisjoint(update.places[1:])

    def takes(self, client: int, obj: int) -> None:
        """A mount asks for a delegation.  That changes nothing, so it excuses nothing; complaints only mention it."""
        self._takers[obj].add(client)

    def begin(self, update: Update) -> None:
        """An update is about to reach its mount's client."""
        self.by_sign[update.sign] = update
        update.began_s = self._clock.now

    def end(self, update: Update, told: Told, words: str, may_queue: bool) -> None:
        """The caller of an update has its answer."""
        update.told = told
        update.words = words
        update.ended = self._clock.events
        self._check_truth(update)
        is_young = self._clock.now < update.began_s + KNOWN_FOR_S and not update.has_wrong_clock
        if told is Told.NOTHING and update.ran < inf and is_young:
            raise Violation(f"forgotten: {update} has taken effect minutes ago, and its caller is told {words}")
        if told is Told.RAN and update.ran == inf:
            if not may_queue:
                raise Violation(f"untrue: {update} has not taken effect, and its caller is told {words}")
            self.seen[f"queued {update.kind}"] += 1
            self._queued[update.client].append(update)

    def drained(self, client: int, reports: int, log: Sequence[str]) -> None:
        """A mount has nothing left to send.  Since that was last so, it has reported so many updates as gone wrong."""
        spoilt: set[object] = set()
        conflicts = 0
        dropped = []
        queued = self._queued.pop(client, [])
        taken = {obj for update in queued for obj in (update.obj, update.victim) if self._takers[obj] - {client}}
        told = f"{len(taken)} of its objects were taken by others, and the log has {log}"
        for update in queued:
            needs = update.needs()
            if needs & spoilt or any(self._is_changed_by_others(key, update) for key in needs):
                conflicts += 1
                spoilt |= update.spoils()
                dropped += [] if update.has_run else [update]
            elif not update.has_run:
                raise Violation(f"dropped: {update} was acknowledged and has met no conflict; {told}")
        if dropped and not reports:
            raise Violation(f"untrue: {dropped[0]} was acknowledged and is dropped without a report")
        if reports > conflicts:
            raise Violation(f"untrue: c{client} reports {reports} updates, and {conflicts} have met a conflict; {told}")
        self.seen["conflicts reported"] += reports

    def _is_changed_by_others(self, key: object, update: Update) -> bool:
        since = min(update.unaware_since, update.ended or inf)
        return any(by != update.client and since <= at <= update.settled for at, by in self._changes.get(key, ()))


def _names(obj: int, rows: Rows) -> list[tuple[Place, int]]:
    entries = [(key, row) for key, row in rows.items() if key.startswith(ENTRY_ROWS)]
    return [((obj, key.removeprefix(ENTRY_ROWS)), unpack_entry(row).obj) for key, row in entries]
