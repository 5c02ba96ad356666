"""Random writes, kills, copies, moves and restores of a contents folder, against a model of what each copy holds."""

import os
import random
import shutil
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

import pytest

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from tests.client.vfs.folder_copies import committed_attributes, site, truncate
from tests.support.content_files import content_file
from tests.support.file_layers import ALICE

__all__ = ["site"]
FOLDERS = "abcd"
FILES = 4


class Killed(BaseException):
    pass


class Held(NamedTuple):
    """What a folder has of a file: the commit on which it builds, by the count of commits, and its bytes."""

    commit: int = 0
    data: bytes = b""


class Model:
    def __init__(self, site, seed):
        self.site = site
        self.chance = random.Random(seed)
        self.counts = Counter()
        self.commits = Counter()
        self.m = None
        self.kill_at = None

    async def start(self):
        self.name = "a"
        self.mount()
        self.objects = [await self.m.create(b"%d" % number) for number in range(FILES)]
        self.held = {"a": dict.fromkeys(self.objects, Held())}

    def mount(self):
        self.m = self.site.mount(ContentStore(self.site.top / self.name))
        self.m.store.cuts.note(1, self.m.store.cuts.mark)
        self._setattr = self.m.service.setattr
        self.m.service.setattr = self._commit

    def kill(self):
        for file in self.m.files.all():
            file.local.close()
        self.m.store.close()

    async def _commit(self, who, obj, *arguments):
        """Count the commits that arrive, and kill the mount before or after one."""
        if self.kill_at == "before":
            raise Killed
        result = await self._setattr(who, obj, *arguments)
        self.commits[obj] += 1
        data = self.held[self.name][obj].data[: arguments[0].size]
        self.held[self.name][obj] = Held(self.commits[obj], data)
        if self.kill_at == "after":
            raise Killed
        return result

    def copy(self, source, target, part=""):
        """Copy as a backup tool does, which may drop times and extended attributes."""
        shutil.rmtree(self.site.top / target / part, ignore_errors=True)
        function = self.chance.choice([shutil.copy, shutil.copy2])
        shutil.copytree(self.site.top / source / part, self.site.top / target / part, copy_function=function)
        self.held[target] = dict(self.held[source])

    async def is_usable(self, obj):
        """Check that a file gives the folder's bytes if those are current, and otherwise an error or no bytes."""
        held = self.held[self.name]
        if held[obj].commit != self.commits[obj]:
            if (await committed_attributes(self.m, obj)).size:
                self.counts["outdated"] += 1
                with pytest.raises(StatusError, match="NFS3ERR_IO"):
                    await self.m.get(obj)
                return False
            held[obj] = Held(self.commits[obj])
        self.counts["current"] += 1
        assert await self.m.get(obj) == held[obj].data
        assert (await committed_attributes(self.m, obj)).size == len(held[obj].data)
        return True

    async def change(self, obj):
        held = self.held[self.name]
        chance = self.chance
        if not await self.is_usable(obj):
            await truncate(self.m, obj, 0)
        self.kill_at = chance.choice([None] * 7 + ["write", "before", "after"])
        with suppress(Killed):
            if chance.random() < 0.3:
                size = chance.choice([0, chance.randrange(30)])
                held[obj] = held[obj]._replace(data=held[obj].data.ljust(size, b"\0"))
                await truncate(self.m, obj, size)
            else:
                await self._write(obj)
        if self.kill_at is not None:
            self.kill_at = None
            self.kill()
            self.mount()

    async def _write(self, obj):
        held = self.held[self.name]
        handle = await self.m.open(obj)
        at = self.chance.randint(0, len(held[obj].data))
        new = self.chance.randbytes(self.chance.randint(1, 9))
        await self.m.write(handle, at, new)
        held[obj] = held[obj]._replace(data=held[obj].data[:at] + new + held[obj].data[at + len(new) :])
        if self.kill_at != "write":
            await self.m.io.commit(handle.file, durable=self.chance.random() < 0.2)
            await self.m.io.release(handle)

    def move_or_restore(self, obj):
        self.kill()
        other = self.chance.choice(sorted(self.held))
        kind = self.chance.choice(["switch", "", "data", "file"])
        if kind == "switch" or other == self.name:
            self.name = other
        elif kind == "file":
            content_file(self.site.top / self.name, obj).unlink(missing_ok=True)
            if (source := content_file(self.site.top / other, obj)).exists():
                target = self.site.top / self.name / source.relative_to(self.site.top / other)
                os.makedirs(target.parent, exist_ok=True)
                shutil.copy2(source, target)
            self.held[self.name][obj] = self.held[other][obj]
        else:
            self.copy(other, self.name, kind)
        self.mount()

    async def step(self):
        obj = self.chance.choice(self.objects)
        kind = self.chance.random()
        if kind < 0.35:
            await self.change(obj)
        elif kind < 0.65:
            await self.is_usable(obj)
        elif kind < 0.75:
            await self._setattr(ALICE, obj, sattr3(mtime=self.chance.choice([5, 1 << 62, SET_TO_CLIENT_TIME])))
        elif kind < 0.87:
            self.copy(self.name, self.chance.choice(FOLDERS.replace(self.name, "")))
        else:
            self.move_or_restore(obj)


@pytest.mark.full(cases=["0", "1"])
@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
async def test_no_wrong_byte_and_no_error_on_a_current_file(site, seed):
    model = Model(site, seed)
    await model.start()
    try:
        for _ in range(1000):
            await model.step()
    finally:
        model.kill()
    assert min(model.counts["current"], model.counts["outdated"]) > 30
