"""The rules of qunfs/protocol/client/update_batching.py."""

from dataclasses import replace

import pytest

from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import MalformedMessage, NoSpace, OperationRefused, OutcomeUnknown
from qunfs.protocol.model.lease import new_lease
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import CHAIN, GROUP, Operation, parse_operation_untrusted
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.support.delegation_calls import (
    FILE,
    NEIGHBOUR,
    NEW,
    STRANGER,
    USER,
    by,
    chmod,
    create,
    file,
    link,
    lookup,
    remove,
    setxattr,
    stat,
    take,
    vain,
)
from tests.support.delegation_harness import Actor, DelegationHarness


@pytest.fixture
def client(stage: DelegationHarness) -> Actor:
    assert stage.other.do(create(ROOT, b"file", FILE)).ok
    return stage.other


def _by_hand(method: str, *calls: Call, time: int = 0) -> Call:
    group = Group()
    assert all(group.add(as_member(call, time, DEFAULT_LIMITS.protocol), call.fresh) for call in calls)
    return group.call(method)


@pytest.mark.parametrize(
    "calls",
    [
        [chmod(ROOT, 0o777)] * 64,
        [create(ROOT, b"%d" % number, file(number)) for number in range(14)],
        [setxattr(ROOT, bytes(30_000))] * 4,
    ],
    ids=["members", "objects", "bytes"],
)
def test_groups_are_bounded(client: Actor, calls: list[Call]) -> None:
    assert all(client.reply(ticket).ok for ticket in client.queue(ROOT, *calls))
    assert (client.counters["groups"], client.counters["grouped updates"]) == (2, len(calls))


def test_members_run_in_order(client: Actor) -> None:
    tickets = client.queue(FILE, chmod(FILE, 0o600), chmod(FILE, 0o640))
    assert [client.reply(ticket).attributes(FILE).mode for ticket in tickets] == [0o600, 0o640]
    assert client.mode_of(FILE) == 0o640


def test_a_group_waits_for_the_conditions_of_all(client: Actor) -> None:
    answers = iter([False, False, True, True])
    tickets = client.queue(FILE, chmod(FILE, 0o600), replace(chmod(FILE, 0o640), only_if=lambda: next(answers)))
    assert all(client.reply(ticket).ok for ticket in tickets)
    assert list(answers) == []
    for ticket in client.queue(FILE, chmod(FILE, 0o400), replace(chmod(FILE, 0o444), only_if=lambda: False)):
        with pytest.raises(OutcomeUnknown):
            client.reply(ticket)
    assert (client.counters["groups"], client.mode_of(FILE)) == (2, 0o640)


def test_a_condition_stays_under_a_lease() -> None:
    assert replace(chmod(FILE, 0o600), only_if=bool).under(new_lease(1, b"tag", 1)).only_if is bool


def test_no_member_overtakes_on_another_object(client: Actor) -> None:
    calls = link(FILE, ROOT, b"second"), chmod(FILE, 0o600), link(FILE, ROOT, b"third")
    assert client.reply(client.queue(ROOT, *calls)[-1]).attributes(FILE).mode == 0o600


def test_each_member_has_its_own_user(client: Actor) -> None:
    client.do(by(NEIGHBOUR, vain(FILE)))
    tickets = client.queue(FILE, chmod(FILE, 0o600), by(NEIGHBOUR, chmod(FILE, 0o666)))
    assert [client.reply(ticket).ok for ticket in tickets] == [True, False]
    assert client.counters["groups"] == 1


@pytest.mark.parametrize("method", [GROUP, CHAIN])
@pytest.mark.parametrize(
    "member", [by(STRANGER, create(ROOT, b"new")), take(ROOT, new_lease(1, b"tag", 1))], ids=["user", "lease"]
)
def test_rights_are_checked_for_each_member(client: Actor, method: str, member: Call) -> None:
    assert isinstance(client.end(client.begin(_by_hand(method, chmod(ROOT, 0o777), member))).error, OperationRefused)


@pytest.mark.parametrize(("ahead_s", "counts"), [(-59, True), (-61, False), (1, False)])
def test_a_members_time_is_near_its_groups(stage: DelegationHarness, client: Actor, ahead_s: int, counts: bool) -> None:
    now = stage.clock.wall_ns()
    claimed = stage.clock.wall_ns(ahead_s)
    client.end(client.begin(_by_hand(GROUP, create(ROOT, b"new"), time=claimed)))
    assert client.do(stat(NEW)).attributes(NEW).ctime == (claimed if counts else now)


