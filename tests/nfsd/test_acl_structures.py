"""GETACL and SETACL."""

import pytest

from qunfs.nfsd.acl_structures import ACLS_BYTES_MAX
from qunfs.objects.ids import ROOT
from tests.nfsd.in_process import SHARED_ACL, nfs, site, top
from tests.support.acls import DEFAULT, SHARED, encode, getfacl
from tests.support.metadata import house_on
from tests.support.nfs_caller import ok

pytestmark = pytest.mark.waiting_clock

__all__ = ["nfs", "site", "top"]

PLAIN = [(1, 0, 6), (4, 0, 4), (16, 0, 4), (32, 0, 0)]


def as_default(entries):
    return [(tag | 0x1000, who, bits) for tag, who, bits in entries]


def with_entries(count):
    return [PLAIN[0], *[(2, 5000 + uid, 4) for uid in range(count - 4)], *PLAIN[1:]]


async def test_a_mode_shows_as_four_entries_with_the_owners_ids(nfs, top):
    file = await nfs.file(top, mode=0o4651, uid=7, gid=8)
    found = ok(await nfs.user(9).getacl(file, 0xF))
    assert (found.selection, found.default) == (0xF, (0, []))
    assert found.access == (4, [(1, 7, 6), (4, 8, 5), (16, 0, 5), (32, 0, 1)])
    assert ok(await nfs.getacl(file, 2)).access == (4, [])


@pytest.mark.parametrize(("entries", "text"), [(SHARED_ACL, SHARED), (PLAIN, "u::rw g::r o::")])
async def test_acls_are_stored_in_linuxs_form(site, nfs, top, entries, text):
    service = house_on(site.core).service
    ok(await nfs.setacl(top, 5, entries[::-1], as_default(entries)))
    found = ok(await nfs.getacl(top, 0xF))
    assert (found.access[1], found.default[1]) == (entries, as_default(entries))
    assert await getfacl(service, ROOT, DEFAULT) == encode(text)
    assert await getfacl(service, ROOT) == (encode(text) if text == SHARED else b"")


async def test_only_the_selected_acl_changes_and_an_empty_one_is_removed(nfs, top):
    ok(await nfs.setacl(top, 5, SHARED_ACL, as_default(SHARED_ACL)))
    for selection, counts in ((0, (5, 5)), (1, (4, 5)), (4, (4, 0))):
        assert ok(await nfs.setacl(top, selection)).attr.mode == 0o770
        found = ok(await nfs.getacl(top, 0xA))
        assert (found.access[0], found.default[0]) == counts


async def test_a_refused_call_changes_nothing(site, nfs, top):
    file = await nfs.file(top)
    ok(await nfs.setacl(file, 1, SHARED_ACL))
    link = ok(await nfs.symlink(top, b"l", {}, b"f")).handle
    before = site.state.dump()
    for status, who, *call in [
        ("PERM", nfs.user(2000), file, 1, SHARED_ACL),
        ("PERM", nfs.user(2000), file, 5, PLAIN),
        ("ACCES", nfs, file, 5, PLAIN, as_default(PLAIN)),
        ("NOTSUPP", nfs, link, 1, SHARED_ACL),
        ("NOSPC", nfs, top, 5, with_entries(508), as_default(PLAIN)),
        ("INVAL", nfs, top, 5, SHARED_ACL[1:], as_default(PLAIN)),
        ("INVAL", nfs, top, 1, [*PLAIN[:2], (16, 0, 4), (16, 0, 4), PLAIN[3]]),
        ("INVAL", nfs, top, 1, [(1, 0, 8), *PLAIN[1:]]),
        ("INVAL", nfs, top, 1, [(1, 0, 1 << 16), *PLAIN[1:]]),
        ("INVAL", nfs, top, 1, [(1 << 16 | 1, 0, 6), *PLAIN[1:]]),
        ("INVAL", nfs, top, 17, PLAIN),
    ]:
        assert (await who.setacl(*call)).status == status, call
    assert site.state.dump() == before


async def test_the_longest_acls_fit_into_the_reserved_reply(nfs, top):
    longest = with_entries(507)
    ok(await nfs.setacl(top, 5, longest, as_default(longest)))
    assert ok(await nfs.getacl(top, 5)).default == (507, as_default(longest))
    message = nfs.message("getacl", top, 5)
    assert ACLS_BYTES_MAX < len(await nfs.send(message)) <= nfs.server.dispatcher.reply_bytes_untrusted(message)


async def test_setting_the_inherited_acls_again_keeps_the_set_gid_bit(nfs, top):
    shared = await nfs.folder(top, mode=0o2777)
    ok(await nfs.setacl(shared, 4, [], as_default(SHARED_ACL)))
    user = nfs.user(1000)
    made = await user.folder(shared, mode=0o770)
    before = await user.stat(made)
    assert ok(await user.setacl(made, 5, SHARED_ACL, as_default(SHARED_ACL))).attr == before
    assert before.mode == 0o2770


async def test_setting_a_default_acl_keeps_the_set_gid_bit(nfs, top):
    """Linux sends the mode along, as an access ACL."""
    shared = await nfs.folder(top)
    ok(await nfs.setattr(shared, {"mode": 0o2640, "uid": 1000, "gid": 50}))
    owner = nfs.user(1000)
    assert ok(await owner.setacl(shared, 5, PLAIN, as_default(SHARED_ACL))).attr.mode == 0o2640
    assert ok(await owner.setacl(shared, 1, [(1, 0, 7), *PLAIN[1:]])).attr.mode == 0o740


async def test_writes_are_committed_before_their_user_loses_access(site, nfs, top):
    file = await nfs.file(top)
    written = ok(await nfs.user(2000).put(file, b"data"))
    assert ok(await nfs.setacl(file, 1, PLAIN)).attr.mode == 0o640
    assert ok(await nfs.commit(file)).verifier == written.verifier
    assert (await site.start().stat(file)).size == 4
