"""What a client without permission gets to see, whatever it sends (security.md, "What a client can learn")."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import count

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import changes_of, parse_answer
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT, TOPOLOGY, type_of
from qunfs.objects.lock_names import mailbox_of, revocation_list_of
from qunfs.objects.locks import FENCED, UNDER
from qunfs.objects.receipts import METHODS, ONCE
from qunfs.objects.revocations import GUARDED, UNLESS, guard_of
from qunfs.objects.state import ACCESS
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import START
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ZERO, Kind, LogicalTimestamp
from qunfs.protocol.model.lease import TAKE, new_lease, object_of, pass_for_all
from qunfs.protocol.model.messages import (
    Adopt,
    AskTurns,
    ChangeFeedRequest,
    ClockQuestion,
    Enqueue,
    HistoryQuery,
    LeaseRenewal,
    ListObjects,
    Query,
    QueryItem,
    StartupQuery,
    StatusQuery,
    Sync,
    Type,
    UpdatePauseRequest,
    Vouch,
    Watch,
)
from qunfs.protocol.model.methods import MethodClass
from qunfs.protocol.model.operation import CHAIN, GROUP, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Origin
from tests.support.delegation_calls import DIR, FILE, NEW, SERVERS, USER, file, setxattr
from tests.support.delegation_harness import Actor, DelegationHarness

ROOT_OF_CONTENTS = b"\0" + b"R" * 32
TARGET = b"a secret target"
XATTR = b"a secret value"
NAME = b"a secret name"
SECRETS = {ROOT_OF_CONTENTS, TARGET, XATTR, NAME}
LINK = file(1002)
SPY = 3
GUEST = Credentials(2000, 2000)
READER = Rights(False, Squash.ROOT, (2000, 2000), (2000, 2000))
WRITER = replace(READER, read_write=True)
ANYBODY = Rights(True, Squash.NONE, (0, 2000), (0, 2000))
TAG = bytes(16)
CLAIM = SPY.to_bytes(4, "big") + bytes(20)


def _call(method: str, argument: object, *objects: int) -> Call:
    return Call(method, tuple((obj, type_of(obj)) for obj in objects), pack(argument), USER, objects[0])


def _make(method: str, where: int, name: bytes, new: int, mode: int, *rest: object) -> Call:
    call = _call(method, (where, name, new, changes_of(sattr3(mode=mode)), *rest), where, new)
    return replace(call, fresh=frozenset({new}))


def _stage(steps: int) -> tuple[DelegationHarness, bytes]:
    """A mount has made private things under a lease, so that their rows are in its answers; and that lease."""
    stage = DelegationHarness()
    owner = Actor(stage, 1, Mode.WRITE_THROUGH)
    owner.get_busy()
    stored = stage.clock.wall_ns()
    calls = [
        _make("dir.mkdir", ROOT, b"home", DIR, 0o700),
        _make("dir.create", DIR, NAME, FILE, 0o600, None),
        _call("attr.commit", (changes_of(sattr3(size=9)), None, None, 0, ROOT_OF_CONTENTS, stored), FILE),
        setxattr(FILE, XATTR),
        _make("dir.symlink", DIR, b"link", LINK, 0o777, TARGET),
    ]
    for call in calls[:steps]:
        assert owner.do(call).ok
    owner.is_stopped = True
    return stage, owner.lease


def _uses(obj: int) -> dict[str, tuple[tuple[int, ...], object]]:
    """Objects and argument of each method, aimed at one object."""
    plain = changes_of(sattr3())
    one = (obj,)
    new = (obj, NEW)
    uses = {
        **dict.fromkeys(("attr.getattr", "attr.readlink", "attr.listxattr", "attr.contents"), (one, None)),
        **dict.fromkeys(("dir.parent", "counter.fetch", "counter.increment", "void", TAKE), (one, None)),
        **dict.fromkeys(("lease.check", "lease.open", "lease.return", "fsck.index", "fsck.refresh"), (one, None)),
        **dict.fromkeys(("attr.getxattr", "attr.removexattr"), (one, b"user.x")),
        **dict.fromkeys(("dir.lookup", "dir.find"), (one, b"link")),
        **dict.fromkeys(("dir.remove", "dir.rmdir", "fsck.retype"), ((DIR, obj), (DIR, b"link", obj))),
        "load.begin": ((ROOT,), TAG),
        "attr.access": (one, 63),
        "attr.removed": (one, None),
        "dir.permissions": (one, None),
        "volume.make": (one, None),
        "attr.verify": (one, bytes(8)),
        "attr.setattr": (one, (plain, None)),
        "attr.setxattr": (one, (b"user.y", b"y", 0)),
        "attr.commit": (one, (changes_of(sattr3(size=0)), None, b"", 0, b"", 0)),
        "attr.note": (one, (None, 0, 0)),
        "attr.synced": (one, 0),
        "attr.push": (one, (0, b"", 0)),
        "dir.readdir": (one, (0, 100, 10_000, 0)),
        "dir.create": (new, (obj, b"link", NEW, plain, None)),
        "dir.mkdir": (new, (obj, b"link", NEW, plain)),
        "dir.symlink": (new, (obj, b"link", NEW, plain, b"t")),
        "dir.mknod": (new, (obj, b"link", NEW, plain, 7, (0, 0))),
        "dir.link": ((ROOT, obj), (obj, ROOT, b"mine %d" % obj)),
        "dir.rename": ((ROOT, DIR, obj), (DIR, b"link", ROOT, b"moved", obj, 0, 0, None, False)),
        "topo.fetch": ((TOPOLOGY,), None),
        "lease.recall": (one, 1),
        "lease.overtake": (one, 1),
        "lease.heartbeat": (one, None),
        "lease.step": (one, (2, 0)),
        "lock.look": (one, None),
        "lock.hear": (one, 0),
        "lock.publish": (one, (CLAIM, True, True, False, 0, True, b"", (), (), ())),
        "lock.ask": ((obj, mailbox_of(SPY)), CLAIM),
        "lock.revoke": ((obj, mailbox_of(SPY), revocation_list_of(SPY)), (CLAIM, 0)),
        "once.find": (one, (TAG, 0)),
        **dict.fromkeys(("fsck.end", "fsck.may_end"), (one, None)),
        "fsck.rows": (one, (b"", 10_000)),
        "fsck.outdated": (one, 1 << 62),
        "fsck.names": ((DIR, obj), (obj, ((DIR, b"link"),))),
        "fsck.unbind": ((DIR, obj), (DIR, b"link", obj, 0, b"")),
        "fsck.reparent": ((ROOT, obj, TOPOLOGY), (ROOT, b"home", obj, 0, 0)),
        "fsck.relink": (one, (0, 1)),
        "fsck.attach": ((DIR, obj), (DIR, obj, 0, None)),
        "move.read": (one, (b"", 0)),
        "move.namespace": (one, (b"", 0)),
        "move.put": (one, ((obj, b"", b"", ()),)),
        "load.own": ((ROOT,), ((),)),
        "load.put": (one, (((obj, None, b"", (), 0, 0, ()),),)),
    }
    uses |= {UNDER + name: (one, (CLAIM, *uses[name][1])) for name in FENCED}
    guard = guard_of(0, [CLAIM + ACCESS.pack(0, 0, 0o666)])
    uses |= {UNLESS + name: ((*uses[name][0], revocation_list_of(SPY)), (guard, *uses[name][1])) for name in GUARDED}
    return uses | {ONCE + name: (uses[name][0], (TAG, uses[name][1])) for name in METHODS}


class Spy:
    """A client that knows all ids and versions, and keeps every byte that it is sent."""

    def __init__(self, stage: DelegationHarness, rights: Rights, credentials: list[Credentials], victim: bytes) -> None:
        self.stage = stage
        self.credentials = credentials
        self.victim = victim
        self.heard: list[bytes] = []
        self.sent: set[int] = set()
        self._origin = Origin(False, SPY, len(stage.actors))
        self._sessions = count(1)
        stage.actors.append(self)
        stage.listeners[self._origin] = self.receive
        for replica in stage.replicas.values():
            replica._rights = {**replica._rights, SPY: rights}

    def receive(self, _server: int, payload: bytes) -> None:
        self.heard.append(payload)

    def found(self) -> set[bytes]:
        return {secret for secret in SECRETS if any(secret in payload for payload in self.heard)}

    def send(self, server: int, payload: bytes) -> None:
        self.sent.add(payload[0])
        try:
            self.stage.arrive(server, self._origin, payload)
        except MalformedMessage:
            return
        self.stage.wait(0.03)  # below every rate

    def play(self, objects: tuple[int, ...], but: set[tuple[str, int]]) -> None:
        """First what changes nothing, since updates take records out of the histories."""
        for obj in objects:
            for server in range(SERVERS):
                for payload in self._questions(obj):
                    self.send(server, payload)
        for kind in (MethodClass.QUERY, MethodClass.UPDATE):
            for obj in objects:
                for method, (named, argument) in _uses(obj).items():
                    if REGISTRY.find(method, PROTOCOL).kind is kind and (method, obj) not in but:
                        for who in self.credentials:
                            use = self._query if kind is MethodClass.QUERY else self._update
                            use(method, tuple(sorted(set(named))), pack(argument), who)
        for obj in objects:
            self._repair(obj)

    def _versions(self, obj: int) -> list[LogicalTimestamp]:
        return self.stage.replicas[1].store.kept(obj)

    def _questions(self, obj: int) -> Iterator[bytes]:
        yield Query((QueryItem((obj,), (b"",), want_auth=True),)).pack(1)
        for record in self.stage.replicas[1].store.history(obj).records:
            if record != ZERO:
                yield from [Adopt(record, 63).pack(1)] * 2  # one server has yet to adopt it
                yield Vouch(obj, record.lt).pack(1)
                yield Sync(obj, ZERO.lt, record.src, b"", True).pack(1)
        yield from [
            one.pack(1) for one in (ListObjects(0, 100), StatusQuery(), ClockQuestion(), StartupQuery(0, 0, False))
        ]
        yield HistoryQuery(0, 100, ()).pack(1)
        yield from [
            one.pack(1) for one in (ChangeFeedRequest(START), UpdatePauseRequest(True), UpdatePauseRequest(False))
        ]
        yield from [Enqueue((NEW + SERVERS,), 1, 1, hold_ms).pack(1) for hold_ms in (100, 0)]
        yield Watch(obj, b"").pack(1)
        yield LeaseRenewal(0, 1.0).pack(1)
        yield AskTurns((NEW + SERVERS,), True).pack(1)

    def _query(self, method: str, objects: tuple[int, ...], argument: bytes, who: Credentials) -> None:
        wire = Operation(objects, tuple(map(type_of, objects)), method, PROTOCOL, argument, who).wire
        for at in [b"", *[lt.pack() for lt in self._versions(objects[0]) if len(objects) == 1]]:
            self.send(1, Query((QueryItem(objects, (b"",) * len(objects), wire, at),)).pack(1))

    def _update(self, method: str, objects: tuple[int, ...], argument: bytes, who: Credentials) -> None:
        """Under its own lease and the owner's, with a pass that it has no right to; alone, and as a member."""
        types = tuple(map(type_of, objects))
        now = self.stage.clock.wall_ns()
        for lease in (new_lease(SPY, b"tag", 1), self.victim):
            rest = {"lease": lease, "passes": pass_for_all(self.victim)}
            member = Operation(objects, types, method, PROTOCOL, argument, who, now, **rest)
            for name, packed in ((method, argument), (GROUP, pack([member.wire])), (CHAIN, pack([member.wire]))):
                session = next(self._sessions).to_bytes(16, "big")
                whole = Operation(objects, types, name, PROTOCOL, packed, who, now, objects[0], session, 1, **rest)
                self._request(Kind.METHOD, objects, whole, range(1, SERVERS))

    def _repair(self, obj: int) -> None:
        """Leave a barrier where a quorum does not agree, and copy past it."""
        self._request(Kind.BARRIER, (obj,), None, range(SERVERS), shown=range(5))
        self._request(Kind.COPY, (obj,), None, range(SERVERS), shown=range(5))

    def _request(
        self, kind: Kind, objects: tuple[int, ...], operation: Operation | None, to: range, shown: range = range(1, 6)
    ) -> None:
        """Sent twice, so that it is also a repeat."""
        views = [self.stage.view(obj, shown) for obj in objects]
        session = bytes(16) if operation is None else operation.session
        request = Request(kind, SPY, session, operation, tuple(views))
        for server in [*to, to[0]]:
            self.send(server, self.stage.signed(request, server, 1))


