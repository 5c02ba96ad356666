"""A namespace with contents folders that are copied, restored and mounted."""

import os
import subprocess
from contextlib import asynccontextmanager, closing
from itertools import count

import pytest

from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs import sync_tracker
from qunfs.client.vfs.content_store import ContentStore
from qunfs.nfs.types import sattr3
from tests.support.file_layers import ALICE, SUPERUSER, SimulatedMount
from tests.support.served_namespace import new_core

OLD = b"balance 100"
COPIES = {
    "cp -a": "cp -aT {0} {1}",
    "cp -r": "cp -rT {0} {1}",
    "tar": "mkdir -p {1} && tar -C {0} -c . | tar -C {1} -x",
    "rsync": "rsync -aI --delete {0}/ {1}",
    "rsync in place": "rsync -aI --inplace --exclude store {0}/ {1} && cp -n {0}/store {1}",
}


class Site:
    """A namespace, and folders that are mounted on it."""

    def __init__(self, top):
        self.top = top
        self.core = new_core()
        self._numbers = count(2)

    def mount(self, store, write_back=None):
        core = self.core.other_client(next(self._numbers) % 250 + 2)
        m = SimulatedMount(core, store, None, has_kernel=False, write_back=write_back)
        m.core.session = os.urandom(16)
        m.files.now_ns = WALL.now
        return m

    @asynccontextmanager
    async def mounted(self, name="live"):
        with closing(ContentStore(self.top / name)) as store:
            async with store.serving():
                yield self.mount(store)

    def copy(self, source="live", target="backup", how="cp -a"):
        subprocess.run(["sh", "-c", COPIES[how].format(source, target)], cwd=self.top, check=True)

    async def files(self, number):
        async with self.mounted() as m:
            return [await new_file(m, b"%d" % name) for name in range(number)]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: None)
    return Site(tmp_path)


async def new_file(m, name):
    obj = await m.create(name)
    await m.put(obj, OLD)
    return obj


async def committed_attributes(m, obj):
    return (await m.service.getattr(SUPERUSER, obj)).obj_attributes


async def truncate(m, obj, size, who=ALICE, guard=None):
    with m.files.using(obj) as file:
        await m.io.contents.fetch(file, who)
        await m.io.truncate(file, sattr3(size=size), who, guard=guard)
