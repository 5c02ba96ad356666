"""Attributes from a gathered update that the replicas refuse must not come back from the cache."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.name_cache import NameCache
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from tests.support.local_qu import START_NS, LocalQu
from tests.support.metadata import ROOT_USER, house_on

pytestmark = pytest.mark.full


async def test_the_first_use_after_a_refusal_asks_the_replicas(tmp_path):
    house = house_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, START_NS)))
    true = await house.stat(await house.make(ROOT, b"file"))
    cache = Inodes(3600)
    write_back = SimpleNamespace(client=None, refused=0, spared=(), report_lost_writes=lambda *_: None)
    with closing(ContentStore(tmp_path)) as contents:
        files = FileTable(contents, cache, NameCache(lifetime_s=3600, now=cache.now), write_back=write_back)
        files.cache(true._replace(mode=0o777, ctime=true.ctime + 1), cache.now())
        write_back.refused = 1
        write_back.spared = {true.fileid}
        with files.using(true.fileid) as file:
            await FileLayer(house.service, contents, files).contents.know(file, ROOT_USER)
            assert file.known == true
