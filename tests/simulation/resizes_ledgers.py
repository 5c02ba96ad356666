"""Clients append to ledgers during a resize, and remove some.  The oracles here judge all that they are told."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from qunfs.objects.resize_methods import PAGE_BYTES
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.methods import MethodFailed, ObjectView, Registry
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.removal import removed_at
from tests.simulation.clients import CREDENTIALS
from tests.simulation.oracles import Violation
from tests.support.ledgers import LEDGER, fetch, pack, remove
from tests.support.reference_model import DEAD

WRITE: Final = "ledger.write"
PADDING: Final = b"k"
"""This row lies between the entries and the length, which so come on different pages."""
_LATEST: Final = b"l"
"""One row begins with this, and names the latest entry.  A copy therefore has to delete rows as well."""


def _write(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Append as ``ledger.remove`` does, and give the ledger with some id a padding of some length."""
    entry, place, padded, length = context.argument
    answer = remove(views, context.inner(context.objects, (entry, None, place)))
    for obj, view in () if isinstance(answer, MethodFailed) else views.items():
        for key, _ in list(view.scan(_LATEST, b"m")):
            view.delete(key)
        view.put(_LATEST + entry, b"")
        if removed_at(view) is not None:
            view.delete(PADDING)
        elif obj == padded:
            view.put(PADDING, (entry * length)[:length])
    return answer


def with_ledgers(production: Registry) -> Registry:
    """Return the production methods together with those of ledgers."""
    registry = production.copy()
    registry.update(WRITE, any_id=True)(_write)
    registry.query("ledger.fetch")(fetch)
    registry.leased.add("ledger.fetch")
    return registry


def writing(
    objects: Sequence[int], name: bytes, removed: int = 0, padded: int = 0, length: int = 0, kind: str = LEDGER
) -> Call:
    """Return an append that is at home in the first of its objects."""
    argument = pack((name, sorted(objects).index(removed) if removed else None, padded, length))
    return Call(WRITE, tuple((obj, kind) for obj in objects), argument, CREDENTIALS, objects[0])


def reading(objects: Sequence[int], kind: str = LEDGER) -> Call:
    return Call("ledger.fetch", tuple((obj, kind) for obj in objects), pack(None), CREDENTIALS)


@dataclass(eq=False)
class Work:
    """This is an update or a query.  ``least`` has the lengths that were known when it began, or None for the dead."""

    name: bytes
    least: dict[int, int | None]
    removed: int = 0
    is_update: bool = False
    has_run: bool | None = None
    """This is what the client of an update was told, or None if it has not learnt that."""
    ended: float | None = None


class Ledgers:
    """This draws the work, and keeps what clients know.  Its methods raise Violation."""

    kind = LEDGER

    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self.objects = sorted((2 << 60) + chance.getrandbits(60) for _ in range(chance.choice((2, 3, 4, 5))))
        self._immortal = chance.choice(self.objects)
        self.padded = chance.choice(self.objects) if chance.random() < 0.25 else 0
        self._removing = chance.choice((0.0, 0.15, 0.3))
        self.operations: list[Work] = []
        self._entries: dict[int, dict[int, bytes]] = {obj: {} for obj in self.objects}
        self.dead: set[int] = set()
        self._suspected: list[Work] = []
        """These updates were told that one of their objects is removed."""

    def draw(self) -> tuple[Work, Call]:
        chance = self._chance
        objects = chance.sample(self.objects, min(len(self.objects), chance.choice((1, 1, 2, 2, 3))))
        if chance.random() < 0.2:
            return self.begin(objects), reading(objects, self.kind)
        work = self.begin(objects)
        removed = chance.choice(objects)
        work.is_update = True
        work.removed = removed if removed != self._immortal and chance.random() < self._removing else 0
        length = PAGE_BYTES + chance.randrange(PAGE_BYTES // 2)
        return work, writing(objects, work.name, work.removed, self.padded, length, self.kind)

    def _lengths(self, objects: Sequence[int]) -> dict[int, int | None]:
        return {obj: None if obj in self.dead else max(self._entries[obj], default=-1) + 1 for obj in sorted(objects)}

    def begin(self, objects: Sequence[int]) -> Work:
        self.operations.append(Work(b"u%d" % len(self.operations), self._lengths(objects)))
        return self.operations[-1]

    def updated(self, work: Work, answer: Any) -> None:
        work.has_run = answer != DEAD
        if not work.has_run:
            self._suspected.append(work)
            return
        for obj, place in zip(work.least, answer[1], strict=True):
            self._require_current(work, obj, place)
            self._note(obj, place, work.name)
        self.dead.update(filter(None, [work.removed]))

    def lost(self, work: Work) -> None:
        """The client cannot learn what came of an update."""
        self._suspected.append(work)

    def fetched(self, work: Work, lists: Sequence[Sequence[bytes] | None]) -> None:
        for obj, entries in zip(work.least, lists, strict=True):
            if entries is None:
                self.dead.add(obj)
                continue
            self._require_current(work, obj, len(entries))
            for place, name in enumerate(entries):
                self._note(obj, place, name)

    def _require_current(self, work: Work, obj: int, length: int) -> None:
        least = work.least[obj]
        if least is None:
            raise Violation(f"resurrection: {work.name!r} finds {obj:x}, which was removed before it began")
        if length < least:
            raise Violation(f"loss: {work.name!r} finds {length} entries in {obj:x}, which had {least} before")

    def _note(self, obj: int, place: int, name: bytes) -> None:
        entries = self._entries[obj]
        if entries.setdefault(place, name) != name:
            raise Violation(f"order: both {entries[place]!r} and {name!r} are entry {place} of {obj:x}")
        if list(entries.values()).count(name) > 1:
            raise Violation(f"twice: {name!r} has run twice on {obj:x}")

    def judge(self) -> None:
        """Call this when nothing is under way any more, and all ledgers were fetched."""
        removals: set[int] = set()
        for work in [work for work in self.operations if work.is_update]:
            signs = {work.name in self._entries[obj].values() for obj in work.least if obj not in self.dead}
            signs |= {True for obj in work.least if work.name in self._entries[obj].values()}
            signs |= {False} if work.removed and work.removed not in self.dead else set()
            if len(signs) > 1:
                raise Violation(f"half: {work.name!r} has taken effect on only some of its objects")
            if work.has_run is not None and signs - {work.has_run}:
                raise Violation(f"answers: the client of {work.name!r} was told the opposite of what happened")
            if False not in signs and work.has_run is not False:
                removals.add(work.removed)
        if vanished := self.dead - removals:
            raise Violation(f"vanished: nobody has removed {min(vanished):x}")
        for work in self._suspected:
            if self.dead.isdisjoint(work.least):
                raise Violation(f"answers: {work.name!r} was told of a removal, and all its objects are alive")
