"""Decide from an object's histories whether it can be updated or needs repair, and compute a request's record.

No server knows an object's state for certain, since each sees only the requests that reached it.  So a request carries
its own justification: for each object a *view*, which is the histories of exactly a quorum of servers.  The client
calls these functions to choose its request.  Each replica calls them again to check it, and all derive the same record
from it without talking to each other.  The functions must therefore depend on nothing but the request and the quorum
system.

The latest record in a view decides the next step:

    the latest record is                     step      purpose
    proven to be established                 METHOD    run an update on its version
    a barrier that the whole view holds      COPY      carry the surviving version past the barrier
    anything else                            BARRIER   stop unfinished updates, which may be under way

A BARRIER and a COPY together are a *repair*.  One step would not do, because an unfinished update could still reach a
quorum just after the client has decided to discard it.  A server that holds a barrier refuses older updates.  So once a
quorum holds one, the set of updates that can ever be established before it is fixed.

The COPY must not lose any of those, although the view lacks some servers and up to b servers in it may lie.  Quorums
are so large that an established version always shows in a *repairable set* of the view, and that no rival of it does
(:mod:`.quorum`).  So the COPY takes the newest version that is proven or has such support (``_source``).  This may
complete an update that was not yet established, which is harmless: its client has not been told that it failed.

A record is *proven* if a quorum of one object's histories contains it.  A version is also proven if it is the base of
more histories than can be forged.  A record is the same on all objects of its operation, so a proof on one holds for
all, and a request may bring histories of further objects as *evidence*.  The paper instead deduces from other records
that an operation on several objects is complete (section 3.7).  That fails here, because pruning removes those records:
an object would look unfinished for ever once another object of the operation had moved on.

A view must not be smaller than a quorum, or a client could justify a barrier on a healthy object by showing a single
history.  The one exception is a METHOD on an object that has never been updated, which needs no view.

In Figure 3 of the paper these are ``classify`` (700-712), ``order`` (800), ``latest_candidate`` (1200-1206) and
``s_setup`` (1100-1118).  The safety argument is in docs/internals/protocol.md, "Why nothing established is lost".
"""

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import PeerError
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_TIMESTAMP,
    Candidate,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    Segment,
    barrier,
    copy,
    digest_of,
    method,
    method_wire,
    pack_timestamp,
)
from qunfs.protocol.model.operation import SESSION_BYTES, Operation
from qunfs.protocol.model.packing import new_tuple
from qunfs.protocol.model.quorum import QuorumSystem

OUTLINE: Final = struct.Struct(f">B{SESSION_BYTES}sIHH")
"""Header of a request: kind, session id, operation length, and the number of history descriptors (SHOWN).

There are two counts: one for the histories that the request builds on (views), and one for additional evidence.
"""
SHOWN: Final = struct.Struct(">QQI")
"""Descriptor of one history in a request: object id, bitmap of the servers that have the history, and its length.

An object that has never been updated has one entry, with no servers.
"""
_CLIENT_BYTES: Final = 4
_pack_shown: Final = SHOWN.pack


class RequestRefused(PeerError):
    """A request is not justified by the histories that it carries.  Correct clients never send such a request."""


class Request:
    """A METHOD, BARRIER or COPY with the histories that it is conditioned on (operation and multi-OHS, section 3.7)."""

    __slots__ = ("_outline", "client", "evidence", "kind", "operation", "session", "views")

    def __init__(
        self,
        kind: Kind,
        client: int,
        session: bytes,
        operation: Operation | None,
        views: tuple[ObjectHistorySet, ...],
        evidence: tuple[ObjectHistorySet, ...] = (),
        received: bytes = b"",
    ) -> None:
        """Create a request.  ``received`` is its :attr:`outline`, if the request was parsed from the network."""
        self.kind: Final = kind
        self.client: Final = client
        self.session: Final = session
        self.operation: Final = operation
        self.views: Final = views
        """For each object, by ascending id, the histories of exactly a quorum, or none if it was never updated."""
        self.evidence: Final = evidence
        """Additional sets of histories, used only to prove that records are established."""
        self._outline = received

    @property
    def outline(self) -> bytes:
        """The serialized request without its histories.  It is sent first, and is hashed into the timestamp."""
        if not self._outline:
            self._outline = _outline(self)
        return self._outline


def _outline(request: Request) -> bytes:
    operation = b"" if request.operation is None else request.operation.wire
    views = _shown(request.views)
    evidence = _shown(request.evidence)
    head = OUTLINE.pack(request.kind, request.session, len(operation), len(views), len(evidence))
    return b"".join((head, operation, *views, *evidence))


