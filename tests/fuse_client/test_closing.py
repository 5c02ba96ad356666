"""What close(2) waits for in the default mode, with the handlers on a scripted stage."""

import os
import random
from types import SimpleNamespace

import pyfuse3
import pytest
import trio
import trio.testing

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.write_back import WriteBack
from qunfs.fuse_client.assembly import assemble
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from tests.support.delegation_calls import DIR, SERVERS, stat
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.journal_samples import FIELDS

pytestmark = pytest.mark.full


USER = SimpleNamespace(uid=1000, gid=1000, umask=0, pid=0)


class StagedClient(QueryUpdate):
    """Whoever holds ``gate`` keeps the answers of updates back."""

    def __init__(self, actor: Actor) -> None:
        self._actor = actor
        self.holder = actor.client
        self.gate = trio.Lock()

    async def query(self, call):
        return self._actor.end(self._actor.begin(call)).result

    async def update(self, call):
        ticket = self._actor.begin(call)
        async with self.gate:
            return self._actor.end(ticket).result

    def stays_delegated(self, _obj, _seconds):
        return False

    async def flush(self, _through=None):
        self._actor.flush()


async def test_close_waits_for_a_size_that_is_queued_meanwhile(tmp_path):
    stage = DelegationHarness()
    store = ContentStore(tmp_path)
    client = StagedClient(stage.holder())
    service = MetadataService(client, SERVERS, random.getrandbits)
    handlers = assemble(service, store, write_back=WriteBack(client, Mode.WRITE_THROUGH))
    first, entry = await handlers.create(DIR, b"f", 0o644, os.O_WRONLY, USER)
    obj = entry.st_ino
    wanted = pyfuse3.EntryAttributes()
    wanted.st_mtime_ns = 10**18
    fields = SimpleNamespace(**{field: field == "update_mtime" for field in FIELDS})
    second = await handlers.open(obj, os.O_WRONLY, USER)
    await handlers.write(first.fh, 0, b"one")
    async with trio.open_nursery() as nursery, client.gate:
        for call in (
            (handlers.flush, first.fh),
            (handlers.write, second.fh, 3, b"two"),
            (handlers.setattr, obj, wanted, fields, None, USER),
            (handlers.flush, second.fh),
        ):
            nursery.start_soon(*call)
            await trio.testing.wait_all_tasks_blocked()
    store.close()
    assert client.holder.counters["updates gathered"]
    assert stage.other.do(stat(obj)).attributes(obj).size == 6
