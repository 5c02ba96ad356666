"""Truncations during which the mount's process is killed: they have happened or not, as the attribute object says."""

import contextlib
import errno
import os
import random
import resource
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.client.vfs import local_backend
from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client.assembly import assemble
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.protocol.model.operation import Credentials
from tests.fuse_client.crashes import content_file, crash
from tests.support.content_files import bytes_in, header_in
from tests.support.fuse_mounts import FuseMount, Mounter
from tests.support.journal_samples import FIELDS
from tests.support.served_namespace import Namespace, new_core

pytestmark = pytest.mark.full


OLD = b"0123456789"
TIMEOUT_S = 60.0
USER = SimpleNamespace(uid=0, gid=0, umask=0, pid=1)


def by_path(path, size: int) -> tuple[Callable[[], object], list[int]]:
    return lambda: os.truncate(path, size), []


def by_descriptor(path, size: int) -> tuple[Callable[[], object], list[int]]:
    fd = os.open(path, os.O_RDWR)
    return lambda: os.ftruncate(fd, size), [fd]


def by_opening(path, size: int) -> tuple[Callable[[], object], list[int]]:
    assert size == 0
    return lambda: os.open(path, os.O_WRONLY | os.O_TRUNC), []


def killed_meanwhile(mounter: Mounter, namespace: Namespace, how, size: int) -> FuseMount:
    """A mount that was killed while it truncated, when the attribute object knew already."""
    mount = mounter(namespace, "m", "attr_timeout=60", "entry_timeout=60", "revalidate=0")
    (mount.path / "f").write_bytes(OLD)
    (mount.path / "f").stat()
    truncate, fds = how(mount.path / "f", size)

    def in_vain() -> None:
        with contextlib.suppress(OSError):
            truncate()

    namespace.hold(answers_only=True)
    before = namespace.answered()
    end = time.monotonic() + TIMEOUT_S
    body = threading.Thread(target=in_vain)
    body.start()
    while namespace.answered() == before and time.monotonic() < end:
        time.sleep(0.01)
    assert namespace.answered() == before + 1
    crash(mount, *fds, closing=body)
    namespace.go_on()
    return mount


@pytest.mark.parametrize(("how", "size"), [(by_path, 0), (by_path, 4), (by_descriptor, 4), (by_opening, 0)])
def test_one_that_has_reached_the_replicas_has_happened(mounter, namespace, how, size):
    killed = killed_meanwhile(mounter, namespace, how, size)
    assert bytes_in(content_file(killed)) == OLD
    again = mounter(namespace)
    seen = (again.path / "f").stat()
    assert seen.st_size == size
    assert (again.path / "f").read_bytes() == OLD[:size]
    now = (again.path / "f").stat()
    assert (now.st_size, now.st_mtime_ns) == (size, seen.st_mtime_ns)
    os.truncate(again.path / "f", 12)
    assert (again.path / "f").read_bytes() == OLD[:size] + bytes(12 - size), "nothing of the old bytes comes back"
    assert "recording it" not in again.text()
    assert header_in(content_file(again)).size == 12
    assert again.unmount() == 0


class Killed(BaseException):
    """The process ends here."""


class DyingService(MetadataService):
    """A service whose next truncation is the last thing that happens."""

    dies: str = ""

    async def setattr(self, cred, object, new_attributes, guard=None, version=0, holes=0):
        truncates = new_attributes.size is not None and not new_attributes.wrote
        if self.dies == "before" and truncates:
            raise Killed
        result = await super().setattr(cred, object, new_attributes, guard, version, holes)
        if self.dies == "after" and truncates:
            raise Killed
        if self.dies == "unheard" and truncates:
            raise OperationGivenUp
        return result


