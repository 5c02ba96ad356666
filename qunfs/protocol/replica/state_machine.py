"""The replica: the server's state machine (Figure 3, ``s_request``; DESIGN section 3, "Server, on a request").

``step`` takes one payload and returns what to send.  The driver runs a batch of steps in one storage transaction,
commits, and only then sends: no history that is not yet durable leaves the replica.  A request that needs an object
version which this replica lacks is parked until object sync has fetched it, and then runs again from the start.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from mypy_extensions import mypyc_attr

from qunfs.protocol.model.authenticator import MAC_BYTES, Authenticator
from qunfs.protocol.model.classify import Request, RequestRefused, Setup, setup
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.errors import MalformedMessage, NotThoughtOf, ObjectDamaged, StorageError, VersionMissing
from qunfs.protocol.model.evidence import Evidence, Ground
from qunfs.protocol.model.history import (
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Candidate,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.protocol.model.messages import (
    Adopt,
    AskTurns,
    Begin,
    BeginReply,
    ClockQuestion,
    ClockReply,
    Culled,
    LivesReply,
    Query,
    Recall,
    RecallReply,
    Roll,
    RollReply,
    Shown,
    Status,
    StatusQuery,
    StatusReply,
    Sync,
    SyncReply,
    Type,
    Update,
    UpdateReply,
    Vouch,
    VouchReply,
)
from qunfs.protocol.model.operation import VOID, Code, MethodClass, Operation, Registry
from qunfs.protocol.model.packing import new_tuple
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, servers_of
from qunfs.protocol.model.recent_cache import Recent
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.admission import Patience, RepairRate, Rights, in_time, may_list, refusal
from qunfs.protocol.replica.common_clock import CommonClock
from qunfs.protocol.replica.execution import run_update
from qunfs.protocol.replica.guarded_store import GuardedStore
from qunfs.protocol.replica.learning import answer_recall
from qunfs.protocol.replica.life_numbers import Life
from qunfs.protocol.replica.lives import Lives
from qunfs.protocol.replica.object_sync import OWN, Finished, JobKey, Synchroniser, answer_sync
from qunfs.protocol.replica.parking import Parking
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.startup import Beginning, Stage
from qunfs.protocol.replica.turns import Turns
from qunfs.protocol.store.interface import Redo, StoreView

_ANSWERS_KEPT: Final = 2_048
"""Answers of accepted updates remembered for late repeats, beside those stored with the versions."""
_IN_VAIN: Final = 100.0
"""As many adoptions as one counts for that nobody vouches for: all servers have been asked then."""
_LATER: Final = b"later"
"""In place of an answer: the record is not known any more, if it ever was."""
_NEW_PER_SECOND: Final = 10.0
"""New objects that a replica without room for them takes of one client: what is to be removed may be new to it, and a
client has to make sure that nothing comes of what it had begun."""
_DEBT_S: Final = 60.0
"""So long at most no more are taken of a client whose adoptions come to nothing."""
_REFUSED: Final = 5.0
"""As many questions in vain as a request counts for that a client has been told to put off."""
_USELESS: Final = 10.0
"""The same for what no correct client sends."""
_COUNTED: Final = [kind.name.lower() for kind in Kind]
_UPDATE: Final = MethodClass.UPDATE
_ACCEPTED: Final = Status.ACCEPTED
_OK: Final = Code.OK
_REPLY_TYPES: Final = frozenset(int(kind) for kind in Type if kind.name.endswith("_REPLY"))


class Origin(NamedTuple):
    """Where a payload came from and its reply goes: a principal and one of its connections."""

    is_server: bool
    principal: int
    link: int


class Send(NamedTuple):
    """A payload to send: back on a link, or (link None) to a server on whatever connection there is."""

    origin: Origin | None
    server: int
    payload: bytes


def _is_in_all(candidate: Candidate, own: list[ReplicaHistory]) -> bool:
    """Whether the histories of all objects of a candidate hold it; mostly it is later than anything in them."""
    return candidate.lt <= own[0].latest.lt and all(candidate in history for history in own)


def _is_current(candidate: Candidate, own: list[ReplicaHistory]) -> bool:
    """Figure 3, line 1007, on every object; and what is known to be established since is not gone back from."""
    built_on = candidate.lt_co if candidate.kind is not Kind.BARRIER else None
    for place, current in enumerate(candidate.cur):
        history = own[place]
        if history.latest.lt > current or (built_on is not None and history.base.src > built_on[place]):
            return False
    return True


def _follows(record: Candidate, own: list[ReplicaHistory]) -> bool:
    """Whether the latest records are those that a record follows; a barrier follows anything."""
    return record.kind is Kind.BARRIER or [history.latest.lt for history in own] == [*record.cur]


@mypyc_attr(allow_interpreted_subclasses=True)
class Replica:
    """One server.  ``rights[c]`` are those of client c; the store already holds genesis."""

    def __init__(
        self,
        server: int,
        quorums: QuorumSystem,
        authenticator: Authenticator,
        registry: Registry,
        store: StoreView,
        rights: Mapping[int, Rights],
        limits: Limits = DEFAULT_LIMITS,
        describe: Callable[[], Mapping[str, Any]] = dict,
    ) -> None:
        self.server, self.quorums, self.store, self.limits = server, quorums, store, limits
        self._authenticator, self._registry, self._rights = authenticator, registry, rights
        self.patience = Patience(limits.vain_per_second)
        self._reader = Reader(store, registry, authenticator, RepairRate(limits.unused_ids_per_second), self.patience)
        self._sync = Synchroniser(server, quorums, store, limits)
        self._parking: Parking[Origin] = Parking(limits)
        self._vouched: OrderedDict[LogicalTimestamp, tuple[Candidate, bytes]] = OrderedDict()
        self._answers: Recent[bytes, bytes] = Recent(_ANSWERS_KEPT)
        """By the bytes of a candidate."""
        self._rate = RepairRate()
        self._taking_turns = Turns()
        self._common_clock = CommonClock(server, quorums)
        self._roll_rate = RepairRate(limits.rolls_per_second)
        self._adoption_rate = RepairRate(limits.adoptions_per_second, _DEBT_S)
        self._new_rate = RepairRate(_NEW_PER_SECOND)
        self._describe = describe
        self._evidence = Evidence(quorums)
        self.counters: defaultdict[str, int] = defaultdict(int)
        self._lives = Lives(server, quorums, store, authenticator)
        self._past = store
        self._beginning: Beginning | None = None
        """Until this replica knows all that it should."""
        self._life: Beginning | None = None
        """The same, for good."""
        self.room = Room.ENOUGH
        """What the driver says of the disk."""
        self._told_short = False
        self._accepted_before = 0
        """How much had been accepted when the time was last marked."""

    # ---- the driver's side

    def begin(self) -> None:
        """Ask the others what they know of this server before it serves anybody: it may have lost what it knew.

        To be called first, if at all; see :mod:`qunfs.protocol.replica.startup`.
        """
        self._life = Beginning(self.server, self.quorums, self._past, self._lives, self._fetch)
        self._guard(self._life)

    def _guard(self, beginning: Beginning) -> None:
        self._beginning = beginning
        self.store = self._reader.store = GuardedStore(self._past, beginning)

    def greeting(self) -> bytes:
        """What a client is told first on every connection; mostly nothing."""
        numbers = self._lives.numbers()
        return LivesReply(numbers, self._told_short).pack() if any(numbers) or self._told_short else b""

    def news(self) -> bytes:
        """What all clients are to be told after all that :meth:`step` and :meth:`tick` have given so far.

        The replica goes by it from now on: what it has given was said before it knew.
        """
        is_short = self.room is not Room.ENOUGH
        if not self._lives.are_new and is_short is self._told_short:
            return b""
        self._told_short = is_short
        self._lives.go_by_all()
        return LivesReply(self._lives.numbers(), is_short).pack()

    def step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        """Handle one payload; ``now`` in monotonic seconds, ``wall_ns`` the wall clock.

        Raises MalformedMessage when no correct peer sends such bytes (the driver closes the connection) and
        StorageError when the store failed (the driver stops the replica).
        """
        try:
            return self._take(origin, payload, now, wall_ns)
        except ObjectDamaged:
            return self._refuse_damaged(origin, payload)

    def _refuse_damaged(self, origin: Origin, payload: bytes) -> list[Send]:
        """Others have the object that a message is about: say at once that this replica does not."""
        kind, number = payload[0], number_untrusted(payload)
        if kind in _REPLY_TYPES:
            return self._outgoing()
        self.counters["damaged_refused"] += 1
        reply = UpdateReply(Status.BUSY).pack(number)
        if kind == Type.SYNC:
            reply = SyncReply(False, b"", (), False).pack(number)
        elif kind == Type.VOUCH:
            reply = VouchReply(b"").pack(number)
        return [Send(origin, -1, reply), *self._outgoing()]

    def _take(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        if payload and payload[0] in _REPLY_TYPES:
            sends = self._peer_reply(origin, payload, now, wall_ns)
        else:
            client = 0 if origin.is_server else origin.principal
            number, message = parse_to_server_untrusted(payload, client, self.store.history)
            reply: bytes | None
            if isinstance(message, Query):
                self.counters["queries"] += len(message.items)
                if not message.items:
                    self.patience.try_with(client, _USELESS, now)
                rights = None if origin.is_server else self._rights.get(origin.principal)
                bytes_max = self.limits.reply_bytes_max
                reply = self._reader.answer(message.items, rights, bytes_max, client, now).pack(number)
            elif isinstance(message, Update):
                outcome = self._update(origin, message, payload, now, wall_ns)
                reply = None if outcome is None else outcome.pack(number)
            elif isinstance(message, Adopt):
                outcome = self._adopt(origin, message, payload, now, wall_ns)
                reply = None if outcome is None else outcome.pack(number)
            elif isinstance(message, Vouch | Sync | ClockQuestion | Begin | Recall) and not origin.is_server:
                raise MalformedMessage("a client asked what servers ask each other")
            elif isinstance(message, AskTurns):
                self._ask_turns(origin, message, now, wall_ns)
                reply = None
            elif isinstance(message, ClockQuestion):
                reply = ClockReply(int(self._common_clock.read(now, wall_ns) * 1e6)).pack(number)
            elif isinstance(message, Begin):
                reply = self._begin_of(origin.principal, message, now, wall_ns).pack(number)
            elif isinstance(message, Recall):
                lacking = () if self._beginning is None else self._beginning.lacking()
                reply = answer_recall(self._past, message, lacking).pack(number)
            elif isinstance(message, Roll):
                reply = self._roll(origin, message, now).pack(number)
            elif isinstance(message, Vouch):
                reply = self._vouch(message).pack(number)
            elif isinstance(message, Sync):
                self.counters["sync_chunks_served"] += 1
                reply = answer_sync(self.store, message, self.limits).pack(number)
            else:
                assert isinstance(message, StatusQuery)
                values = {**self.status(), **self._unsettled_for(origin), "wall_ns": wall_ns}
                reply = StatusReply(values).pack(number)
            sends = [] if reply is None else [new_tuple(Send, (origin, -1, reply))]
        if self._sync.outgoing or self._lives.outgoing or self._beginning is not None:
            sends += self._outgoing()
        return sends

    def tick(self, now: float, wall_ns: int) -> list[Send]:
        """Move object syncs on; the driver calls it every 100 ms or so while :meth:`busy`."""
        sends: list[Send] = []
        for finished in list(self._sync.tick(now)):
            sends += self._resume(finished, now, wall_ns)
        if self._taking_turns.contests:
            sends += self._keep_time(now, wall_ns)
        if self._lives.are_untold:
            self._lives.tick(now)
        if self._life is not None:
            self._life.tick(now, wall_ns)
        return sends + self._outgoing()

    def mark_time(self, now: float) -> list[Send]:
        """Have the others know that data from before this is old; to be called every few seconds.

        Only for a store that keeps what is committed: else a power cut would make it look old itself.
        """
        self._past.write_notes()
        accepted = sum([self.counters.get(kind, 0) for kind in (*_COUNTED, "adopted")])
        if self._life is not None:
            accepted += self._life.learning.learnt
            self._life.mark_time(accepted != self._accepted_before, now)
            self._accepted_before = accepted
        return self._outgoing()

    def unreachable(self, server: int, now: float) -> list[Send]:
        """Another server cannot be reached, or was lost: what it was asked goes to others."""
        self._sync.unreachable(server, now)
        self._common_clock.unreachable(server, now)
        return self._outgoing()

    def busy(self) -> bool:
        """Whether object syncs are under way, or clients take turns."""
        is_beginning = self._beginning is not None or (self._life is not None and self._life.is_unnoted)
        return len(self._sync) > 0 or len(self._taking_turns.contests) > 0 or self._lives.are_untold or is_beginning

    def renewed(self, server: int) -> None:
        """Another server has other keys: what it has said, and what was held against it, is about the old ones."""
        self._lives.forget(server)
        self._evidence.forget(server)

    def malformed(self, server: int, why: str, wall_ns: int) -> None:
        """What :meth:`step` raised MalformedMessage for came from another server."""
        self._evidence.note(server, Ground.MALFORMED, wall_ns, why)

    def status(self) -> dict[str, Any]:
        """Counters for people and programs, with what the driver has to add."""
        suspects = [(f.server, f.ground.value, f.times, f.first_ns, f.last_ns) for f in self._evidence.findings()]
        syncs = {"syncs_running": len(self._sync), "syncs": self._sync.completed, "synced_bytes": self._sync.bytes}
        beginning = {} if self._beginning is None else self._beginning.progress()
        told = {"suspects": suspects, "lives": self._lives.all()}
        return {**self._describe(), **self.counters, **syncs, **beginning, **told}

    def _unsettled_for(self, origin: Origin) -> dict[str, Any]:
        """What this replica cannot learn before somebody uses it, for those who may list objects."""
        if self._beginning is None or origin.is_server or not may_list(self._rights.get(origin.principal)):
            return {}
        return {"unsettled": self._beginning.learning.some_unsettled()}

    def _outgoing(self) -> list[Send]:
        asked = [Send(None, server, payload) for server, payload in self._sync.outgoing]
        self._sync.outgoing.clear()
        asked += [Send(None, server, payload) for server, payload in self._lives.outgoing]
        self._lives.outgoing.clear()
        if self._life is not None:
            while self._lives.renewed:
                self._life.renewed(self._lives.renewed.pop())
            asked += [Send(None, server, payload) for server, payload in self._life.outgoing]
            self._life.outgoing.clear()
            if self._life.stage is Stage.WHOLE:
                self._beginning = None
                self.store = self._reader.store = self._past
            elif self._beginning is None:
                self._guard(self._life)
        return asked

    # ---- lives

    def _fetch(self, obj: int, version: LogicalTimestamp, hosts: int, now: float) -> bool:
        return self._sync.want_version(obj, version, hosts, b"", now, OWN) is not None

    def _begin_of(self, server: int, question: Begin, now: float, wall_ns: int) -> BeginReply:
        """Another server starts."""
        if question.settled:
            self._lives.hear_from(server, Life(question.life, question.start), now, wall_ns)
        else:
            self._lives.forget(server)  # it has just started, perhaps with an older disk
        return BeginReply(self._lives.are_younger, self._lives.all())

    # ---- updates, barriers and copies (Figure 3, lines 1000-1030)

    def _update(self, origin: Origin, message: Update, payload: bytes, now: float, wall_ns: int) -> UpdateReply | None:
        request = message.request
        refused = self._admit(origin, request, now, wall_ns)
        if refused is not None:
            return refused
        if self._taking_turns.contests:
            objects = [view.obj for view in request.views]
            if self._ignores(request.client, objects, now, wall_ns):
                return None
        try:
            made = setup(self.quorums, request)
        except RequestRefused as error:
            return UpdateReply(Status.REFUSED, answer=str(error).encode())
        candidate = made.candidate
        own = self._own(candidate)
        repeated = self._repeated(candidate, own)
        if repeated is not None:
            return repeated
        if self._taking_turns.contests:
            put_off = self._wait(request.client, candidate.objects, now, wall_ns)
            if put_off is not None:
                return put_off
        culled = self._invalid(request, message.column, wall_ns)
        if culled:
            self.counters["culled"] += 1
            return UpdateReply(Status.CULLED, culled=culled)
        if not _is_current(candidate, own):
            return self._fail(candidate)
        if request.operation is None:
            return self._repair(request, made, own, origin, payload, now)
        return self._method(request, request.operation, made, own, origin, payload, now)

    def _own(self, candidate: Candidate) -> list[ReplicaHistory]:
        """This replica's histories of a candidate's objects, in their order."""
        return [self.store.history(obj) for obj in candidate.objects]

    def _admit(self, origin: Origin, request: Request, now: float, wall_ns: int) -> UpdateReply | None:
        rights = None if origin.is_server else self._rights.get(origin.principal)
        if rights is None:
            return UpdateReply(Status.REFUSED, answer=b"only clients of the cluster file may update")
        if self.room >= Room.LOW and self._lacks_room(request, now):
            self.counters["no_room"] += 1
            return UpdateReply(Status.BUSY)
        if request.operation is None:
            return self._throttled(rights, origin.principal, [view.obj for view in request.views], now)
        text = refusal(rights, request.operation)
        if text is not None:
            return UpdateReply(Status.REFUSED, answer=text.encode())
        if request.operation.home == 0 or request.operation.sequence == 0:
            return UpdateReply(Status.REFUSED, answer=b"an update needs a home object and a sequence number")
        if not in_time(request.operation, wall_ns, self.limits):
            return UpdateReply(Status.TIME, answer=b"%d" % wall_ns)
        return None

    def _lacks_room(self, request: Request, now: float) -> bool:
        """Whether the disk has no room for a request; others may have."""
        operation = request.operation
        if self.room is Room.NONE:
            return True
        method = None if operation is None else self._registry.find(operation.method, operation.version)
        if method is not None and method.grows:
            return True
        may_be_new = operation is None or operation.method == VOID  # to make sure that nothing comes of what had begun
        if not may_be_new and any(not self._is_there(view) for view in request.views):
            return True
        is_new = any(self._is_new(view.obj) for view in request.views)  # each leaves a record of it
        return is_new and not self._new_rate.allows(request.client, 0, now)

    def _is_new(self, obj: int) -> bool:
        """Whether this replica has nothing of an object yet."""
        is_unused = self.store.history(obj) == ZERO_HISTORY
        return is_unused and next(self.store.open(obj, ZERO_TIMESTAMP).scan(), None) is None

    def _is_there(self, view: ObjectHistorySet) -> bool:
        """Whether more than can lie show that an object was ever used, or it was there before."""
        users = 0
        for history, mask in view.groups:
            users |= mask if history != ZERO_HISTORY else 0
        if self.quorums.exceeds_malevolent(users):
            return True
        return next(self.store.open(view.obj, ZERO_TIMESTAMP).scan(), None) is not None

    def _throttled(self, rights: Rights, client: int, objects: Sequence[int], now: float) -> UpdateReply | None:
        if rights.read_write or all(self._rate.allows(client, obj, now) for obj in objects):
            return None
        return UpdateReply(Status.BUSY)

    def _repeated(self, candidate: Candidate, own: list[ReplicaHistory]) -> UpdateReply | None:
        """The stored answer of a candidate that was accepted before (Figure 3, line 1005)."""
        answer = self._answers.get(candidate.wire)
        if answer is None and _is_in_all(candidate, own):
            answer = b""
            if candidate.kind is not Kind.BARRIER:
                answer = self.store.answer(candidate.objects[0], candidate.lt) or b""
        if answer is None:
            return None
        self.counters["repeated"] += 1
        return UpdateReply(Status.ACCEPTED, answer=answer, histories=self._current(candidate.objects))

    def _invalid(self, request: Request, column: bytes, wall_ns: int) -> tuple[Culled, ...]:
        """The histories shown whose MAC does not hold here or whose time cannot be honest (lines 1001-1002)."""
        newest = wall_ns // 1000 + self.limits.time_ahead_max
        culled: list[Culled] = []
        at = 0
        for histories in (*request.views, *request.evidence) if request.evidence else request.views:
            obj = histories.obj
            for history, mask in histories.groups:
                macs = column[at : at + MAC_BYTES * mask.bit_count()]
                at += len(macs)
                invalid = self._authenticator.invalid(obj, history, mask, macs)
                if invalid:
                    culled += [Culled(obj, server, False) for server in invalid]
                if history.latest.lt.time > newest:
                    culled += [Culled(obj, server, True) for server in servers_of(mask) if server not in invalid]
        return tuple(culled)

    def _fail(self, candidate: Candidate) -> UpdateReply:
        self.counters["fails"] += 1
        return UpdateReply(Status.FAIL, histories=self._current(candidate.objects))

    def _current(self, objects: Sequence[int]) -> tuple[Shown, ...]:
        return self._shown(objects, [self.store.history(obj) for obj in objects])

    def _shown(self, objects: Sequence[int], histories: list[ReplicaHistory]) -> tuple[Shown, ...]:
        shown: list[Shown] = []
        for place, history in enumerate(histories):
            vector = self._authenticator.tags(objects[place], history).vector
            shown.append(new_tuple(Shown, (history, vector)))
        return tuple(shown)

    def _method(
        self,
        request: Request,
        operation: Operation,
        made: Setup,
        own: list[ReplicaHistory],
        origin: Origin,
        payload: bytes,
        now: float,
    ) -> UpdateReply | None:
        candidate = made.candidate
        method = self._registry.find(operation.method, operation.version)
        if method is None or method.kind is not _UPDATE:
            return UpdateReply(Status.REFUSED, answer=f"unknown update method {operation.method}".encode())
        try:
            views = {obj: self.store.open(obj, candidate.lt_co[at]) for at, obj in enumerate(candidate.objects)}
        except VersionMissing:
            return self._park_for_versions(request, candidate, origin, payload, now)
        run = run_update(method, operation, request.client, candidate.lt.time, views, self.limits)
        if not run.effective:
            self.counters["answered"] += 1
            return UpdateReply(Status.ANSWERED, run.code, run.answer, self._current(candidate.objects))
        redo: list[Redo] = [*views.values()]
        return self._accept(made, own, redo, run.answer)

    def _repair(
        self,
        request: Request,
        made: Setup,
        own: list[ReplicaHistory],
        origin: Origin,
        payload: bytes,
        now: float,
    ) -> UpdateReply | None:
        candidate = made.candidate
        redo: list[Redo] = []
        if candidate.kind is Kind.COPY:
            if not all(self.store.has_version(obj, candidate.conditioned_on(obj)) for obj in candidate.objects):
                return self._park_for_versions(request, candidate, origin, payload, now)
            if candidate.starts_segment:
                redo += [{} for _ in candidate.objects]
        return self._accept(made, own, redo, b"")

    def _accept(
        self, made: Setup, own: list[ReplicaHistory], redo: list[Redo], answer: bytes, adopted: bool = False
    ) -> UpdateReply:
        candidate = made.candidate
        histories = accept(self.store, own, candidate, made.follows, redo, answer)
        self.counters["adopted" if adopted else _COUNTED[candidate.kind]] += 1
        self._answers.put(candidate.wire, answer)
        shown = self._shown(candidate.objects, histories)
        return new_tuple(UpdateReply, (_ACCEPTED, _OK, answer, shown, ()))

    # ---- inline repair: vouched adoption

    def _adopt(self, origin: Origin, message: Adopt, payload: bytes, now: float, wall_ns: int) -> UpdateReply | None:
        record = message.record
        rights = None if origin.is_server else self._rights.get(origin.principal)
        if rights is None:
            return UpdateReply(Status.REFUSED, answer=b"only clients of the cluster file may repair")
        throttled = self._throttled(rights, origin.principal, record.objects, now)
        if throttled is not None:
            return throttled
        if self.room is Room.NONE:
            return UpdateReply(Status.BUSY)
        if record.lt not in self._vouched and self._adoption_rate.is_spent(origin.principal, 0, now):
            if self._adoption_rate.is_owed(origin.principal, 0, now):
                self.patience.try_with(origin.principal, _REFUSED, now)
            return UpdateReply(Status.BUSY)
        if self._taking_turns.contests and self._ignores(origin.principal, record.objects, now, wall_ns):
            return None
        own = self._own(record)
        repeated = self._repeated(record, own)
        if repeated is not None:
            return repeated
        if self._taking_turns.contests:
            put_off = self._wait(origin.principal, record.objects, now, wall_ns)
            if put_off is not None:
                return put_off
        if not _is_current(record, own) or not _follows(record, own):
            return self._fail(record)
        known = self._vouched.get(record.lt)
        if known is None or known[0] != record:
            if self.room >= Room.LOW and ZERO_HISTORY in own and not self._new_rate.allows(origin.principal, 0, now):
                return UpdateReply(Status.BUSY)
            if not self._adoption_rate.allows(origin.principal, 0, now):
                return UpdateReply(Status.BUSY)
            job = self._sync.want_vouched(record, message.hosts, now, origin.principal)
            return self._park(origin, payload, [job])
        answer = known[1]
        if record.kind is not Kind.BARRIER:
            lacking = [obj for obj in record.objects if not self.store.has_version(obj, record.src)]
            if lacking:
                wanted, hosts, asker = record.src, message.hosts, origin.principal
                jobs = [self._sync.want_version(obj, wanted, hosts, answer, now, asker) for obj in lacking]
                return self._park(origin, payload, jobs)
        self._vouched.pop(record.lt)
        return self._accept(Setup(record, tuple([history.latest for history in own])), own, [], answer, adopted=True)

    def _vouch(self, question: Vouch) -> VouchReply:
        history = self.store.history(question.obj)
        record = history.find(question.lt)
        if record is None and history.latest.lt > question.lt:
            return VouchReply(b"", _LATER)
        if record is None or not record.objects or not _is_in_all(record, self._own(record)):
            return VouchReply(b"")
        answer = b"" if record.kind is Kind.BARRIER else self.store.answer(question.obj, question.lt)
        return VouchReply(
            record.wire, answer or b""
        )  # without one it is held by object sync, and the method was not run

    def _roll(self, origin: Origin, question: Roll, now: float) -> RollReply:
        if origin.is_server or not may_list(self._rights.get(origin.principal)):
            return RollReply(Status.REFUSED)
        if not self._roll_rate.allows(origin.principal, 0, now):
            return RollReply(Status.BUSY)
        self.counters["rolls"] += 1
        listed, more = self.store.roll(question.after, question.most)
        return RollReply(Status.ANSWERED, tuple(listed), more)

    # ---- turns of clients that contend

    def _ask_turns(self, origin: Origin, message: AskTurns, now: float, wall_ns: int) -> None:
        if origin.is_server or origin.principal not in self._rights:
            return
        time = self._common_clock.read(now, wall_ns)
        if message.begin:
            self._taking_turns.begin(origin.principal, message.objects, time)
        self._taking_turns.wait(origin.principal, message.objects, time)

    def _wait(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> UpdateReply | None:
        """The reply to a client whose turn it is not."""
        time = self._common_clock.read(now, wall_ns)
        wait = self._taking_turns.wait(client, objects, time)
        if not wait:
            return None
        self._taking_turns.told(client, objects, time)
        return UpdateReply(Status.BUSY, answer=b"%d" % (wait * 1e6))

    def _ignores(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> bool:
        """Whether a request is one too many of a client that does not wait for its turn."""
        time = self._common_clock.read(now, wall_ns)
        turns = self._taking_turns
        if not turns.is_deaf(client, objects, time) or turns.wait(client, objects, time) <= 0:
            return False
        self.patience.try_with(client, _REFUSED, now)
        return True

    def _keep_time(self, now: float, wall_ns: int) -> list[Send]:
        self._taking_turns.end(self._common_clock.read(now, wall_ns))
        question = ClockQuestion().pack(self._common_clock.number(now))
        return [Send(None, server, question) for server in self._common_clock.round(now, wall_ns)]

    # ---- parking

    def _park_for_versions(
        self, request: Request, candidate: Candidate, origin: Origin, payload: bytes, now: float
    ) -> UpdateReply | None:
        jobs: list[JobKey | None] = []
        for view in request.views:
            target = candidate.conditioned_on(view.obj)
            if target != ZERO_TIMESTAMP and not self.store.has_version(view.obj, target):
                hosts = 0
                for history, mask in view.groups:
                    hosts |= mask if history.holds(target) else 0
                jobs.append(self._sync.want_version(view.obj, target, hosts, b"", now, origin.principal))
        return self._park(origin, payload, jobs)

    def _park(self, origin: Origin, payload: bytes, jobs: Sequence[JobKey | None]) -> UpdateReply | None:
        keys = [key for key in jobs if key is not None]
        if len(keys) < len(jobs) or not self._parking.add(origin, origin.principal, payload, keys):
            return UpdateReply(Status.BUSY)
        return None

    def _peer_reply(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        if not origin.is_server:
            raise MalformedMessage("a client sent a server's reply")
        number, reply = parse_reply_untrusted(payload)
        if isinstance(reply, ClockReply):
            self._common_clock.told(origin.principal, number, reply.time_us, now)
            return []
        if isinstance(reply, LivesReply):
            self._lives.told(origin.principal, number == 1, reply.numbers, now, wall_ns)
            return self._outgoing()
        if isinstance(reply, BeginReply | RecallReply):
            if self._life is not None:
                self._life.told(origin.principal, number, reply, now, wall_ns)
            return self._outgoing()
        if not isinstance(reply, VouchReply | SyncReply):
            raise MalformedMessage("a server sent a reply that servers are not asked for")
        finished = self._sync.on_reply(origin.principal, number, reply, now)
        if self._sync.contradicted:
            for server in servers_of(self._sync.contradicted):
                self._evidence.note(server, Ground.WRONG_DATA, wall_ns)
            self._sync.contradicted = 0
        return [] if finished is None else self._resume(finished, now, wall_ns)

    def _resume(self, finished: Finished, now: float, wall_ns: int) -> list[Send]:
        """Run the requests that waited for a job again, from the start."""
        job = finished.job
        if self._beginning is not None:
            self._beginning.fetched(job.obj, job.target, now, wall_ns)
        if job.record is not None:
            if not finished.success and job.is_made_up:
                self._adoption_rate.charge(job.asker, 0, _IN_VAIN, now)
            elif finished.success:
                self._vouched[job.target] = (job.record, job.answer)
                if len(self._vouched) > self.limits.waiting_requests_max:
                    self._vouched.popitem(last=False)
        sends: list[Send] = []
        key = (job.obj, job.target, job.record)
        for parked in self._parking.ended(key, finished.success):
            if parked.failed:
                sends.append(Send(parked.origin, -1, self._sync_failed(parked.payload)))
            else:
                try:
                    sends += self.step(parked.origin, parked.payload, now, wall_ns)
                except (StorageError, NotThoughtOf):
                    raise
                except Exception as error:
                    raise NotThoughtOf(parked.origin.is_server, parked.origin.principal) from error
        return sends

    def _sync_failed(self, payload: bytes) -> bytes:
        """Peers could not provide what a request needs: show the client where this replica stands."""
        self.counters["syncs_failed"] += 1
        number, message = parse_to_server_untrusted(payload, 0)
        if isinstance(message, Adopt):
            objects = message.record.objects
        else:
            assert isinstance(message, Update)
            objects = tuple(view.obj for view in message.request.views)
        try:
            return UpdateReply(Status.FAIL, histories=self._current(objects)).pack(number)
        except ObjectDamaged:
            return UpdateReply(Status.BUSY).pack(number)
