"""What each procedure answers (RFC 1813, section 3.3).  The caller checks the shape of every reply."""

import pytest

from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import (
    KeysRefused,
    OperationGivenUp,
    OperationRefused,
    UnknownMethod,
    Unrepairable,
    WrongClock,
)
from tests.nfsd.in_process import NAMING, WITH_HANDLES, arguments_for, furnish, nfs, site, together, top
from tests.support import rfc1813 as rfc
from tests.support.metadata import ROOT_USER, house_on
from tests.support.nfs_caller import ok, result_in

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]


@pytest.mark.parametrize("name", WITH_HANDLES)
async def test_success_and_handles_of_no_use(nfs, top, name):
    where = await nfs.folder(top)
    arguments = await furnish(nfs, where)
    ok(await nfs.call(name, *arguments[name]))
    for left in await nfs.names(where):
        if (await nfs.remove(where, left)).status == "ISDIR":
            ok(await nfs.rmdir(where, left))
    ok(await nfs.rmdir(top, b"d"))
    assert (await nfs.call(name, *arguments[name])).status == "STALE"
    for handle, status in [(b"", "BADHANDLE"), (bytes(64), "BADHANDLE"), (bytes(len(top)), "STALE")]:
        assert (await nfs.call(name, *arguments_for(handle, handle, handle)[name])).status == status


@pytest.mark.quick
@pytest.mark.parametrize(
    ("error", "status"),
    [
        (OperationRefused(), "ACCES"),
        (WrongClock(900), "JUKEBOX"),
        (OperationGivenUp(), "JUKEBOX"),
        (KeysRefused(), "IO"),
        (UnknownMethod(), "IO"),
        (Unrepairable(1), "IO"),
    ],
)
async def test_errors_of_the_cluster(nfs, top, error, status):
    async def fail(*_calls):
        raise error

    arguments = await furnish(nfs, top)
    nfs.server.core.query = nfs.server.core.update = fail
    for name in WITH_HANDLES:
        assert (await nfs.call(name, *arguments[name])).status == status, name


async def test_refusals(nfs, top):
    file = await nfs.file(top, mode=0o600)
    folder = await nfs.folder(top, mode=0o700)
    fifo = ok(await nfs.mknod(folder, b"p", (rfc.FIFO, {}))).handle
    await nfs.folder(top, b"empty")
    user = nfs.user(1000)
    for status, who, *call in [
        ("NOENT", nfs, "lookup", top, b"none"),
        ("NOTDIR", nfs, "lookup", file, b"f"),
        ("NAMETOOLONG", nfs, "lookup", top, b"n" * 256),
        ("ACCES", user, "lookup", folder, b"p"),
        ("PERM", user, "setattr", file, {"mode": 0o777}),
        ("ACCES", user, "setattr", file, {"size": 9}),
        ("ISDIR", nfs, "setattr", top, {"size": 0}),
        ("FBIG", nfs, "setattr", file, {"size": 1 << 63}),
        ("NOT_SYNC", nfs, "setattr", file, {"mode": 0}, 5),
        ("NOT_SYNC", nfs, "setattr", file, {"size": 9}, 5),
        ("INVAL", nfs, "readlink", file),
        ("ISDIR", nfs, "read", top, 0, 1),
        ("INVAL", nfs, "read", fifo, 0, 1),
        ("ACCES", user, "read", file, 0, 1),
        ("ACCES", user, "write", file, 0, 1, 0, b"x"),
        ("INVAL", nfs, "write", fifo, 0, 1, 0, b"x"),
        ("FBIG", nfs, "write", file, (1 << 64) - 1, 1, 0, b"x"),
        ("EXIST", nfs, "create", top, b"f", (rfc.GUARDED, {"size": 9})),
        ("ACCES", user, "create", top, b"f", (rfc.UNCHECKED, {"size": 9})),
        ("INVAL", nfs, "create", top, b"a/b"),
        ("EXIST", nfs, "mkdir", top, b".."),
        ("NAMETOOLONG", nfs, "symlink", top, b"l", {}, b"t" * 4096),
        ("BADTYPE", nfs, "mknod", top, b"n", (rfc.REG, None)),
        ("PERM", user, "mknod", top, b"n", (rfc.BLK, ({}, 8, 0))),
        ("NOENT", nfs, "remove", top, b"none"),
        ("NOTEMPTY", nfs, "rmdir", top, b"d"),
        ("NOTDIR", nfs, "rmdir", top, b"f"),
        ("INVAL", nfs, "rmdir", folder, b"."),
        ("INVAL", nfs, "rename", top, b"d", folder, b"inside"),
        ("ISDIR", nfs, "rename", top, b"f", top, b"empty"),
        ("NOTEMPTY", nfs, "rename", top, b"empty", top, b"d"),
        ("PERM", nfs, "link", folder, top, b"again"),
        ("NOTDIR", nfs, "readdir", file, 0, 0, 4096),
        ("TOOSMALL", nfs, "readdir", top, 0, 0, 110),
        ("TOOSMALL", nfs, "readdirplus", top, 0, 0, 4096, 250),
        ("BAD_COOKIE", nfs, "readdir", top, 1 << 63, 0, 4096),
        ("ISDIR", nfs, "commit", top),
    ]:
        assert (await who.call(*call)).status == status, call
    assert await nfs.names(top) == [b"d", b"empty", b"f"]
    assert await nfs.contents(file) == b""


