"""What clients keep of files that came and went: a fixed number of entries, however many those were."""

import random
import tempfile

import pytest

from qunfs.client.blocks.cache import PLACES_MIN, CacheRingFile
from qunfs.client.delegation.caching_client import Mode
from qunfs.client.vfs.name_cache import ABSENT, REMOVED_MAX, NameCache
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.history_cache import REMOVED_KEPT
from tests.client.vfs.directory_states import D, state, wcc
from tests.support import delegation_calls as calls
from tests.support.delegation_harness import DelegationHarness
from tests.support.file_layers import SUPERUSER
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.simulated_clock import WALL_ORIGIN_NS

pytestmark = pytest.mark.waiting_clock


def held(client, objects):
    return [obj for obj in objects if client._context.cache.of(obj)]


def push_out(client):
    for number in range(REMOVED_KEPT):
        client.removed(calls.file(1000 + number))


@pytest.mark.full
async def test_histories_of_removed_objects_go_and_the_others_stay():
    core = ReplicatedQu(Replicas(genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS)))
    service = MetadataService(core, 6, random.Random(1).getrandbits)
    made = {
        name: (await service.create(SUPERUSER, ROOT, name, createmode3.GUARDED, sattr3())).obj
        for name in (b"removed", b"replaced", b"moved", b"linked")
    }
    made[b"directory"] = (await service.mkdir(SUPERUSER, ROOT, b"directory", sattr3())).obj
    await service.link(SUPERUSER, made[b"linked"], ROOT, b"second")
    await service.remove(SUPERUSER, ROOT, b"removed")
    await service.rmdir(SUPERUSER, ROOT, b"directory")
    await service.rename(SUPERUSER, ROOT, b"moved", ROOT, b"replaced")
    await service.remove(SUPERUSER, ROOT, b"linked")
    assert len(held(core.client, made.values())) == 5
    push_out(core.client)
    assert held(core.client, made.values()) == [made[b"moved"], made[b"linked"]]
    assert (await service.getattr(SUPERUSER, made[b"removed"])).status is nfsstat3.NFS3ERR_STALE


def test_the_history_of_a_queued_removal_is_dropped_once_it_has_arrived():
    actor = DelegationHarness().holder(Mode.ASYNC)
    assert actor.knows(calls.remove(calls.DIR, b"file", calls.FILE))
    actor.client.removed(calls.FILE)
    push_out(actor.client)
    actor.flush()
    assert held(actor.client, [calls.FILE])
    push_out(actor.client)
    assert not held(actor.client, [calls.FILE])


@pytest.mark.parametrize("call", [calls.stat(calls.FILE), calls.chmod(calls.FILE, 0o600)], ids=["query", "update"])
def test_an_operation_under_way_outlasts_the_history_of_its_object(call):
    stage = DelegationHarness()
    stage.holder()
    actor = stage.other
    assert actor.do(calls.remove(calls.DIR, b"file", calls.FILE)).ok
    actor.client.removed(calls.FILE)
    ticket = actor.begin(call)
    push_out(actor.client)
    assert actor.reply(ticket).status is nfsstat3.NFS3ERR_STALE
    assert not actor.client.findings()


def test_few_removed_names_are_kept_and_all_are_known():
    names = NameCache(lifetime_s=1.0, now=lambda: 0.0)
    names.made(state(0), 0.0)
    churn = [{b"%d" % number: obj} for number in range(3 * REMOVED_MAX) for obj in (5000 + number, ABSENT)]
    for ctime, change in enumerate([{b"again": 7}, {b"again": ABSENT}, {b"again": 8}, *churn]):
        names.changed(D, wcc(ctime, ctime + 1), change, 0.0)
    assert len(names._bound) == REMOVED_MAX + 1
    assert [names.known(D, name).object for name in (b"again", b"0")] == [8, ABSENT]


@pytest.mark.full
@pytest.mark.parametrize("replicated", [False, True])
@pytest.mark.parametrize("is_open", [False, True])
async def test_no_table_has_a_removed_file(mount, replicated, is_open):
    one = mount(replicated)
    obj = await one.create()
    await one.put(obj, b"bytes")
    await one.get(obj)
    one.kernel.answered(obj, 5, one.files.find)
    one.kernel.grew(obj)
    parts = (
        one.files,
        one.files.inodes,
        one.kernel,
        one.io,
        getattr(one.io.contents, "_roots", one.io),
    )

    def tables():
        return {name for part in parts for name, it in vars(part).items() if isinstance(it, dict | set) and obj in it}

    inode = one.files.inodes.get(obj)
    assert "_table" in tables()
    assert all([inode.known, inode.is_longer, *([inode.size, inode.paged] if replicated else [])])
    handle = await one.open(obj) if is_open else None
    one.files.removed(obj, (await one.service.remove(SUPERUSER, ROOT, b"f")).obj_attributes)
    if handle:
        await one.io.release(handle)
    assert not tables()


def test_the_file_of_cached_blocks_has_few_places_however_small_they_are():
    with tempfile.TemporaryFile() as file:
        ring = CacheRingFile(file, 1 << 30)
        names = [b"%d" % number for number in range(PLACES_MIN + 10)]
        for name in names:
            ring.add(name, b"")
        assert [name for name in names if name in ring] == names[10:]
