"""Send one batch of queries to a preferred quorum and evaluate the replies (Figure 3, ``c_fetch``).

Each server runs a query on the newest version that it has, and sends the answer with its history.  :mod:`.query_rule`
decides from those whether an answer is valid.  A round leaves each query (an ``Item``) in one of these states, on which
:mod:`.query_attempts` acts:

    result is set       the query is answered
    at is set           the newest versions are known, but too few servers answered at them: ask for these by name
    seen is set         a query on several objects needs a second read that finds the same versions
    everyone_whole      the digest of a long answer is agreed, but nobody sent a matching answer: ask all for it
    put_off             the replies were full before the servers reached this query: ask again
    none of these       the histories leave the newest version open: repair the objects

To save bandwidth, only one server sends a long answer, and the others send its digest.  An answer may bring a
*follow-up* with it, such as the attributes of the file that a LOOKUP found.  The same rule decides whether that is
valid.
"""

from collections.abc import Iterable, Sequence
from typing import Final, cast

from qunfs.protocol.client.history_cache import HistoryCache, history_set
from qunfs.protocol.client.history_read import HistoryRead
from qunfs.protocol.client.query_rule import (
    Agreed,
    CurrentReply,
    Judgement,
    NeedsVersions,
    Unsettled,
    Versions,
    agreement,
    judge,
    newest_snapshot,
    unanimous_answer,
)
from qunfs.protocol.client.quorum_rpc import PROBE_MAX_S, SLOW_FOR_S, SLOW_TIMES
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.evidence import difference, outvoted
from qunfs.protocol.model.history import LogicalTimestamp, ObjectHistorySet
from qunfs.protocol.model.lease import split_leases
from qunfs.protocol.model.messages import FollowUpResult, QueryItem, QueryReply, rows_digest
from qunfs.protocol.model.methods import Method
from qunfs.protocol.model.operation import NO_ARGUMENT, Code, Operation
from qunfs.protocol.model.packing import new_tuple
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

_REPAIR_S: Final = 0.005
"""Rough time that the repair of one object takes on a fast network."""


def answer_digest(answer: bytes) -> bytes:
    """Return the digest that a replica sends in place of a long answer."""
    return rows_digest(((answer, None),), False)


class Item:
    """The state of one query in progress.

    ``at`` holds the versions to query once they are known.  ``result`` is set when the query is complete.
    """

    __slots__ = (
        "at",
        "call",
        "child",
        "everyone_whole",
        "followed",
        "followed_leases",
        "followed_version",
        "leases",
        "method",
        "objects",
        "operation",
        "proofs",
        "put_off",
        "result",
        "seen",
        "version",
    )

    def __init__(self, call: Call, method: Method, operation: Operation) -> None:
        self.call: Final = call
        self.method: Final = method
        self.operation: Final = operation
        self.objects = operation.objects
        """The operation's objects, without those that were removed long ago."""
        self.at: Versions | None = None
        self.seen: Versions | None = None
        """For a query on several objects, the newest version of each that the latest read found."""
        self.proofs: tuple[ObjectHistorySet, ...] = ()
        """Histories that a repair has read, kept because a lying server may hide from the query what it showed then."""
        self.everyone_whole = False
        self.put_off = False
        """True if the replies hit their size limit before the servers reached this query."""
        self.result: Agreed | None = None
        self.version: LogicalTimestamp | None = None
        """Version of the first object on which the result was computed, or None if the object is gone."""
        self.leases = b""
        """Leases, concatenated, whose queued updates may be missing from the result."""
        self.child: Call | None = None
        """The follow-up query that the result calls for, if any."""
        self.followed: Agreed | None = None
        """The result of ``child``.  The next two fields are its counterparts of ``leases`` and ``version``."""
        self.followed_leases = b""
        self.followed_version: LogicalTimestamp | None = None

    def answer(self) -> Answer:
        """Return the result as an ``Answer`` for the caller."""
        value = b"" if self.result is None else self.result.answer
        return new_tuple(Answer, (value, None if self.followed is None else self.followed.answer))


Parts = list[tuple[tuple[CurrentReply, ...], int]]
"""The distinct replies to one query (one ``CurrentReply`` per object), each with the bitmap of its senders."""


