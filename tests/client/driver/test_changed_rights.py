"""A mount's client whose rights change while it runs."""

import os
import secrets
from itertools import count

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.driver.holder import LeaseHoldingClient
from qunfs.client.vfs.write_back import writing_back
from qunfs.cluster import load
from qunfs.cluster.config_updates import set_client
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.upgrade.journal import read_backlog
from tests.support.clusters import temporary_replicas
from tests.support.commands import run_here

ANN = Credentials(1001, 1001, (0, 27, 2000))
BOB = Credentials(1002, 1002)


@pytest.fixture(scope="module")
def directory():
    with temporary_replicas(0, "async") as system:
        run_here("client", "add", system.cluster.directory, "desk")
        yield system.cluster.directory


def allow(directory, *options):
    run_here("client", "set", directory, "desk", *options, "--yes")
    return load(directory)


@pytest.fixture
async def core(directory):
    made = LeaseHoldingClient(allow(directory, "--uids", "all", "--gids", "all"), "desk", REGISTRY)
    async with made.running(outlasts_cancellation=True):
        yield made


async def shared_directory(core):
    service = MetadataService(core, 1, secrets.randbits)
    made = await service.mkdir(Credentials(0, 1001), service.root, secrets.token_hex().encode(), sattr3(mode=0o777))
    return service, made.obj


async def test_an_allowed_user_goes_on(core, directory):
    service, top = await shared_directory(core)
    core.take_over(allow(directory, "--gids", "1000-65534"))
    made = await service.mkdir(ANN, top, b"anns", sattr3(mode=0o700))
    assert (await service.setattr(ANN, made.obj, sattr3(gid=2000))).status == 0
    assert (await service.getattr(ANN, made.obj)).obj_attributes.gid == 2000
    with pytest.raises(OperationRefused):
        await service.getattr(ANN._replace(gid=27), made.obj)


async def test_no_change_is_queued_for_a_lost_user(core, directory, tmp_path):
    async with writing_back(core, Mode.ASYNC, tmp_path, os.urandom(16), None, read_backlog):
        service, top = await shared_directory(core)
        for number in count():
            made = await service.mkdir(BOB, top, b"%d" % number, sattr3())
            if core.is_queued(made.obj):
                break
        await core.flush()
        core.take_over(set_client(directory, "desk", uids=(0, 1001)))
        await service.mkdir(BOB, top, b"late", sattr3())  # The replica still has the old file, and must decide.
        assert not core.is_queued(top)


async def test_a_version_that_was_overtaken_while_it_was_read_is_refused(core, directory):
    older = core.cluster
    core.take_over(newer := allow(directory, "--uids", "0-5"))
    with pytest.raises(LocalError):
        core.take_over(older)
    assert core.cluster is newer
