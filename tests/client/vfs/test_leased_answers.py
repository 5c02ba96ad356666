"""What follows from the answers that are cached under a read lease, and for whom."""

import pytest

from qunfs.client.vfs.leased_answers import view_of
from qunfs.client.vfs.name_cache import ABSENT
from qunfs.nfs.calls import query_call
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.read_leases import LeasedVersion
from tests.support.acls import setfacl
from tests.support.metadata import ALICE, BOB, ROOT_USER, house

__all__ = ["house"]

WHOLE = (0, 100, 4096, 0)


class Directory:
    """Alice's directory with the file f, and its cached answers."""

    async def make(self, house, mode=0o755):
        self.core, self.cached = house.core, LeasedVersion(b"")
        self.obj = await house.make_dir(ROOT, b"d", ALICE, mode)
        self.file = await house.make(self.obj, b"f")
        return self

    async def ask(self, who, method, argument):
        call = query_call(who, method, self.obj, argument)
        self.cached.answers[method, call.argument, who] = (await self.core.query(call))[0].value, None
        return view_of(self.obj, self.cached, who)


async def test_a_whole_listing_answers_lookups(house):
    directory = await Directory().make(house)
    view = await directory.ask(BOB, "dir.readdir", WHOLE)
    assert [view.find(name) for name in (b"f", b"g", b"..", b"x" * 256)] == [directory.file, ABSENT, None, None]


async def test_only_pages_without_a_gap_prove_a_name_absent(house):
    directory = await Directory().make(house)
    await house.make(directory.obj, b"g")
    cookies = [entry.cookie for entry in (await house.service.page(ROOT_USER, directory.obj, 0, 4096)).entries]
    for cookie, count, expected in [(0, 2, None), (cookies[2], 9, None), (cookies[1], 9, ABSENT)]:
        assert (await directory.ask(BOB, "dir.readdir", (cookie, count, 4096, 0))).find(b"missing") == expected


async def test_answers_serve_only_the_same_credentials(house):
    directory = await Directory().make(house, 0o700)
    assert (await directory.ask(ALICE, "dir.lookup", b"f")).find(b"f") == directory.file
    assert view_of(directory.obj, directory.cached, ALICE._replace(groups=())) is None
    assert await directory.ask(BOB, "dir.lookup", b"f") is None
    assert (await directory.ask(BOB, "attr.getattr", None)).find(b"f") is None


@pytest.mark.parametrize("acl", ["u::rwx g::r o::r", "u::rwx u:2000:r g::rx m::rx o::rx"])
async def test_a_listing_answers_no_lookup_without_search_permission(house, acl):
    directory = await Directory().make(house)
    await setfacl(house.service, directory.obj, acl)
    for who, expected in [(ALICE, directory.file), (BOB, None)]:
        await directory.ask(who, "dir.readdir", WHOLE)
        assert (await directory.ask(who, "dir.lookup", b"missing")).find(b"f") == expected