def _shown(sets: tuple[ObjectHistorySet, ...]) -> list[bytes]:
    """Return the packed SHOWN entries that describe the histories in ``sets``."""
    shown: list[bytes] = []
    for histories in sets:
        if not histories.groups:
            shown.append(_pack_shown(histories.obj, 0, 0))
        for history, mask in histories.groups:
            shown.append(_pack_shown(histories.obj, mask, len(history.wire)))
    return shown


class Classification(NamedTuple):
    """The next step that an object's histories allow, and the records it builds on (Figure 3, lines 700-712)."""

    kind: Kind
    obj_cand: Candidate
    """The paper's *object candidate*: the record that a METHOD builds on, or that a repair copies."""
    bar_cand: Candidate | None
    """The paper's *barrier candidate*: the latest barrier that a repairable set holds."""
    latest: LogicalTimestamp
    """The latest timestamp in the view."""


_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD
_UNTOUCHED: Final = Classification(Kind.METHOD, ZERO, None, ZERO_TIMESTAMP)


class Setup:
    """The history record (the paper's *candidate*) that a request creates, with the records that it builds on.

    For each object, ``conditioned`` has the record of the version that the request is based on, and ``follows`` has the
    new record's direct predecessor (its ``cur``).  For a METHOD these are the same; a COPY follows its barrier.
    """

    __slots__ = ("candidate", "conditioned", "follows")

    def __init__(
        self, candidate: Candidate, conditioned: tuple[Candidate, ...], follows: tuple[Candidate, ...] | None = None
    ) -> None:
        self.candidate: Final = candidate
        self.conditioned: Final = conditioned
        self.follows: Final = conditioned if follows is None else follows


class Proof:
    """The records and versions that a set of histories proves to be established.

    A proven version is established.  A proven record implies more: up to its timestamp, nothing is established except
    its version and that version's ancestors.
    """

    __slots__ = ("records", "versions")

    def __init__(self, records: set[Candidate]) -> None:
        """Start from proven ``records``, each of which also proves its version."""
        self.records: Final = records
        self.versions: Final = {record.segment for record in records}

    def __contains__(self, record: Candidate) -> bool:
        return record in self.records

    def of_version(self, record: Candidate) -> bool:
        """Return whether the record's version is proven, by this record or by another one."""
        return record.segment in self.versions


def proven(quorums: QuorumSystem, sets: Iterable[ObjectHistorySet]) -> Proof:
    """Return everything that the history sets prove.  A proof on one object holds for all objects of the operation."""
    established = {ZERO}
    versions: set[Segment] = set()
    for histories in sets:
        groups = histories.groups
        if len(groups) == 1 and quorums.contains_quorum(groups[0][1]):
            established.update([r for r in groups[0][0].records if r.kind is not _BARRIER])
        else:
            established.update(_proven_by_quorum(quorums, histories))
            versions.update(_proven_by_bases(quorums, histories))
    proof = Proof(established)
    proof.versions.update(versions)
    return proof


def _proven_by_quorum(quorums: QuorumSystem, histories: ObjectHistorySet) -> list[Candidate]:
    """Return the records, other than barriers, that are in the histories of a quorum."""
    orders = histories.orders()
    return [record for record, mask in orders.items() if record.kind is not _BARRIER and quorums.contains_quorum(mask)]


def _proven_by_bases(quorums: QuorumSystem, histories: ObjectHistorySet) -> list[Segment]:
    """Return the versions that more servers than can be Byzantine list as established, first in their history.

    This proves the version but no particular record of it: one version can have several records, because a repair
    copies it under a new timestamp, and only one replica may hold such a copy.
    """
    bases: dict[Segment, int] = {}
    for history, mask in histories.groups:
        segment = history.base.segment
        bases[segment] = bases.get(segment, 0) | mask
    return [segment for segment, mask in bases.items() if quorums.exceeds_malevolent(mask)]


def unanimous(quorums: QuorumSystem, view: ObjectHistorySet) -> Classification | None:
    """Classify one object's histories quickly if there are none, or a quorum has the same one and no final barrier.

    Nearly all requests are like that and need no counting.  Return None in any other case.
    """
    if not view.groups:
        return _UNTOUCHED
    history, mask = view.groups[0]
    latest = history.latest
    if len(view.groups) > 1 or latest.kind is Kind.BARRIER or not quorums.contains_quorum(mask):
        return None
    return Classification(Kind.METHOD, latest, None, latest.lt)