class RestartableMount:
    """Mounts that follow each other in one process, on one namespace and one contents folder."""

    def __init__(self, folder) -> None:
        self.core = new_core()
        self.folder = folder
        self.store = None

    def mount(self) -> None:
        if self.store is not None:
            self.store.close()
        self.store = ContentStore(self.folder)
        self.service = DyingService(self.core, 6, random.getrandbits)
        self.handlers = assemble(self.service, self.store, attr_timeout=0.0, entry_timeout=0.0)

    async def make(self) -> int:
        made, entry = await self.handlers.create(ROOT, b"f", 0o644, os.O_RDWR, USER)
        await self.handlers.write(made.fh, 0, OLD)
        await self.handlers.release(made.fh)
        return entry.st_ino

    async def open(self, obj: int) -> int:
        return (await self.handlers.open(obj, os.O_RDWR, USER)).fh

    async def truncate(self, obj: int, size: int, fh: int | None = None) -> None:
        wanted = pyfuse3.EntryAttributes()
        fields = SimpleNamespace(**dict.fromkeys(FIELDS, False))
        wanted.st_size = size
        fields.update_size = True
        await self.handlers.setattr(obj, wanted, fields, fh, USER)

    async def seen(self, obj: int) -> tuple[int, bytes]:
        """Size and contents after an open."""
        fh = await self.open(obj)
        data = await self.handlers.read(fh, 0, 100)
        size = (await self.handlers.getattr(obj, USER)).st_size
        await self.handlers.release(fh)
        assert size == (await self.service.getattr(Credentials(0, 0), obj)).obj_attributes.size
        return size, data

    def cut(self) -> bool:
        """Whether the header announces a truncation that the content file has not had."""
        (path,) = self.folder.glob("data/*/*")
        return not header_in(path).is_dirty and header_in(path).size < len(bytes_in(path))


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)  # there is no kernel
    made = RestartableMount(tmp_path)
    made.mount()
    yield made
    made.store.close()


@pytest.mark.parametrize(("dies", "size"), [("before", len(OLD)), ("after", 4)])
async def test_the_attribute_object_s_word_counts(machine, dies, size):
    obj = await machine.make()
    machine.service.dies = dies
    with pytest.raises(Killed):
        await machine.truncate(obj, 4)
    assert machine.cut()
    machine.mount()
    assert await machine.seen(obj) == (size, OLD[:size])
    assert not machine.cut()


async def test_killed_when_it_was_all_but_over(machine, monkeypatch):
    def die(*arguments, set_size=local_backend.set_size):
        set_size(*arguments)
        raise Killed

    obj = await machine.make()
    with monkeypatch.context() as patched:
        patched.setattr(local_backend, "set_size", die)
        with pytest.raises(Killed):
            await machine.truncate(obj, 4)
    machine.mount()
    assert await machine.seen(obj) == (4, OLD[:4])
    assert not machine.cut()


@pytest.mark.parametrize("by_earlier_mount", [False, True])
@pytest.mark.parametrize(("dies", "size", "left"), [("before", 15, 20), ("after", 15, 15), ("after", 0, 0)])
async def test_with_unreported_writes_it_has_happened_or_not(machine, dies, size, left, by_earlier_mount):
    obj = await machine.make()
    fh = await machine.open(obj)
    await machine.handlers.write(fh, 10, b"abcdefghij")
    if by_earlier_mount:
        machine.mount()
        fh = None
    machine.service.dies = dies
    with pytest.raises(Killed):
        await machine.truncate(obj, size, fh)
    machine.mount()
    assert await machine.seen(obj) == (left, (OLD + b"abcdefghij")[:left])


async def test_a_write_in_the_meantime_is_recorded(machine):
    obj = await machine.make()
    fh = await machine.open(obj)
    machine.service.dies = "after"
    with pytest.raises(Killed):
        await machine.truncate(obj, 4, fh)
    assert machine.cut()
    await machine.handlers.write(fh, 12, b"x")
    assert not machine.cut()
    machine.mount()
    assert await machine.seen(obj) == (13, OLD + b"\0\0x")


async def test_one_that_is_refused_changes_nothing(machine):
    obj = await machine.make()
    fh = await machine.open(obj)

    async def refuse(*_, **_more):
        return SimpleNamespace(status=nfsstat3.NFS3ERR_ACCES, obj_wcc=SimpleNamespace(after=None))

    setattr_ = machine.service.setattr
    machine.service.setattr = refuse
    with pytest.raises(pyfuse3.FUSEError):
        await machine.truncate(obj, 4, fh)
    machine.service.setattr = setattr_
    assert not machine.cut()
    await machine.handlers.write(fh, 10, b"abc")
    await machine.handlers.release(fh)
    assert await machine.seen(obj) == (13, OLD + b"abc")


