"""The check of cached names, without a kernel and by a clock of the test's."""

import errno
import math
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.fuse_client.kernel_names import SLACK_S, Dentries, Paths
from qunfs.fuse_client.operations import QunfsOperations
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, ftype3, sattr3
from qunfs.objects.ids import ROOT, is_directory
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.folder import ContentStore
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.name_cache import NameCache
from tests.fuse.namespace import SERVERS, new_core

WHO, THREAD = Credentials(0, 0), 1 << 30
GUARDED = createmode3.GUARDED
CONTEXT = SimpleNamespace(uid=0, gid=0, pid=THREAD)


@pytest.fixture
def service():
    return MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


def checking(service, store, capacity=100):
    files = Files(store, Inodes(1.0, trio.current_time, capacity), NameCache())
    dentries = Dentries(files, 1.0)
    return dentries, Paths(service, files, dentries, checks=True)


def give(dentries, name, obj, kind=None, thread=THREAD):
    """Hand the kernel a name in the root, and return its time-out."""
    kind = kind or (ftype3.NF3DIR if is_directory(obj) else ftype3.NF3REG)
    if is_directory(obj):
        dentries.bind(obj, b"entry", 3001, trio.current_time())
    return dentries.keep(dentries.bind(ROOT, name, obj, trio.current_time()), kind, thread)


async def test_renaming_a_directory_outlasts_the_belief_in_its_name(autojump_clock, service, store):
    dentries, paths = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"cur")).obj
    give(dentries, b"cur", directory)
    assert not paths.doubts(THREAD, directory)
    await QunfsOperations(service, store).rename(ROOT, b"cur", ROOT, b"old", 0, CONTEXT)
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await paths.require(WHO, THREAD, directory)
    assert raised.value.errno == errno.ESTALE
    await paths.require(WHO, THREAD, directory)  # the second attempt, which has not used the name


async def test_an_answer_renews_the_belief_until_the_kernel_has_dropped_the_name(autojump_clock, service, store):
    dentries, paths = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"d")).obj
    give(dentries, b"d", directory)
    await trio.sleep(2 * BELIEF_S)
    assert paths.doubts(THREAD, directory)
    await paths.require(WHO, THREAD, directory)
    assert not paths.doubts(THREAD, directory)
    await trio.sleep(1.0 + SLACK_S)
    assert not paths.doubts(THREAD, directory)


async def test_a_name_is_not_forgotten_for_lack_of_room_while_it_may_be_used(autojump_clock, service, store):
    dentries, paths = checking(service, store, capacity=3)  # The root has an inode too.
    for obj in (2001, 2002, 2003):
        give(dentries, b"%d" % obj, obj)
    assert [dentry.name for dentry in paths.doubts_to_open(THREAD, 2001)] == [b"2001"]
    await trio.sleep(2.0 + SLACK_S)
    assert not paths.doubts_to_open(THREAD, 2001)
    give(dentries, b"2004", 2004)
    assert [obj for obj in range(2001, 2005) if dentries.of(obj)] == [2003, 2004]


async def test_the_kernel_keeps_only_names_whose_type_is_certain(autojump_clock, service, store):
    dentries, _ = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"d")).obj
    assert 0 < give(dentries, b"f", 2001) < BELIEF_S
    assert 0 < give(dentries, b"d", directory, thread=0) < BELIEF_S
    empty = dentries.bind(ROOT, b"e", (await service.mkdir(WHO, ROOT, b"e")).obj, trio.current_time())
    assert not dentries.keep(empty, ftype3.NF3DIR, THREAD)
    assert not give(dentries, b"symlink", 2002, ftype3.NF3LNK)
    assert not give(dentries, b"hidden", 2003, thread=0)


async def test_of_many_links_it_keeps_one_and_that_is_checked(autojump_clock, service, store):
    dentries, paths = checking(service, store)
    assert [bool(give(dentries, b"%d" % number, 2001)) for number in range(20)] == [True] + [False] * 19
    assert [dentry.name for dentry in paths.doubts_to_open(THREAD, 2001)] == [b"0"]


@pytest.mark.parametrize("directory", [False, True])
async def test_no_thread_that_cannot_be_told_from_others_goes_by_a_wrong_name(
    autojump_clock, service, store, directory
):
    dentries, paths = checking(service, store)
    make = service.mkdir(WHO, ROOT, b"f~") if directory else service.create(WHO, ROOT, b"f~", GUARDED, sattr3())
    obj = (await make).obj

    def require():
        return paths.require(WHO, 0, obj) if directory else paths.confirm(paths.doubts_to_open(0, obj), WHO, 0)

    give(dentries, b"f", obj)
    await trio.sleep(2 * BELIEF_S)
    for attempt in range(3):  # of one thread, or of three
        if attempt == 2:
            give(dentries, b"f~", obj)
            paths.arrived(0, obj)
        with pytest.raises(pyfuse3.FUSEError):
            await require()
    await trio.sleep(1.0 + SLACK_S)
    await require()