def classify(quorums: QuorumSystem, view: ObjectHistorySet, proof: Proof) -> Classification:
    """Return the next step (update, barrier or copy) that a quorum's histories of one object allow.

    ``proof`` has the records that are known to be established.  See the Q/U paper, Figure 3, lines 700-712.
    """
    if not view.groups:
        return _UNTOUCHED
    orders = view.orders()
    latest = max([record.lt for record in orders])
    bar_cand = _barrier_candidate(quorums, orders)
    for record in orders:
        if _allows_method(record, latest, proof):
            return Classification(_METHOD, record, bar_cand, latest)
    copies = bar_cand is not None and _allows_copy(quorums, bar_cand, orders[bar_cand], latest)
    return Classification(Kind.COPY if copies else _BARRIER, _source(quorums, view, proof), bar_cand, latest)


def _barrier_candidate(quorums: QuorumSystem, orders: dict[Candidate, int]) -> Candidate | None:
    """Return the latest barrier that a repairable set of servers has accepted, or None."""
    latest: Candidate | None = None
    for record, mask in orders.items():
        is_later_barrier = record.kind is _BARRIER and (latest is None or record.lt > latest.lt)
        if is_later_barrier and quorums.contains_repairable(mask):
            latest = record
    return latest


def _allows_method(record: Candidate, latest: LogicalTimestamp, proof: Proof) -> bool:
    """Return whether an update may build on ``record``: it must be established, and the quorum's latest record."""
    return record.lt == latest and record in proof


def _allows_copy(quorums: QuorumSystem, bar_cand: Candidate, holders: int, latest: LogicalTimestamp) -> bool:
    """Return whether a COPY may follow a barrier: a whole quorum must have it, and no later record."""
    return bar_cand.lt == latest and quorums.contains_quorum(holders)


def _source(quorums: QuorumSystem, view: ObjectHistorySet, proof: Proof) -> Candidate:
    """Return the record that a repair copies: the latest record of the newest version that is or may be established."""
    sources = [ZERO]
    records = view.orders()
    builders = view.builders()
    for segment, holders in view.holders().items():
        if segment in proof.versions or _may_be_established(quorums, holders, builders.get(segment[0], 0)):
            sources.append(max([record for record in records if record.segment == segment], key=_by_time))
    return max(sources, key=_by_version)


def _may_be_established(quorums: QuorumSystem, holders: int, builders: int) -> bool:
    """Return whether more servers than can be Byzantine hold a version, and a repairable set vouches for it.

    Both arguments are bitmaps of servers.  The ``builders`` hold a version that builds on this one, so they vouch for
    it too: they may have pruned its record.  Enough ``holders`` are still needed, since only they show what the version
    is.
    """
    return quorums.exceeds_malevolent(holders) and quorums.contains_repairable(holders | builders)


def _by_version(record: Candidate) -> LogicalTimestamp:
    """Return the sort key that orders records by version, so that a later COPY does not make a version newer."""
    return record.src


def _by_time(record: Candidate) -> LogicalTimestamp:
    return record.lt


def setup(quorums: QuorumSystem, request: Request) -> Setup:
    """Compute the history record that a request creates (Q/U paper, Figure 3, ``s_setup``).

    Raises RequestRefused if the histories in the request do not allow it.
    """
    fast = setup_unanimous(quorums, request) if request.kind is _METHOD else None
    return fast or setup_classified(quorums, request)


def setup_unanimous(quorums: QuorumSystem, request: Request) -> Setup | None:
    """Compute the record of an update if, for each object, a quorum has the same history; otherwise return None.

    This is the fast path of :func:`setup_classified`.
    """
    conditioned: list[Candidate] = []
    objects: list[int] = []
    lt_co: list[LogicalTimestamp] = []
    packed: list[bytes] = []
    time = 0
    renewed = False
    for view in request.views:
        candidate = ZERO
        groups = view.groups
        if groups:
            history, mask = groups[0]
            candidate = history.latest
            if len(groups) > 1 or candidate.kind is _BARRIER or not quorums.is_view(mask):
                return None
        conditioned.append(candidate)
        objects.append(view.obj)
        lt_co.append(candidate.src)
        packed.append(candidate.packed_lt)
        if candidate.src is not candidate.lt:  # A repair's COPY.  A record on top of it has a longer serialization.
            renewed = True
        if candidate.lt.time > time:
            time = candidate.lt.time
    lt: LogicalTimestamp = new_tuple(LogicalTimestamp, (1 + time, 0, request.client, _digest(request, packed)))
    ids = tuple(objects)
    if renewed:
        candidate = method(lt, ids, tuple(lt_co), cur=tuple([record.lt for record in conditioned]))
    else:
        candidate = method(lt, ids, tuple(lt_co), method_wire(pack_timestamp(lt), ids, packed))
    return Setup(candidate, tuple(conditioned))