BY_ID_ALONE = {("attr.readlink", LINK), (TAKE, LINK)}
"""A symbolic link has no mode of its own."""


def test_every_method_is_played() -> None:
    assert set(_uses(FILE)) | {GROUP, CHAIN} == {name for name, _ in REGISTRY._methods}


@pytest.mark.full
@pytest.mark.parametrize("steps", [3, 5], ids=["after the commit", "after all"])
@pytest.mark.parametrize("rights", [READER, WRITER], ids=["read-only", "read-write"])
def test_no_reply_has_what_its_client_may_not_read(rights: Rights, steps: int) -> None:
    stage, lease = _stage(steps)
    spy = Spy(stage, rights, [GUEST, USER, Credentials(0, 0)], lease)
    spy.play((FILE, LINK, DIR, object_of(lease)), but=BY_ID_ALONE)
    assert spy.sent == {kind for kind in Type if not kind.name.endswith("_REPLY")}
    assert steps > 3 or stage.replicas[0].counters["adopted"], "the last server can follow only that far"
    assert spy.found() == set()


@pytest.mark.full
def test_the_messages_that_others_are_refused_give_the_owner_everything() -> None:
    """They are well formed, and the secrets would be seen."""
    stage, lease = _stage(5)
    spy = Spy(stage, ANYBODY, [USER], lease)
    spy.play((FILE, LINK, DIR), but=set())
    assert spy.found() == SECRETS
    assert all(stage.replicas[1].counters[kind] for kind in ("method", "barrier", "copy", "repeated", "answered"))