async def test_an_end_to_cut_off_stays_while_the_disk_is_read_only(machine, monkeypatch):
    def open_to_read(path, flags, *more, truly=os.open, **named):
        if flags & os.O_ACCMODE != os.O_RDONLY:
            raise OSError(errno.EROFS, "read-only")
        return truly(path, flags, *more, **named)

    obj = await machine.make()
    machine.service.dies = "after"
    with pytest.raises(Killed):
        await machine.truncate(obj, 4)
    machine.mount()
    with monkeypatch.context() as patched:
        patched.setattr(os, "open", open_to_read)
        fh = await machine.open(obj)
        assert (await machine.handlers.getattr(obj, USER)).st_size == 4
        with pytest.raises(pyfuse3.FUSEError):
            await machine.handlers.write(fh, 4, b"x")
        assert machine.cut()
    await machine.handlers.write(fh, 5, b"x")
    await machine.handlers.release(fh)
    assert await machine.seen(obj) == (6, OLD[:4] + b"\0x")


async def test_what_a_killed_program_has_cut_off_does_not_come_back_with_a_write(machine):
    """The file is open elsewhere, as a log would be, and the answer came too late for anybody to hear."""
    obj = await machine.make()
    fh = await machine.open(obj)
    machine.service.dies = "unheard"
    with pytest.raises(pyfuse3.FUSEError):
        await machine.truncate(obj, 4)
    machine.service.dies = ""
    assert (await machine.handlers.getattr(obj, USER)).st_size == 4
    await machine.handlers.write(fh, 4, b"x")
    await machine.handlers.release(fh)
    assert await machine.seen(obj) == (5, OLD[:4] + b"x")


async def test_truncation_to_nothing_needs_no_look_at_what_a_crash_left(machine):
    obj = await machine.make()
    machine.service.dies = "after"
    with pytest.raises(Killed):
        await machine.truncate(obj, 4)
    machine.mount()
    await machine.truncate(obj, 0)
    assert await machine.seen(obj) == (0, b"")
    assert not machine.cut()


@pytest.mark.parametrize("then", ["read", "append"])
async def test_a_stat_has_shown_the_cut_before_its_program_is_killed(machine, then):
    obj = await machine.make()
    fh = (await machine.handlers.open(obj, os.O_RDWR | os.O_APPEND, USER)).fh

    async def answer_is_late(*arguments, **more):
        await MetadataService.setattr(machine.service, *arguments, **more)
        assert (await machine.handlers.getattr(obj, USER)).st_size == 4  # This is another program's stat.
        raise OperationGivenUp

    machine.service.setattr = answer_is_late
    with pytest.raises(pyfuse3.FUSEError):
        await machine.truncate(obj, 4)
    del machine.service.setattr
    if then == "read":
        assert await machine.handlers.read(fh, 0, 100) == OLD[:4]
    else:
        await machine.handlers.write(fh, 4, b"x")
        await machine.handlers.release(fh)
        assert await machine.seen(obj) == (5, OLD[:4] + b"x")


@pytest.fixture
def few_descriptors():
    old = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, old[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, old)


async def test_an_open_file_is_truncated_without_a_free_descriptor(few_descriptors, machine):
    obj = await machine.make()
    fh = await machine.open(obj)
    taken = []
    await trio.to_thread.run_sync(int)
    with machine.store.freeing.running():
        try:
            with contextlib.suppress(OSError):
                while True:
                    taken.append(os.open("/dev/null", os.O_RDONLY))
            await machine.truncate(obj, 0, fh)
        finally:
            for fd in taken:
                os.close(fd)
    await machine.handlers.release(fh)
    assert await machine.seen(obj) == (0, b"")


async def test_scratch_files_while_the_thread_frees_a_large_one(few_descriptors, machine, monkeypatch):
    goes = threading.Event()
    result = Future.result
    monkeypatch.setattr(Future, "result", lambda future: goes.set() or result(future))
    with machine.store.freeing.running():
        machine.store.freeing.later(goes.wait)
        try:
            for _ in range(600):
                made, entry = await machine.handlers.create(ROOT, b"t", 0o600, os.O_RDWR, USER)
                await machine.handlers.write(made.fh, 0, b"x")
                await machine.handlers.unlink(ROOT, b"t", USER)
                await machine.handlers.release(made.fh)
                machine.handlers._files.forgotten(entry.st_ino)
        finally:
            goes.set()
    assert await machine.seen(await machine.make()) == (len(OLD), OLD)
