"""The check of cached names, without a kernel and by a clock of the test's."""

import errno
import math
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.fuse_client.operations import QunfsOperations
from qunfs.fuse_client.paths import Paths
from qunfs.fuse_client.places import SLACK_S, Places
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.attribute_cache import AttributeCache
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.files import Files
from qunfs.vfs.moving import BELIEF_S
from qunfs.vfs.name_cache import NameCache
from tests.fuse.namespace import SERVERS, new_core

WHO, THREAD = Credentials(0, 0), 0
CONTEXT = SimpleNamespace(uid=0, gid=0, pid=THREAD)


@pytest.fixture
def service():
    return MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


def checking(service, store, **more):
    places = Places(1.0, trio.current_time, **more)
    files = Files(store, AttributeCache(1.0, trio.current_time), NameCache())
    return places, Paths(service, files, places, checks=True, top=ROOT)


async def test_renaming_a_directory_outlasts_the_belief_in_its_name(autojump_clock, service, store):
    places, paths = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"cur")).obj
    places.told(ROOT, b"cur", directory, trio.current_time())
    assert not paths.doubts(THREAD, directory)
    await QunfsOperations(service, store).rename(ROOT, b"cur", ROOT, b"old", 0, CONTEXT)
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await paths.require(WHO, THREAD, directory)
    assert raised.value.errno == errno.ESTALE
    await paths.require(WHO, THREAD, directory)  # the second attempt, which has not used the name


async def test_an_answer_renews_the_belief_until_the_kernel_has_dropped_the_name(autojump_clock, service, store):
    places, paths = checking(service, store)
    directory = (await service.mkdir(WHO, ROOT, b"d")).obj
    places.told(ROOT, b"d", directory, trio.current_time())
    await trio.sleep(2 * BELIEF_S)
    assert paths.doubts(THREAD, directory)
    await paths.require(WHO, THREAD, directory)
    assert not paths.doubts(THREAD, directory)
    await trio.sleep(1.0 + SLACK_S)
    assert not paths.doubts(THREAD, directory)


async def test_a_name_for_which_there_was_no_room_counts_as_wrong(autojump_clock, service, store):
    places, paths = checking(service, store, capacity=2)
    for obj in (2001, 2002, 2003):
        places.told(ROOT, b"%d" % obj, obj, trio.current_time())
    assert [place.is_wrong for obj in (2001, 2002) for place in paths.doubts(THREAD, obj)] == [True, False]
    await trio.sleep(2.0 + SLACK_S)
    assert not paths.doubts(THREAD, 2001)


async def test_no_thread_that_cannot_be_told_from_others_writes_by_a_wrong_name(autojump_clock, service, store):
    places, paths = checking(service, store)
    file = (await service.create(WHO, ROOT, b"f~", createmode3.GUARDED, sattr3())).obj
    places.told(ROOT, b"f", file, trio.current_time())
    for _ in range(2):  # two threads, or two attempts of one
        with pytest.raises(pyfuse3.FUSEError):
            await paths.require_own(WHO, THREAD, file)
    places.told(ROOT, b"f~", file, trio.current_time())
    paths.arrived(THREAD, ROOT, b"f~", file)
    await paths.require_own(WHO, THREAD, file)


async def test_a_second_attempt_goes_by_what_it_has_looked_up(autojump_clock, service, store):
    operations = QunfsOperations(service, store)
    directories = [(await service.mkdir(WHO, ROOT, name)).obj for name in (b"cur", b"new")]
    await operations.lookup(ROOT, b"cur", CONTEXT)
    operations.paths.refused(THREAD, directories[0])
    assert (await operations.lookup(ROOT, b"new", CONTEXT)).entry_timeout == 0
    assert not operations.paths.doubts(THREAD, directories[1], since=math.inf)
    await operations.paths.require(WHO, THREAD, directories[1])
    assert (await operations.lookup(ROOT, b"new", CONTEXT)).entry_timeout > 0
    assert operations.paths.doubts(THREAD, directories[1], since=math.inf)
