"""When a replica may accept a record, and how that changes its histories (the paper's Figure 3, lines 1007, 1024-1029).

A record is *established* once the correct servers of some quorum have accepted it.  A replica cannot see that happen.
It finds out later, from a record that builds on it.  So an object's history has up to three records:

    base       the newest record whose version is known to be established
    head       the last METHOD or COPY that was accepted; it may be the base, and otherwise it may yet lose
    barrier    the newest BARRIER, a promise to accept no record that follows an older one

A record names, for each of its objects:

    cur        the record that it *follows*; it is *current*, and may be accepted, only if nothing later is here
    lt_co      the version that it is conditioned on
    bot        the established version that its own version builds on

Accepting it changes the history as follows:

    METHOD     (the record that it follows, the METHOD); the former is the new base
    BARRIER    (base, head, the BARRIER)
    COPY       (base, the barrier that it follows, the COPY); the old head is the new base if the COPY proves it

So histories cannot grow, however many repairs a client starts.  A record is always stored with the one that it follows,
even if this replica has missed that.  Then the replica keeps refusing older requests if the head is removed later.

An update of several objects puts the same record into each history, and they are each other's *siblings*.  A record is
established on all its objects or on none, but the next record may name only one of them.  What that shows must reach
the others, which takes two rules:

- The *proof rule*: a new base also becomes the base of each sibling whose head is the same version.  Otherwise, once
  one object has moved on and dropped the record, the sibling would look half updated for ever.
- The *skip rule*: if a COPY displaces a head of another version that began after the COPY's ``bot``, that head has lost
  for good, and is removed from its siblings too.  Otherwise it would block them: no quorum can complete it, and a
  repair of the sibling alone may not discard it.

For the proof that no established version is lost, see docs/internals/protocol.md, "Why nothing established is lost".
"""

from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, Kind, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.store.interface import Redo, StoreView

_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD


def histories_of(store: StoreView, record: Candidate) -> list[ReplicaHistory]:
    """Return this replica's history of each object of a record, in order.  The functions below call it ``own``."""
    return [store.history(obj) for obj in record.objects]


