"""Locks on exports that change, and on a snapshot."""

from dataclasses import replace

import pytest
import trio

from qunfs.nfsd.connections import Connections
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.read_only import read_only_locks
from qunfs.nfsd.rpc import Dispatcher
from qunfs.nfsd.server import listen
from qunfs.nfsd.xdr import opaque, uints
from tests.nfsd.in_process import OPEN, exports_of
from tests.support.nlm_client import BLOCKED, COOKIE, GRANTED, NFS, NLM, ROFS, STALE, TIMEOUT_S, Client

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


EIO = 5


def reload(site, *lines):
    site.access.exports.update(exports_of(*lines).given)


async def write(client):
    return (await client.call(NFS, 7, opaque(client.file) + uints(0, 0, 1, 2) + opaque(b"x"))).uint()


async def test_a_removed_client_loses_its_locks_and_is_fenced_when_it_returns(site):
    async with site.serving() as (ann, bob):
        assert [await ann.lock(0, 1), await bob.lock(1, 1), await ann.share(3, 3)] == [GRANTED] * 3
        assert await ann.lock(1, 1, block=True) == BLOCKED
        reload(site, OPEN.replace("localhost", bob.address))
        assert not site.locks.table.waiting()
        assert await replace(bob, svid=2).test() == (True, 1, 1)
        assert [await bob.lock(), await bob.share(3, 3)] == [GRANTED] * 2
        reload(site, OPEN)
        assert [await write(ann), await write(bob)] == [EIO, 0]
        assert await ann.unlock() == GRANTED
        assert await write(ann) == 0


async def test_a_client_that_keeps_another_export_can_report_and_end_its_lost_lock(site):
    async with site.serving() as (ann, bob):
        reload(site, OPEN, "/ro localhost(insecure,no_root_squash)")
        removed = replace(ann, file=site.handle(b"/ro"), svid=2)
        assert [await removed.lock(0, 1, exclusive=False), await ann.lock(1, 1)] == [GRANTED] * 2
        reload(site, OPEN)
        assert await removed.lock(0, 1, exclusive=False) == STALE
        assert await removed.lock(0, 1, exclusive=False, reclaim=True) == GRANTED
        assert [await bob.test(0, 1), await bob.test(), await write(ann)] == [GRANTED, (True, 1, 1), EIO]
        assert await removed.unlock() == GRANTED
        assert await write(ann) == 0


async def test_a_snapshot_grants_only_shared_locks(site, monkeypatch):
    monkeypatch.setattr("qunfs.nfsd.locks.read_only._RESULT_TIMEOUT_S", TIMEOUT_S)
    program = read_only_locks(site.access, Callbacks("127.0.0.1", site.anns.told_port))
    with listen("127.0.0.1", 0) as listener:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Connections(Dispatcher([program]), site.access.exports.admits).serve, listener)
            ann = Client(listener.getsockname()[1], site.handle(b"/ro"))
            assert await ann.lock(exclusive=False, block=True) == GRANTED
            assert [await ann.test(), await ann.cancel(), await ann.unlock(), await ann.share(2, 1)] == [GRANTED] * 4
            assert [await ann.lock(), await ann.share(0, 2)] == [ROFS] * 2
            assert await replace(ann, file=bytes(36)).lock(exclusive=False) == STALE
            await ann.call(NLM, 7, COOKIE + ann.locking(exclusive=False))
            assert await site.anns.next() == (12, COOKIE + uints(GRANTED))
            nursery.cancel_scope.cancel()