async def test_its_second_attempt_passes_by_the_new_name_of_a_directory(autojump_clock, service, store):
    dentries, paths = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"new")).obj
    give(dentries, b"old", directory)
    await trio.sleep(2 * BELIEF_S)
    give(dentries, b"new", directory)
    with pytest.raises(pyfuse3.FUSEError):
        await paths.require(WHO, 0, directory)
    await trio.sleep(0.001)
    await paths.require(WHO, 0, directory)


@pytest.mark.parametrize("thread", [0, THREAD])
async def test_nor_does_it_take_the_lookup_of_another_for_its_own(thread, service, store):
    obj = (await service.create(WHO, ROOT, b"f", createmode3.GUARDED)).obj
    operations = QunfsOperations(service, store)
    await operations.lookup(ROOT, b"f", SimpleNamespace(uid=0, gid=0, pid=thread))
    assert operations._dentries.of(obj)[-1].opener == ((thread, False) if thread else None)


async def test_a_second_attempt_goes_by_what_it_has_looked_up(autojump_clock, service, store):
    operations = QunfsOperations(service, store)
    directories = [(await service.mkdir(WHO, ROOT, name)).obj for name in (b"cur", b"new")]
    await operations.mkdir(directories[1], b"entry", 0o755, CONTEXT)
    await trio.sleep(BELIEF_S)
    await operations.lookup(ROOT, b"cur", CONTEXT)
    operations.paths.refused(THREAD)
    assert (await operations.lookup(ROOT, b"new", CONTEXT)).entry_timeout == 0
    assert not operations.paths.doubts(THREAD, directories[1], since=math.inf)
    await operations.paths.require(WHO, THREAD, directories[1])
    assert (await operations.lookup(ROOT, b"new", CONTEXT)).entry_timeout > 0
    assert operations.paths.doubts(THREAD, directories[1], since=math.inf)


@pytest.mark.parametrize("size", [0, 3])
async def test_only_an_empty_file_outlives_its_removal_even_if_an_older_version_is_open(service, store, size):
    operations = QunfsOperations(service, store)
    opened, entry = await operations.create(ROOT, b"f", 0o100644, 0, CONTEXT)
    await service.setattr(WHO, entry.st_ino, sattr3(size=size))
    operations.paths.refused(THREAD, entry.st_ino)
    retry = operations.paths.retry_of(THREAD)
    retry.found = (await service.getattr(WHO, entry.st_ino)).obj_attributes
    await service.remove(WHO, ROOT, b"f")
    assert await operations.paths.outlives(retry, entry.st_ino, CONTEXT) == (size == 0)
    await operations.release(opened.fh)


@pytest.mark.parametrize("case", ["overtaken", "given up"])
async def test_a_delegated_object_is_not_found_by_a_name_that_this_mount_took_away(service, store, monkeypatch, case):
    mount, lookup, rename = QunfsOperations(service, store), service.lookup, service.rename
    for method in ("lease", "lease_on"):
        monkeypatch.setattr(mount._files.write_back, method, lambda *_: b"lease")

    async def overtaken(*arguments):
        monkeypatch.setattr(service, "lookup", lookup)
        found = await lookup(*arguments)
        await mount.rename(ROOT, b"old", ROOT, b"new", 0, CONTEXT)
        return found

    async def given_up(*arguments, **more):
        await rename(*arguments, **more)
        raise OperationGivenUp

    await service.create(WHO, ROOT, b"old", GUARDED, sattr3())
    await mount.on_lookup(ROOT, b"old", CONTEXT)
    if case == "overtaken":
        monkeypatch.setattr(service, "lookup", overtaken)
        await mount.on_lookup(ROOT, b"old", CONTEXT)
    else:
        await mount.on_lookup(ROOT, b"old", CONTEXT)
        with pytest.raises(pyfuse3.FUSEError):  # A refusal makes the name cache forget the name.
            await mount.rename(ROOT, b"old", ROOT, b"x" * 256, 0, CONTEXT)
        await mount.on_lookup(ROOT, b"old", CONTEXT)
        monkeypatch.setattr(service, "rename", given_up)
        with pytest.raises(pyfuse3.FUSEError):
            await mount.rename(ROOT, b"old", ROOT, b"new", 0, CONTEXT)
    assert (await lookup(WHO, ROOT, b"new")).object
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await mount.on_lookup(ROOT, b"old", CONTEXT)
    assert raised.value.errno == errno.ENOENT
