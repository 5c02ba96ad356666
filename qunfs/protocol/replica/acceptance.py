"""What accepting a record does to a replica's histories (Figure 3, lines 1024-1029, for several objects).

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
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, Kind, ReplicaHistory
from qunfs.protocol.store.interface import Redo, StoreView

_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD


def accept(
    store: StoreView,
    own: Sequence[ReplicaHistory],
    record: Candidate,
    follows: Sequence[Candidate],
    redo: Sequence[Redo],
    answer: bytes,
) -> list[ReplicaHistory]:
    """Accept a record on all its objects with every side effect; the caller has checked that it may.

    ``own`` are the histories of its objects, ``follows`` the records at its ``cur``, which a barrier has no use for.
    ``redo`` is what each new version changes against the one it builds on; it is empty for a barrier or a renewal,
    which make none, and for an adoption, whose versions are in the store.  Gives the new histories.
    """
    objects, kind = record.objects, record.kind
    for place, changes in enumerate(redo):
        store.add_version(objects[place], record.lt, record.lt_co[place], changes, answer)
    changed: list[ReplicaHistory] = []
    for place, history in enumerate(own):
        if kind is _METHOD:
            latest = history.latest
            changed.append(ReplicaHistory((latest if latest == follows[place] else follows[place], record)))
        elif kind is _BARRIER:
            changed.append(ReplicaHistory([r for r in history.records if r.kind is not _BARRIER] + [record]))
        else:
            changed.append(ReplicaHistory((_base(history, record, objects[place]), follows[place], record)))
        _set(store, objects[place], changed[place])
    if kind is not _BARRIER:
        for place, history in enumerate(own):
            base = changed[place].base
            if kind is not _METHOD:
                _skip_elsewhere(store, record, history, objects[place], base)
            if base is not history.base:
                prove_elsewhere(store, record.objects, base)
    return changed


def _base(history: ReplicaHistory, accepted: Candidate, obj: int) -> Candidate:
    """Proof rule for a COPY: the head, where that stands for ``bot``, or for what is copied on one object alone."""
    version = history.head.src
    is_proven = version == accepted.bottom(obj) or (accepted.whole != accepted.objects and version == accepted.src)
    return history.head if is_proven else history.base


def prove_elsewhere(store: StoreView, objects: tuple[int, ...], proof: Candidate) -> None:
    """The version that a new base of some objects stands for is established on its other objects too."""
    for sibling in proof.whole:
        if sibling not in objects:
            history = history_of_sibling(store, sibling)
            head = history.head
            if head.src == proof.src and history.base is not head:
                _set(store, sibling, ReplicaHistory([r for r in history.records if r.lt >= head.lt]))


def _skip_elsewhere(store: StoreView, accepted: Candidate, history: ReplicaHistory, obj: int, base: Candidate) -> None:
    """Skip rule for a head that a COPY has replaced."""
    dead = history.head
    if dead is history.base or dead is base or dead.src <= accepted.bottom(obj):
        return
    for sibling in dead.objects:
        if sibling not in accepted.objects:
            other = history_of_sibling(store, sibling)
            if other.head == dead and other.base != dead:
                _set(store, sibling, ReplicaHistory([r for r in other.records if r != dead]))


def history_of_sibling(store: StoreView, obj: int) -> ReplicaHistory:
    """A sibling's history; of one whose data is damaged nobody hears any more."""
    try:
        return store.history(obj)
    except ObjectDamaged:
        return ZERO_HISTORY


def _set(store: StoreView, obj: int, history: ReplicaHistory) -> None:
    """Set one history: when only now its data turns out to be damaged, the other objects must still get theirs."""
    try:  # noqa: SIM105 - contextlib.suppress takes ten times as long, and this is done for every update
        store.set_history(obj, history)
    except ObjectDamaged:
        pass