@pytest.mark.parametrize("name", [*NAMING, "write"])
async def test_wcc_leads_from_the_old_attributes_to_the_new(nfs, top, name):
    arguments = (await furnish(nfs, top))[name]
    changed = arguments[0] if name == "write" else top
    old = await nfs.stat(changed)
    wcc = ok(await nfs.call(name, *arguments)).wcc
    assert vars(wcc.before) == {"size": old.size, "mtime": old.mtime, "ctime": old.ctime}
    assert wcc.after == await nfs.stat(changed)
    assert wcc.after.ctime > old.ctime


async def test_attributes_come_back_as_they_were_set(nfs, top):
    device = ok(await nfs.mknod(top, b"n", (rfc.CHR, ({}, 4, 65)))).handle
    times = {"atime": (rfc.CLIENT_TIME, 1_000_000_007), "mtime": (rfc.CLIENT_TIME, 4 * 10**18 + 9)}
    ok(await nfs.setattr(device, {"mode": 0o1604, "uid": 7, "gid": 8, **times}, (await nfs.stat(device)).ctime))
    got = await nfs.stat(device)
    assert (got.type, got.mode, got.nlink, got.uid, got.gid, got.major, got.minor) == (rfc.CHR, 0o1604, 1, 7, 8, 4, 65)
    assert (got.atime, got.mtime) == (1_000_000_007, 4 * 10**18 + 9)
    got = ok(await nfs.setattr(device, {"uid": 0xFFFFFFFF, "mtime": (rfc.SERVER_TIME, None)})).wcc.after
    assert (got.uid, got.mtime) == (7, got.ctime)


async def test_times_out_of_range_show_as_the_nearest(site, nfs, top):
    await house_on(site.core).service.setattr(ROOT_USER, ROOT, sattr3(atime=-5, mtime=1 << 62))
    got = await nfs.stat(top)
    assert (got.atime, got.mtime) == (0, (1 << 32) * 10**9 - 1)


async def test_names_and_targets_are_any_bytes(nfs, top):
    for name in (b"\xff", b"\n ", b"n" * 255):
        made = ok(await nfs.symlink(top, name, {}, b"../" + name))
        assert ok(await nfs.lookup(top, name)).handle == made.handle
        assert ok(await nfs.readlink(made.handle)).data == b"../" + name