def _asked(spy: Spy, item: QueryItem):
    spy.send(1, Query((item,)).pack(1))
    return parse_reply_untrusted(spy.heard[-1], (item.objects,), SERVERS)[1].results[0]


def _read(spy: Spy, method: str, obj: int, at: bytes = b"") -> object:
    wire = Operation((obj,), (type_of(obj),), method, PROTOCOL, pack(None), GUEST).wire
    return parse_answer(_asked(spy, QueryItem((obj,), (b"",), wire, at)).answer).result


def test_a_directory_s_history_names_its_latest_files_whose_own_modes_then_count() -> None:
    stage, lease = _stage(5)
    spy = Spy(stage, READER, [GUEST], lease)
    history = _asked(spy, QueryItem((DIR,), (b"",))).histories[0].history
    assert {obj for record in history.records for obj in record.objects} == {DIR, FILE, LINK}
    assert _read(spy, "attr.readlink", LINK) == TARGET
    assert _read(spy, "attr.contents", FILE) is None


def test_what_is_written_after_a_chmod_is_in_no_version_that_was_readable() -> None:
    stage, lease = _stage(3)
    later = b"\0" + b"L" * 32
    for mode in (0o644, 0o600):
        assert stage.other.do(_call("attr.setattr", (changes_of(sattr3(mode=mode)), None), FILE)).ok
    argument = (changes_of(sattr3(size=9)), None, None, 0, later, stage.clock.wall_ns())
    assert stage.other.do(_call("attr.commit", argument, FILE)).ok
    spy = Spy(stage, READER, [GUEST], lease)
    roots = {_read(spy, "attr.contents", FILE, lt.pack()) for lt in stage.replicas[1].store.kept(FILE)}
    assert set(filter(None, roots)) == {ROOT_OF_CONTENTS}