class QueryRound(HistoryRead):
    """One round trip for the queries that have no result yet."""

    __slots__ = ("_all_whole", "_items", "_quorums", "_seen_before", "_views_max", "contradicted")

    def __init__(
        self,
        quorums: QuorumSystem,
        cache: HistoryCache,
        items: Sequence[Item],
        order: Sequence[int],
        whole_from: int | None,
        want_auth: bool,
        views_max: int,
    ) -> None:
        objects: list[tuple[int, ...]] = []
        self._all_whole: Final[list[bool]] = []
        """Per item, whether this round asks every server for the whole answer.  Fixed before any reply arrives."""
        self._seen_before: Final[list[Versions | None]] = []
        for item in items:
            objects.append(item.objects)
            self._all_whole.append(item.everyone_whole)
            self._seen_before.append(item.seen)
            item.seen = None
        super().__init__("QUERY", order, cache, tuple(objects), want_auth, whole_from)
        self._quorums = quorums
        self._items = items
        self._views_max = views_max
        self.contradicted = 0
        """Bitmap of the servers whose answer differs from the accepted one."""

    def items(self, claims: tuple[bytes, ...], chosen: bool) -> tuple[QueryItem, ...]:
        items = []
        place = 0
        for index, item in enumerate(self._items):
            ids = item.objects
            whole = not item.call.large or self._all_whole[index] or chosen
            at = b"" if item.at is None else b"".join([lt.pack() for lt in item.at])
            held = claims[place : place + len(ids)]
            items.append(new_tuple(QueryItem, (ids, held, item.operation.wire, at, self._want_auth, whole)))
            place += len(ids)
        return tuple(items)

    def first_operation(self) -> Operation | None:
        return self._items[0].operation

    def put_off(self) -> int:
        return mask_of([s for m in self.alike if not isinstance(m.reply, QueryReply) for s in servers_of(m.servers)])

    def timeout_s(self) -> float:
        """Return the time that the further repairs of a batch would take, since a slow server's reply may save them.

        It is limited to the delay that any server may cause without counting as slow.
        """
        return min(_REPAIR_S * max(0, len(self.unsettled()) - 1), SLOW_TIMES * self.usual_s, PROBE_MAX_S)

    def gives_up_after_s(self) -> float:
        return SLOW_FOR_S

    def unsettled(self) -> list[Item]:
        """Return the items that need a repair, given the replies so far."""
        return [item for index, item in enumerate(self._items) if _needs_repair(item, self._all_whole[index])]

    def judge(self, final: bool) -> bool | None:
        """Set the results that the replies decide.  Return True once all are set or no more replies are expected."""
        answered = 0
        for matching in self.alike:
            if isinstance(matching.reply, QueryReply):
                answered |= matching.servers
        if not self._quorums.contains_quorum(answered):
            return None
        done = True
        place = 0
        for index, item in enumerate(self._items):
            if item.result is None:
                self._settle(index, item, place)
            if item.result is None:
                done = False
            place += len(item.objects)
        return True if done or final else None

    def _settle(self, index: int, item: Item, place: int) -> None:
        """Evaluate the replies to one item, and set its result or the versions to ask for next.

        ``index`` is the item's position in the batch, and ``place`` that of its first object among all objects.
        """
        # Collect the distinct replies.  Long answers are replaced by their digests, so that all can be compared.
        whole: dict[bytes, bytes] = {}  # Map from digest to long answer.
        parts: Parts = []
        full = 0  # Bitmap of the servers whose reply hit its size limit before this item.
        for matching in self.alike:
            if not isinstance(matching.reply, QueryReply):
                continue
            result = matching.reply.results[index]
            if result.code is Code.LATER:
                full |= matching.servers
                continue
            if result.code is Code.GONE:
                continue
            for group, servers, histories in self.shown(place, result.histories, matching.servers):
                answer = result.answer
                came_whole = self._all_whole[index] or group.chosen
                if item.call.large and came_whole and _is_answer(result.code):
                    whole[answer_digest(answer)] = answer
                    answer = answer_digest(answer)
                joint: list[CurrentReply] = []
                for at, history in enumerate(histories):
                    joint.append(new_tuple(CurrentReply, (history, result.lts[at], result.code, answer)))
                parts.append((tuple(joint), servers))
        # No reply is full before its first item: there, LATER means that the server lacks the object.
        item.put_off = index > 0 and self._quorums.exceeds_malevolent(full)
        if len(parts) > 1:
            parts = _merged(parts)

        judgement = self._judgement(index, item, parts)
        if isinstance(judgement, NeedsVersions):
            item.at = judgement.versions
            self.ask_otherwise()
        elif isinstance(judgement, Agreed):
            if len(parts) > 1:
                self._note_wrong_answers(item, parts, judgement)
            for current, servers in parts:  # All servers that gave the accepted answer computed it at the same version.
                if servers & judgement.servers:
                    item.version = current[0].lt
            self._take(index, item, judgement, whole)

    def _note_wrong_answers(self, item: Item, parts: Parts, agreed: Agreed) -> None:
        """Note the first answer of each server in this round that the agreed one outvotes."""
        wrong = _contradicted(self._quorums, parts, agreed) & ~self.contradicted
        self.contradicted |= wrong
        for joint, servers in parts:
            if servers & wrong:
                detail = difference(item.operation, (joint[0].code, joint[0].answer), (agreed.code, agreed.answer))
                if item.call.large:
                    detail += ", both as digests"
                self.wrong_answers += ((servers & wrong, detail),)

    def _judgement(self, index: int, item: Item, parts: Parts) -> Judgement:
        """Apply the query rule to an item's replies, trying the cheap cases first."""
        if item.at is None and len(parts) == 1:
            joint, servers = parts[0]
            agreed = unanimous_answer(self._quorums, joint, servers)
            if agreed is not None:
                if len(joint) == 1:
                    return agreed
                item.seen = _versions(joint)
                # If all n servers agree, the versions were the newest together, and one read is enough.
                if self._is_second_read(index, item.seen) or servers == (1 << self._quorums.n) - 1:
                    return agreed
                return Unsettled()
        replies = {server: joint for joint, servers in parts for server in servers_of(servers)}
        if item.at is not None:
            agreed = _agreement_at(self._quorums, item.at, replies)
            if agreed is not None:
                return agreed
        objects = item.objects
        if len(objects) > 1:
            return self._joint_judgement(index, item, replies)
        single = {s: current[0] for s, current in replies.items()}
        judgement = judge(self._quorums, objects[0], single, (*self._evidence(objects), *item.proofs), self._views_max)
        if isinstance(judgement, Unsettled):  # The other objects of the newest update may prove it.
            more = self._related(objects, replies)
            if more:
                evidence = (*self._evidence((*objects, *more)), *item.proofs)
                judgement = judge(self._quorums, objects[0], single, evidence, self._views_max)
        return judgement

    def _joint_judgement(self, index: int, item: Item, replies: dict[int, tuple[CurrentReply, ...]]) -> Judgement:
        """Apply the query rule to a query on several objects, whose versions must have been the newest together."""
        objects = item.objects
        if not self._quorums.contains_quorum(mask_of(list(replies))):
            return Unsettled()
        evidence = (*self._evidence((*objects, *self._related(objects, replies))), *item.proofs)
        histories = {server: [f.history for f in current] for server, current in replies.items()}
        versions = newest_snapshot(self._quorums, objects, histories, evidence, self._views_max)
        item.seen = versions
        if versions is None or not self._is_second_read(index, versions):
            return Unsettled()
        return _agreement_at(self._quorums, versions, replies) or NeedsVersions(versions)

    def _is_second_read(self, index: int, versions: Versions) -> bool:
        """Return whether the previous read found the same versions, which proves that they form a snapshot.

        One read is not enough, because the servers of a quorum reply at different times.  A caller that needs no
        snapshot does without the proof.
        """
        return versions == self._seen_before[index] or self._items[index].call.may_be_torn

    def _evidence(self, objects: Iterable[int]) -> tuple[ObjectHistorySet, ...]:
        held = [(obj, self._cache.histories(obj)) for obj in objects]
        return tuple([history_set(obj, histories, histories) for obj, histories in held if histories])

    def _related(self, objects: tuple[int, ...], replies: dict[int, tuple[CurrentReply, ...]]) -> list[int]:
        """Return the other objects that the newest records also updated.  Their histories may prove those records."""
        heads = {current.history.head for joint in replies.values() for current in joint}
        return sorted({sibling for head in heads for sibling in head.objects} - set(objects))

    def _take(self, index: int, item: Item, agreed: Agreed, whole: dict[bytes, bytes]) -> None:
        """Store an agreed answer as the item's result, or request the whole answer if only its digest has arrived."""
        if item.call.large and _is_answer(agreed.code):
            if agreed.answer not in whole:
                item.everyone_whole = True
                return
            agreed = Agreed(agreed.code, whole[agreed.answer], agreed.servers)
        agreed, item.leases = _without_leases(agreed)
        item.result = agreed
        follow = item.method.follow
        target = follow(agreed.answer) if follow is not None and agreed.code is Code.OK else None
        if target is not None:
            obj, kind, name = target
            item.child = Call(name, ((obj, kind),), NO_ARGUMENT, item.call.credentials, version=item.call.version)
            followed = self._followed(index, obj)
            if followed is not None:
                item.followed, item.followed_leases = _without_leases(followed)
                for matching in self.alike:
                    if matching.servers & followed.servers and isinstance(matching.reply, QueryReply):
                        item.followed_version = cast(FollowUpResult, matching.reply.results[index].followed).lt

    def _followed(self, index: int, obj: int) -> Agreed | None:
        """Return the piggybacked answer for ``obj``, which the query's answer refers to, if the replies agree on it."""
        parts: Parts = []
        for matching in self.alike:
            if not isinstance(matching.reply, QueryReply):
                continue
            child = matching.reply.results[index].followed
            if child is not None and child.history.history is not None and child.obj == obj:
                parts.append(
                    ((CurrentReply(child.history.history, child.lt, child.code, child.answer),), matching.servers)
                )
        if len(parts) > 1:
            parts = _merged(parts)
        if len(parts) == 1:
            agreed = unanimous_answer(self._quorums, *parts[0])
            if agreed is not None:
                return agreed
        replies = {server: joint[0] for joint, servers in parts for server in servers_of(servers)}
        judgement = judge(self._quorums, obj, replies, self._evidence((obj,)), self._views_max)
        return judgement if isinstance(judgement, Agreed) else None