async def test_reads_say_where_the_file_ends(nfs, top):
    file = await nfs.file(top)
    await nfs.put(file, b"abc", 2)
    for offset, count, data, eof in [(0, 4, b"\0\0ab", 0), (3, 2, b"bc", 1), (4, 9, b"c", 1), (1 << 63, 1, b"", 1)]:
        got = ok(await nfs.read(file, offset, count))
        assert (got.data, got.count, got.eof) == (data, len(data), eof)
    ok(await nfs.setattr(file, {"size": 1 << 20}))
    assert ok(await nfs.read(file, 0, 0xFFFFFFFF)).count == 512 * 1024


async def test_owners_ignore_the_mode_and_programs_can_be_read(nfs, top):
    file = await nfs.user(1000).file(top, data=b"abc", mode=0o001)
    assert await nfs.user(1000).contents(file) == await nfs.user(2000).contents(file) == b"abc"
    assert [(await nfs.user(uid).access(file, 0x3F)).access for uid in (1000, 2000)] == [0, 0x20]


async def test_an_unchecked_create_changes_only_the_size(nfs, top):
    file = await nfs.file(top, data=b"abc")
    for size, left in [(None, b"abc"), (4, b"abc\0"), (0, b"")]:
        made = ok(await nfs.create(top, b"f", (rfc.UNCHECKED, {"mode": 0, "size": size})))
        assert (made.handle, made.attr.mode, made.attr.size, await nfs.contents(file)) == (file, 0o666, len(left), left)


async def test_an_exclusive_create_is_known_by_all_of_its_verifier_at_any_server(site, nfs, top):
    other = site.start()
    verifiers = [0, 1, 1 << 31, 1 << 63]
    made = await together(*[nfs.create(top, b"f", (rfc.EXCLUSIVE, one)) for one in verifiers])
    again = [await other.create(top, b"f", (rfc.EXCLUSIVE, one)) for one in verifiers]
    assert sorted(one.status for one in made) == ["EXIST", "EXIST", "EXIST", "OK"]
    assert [one.status for one in again] == [one.status for one in made]


@pytest.mark.parametrize("reply_bytes", [300, 431, 1000])
async def test_a_listing_goes_on_across_procedures_servers_and_removals(site, nfs, top, reply_bytes):
    made = {b"n" * length: await nfs.file(top, b"n" * length) for length in range(1, 33)}
    turns = [(nfs, "readdirplus", (reply_bytes, reply_bytes)), (site.start(), "readdir", (reply_bytes,))]
    seen = []
    cookie = 0
    for who, name, counts in turns * len(made):
        reply = await who.send(who.message(name, top, cookie, 0, *counts))
        assert len(reply) - 24 <= reply_bytes
        page = ok(result_in(reply, name))
        for entry in page.entries:
            seen.append(entry.name)
            cookie = entry.cookie
            if name == "readdirplus" and entry.name in made:
                assert (entry.handle, entry.attr) == (made[entry.name], await nfs.stat(entry.handle))
            await nfs.remove(top, entry.name)
        if page.eof:
            break
    assert page.eof
    assert seen == [b".", b"..", *made]


async def test_a_directory_that_cannot_be_searched_gives_no_handles(nfs, top):
    folder = await nfs.folder(top, mode=0o744)
    await nfs.file(folder)
    last = ok(await nfs.user(1000).readdirplus(folder, 0, 0, 4096, 4096)).entries[-1]
    assert (last.name, last.attr, last.handle) == (b"f", None, None)


@pytest.mark.quick
async def test_figures_of_the_file_system(nfs, top):
    info = ok(await nfs.fsinfo(top))
    free_space = ok(await nfs.fsstat(top))
    conf = ok(await nfs.pathconf(top))
    assert (info.rtmax, info.wtmax, info.delta, info.properties) == (512 * 1024, 512 * 1024, 1, 0x1B)
    assert free_space.tbytes >= free_space.fbytes >= free_space.abytes > 0
    assert (conf.linkmax, conf.name_max) == (65_000, 255)
    assert (conf.no_trunc, conf.chown_restricted, conf.case_insensitive, conf.case_preserving) == (1, 1, 0, 1)