def is_in_all(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Return whether the record is already in the history of every one of its objects."""
    return record.lt <= own[0].latest.lt and all(record in history for history in own)


def is_current(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Return whether a record may still be accepted on every one of its objects."""
    for place, history in enumerate(own):
        if _is_overtaken(record, place, history) or _goes_back(record, place, history):
            return False
    return True


def _is_overtaken(record: Candidate, place: int, history: ReplicaHistory) -> bool:
    """Return whether the object at index ``place`` already has a later record than ``record`` may follow.

    The bound is the Q/U paper's LT_current (Figure 3, line 1007).
    """
    return history.latest.lt > record.cur[place]


def _goes_back(record: Candidate, place: int, history: ReplicaHistory) -> bool:
    """Return whether a record builds on a version older than one that the history shows to be established."""
    return record.kind is not _BARRIER and history.base.src > record.lt_co[place]


def may_adopt(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Return whether this replica may accept a record that it missed and that its peers have accepted.

    Such a record arrives without its predecessors, so they must already be the latest records here.  A barrier, which
    only blocks older updates and creates no version, needs no predecessor.
    """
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
    """Accept a record on all its objects and return their new histories.  The caller has checked that this is allowed.

    Siblings are updated too, by the proof rule and the skip rule.

    ``own`` holds the current histories of the record's objects.  ``follows`` holds its predecessors (the records at
    ``record.cur``) and is unused for a barrier.  ``redo`` holds the changes of each new version relative to its parent.
    It is empty for a barrier or a renewal (a COPY of an existing version), which create no version, and for an
    adoption, whose versions are already stored.  ``answer`` is stored only with the version of the object at index
    ``home``.
    """
    objects = record.objects
    kind = record.kind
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
    if kind is not _BARRIER:  # Pass on to the siblings what the record has shown.
        for place, history in enumerate(own):
            base = changed[place].base
            if kind is not _METHOD:
                _skip_elsewhere(store, record, history, objects[place], base)
            if base is not history.base:
                prove_elsewhere(store, record.objects, base)
    return changed


def _with_method(history: ReplicaHistory, method: Candidate, built_on: Candidate) -> ReplicaHistory:
    """Return the history after an update: the record that it builds on, even if missed here, and its own."""
    latest = history.latest
    return ReplicaHistory((latest if latest == built_on else built_on, method))


def _with_barrier(history: ReplicaHistory, barrier: Candidate) -> ReplicaHistory:
    """Return the history after a BARRIER, which replaces the previous barrier and nothing else."""
    return ReplicaHistory([r for r in history.records if r.kind is not _BARRIER] + [barrier])


def _with_copy(history: ReplicaHistory, copy: Candidate, barrier: Candidate, obj: int) -> ReplicaHistory:
    """Return the history after a COPY, which replaces the last update or copy that was accepted.

    The barrier is kept, so that it still blocks older requests if the copy is discarded later.
    """
    return ReplicaHistory((_base(history, copy, obj), barrier, copy))


def _base(history: ReplicaHistory, copy: Candidate, obj: int) -> Candidate:
    """Return the established record that starts the history after a COPY.

    That is the last update or copy accepted (``head``) if the COPY proves its version, and otherwise stays the same.
    """
    return history.head if _proves(copy, history.head.src, obj) else history.base


def _proves(copy: Candidate, version: LogicalTimestamp, obj: int) -> bool:
    """Return whether a COPY proves that ``version`` of an object is established.

    It proves the parent of the copied version.  It also proves the copied version if it covers just one of that
    version's several objects, because only a proven version may be copied apart from its siblings.
    """
    return version == copy.bottom(obj) or (copy.whole != copy.objects and version == copy.src)


def prove_elsewhere(store: StoreView, objects: tuple[int, ...], proof: Candidate) -> None:
    """Mark the record ``proof``, known to be established on ``objects``, as established on its other objects."""
    for sibling in proof.whole:
        if sibling not in objects:
            _prove_on(store, sibling, proof)


def _prove_on(store: StoreView, sibling: int, proof: Candidate) -> None:
    """Mark the newest version of the object ``sibling`` as established, if it is the version of ``proof``."""
    history = history_of_sibling(store, sibling)
    if history.head.src == proof.src and history.base is not history.head:
        _set(store, sibling, based_on_head(history))


def based_on_head(history: ReplicaHistory) -> ReplicaHistory:
    """Return the history from its newest version on, which marks that as established.  A later barrier is kept."""
    return ReplicaHistory([r for r in history.records if r.lt >= history.head.lt])


def _skip_elsewhere(store: StoreView, accepted: Candidate, history: ReplicaHistory, obj: int, base: Candidate) -> None:
    """Remove the record that a COPY has displaced from its other objects too, if it can never be established."""
    loser = history.head
    if loser is base or not _is_unproven_head(loser, history) or not _began_after_bot(loser, accepted, obj):
        return
    for sibling in loser.objects:
        if sibling not in accepted.objects:
            other = history_of_sibling(store, sibling)
            if _is_unproven_head(loser, other):
                _set(store, sibling, ReplicaHistory([r for r in other.records if r != loser]))


def _is_unproven_head(record: Candidate, history: ReplicaHistory) -> bool:
    """Return whether a record is the history's newest update or copy, and not yet known to be established."""
    return history.head == record and history.base != record


def _began_after_bot(record: Candidate, copy: Candidate, obj: int) -> bool:
    """Return whether a record's version began after the established version that the COPY builds on.

    Only such a record competes with the copied version.  An earlier one may be established.
    """
    return record.src > copy.bottom(obj)


def history_of_sibling(store: StoreView, obj: int) -> ReplicaHistory:
    """Return an object's history, or the empty history if the object is damaged and therefore out of use."""
    try:
        return store.history(obj)
    except ObjectDamaged:
        return ZERO_HISTORY


def _set(store: StoreView, obj: int, history: ReplicaHistory) -> None:
    """Store one object's history.  Ignore damage to that object, because the other objects must still be updated."""
    try:  # noqa: SIM105 - contextlib.suppress takes ten times as long, and this is done for every update
        store.set_history(obj, history)
    except ObjectDamaged:
        pass