def _needs_repair(item: Item, all_were_asked_whole: bool) -> bool:
    """Return whether the query is unanswered, and a plain retry cannot help.

    A retry can help if it asks for a specific version, confirms an earlier read, follows replies that hit their
    size limit, or asks all servers for the whole answer instead of a digest.
    """
    if item.result is not None or item.at is not None or item.seen is not None or item.put_off:
        return False
    return all_were_asked_whole or not item.everyone_whole


def _is_answer(code: Code) -> bool:
    """Return whether a code means that the method was run rather than refused."""
    return code is Code.OK or code is Code.FAILED or code is Code.DELEGATED


def _without_leases(agreed: Agreed) -> tuple[Agreed, bytes]:
    """Split an agreed answer into the method's own answer and the leases that the replicas attached to it."""
    if agreed.code is not Code.DELEGATED:
        return agreed, b""
    leases, code, answer = split_leases(agreed.answer)
    return new_tuple(Agreed, (Code.FAILED if code else Code.OK, answer, agreed.servers)), leases


def _versions(joint: tuple[CurrentReply, ...]) -> Versions:
    return tuple([current.lt for current in joint])


def _contradicted(quorums: QuorumSystem, parts: Parts, agreed: Agreed) -> int:
    """Return the bitmap of the servers that ran the query on the agreed versions but report a different result.

    Refusals are not compared: they are not answers, and they differ for servers that were asked for digests.
    """
    right = (agreed.code, agreed.answer)
    at: Versions = ()
    for joint, servers in parts:
        if servers & agreed.servers and (joint[0].code, joint[0].answer) == right:
            at = _versions(joint)
    alike = 0
    wrong = 0
    for joint, servers in parts:
        result = (joint[0].code, joint[0].answer)
        if result == right:
            alike |= servers
        elif _is_answer(result[0]) and _is_answer(agreed.code) and _versions(joint) == at:
            wrong |= servers
    return outvoted(quorums, alike, wrong)


def _merged(parts: Parts) -> Parts:
    """Merge equal replies, and combine their server bitmaps."""
    merged: dict[tuple[CurrentReply, ...], int] = {}
    for joint, servers in parts:
        merged[joint] = merged.get(joint, 0) | servers
    return list(merged.items())


def _agreement_at(
    quorums: QuorumSystem, versions: Versions, replies: dict[int, tuple[CurrentReply, ...]]
) -> Agreed | None:
    """Return the answer that enough servers gave at exactly these versions, or None."""
    return agreement(quorums, {s: joint[0] for s, joint in replies.items() if _versions(joint) == versions})