def setup_classified(quorums: QuorumSystem, request: Request) -> Setup:
    """Compute the record of any request, classifying each object with the proofs from all histories in it."""
    for view in request.views:
        _check_view(quorums, view, request.kind)
    proof = proven(quorums, (*request.views, *request.evidence))
    classes = [classify(quorums, view, proof) for view in request.views]
    lt = _timestamp(request, classes)
    kinds = {c.kind for c in classes}
    if not _is_called_for(request.kind, kinds):
        shown = ", ".join(sorted(k.name for k in kinds))
        raise RequestRefused(f"{request.kind.name} requested where the views show {shown}")
    objects = tuple(view.obj for view in request.views)
    conditioned = tuple(c.obj_cand for c in classes)
    lt_co = tuple(c.src for c in conditioned)
    if request.kind is _METHOD:
        return Setup(method(lt, objects, lt_co, cur=tuple(c.lt for c in conditioned)), conditioned)
    if request.kind is _BARRIER:
        return Setup(barrier(lt, objects, lt_co), conditioned)
    barriers = tuple([c.bar_cand for c in classes if c.bar_cand is not None])
    return Setup(_setup_copy(lt, objects, lt_co, barriers, conditioned, proof), conditioned, barriers)


def _check_view(quorums: QuorumSystem, view: ObjectHistorySet, kind: Kind) -> None:
    """Raise RequestRefused unless ``view`` has the histories of exactly a quorum of servers.

    Only an update (METHOD) may have none, for an object that has never been updated.
    """
    if not (quorums.is_view(view.mask) or (view.mask == 0 and kind is _METHOD)):
        raise RequestRefused("a view must show exactly a quorum of histories")


def _timestamp(request: Request, classes: list[Classification]) -> LogicalTimestamp:
    """Return the single timestamp for all objects of a request, later than every record that it is based on."""
    time = 1 + max(c.latest.time for c in classes)
    digest = _digest(request, [c.obj_cand.packed_lt for c in classes])
    return LogicalTimestamp(time, int(request.kind is _BARRIER), request.client, digest)


def _is_called_for(requested: Kind, classified: set[Kind]) -> bool:
    """Return whether the classifications of the objects allow the requested kind of step.

    A METHOD or COPY needs every object to call for it.  A BARRIER is allowed unless some object calls for a METHOD.
    """
    if requested is _BARRIER:
        return _METHOD not in classified
    return classified == {requested}


def _setup_copy(
    lt: LogicalTimestamp,
    objects: tuple[int, ...],
    lt_co: tuple[LogicalTimestamp, ...],
    barriers: tuple[Candidate, ...],
    sources: tuple[Candidate, ...],
    proof: Proof,
) -> Candidate:
    """Return the record of a COPY.

    Raises RequestRefused unless all objects copy the same version, and the COPY covers all objects of that version.
    Otherwise half of an operation would survive.  A proven version is complete already, so it may also be copied on a
    single object.
    """
    source = sources[0]
    if any(other.segment != source.segment for other in sources):
        raise RequestRefused("a joint COPY must copy one record")
    if source.whole != objects and not (len(objects) == 1 and proof.of_version(source)):
        raise RequestRefused("a merely repairable record is copied on all its objects or none")
    cur = tuple([record.lt for record in barriers])
    return copy(lt, objects, lt_co, cur, continues=source if source.whole else None)


def _digest(request: Request, lt_co: list[bytes]) -> bytes:
    """Return the digest that makes a timestamp unique to a request and its views ("compact timestamps", section 3.5).

    ``lt_co`` has the packed timestamp that each object is conditioned on.  The request's outline is hashed too, and
    fixes the number of histories and objects.
    """
    parts = [request.client.to_bytes(_CLIENT_BYTES, "big"), request.outline]
    for histories in request.views:
        for history, _ in histories.groups:
            parts.append(history.digest)
    for histories in request.evidence:
        for history, _ in histories.groups:
            parts.append(history.digest)
    parts += lt_co
    return digest_of(b"".join(parts))
