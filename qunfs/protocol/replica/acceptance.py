"""When a METHOD, BARRIER or COPY may be accepted, and what that does to histories (Figure 3, lines 1007, 1024-1029).

``Replica._update`` checks a request, runs its method, and then calls :func:`accept`.

A record takes the place of the *head*, what was accepted last, on all its objects together, and stands there with what
it *follows*: a METHOD with the record that it builds on, which becomes the base; a COPY with its barrier.  So a replica
that has accepted something never takes anything that was current before that.  What is learnt reaches siblings too:

- the *proof rule*: ``bot`` of a METHOD or COPY is established; it becomes the base wherever it stands;
- the *skip rule*: a COPY proves that a head which began after ``bot``, and is not what is copied, can never be
  established; it leaves all its objects.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, Kind, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.store.interface import Redo, StoreView

_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD


def histories_of(store: StoreView, record: Candidate) -> list[ReplicaHistory]:
    """This replica's histories of a record's objects, in their order: ``own`` in the functions below."""
    return [store.history(obj) for obj in record.objects]


def is_in_all(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Whether the histories of all objects of a record hold it; usually it is later than anything in them."""
    return record.lt <= own[0].latest.lt and all(record in history for history in own)


def is_current(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Whether a record may still be accepted on every one of its objects."""
    for place, history in enumerate(own):
        if _is_overtaken(record, place, history) or _goes_back(record, place, history):
            return False
    return True


def _is_overtaken(record: Candidate, place: int, history: ReplicaHistory) -> bool:
    """Whether the history of the object at ``place`` goes beyond the record's LT_current (Figure 3, line 1007)."""
    return history.latest.lt > record.cur[place]


def _goes_back(record: Candidate, place: int, history: ReplicaHistory) -> bool:
    """Whether a record builds on an older version than one that is known to be established."""
    return record.kind is not _BARRIER and history.base.src > record.lt_co[place]


def may_adopt(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """An adopted record comes without those that it follows, so they must be the latest here; a barrier needs none."""
    if not is_current(record, own):
        return False
    return record.kind is _BARRIER or [history.latest.lt for history in own] == [*record.cur]


def accept(
    store: StoreView,
    own: Sequence[ReplicaHistory],
    record: Candidate,
    follows: Sequence[Candidate],
    redo: Sequence[Redo],
    answer: bytes,
    home: int = 0,
) -> list[ReplicaHistory]:
    """Accept a record on all its objects with every side effect; the caller has checked that it may.

    ``own`` are the histories of its objects, ``follows`` the records at its ``cur``, which a barrier has no use for.
    ``redo`` is what each new version changes against the one it builds on; it is empty for a barrier or a renewal,
    which make none, and for an adoption, whose versions are in the store.  The answer is kept with the version of
    the object at place ``home`` alone.  Gives the new histories.
    """
    objects, kind = record.objects, record.kind
    for place, changes in enumerate(redo):
        store.add_version(objects[place], record.lt, record.lt_co[place], changes, answer if place == home else b"")
    changed: list[ReplicaHistory] = []
    for place, history in enumerate(own):
        if kind is _METHOD:
            changed.append(_with_method(history, record, follows[place]))
        elif kind is _BARRIER:
            changed.append(_with_barrier(history, record))
        else:
            changed.append(_with_copy(history, record, follows[place], objects[place]))
        _set(store, objects[place], changed[place])
    if kind is not _BARRIER:
        for place, history in enumerate(own):
            base = changed[place].base
            if kind is not _METHOD:
                _skip_elsewhere(store, record, history, objects[place], base)
            if base is not history.base:
                prove_elsewhere(store, record.objects, base)
    return changed


def _with_method(history: ReplicaHistory, method: Candidate, built_on: Candidate) -> ReplicaHistory:
    """What a METHOD builds on becomes the base, even where this replica had missed it."""
    latest = history.latest
    return ReplicaHistory((latest if latest == built_on else built_on, method))


def _with_barrier(history: ReplicaHistory, barrier: Candidate) -> ReplicaHistory:
    """A BARRIER replaces the older barrier and nothing else."""
    return ReplicaHistory([r for r in history.records if r.kind is not _BARRIER] + [barrier])


def _with_copy(history: ReplicaHistory, copy: Candidate, barrier: Candidate, obj: int) -> ReplicaHistory:
    """A COPY replaces the head.  Its barrier stays, so that it still keeps others out if the copy is skipped."""
    return ReplicaHistory((_base(history, copy, obj), barrier, copy))


def _base(history: ReplicaHistory, copy: Candidate, obj: int) -> Candidate:
    """Proof rule for a COPY: the head becomes the base if the copy proves its version."""
    return history.head if _proves(copy, history.head.src, obj) else history.base


def _proves(copy: Candidate, version: LogicalTimestamp, obj: int) -> bool:
    """A COPY proves that ``bot`` is established, and so is what it copies on just one of several objects."""
    return version == copy.bottom(obj) or (copy.whole != copy.objects and version == copy.src)


def prove_elsewhere(store: StoreView, objects: tuple[int, ...], proof: Candidate) -> None:
    """The version that a new base of some objects stands for is established on its other objects too."""
    for sibling in proof.whole:
        if sibling not in objects:
            _prove_on(store, sibling, proof)


def _prove_on(store: StoreView, sibling: int, proof: Candidate) -> None:
    """A sibling's head becomes its base if it stands for the proven version, even by another record."""
    history = history_of_sibling(store, sibling)
    if history.head.src == proof.src and history.base is not history.head:
        _set(store, sibling, based_on_head(history))


def based_on_head(history: ReplicaHistory) -> ReplicaHistory:
    """A history once its head is known to be established; a later barrier stays."""
    return ReplicaHistory([r for r in history.records if r.lt >= history.head.lt])


def _skip_elsewhere(store: StoreView, accepted: Candidate, history: ReplicaHistory, obj: int, base: Candidate) -> None:
    """Skip rule for a head that a COPY has replaced."""
    dead = history.head
    if dead is base or not _is_unproven_head(dead, history) or not _began_after_bot(dead, accepted, obj):
        return
    for sibling in dead.objects:
        if sibling not in accepted.objects:
            other = history_of_sibling(store, sibling)
            if _is_unproven_head(dead, other):
                _set(store, sibling, ReplicaHistory([r for r in other.records if r != dead]))


def _is_unproven_head(record: Candidate, history: ReplicaHistory) -> bool:
    """A base is established, and so is never skipped."""
    return history.head == record and history.base != record


def _began_after_bot(record: Candidate, copy: Candidate, obj: int) -> bool:
    """Only such a record is a rival of what is copied; an earlier one may be established."""
    return record.src > copy.bottom(obj)


def history_of_sibling(store: StoreView, obj: int) -> ReplicaHistory:
    """A sibling's history; a damaged sibling is out of use and counts as empty."""
    try:
        return store.history(obj)
    except ObjectDamaged:
        return ZERO_HISTORY


def _set(store: StoreView, obj: int, history: ReplicaHistory) -> None:
    """Set one history: if its object turns out to be damaged, the other objects must still get theirs."""
    try:  # noqa: SIM105 - contextlib.suppress takes ten times as long, and this is done for every update
        store.set_history(obj, history)
    except ObjectDamaged:
        pass
