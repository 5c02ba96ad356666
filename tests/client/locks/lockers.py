"""In-process lock clients with file layers, on an in-memory namespace and trio's clock."""

import errno
from collections import Counter

import pytest
import trio

from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.nfs.query_update import QueryUpdate
from qunfs.protocol.model.errors import OutcomeUnknown
from tests.support.file_layers import ALICE, SUPERUSER

TRIP_S = 0.001
PAUSE_S = 0.001


class Link(QueryUpdate):
    """A simulated network link to the replicas, which adds latency and can be taken down."""

    def __init__(self, core):
        self.core = core
        self.is_up = True
        self.refusal = None

    async def _pass(self):
        await trio.sleep(TRIP_S / 2)
        while not self.is_up:  # noqa: ASYNC110
            await trio.sleep(0.5)

    async def query(self, *calls):
        await self._pass()
        answers = await self.core.query(*calls)
        await self._pass()
        return answers

    async def update(self, call):
        await self._pass()
        if self.refusal:
            raise self.refusal
        if call.only_if and not call.only_if():
            await trio.sleep(5)
            if not call.only_if():
                raise OutcomeUnknown
        answer = await self.core.update(call)
        await self._pass()
        return answer


class Crowd:
    """Lockers that take one lock in a loop.  ``sent`` counts their operations, and ``waits`` has each one's waits."""

    def __init__(self, sites, obj, nursery, hold_s=PAUSE_S, think_s=0.0):
        self.sent = counted(sites)
        self.waits = {one: [] for one in sites}
        self.holder = None
        for one in sites:
            nursery.start_soon(self._loop, one, obj, hold_s, think_s)

    async def _loop(self, one, obj, hold_s, think_s):
        while True:
            began = trio.current_time()
            assert await one.take(lock(obj), wait=True)
            assert self.holder is None
            self.holder = one
            self.waits[one].append(trio.current_time() - began)
            await trio.sleep(hold_s() if callable(hold_s) else hold_s)
            self.holder = None
            assert not one.locker.unlock(lock(obj))
            if think_s:
                await trio.sleep(think_s)

    async def measure(self, seconds):
        """Return the number of locks that are granted in the next seconds."""
        for record in (self.sent, *self.waits.values()):
            record.clear()
        await trio.sleep(seconds)
        return sum(map(len, self.waits.values()))


def counted(sites):
    sent = Counter()

    def counting(send):
        return lambda *calls: (sent.update([calls[0].method]), send(*calls))[1]

    for one in sites:
        one.link.query, one.link.update = counting(one.link.query), counting(one.link.update)
    return sent


def lock(obj, owner=1, start=0, end=END, *, shared=False, kind=LockKind.RECORD):
    return Lock(obj, owner, start, end, not shared, kind, pid=owner)


async def fails(awaitable, number=errno.EIO):
    with pytest.raises(OSError) as raised:  # noqa: PT011
        await awaitable
    assert raised.value.errno == number


async def claims_on(site, obj):
    return (await ClaimClient(site.core, site.core.client).look_at([obj], ALICE))[0].claims


async def revoke(site, obj):
    for claim in await claims_on(site, obj):
        await ClaimClient(site.core, site.core.client).revoke(obj, claim, SUPERUSER)
