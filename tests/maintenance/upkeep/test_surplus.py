"""A scrub removes the surplus copies of an outage, and never one that is needed."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.net.blocks.messages import GET, BlockRequest, Verb
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import preference, preferred
from tests.support.intruder import DAY_NS, NEVER, UPKEEP, Direct, Servers, asks, denying
from tests.support.served_namespace import new_core


class Outage(Servers):
    """Six block servers without replicas."""

    async def store(self, count: int = 1, at=None) -> list[bytes]:
        """Store blocks as a writer would, or on the given servers."""
        async with self.user() as user:
            blocks = {name_of(one): one for one in (user.survey.seal.seal(b"%d" % n) for n in range(count))}
            if at is None:
                await user.blocks.put(blocks)
            for server in at or ():
                await user.blocks.put_to(server, blocks)
        return list(blocks)

    async def removed(self, names: list[bytes], **options: bool) -> int:
        async with self.user() as user:
            scrub = Scrub(user.survey, **options)
            assert not await scrub.check(names)
        return scrub.done.removed

    def holding(self, name: bytes) -> set[int]:
        return {server for server in self.all if self.answerers[server].store.has(name)}

    def at_first(self, verb: Verb, action: Callable[[], object]) -> None:
        """Call ``action`` just before the first request with this verb."""

        async def before(_: str, __: int, request: BlockRequest) -> None:
            if asks(request, verb):
                self.before = None
                action()

        self.before = before


@pytest.fixture
def servers(tmp_path) -> Iterator[Outage]:
    with closing(Outage(cluster.create(tmp_path / "c", b=1, contents="replicated"), tmp_path / "stores")) as made:
        made.core = new_core()
        yield made


@pytest.mark.parametrize("written", ["before", "during"])
async def test_an_outage_leaves_no_surplus(servers: Outage, written: str) -> None:
    servers.down = {3} if written == "during" else set()
    names = await servers.store(70)
    servers.down = {3}
    assert await servers.removed(names) == 0
    servers.down = set()
    assert await servers.removed(names) == sum(3 in preference(name, 6)[:3] for name in names) > 0
    assert all(servers.holding(name) == preferred(servers.cluster.quorums, name) for name in names)


async def test_overlapping_scrubs_leave_the_preferred_copies(servers: Outage) -> None:
    names = await servers.store(40, servers.all)
    async with trio.open_nursery() as nursery:
        for order in (names, names, names[::-1]):
            nursery.start_soon(servers.removed, order)
    assert all(servers.holding(name) == set(preference(name, 6)[:3]) for name in names)


@pytest.mark.parametrize("case", ["quick", "dry_run", "resize"])
async def test_all_copies_stay_in(servers: Outage, case: str) -> None:
    (name,) = await servers.store(1, servers.all)
    if case == "resize":
        servers.cluster = replace(servers.cluster, resize=SimpleNamespace())
    assert await servers.removed([name], quick=case == "quick", dry_run=case == "dry_run") == 0
    assert len(servers.holding(name)) == 6


async def test_a_copy_that_is_claimed_but_not_served_does_not_count(servers: Outage) -> None:
    (name,) = await servers.store(1, servers.all)
    servers.lies[preference(name, 6)[0]] = denying
    assert await servers.removed([name]) == 0


async def test_a_copy_on_a_proven_liar_does_not_count(servers: Outage, monkeypatch) -> None:
    (name,) = await servers.store(1, servers.all)
    proof = SimpleNamespace(server=preference(name, 6)[0], proof=True, text="a wrong block")
    monkeypatch.setattr(Direct, "findings", lambda _: [proof])
    assert await servers.removed([name]) == 0


async def test_a_pinned_copy_stays_unmarked(servers: Outage) -> None:
    (name,) = await servers.store(1, servers.all)
    store = servers.answerers[preference(name, 6)[3]].store
    store.pin([name], time.time_ns() + DAY_NS, 0)
    assert await servers.removed([name]) == 2
    assert [(one.name, one.condemned_ns) for one in store.page(b"")] == [(name, 0)]


async def test_a_server_that_restarts_during_the_scrub_loses_its_surplus(servers: Outage) -> None:
    (name,) = await servers.store(1, servers.all)
    servers.at_first(Verb.PINNED, lambda: servers.restart(preference(name, 6)[3]))
    assert await servers.removed([name]) == 3


@pytest.mark.parametrize("verb", [Verb.PARDON, Verb.DELETE], ids=["early", "late"])
async def test_a_running_gc_deletes_no_copy_that_was_counted(servers: Outage, verb: Verb) -> None:
    (name,) = await servers.store(1, servers.all)
    store = servers.answerers[preference(name, 6)[0]].store
    assert store.condemn([name], time.time_ns())
    servers.at_first(verb, lambda: store.delete([name], NEVER))
    await servers.removed([name])
    assert len(servers.holding(name)) == (5 if verb == Verb.PARDON else 3)


async def test_a_copy_that_is_put_meanwhile_stays_although_a_gc_marks_it(servers: Outage) -> None:
    (name,) = await servers.store(1, servers.all)
    store = servers.answerers[spare := preference(name, 6)[3]].store
    block = bytes(store.get(name))
    servers.at_first(Verb.DELETE, lambda: (store.put(name, block, 1), store.condemn([name], time.time_ns())))
    assert await servers.removed([name]) == 2
    assert spare in servers.holding(name)


@pytest.mark.parametrize(("places", "removed"), [([0, 1, 3], 1), ([0, 3, 4], 0), ([3], 0)])
async def test_a_client_gets_no_quota_back_by_avoiding_the_preferred_servers(servers: Outage, places, removed) -> None:
    *others, writer = servers.cluster.clients
    servers.cluster = replace(servers.cluster, clients=(*others, replace(writer, quota_bytes=1 << 30)))
    for server in servers.all:
        servers.restart(server)
    async with servers.user(writer.name) as user:
        name = name_of(block := user.survey.seal.seal(b"data"))
        for place in places:
            await user.blocks.put_to(preference(name, 6)[place], {name: block})
    assert await servers.removed([name]) == removed
    assert len(servers.holding(name)) == 3 + sum(place > 2 for place in places) - removed


async def test_a_scrub_without_surplus_only_reads(servers: Outage) -> None:
    names = await servers.store(5)
    kinds = set()

    async def note(client: str, _: int, request: BlockRequest) -> None:
        kinds.add((client, request.kind))

    servers.before = note
    await servers.removed(names)
    assert kinds == {(UPKEEP, GET)}
