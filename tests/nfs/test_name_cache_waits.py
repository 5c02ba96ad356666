"""The procedures themselves outlast what mounts of protocol 17 believe of names.  The clock is simulated."""

import random

import pytest
import trio
from trio.testing import MockClock

from qunfs.nfs.name_cache_waits import WAIT_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_EXCHANGE, createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.served_namespace import SERVERS, new_core

pytestmark = pytest.mark.full


WHO = Credentials(0, 0)
STEPS = {
    "create": lambda service, name: service.create(WHO, ROOT, name, createmode3.GUARDED),
    "mkdir": lambda service, name: service.mkdir(WHO, ROOT, name),
    "symlink": lambda service, name: service.symlink(WHO, ROOT, name, sattr3(), b"there"),
    "remove": lambda service, name: service.remove(WHO, ROOT, name),
    "rmdir": lambda service, name: service.rmdir(WHO, ROOT, name),
    "rename": lambda service, name, to: service.rename(WHO, ROOT, name, ROOT, to),
    "exchange": lambda service, name, to: service.rename(WHO, ROOT, name, ROOT, to, RENAME_EXCHANGE),
}


def new_service(*, has_old_mounts):
    core = new_core()
    core.has_old_mounts = lambda: has_old_mounts
    return MetadataService(core, SERVERS, random.Random(1).getrandbits)


async def link(service, name, to):
    return await service.link(WHO, (await service.lookup(WHO, ROOT, name)).object, ROOT, to)


@pytest.mark.parametrize(
    ("steps", "waits"),
    [
        ("mkdir a; rename a b", 1),
        ("mkdir a; create b; exchange b a", 1),
        ("create a; remove a; mkdir a", 1),
        ("create a; rename a b; symlink a", 1),
        ("create a; symlink b; rename b a", 1),
        ("create a; symlink b; exchange a b", 1),
        ("mkdir a; rmdir a; create a", 1),
        ("mkdir a; create b; rmdir a; link b a", 1),
        ("mkdir a; create b; rmdir a; rename b a", 1),
        ("create a; create b; rename a b; create a; exchange a b; remove a; create a", 0),
        ("mkdir a; rmdir a; mkdir a; rmdir a; create b", 0),
        ("symlink a; remove a; mkdir a", 0),
    ],
)
@pytest.mark.parametrize("has_old_mounts", [True, False])
async def test_only_a_moved_directory_or_another_type_waits(autojump_clock, steps, waits, has_old_mounts):
    service = new_service(has_old_mounts=has_old_mounts)
    began = trio.current_time()
    for step, *names in map(str.split, steps.split(";")):
        result = await {**STEPS, "link": link}[step](service, *map(str.encode, names))
        assert result.status is nfsstat3.NFS3_OK
    assert trio.current_time() - began == pytest.approx(waits * WAIT_S if has_old_mounts else 0)


def test_a_service_that_outlives_its_trio_run_waits_no_longer():
    """Each run of trio has a clock of its own, which may be days behind the last one."""
    service = new_service(has_old_mounts=True)

    async def replace_file():
        await trio.sleep(86_400)
        await STEPS["create"](service, b"x")
        await STEPS["remove"](service, b"x")

    async def by_directory():
        await STEPS["mkdir"](service, b"x")
        return trio.current_time()

    trio.run(replace_file, clock=MockClock(autojump_threshold=0))
    assert trio.run(by_directory, clock=MockClock(autojump_threshold=0)) == pytest.approx(WAIT_S)