def test_a_member_that_fails_leaves_nothing(client: Actor) -> None:
    """The verifier is checked after the name has been entered."""
    _, second = client.queue(ROOT, create(ROOT, b"new", file(1), verifier=b"short"), create(ROOT, b"new"))
    assert client.reply(second).ok
    assert client.counters["groups"] == 1


def test_a_group_of_failures_makes_no_version(stage: DelegationHarness, client: Actor) -> None:
    before = stage.replicas[ROOT].store.history(FILE)
    assert not any(client.reply(ticket).ok for ticket in client.queue(FILE, vain(FILE), vain(FILE)))
    assert stage.replicas[ROOT].store.history(FILE) == before


def test_a_group_runs_once(client: Actor) -> None:
    call = replace(_by_hand(GROUP, create(ROOT, b"new"), link(FILE, ROOT, b"second")), session=b"s" * 16, sequence=1)
    assert client.end(client.begin(call)).result == client.end(client.begin(call)).result
    assert client.do(lookup(ROOT, b"second")).ok


def test_a_stranger_spoils_no_group(client: Actor) -> None:
    first, second = client.queue(FILE, chmod(FILE, 0o600), by(STRANGER, chmod(FILE, 0o666)))
    assert client.reply(first).ok
    assert isinstance(client.end(second).error, OperationRefused)


def test_full_disks_stop_only_the_members_that_need_space(stage: DelegationHarness, client: Actor) -> None:
    stage.set_space(SpaceLevel.LOW)
    first, second = client.queue(ROOT, link(FILE, ROOT, b"second"), remove(ROOT, b"file", FILE))
    assert isinstance(client.end(first).error, NoSpace)
    assert client.reply(second).ok


def test_a_chain_stops_at_a_failure(client: Actor) -> None:
    client.end(client.begin(_by_hand(CHAIN, chmod(FILE, 0o600), vain(FILE), chmod(FILE, 0o640))))
    assert client.mode_of(FILE) == 0o600


def test_long_reports_refuse_no_member(stage: DelegationHarness) -> None:
    holder = stage.holder()
    calls = [setxattr(FILE, bytes([number]) * 2_500) for number in range(24)]
    tickets = holder.queue(FILE, *calls, *[chmod(FILE, 0o600 + number) for number in range(8)])
    assert all(holder.reply(ticket).ok for ticket in tickets)
    assert holder.mode_of(FILE) == 0o607


def test_a_groups_answer_is_bounded(client: Actor) -> None:
    client.do(setxattr(FILE, bytes(30_000)))
    call = _by_hand(GROUP, *[take(FILE, new_lease(2, b"tag", serial)) for serial in range(32)])
    assert len(client.end(client.begin(call)).result) < 100_000


def _wire(argument: bytes, method: str = GROUP, objects: tuple[int, ...] = (FILE,), **header: bytes) -> bytes:
    return Operation(objects, ("attr",) * len(objects), method, DEFAULT_LIMITS.protocol, argument, USER, **header).wire


MEMBER = as_member(vain(FILE), 0, PROTOCOL).wire
MALFORMED = {
    "no members": _wire(pack([])),
    "too many": _wire(pack([MEMBER] * 33)),
    "no list": _wire(pack(MEMBER)),
    "no msgpack": _wire(b"\xc1"),
    "no bytes": _wire(pack([MEMBER, 1])),
    "cut short": _wire(pack([MEMBER[:50]])),
    "nested": _wire(pack([_wire(pack([MEMBER]), CHAIN)])),
    "other objects": _wire(pack([MEMBER]), objects=(NEW,)),
    "more objects": _wire(pack([MEMBER]), objects=(FILE, NEW)),
    "short lease": _wire(pack([MEMBER]), lease=bytes(15)),
    "half a pass": _wire(pack([MEMBER]), passes=bytes(8)),
    "too many passes": _wire(pack([MEMBER]), passes=bytes(16 * 17)),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_groups_are_not_parsed(name: str) -> None:
    assert parse_operation_untrusted(_wire(pack([MEMBER] * 32), lease=bytes(16), passes=bytes(16 * 16))).members
    with pytest.raises(MalformedMessage):
        parse_operation_untrusted(MALFORMED[name])
