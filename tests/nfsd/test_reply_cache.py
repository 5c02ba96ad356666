"""A call that comes again gets its first answer, and has no second effect (docs/internals/nfs-server.md)."""

from types import SimpleNamespace

import pytest
import trio

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfsd import reply_cache
from qunfs.protocol.model.disk_space import SpaceLevel
from tests.nfsd.in_process import NAMING, furnish, nfs, site, together, top
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.nfs_caller import ok
from tests.support.rfc1813 import UNCHECKED

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]


class OnStage(QueryUpdate):
    """The update core of an actor.  Calls that come together begin before any of them ends."""

    def __init__(self, actor):
        self.actor = actor

    async def update(self, call):
        ticket = self.actor.begin(call)
        await trio.lowlevel.checkpoint()
        done = self.actor.end(ticket)
        if done.error is not None:
            raise done.error
        return done.result

    async def query(self, *calls):
        return [(await self.update(call))[0] for call in calls]


@pytest.fixture
def stage(site):
    made = DelegationHarness()
    site.state.now = made.clock.wall_ns()
    return made


def served_by(site, actor):
    return site.start(core=OnStage(actor)).user(1000).but(xid=7)


@pytest.mark.parametrize("name", [*NAMING, "setattr", "write", "setacl"])
async def test_at_one_server(nfs, top, name):
    arguments = (await furnish(nfs, top))[name]
    who = nfs.but(xid=7)
    first, meanwhile = await together(who.call(name, *arguments), who.call(name, *arguments))
    trips = nfs.server.core.trips
    assert ok(first) == meanwhile == await who.but(port=701).call(name, *arguments)
    assert nfs.server.core.trips == trips


@pytest.mark.parametrize("name", NAMING)
async def test_at_two_servers_and_after_a_restart(site, nfs, top, name):
    arguments = (await furnish(nfs, top))[name]
    who = nfs.but(xid=7)
    first, meanwhile = await together(who.call(name, *arguments), site.start().but(xid=7).call(name, *arguments))
    before = site.state.dump()
    assert ok(first) == meanwhile == await site.restart(who).but(port=40_000).call(name, *arguments)
    assert site.state.dump() == before


@pytest.mark.parametrize("name", ["remove", "rename"])
async def test_a_new_file_of_the_same_name_is_spared(site, nfs, top, name):
    arguments = (await furnish(nfs, top))[name]
    who = nfs.but(xid=7)
    first = ok(await who.call(name, *arguments))
    await nfs.file(top, data=b"newer")
    who = site.restart(who)
    assert await who.call(name, *arguments) == first
    assert await who.contents(ok(await who.lookup(top, b"f")).handle) == b"newer"


async def test_a_create_that_made_its_file_does_not_truncate_it_later(site, nfs, top):
    who = nfs.but(xid=7)
    call = (top, b"f", (UNCHECKED, {"size": 0}))
    file = ok(await who.create(*call)).handle
    await nfs.put(file, b"abc")
    who = site.restart(who)
    assert await who.contents(ok(await who.create(*call)).handle) == b"abc"


async def test_a_move_whose_target_has_gone_since(site, nfs, top):
    target = await nfs.folder(top, b"target")
    await nfs.folder(top)
    first = ok(await nfs.but(xid=7).rename(top, b"d", target, b"d"))
    ok(await nfs.rename(target, b"d", top, b"d"))
    ok(await nfs.rmdir(top, b"target"))
    assert await site.start().but(xid=7).rename(top, b"d", target, b"d") == first


async def test_what_makes_it_another_call(nfs, top):
    who = nfs.but(xid=7)
    await who.file(top)
    ok(await who.remove(top, b"f"))
    for other in ({"xid": 8}, {"address": "127.0.0.2"}, {"machine": b"there"}, {"uid": 1}, {"groups": (1,)}):
        assert (await who.but(**other).remove(top, b"f")).status == "NOENT"
    assert (await who.remove(top, b"g")).status == (await who.rmdir(top, b"f")).status == "NOENT"


async def test_no_reply_is_repeated_to_a_port_that_is_kept_out(site, top):
    who = site.start("/ localhost(rw)").but(xid=7)
    ok(await who.mkdir(top, b"d"))
    assert (await who.but(port=1024).mkdir(top, b"d")).status == "ACCES"


@pytest.fixture
def keeping_two(monkeypatch):
    monkeypatch.setattr(reply_cache, "KEPT", 2)


@pytest.mark.usefixtures("keeping_two")
async def test_a_server_forgets_old_replies(nfs, top, monkeypatch):
    now = 0
    monkeypatch.setattr(reply_cache, "time", SimpleNamespace(monotonic=lambda: now))
    first = [await nfs.but(xid=xid).setattr(top) for xid in (1, 2, 3)]
    now = 299
    assert await nfs.but(xid=2).setattr(top) == first[1]
    assert await nfs.but(xid=1).setattr(top) != first[0]
    now = 301
    assert await nfs.but(xid=3).setattr(top) != first[2]


async def test_in_groups(site, stage, top):
    actors = [stage.other, Actor(stage, 3)]
    one, other = (served_by(site, actor) for actor in actors)
    where = await one.folder(top)
    names = [b"%d" % number for number in range(8)]
    await other.folder(top, b"e")
    first = await together(*[one.mkdir(where, name) for name in names[::2]])
    again = await together(*[other.mkdir(where, name) for name in names])
    assert [ok(made) for made in again][::2] == first
    assert all(actor.counters["groups"] for actor in actors)
    assert await one.names(where) == names


@pytest.mark.parametrize("mode", [Mode.WRITE_THROUGH, Mode.ASYNC])
async def test_with_a_delegation(site, stage, top, mode):
    holder = stage.holder(mode)
    who = served_by(site, holder)
    where = ok(await who.lookup(top, b"dir")).handle
    made = ok(await who.mkdir(where, b"d"))
    removed = ok(await who.rmdir(where, b"d"))
    for actor in (holder, stage.other):
        again = served_by(site, actor)
        assert (await again.rmdir(where, b"d"), await again.mkdir(where, b"d")) == (removed, made)
    assert holder.counters["queries answered here"]
    assert await who.names(where) == [b"file"]


async def test_on_full_disks(site, stage, top):
    who = served_by(site, stage.other)
    other = served_by(site, Actor(stage, 3))
    made = ok(await who.mkdir(top, b"d"))
    stage.set_space(SpaceLevel.SHORT)
    assert await other.mkdir(top, b"d") == made
    assert (await other.mkdir(top, b"e")).status == "NOSPC"
    assert ok(await who.rmdir(top, b"d")) == await other.rmdir(top, b"d")


async def test_removing_a_known_name_is_one_trip_and_an_outdated_hint_does_no_harm(site, nfs, top):
    arguments = (await furnish(nfs, top))["remove"]
    other = site.start()
    trips = nfs.server.core.trips
    ok(await nfs.call("remove", *arguments))
    assert nfs.server.core.trips == trips + 1
    await other.file(top)
    ok(await nfs.call("remove", *arguments))
    assert (await other.call("lookup", *arguments)).status == "NOENT"
