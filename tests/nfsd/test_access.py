"""MOUNT, handles, and who is let in as whom (docs/guides/nfs.md, "Who may do what")."""

from types import SimpleNamespace

import pytest

from qunfs.nfsd import access, mount_program
from qunfs.objects.ids import ROOT
from tests.nfsd.in_process import CHANGING, WITH_HANDLES, exports_of, furnish, nfs, site, top
from tests.support.acls import DEFAULT, SHARED, setfacl
from tests.support.metadata import house_on
from tests.support.nfs_caller import ok

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]

NOBODY = 65534


async def test_what_can_be_mounted(site, nfs, top):
    share = await nfs.folder(await nfs.folder(top, b"closed", 0o700), b"share")
    await furnish(nfs, share)
    await nfs.folder(await nfs.folder(share, b"private", 0o700))
    user = site.start("/closed/share localhost").user(1000)
    assert ok(await user.mnt(b"/closed/share")).flavors == [1]
    assert await user.top(b"closed//share/./d/") == (await user.lookup(await user.top(b"/closed/share"), b"d")).handle
    below = {b"..": "ACCES", b"private/d": "ACCES", b"no": "NOENT", b"f": "NOTDIR", b"l": "NOTDIR", b"\0": "INVAL"}
    assert {path: (await user.mnt(b"/closed/share/" + path)).status for path in below} == below
    for path in (b"", b"/closed", b"/closed/shared", b"/none"):
        assert (await user.mnt(path)).status == "ACCES"
    for stranger in (user.but(address="192.0.2.1"), user.but(port=1024)):
        assert (await stranger.mnt(b"/closed/share")).status == "ACCES"


async def test_the_lists_of_exports_and_mounts(site, nfs, top):
    await nfs.folder(top)
    near = site.start("/ localhost", "/d 192.0.2.0/24")
    far = near.but(address="192.0.2.1")
    assert [(one.path, one.groups) for one in await far.export()] == [(b"/d", [b"192.0.2.0/24"])]
    await near.top()
    await far.top(b"/d")
    assert [(one.host, one.path) for one in await far.dump()] == [(b"192.0.2.1", b"/d")]
    await near.umntall()
    assert await near.dump() == await far.dump() != []
    await far.umnt(b"/d/")
    assert await near.dump() == []
    for number in range(300):
        await near.but(address=f"127.0.{number // 200}.{number % 200}").top()
    assert len(await near.dump()) == mount_program.LISTED_MAX


@pytest.mark.parametrize(
    ("line", "status", "refused"),
    [
        ("/ localhost(insecure)", "ROFS", CHANGING),
        ("/ localhost(rw)", "ACCES", WITH_HANDLES),
        ("/ 192.0.2.1(rw,insecure)", "ACCES", WITH_HANDLES),
        ("/d localhost(rw,insecure)", "STALE", WITH_HANDLES),
    ],
)
async def test_exports_are_checked_at_every_call(site, nfs, top, line, status, refused):
    arguments = await furnish(nfs, top)
    later = site.restart(nfs, line).but(port=1024)
    before = site.state.dump()
    for name in WITH_HANDLES:
        assert (await later.call(name, *arguments[name])).status == (status if name in refused else "OK"), name
    assert site.state.dump() == before


@pytest.mark.parametrize("has_unstable_writes", [False, True])
async def test_reads_and_writes_follow_the_current_acl(site, nfs, top, has_unstable_writes):
    file = await nfs.file(top, data=b"data")
    user = nfs.user(2000)
    obj = (await nfs.stat(file)).fileid
    service = house_on(site.core).service
    for rights, expected in (("rw", ("OK", "OK", 0x0D)), ("", ("ACCES", "ACCES", 0)), ("r", ("OK", "ACCES", 1))):
        ok(await (nfs.put(file, b"x") if has_unstable_writes else nfs.commit(file, 0, 0)))
        await setfacl(service, obj, f"u::rw u:2000:{rights} g:: m::rw o::r")
        read = await user.read(file, 0, 4)
        written = await user.put(file, b"y")
        assert (read.status, written.status, ok(await user.access(file, 0x3F)).access) == expected


async def test_upper_mode_bits_are_ignored(site, nfs, top):
    await setfacl(house_on(site.core).service, ROOT, SHARED, DEFAULT)
    assert (await nfs.stat(await nfs.file(top, mode=0xFFFF_8000 | 0o600))).mode == 0o600


async def test_a_server_that_may_only_read(site, nfs, top):
    reader = site.start(exports=exports_of("/ localhost(rw)").read_only())
    assert (await reader.put(await nfs.file(top), b"x")).status == "ROFS"
    assert ok(await reader.access(top, 0x3F)).access == 0x03
    assert site.disk.files() == []


@pytest.mark.parametrize(
    ("options", "claimed", "owner"),
    [
        ("", (0, 0), (NOBODY, NOBODY)),
        ("", (5, 0), (5, NOBODY)),
        ("anonuid=7", (0, 6), (7, 6)),
        ("no_root_squash", (0, 0), (0, 0)),
        ("no_root_squash", (None, 0), (NOBODY, NOBODY)),
        ("no_root_squash", (0xFFFFFFFF, 0xFFFFFFFF), (NOBODY, NOBODY)),
        ("all_squash,anonuid=7,anongid=8", (5, 6), (7, 8)),
    ],
)
async def test_squashing(site, top, options, claimed, owner):
    who = site.start(f"/ localhost(rw,{options})").but(uid=claimed[0], gid=claimed[1])
    made = await who.stat(await who.file(top))
    assert (made.uid, made.gid) == owner


@pytest.mark.parametrize(("options", "group", "status"), [("", 15, "OK"), ("", 0, "ACCES"), ("all_squash", 9, "ACCES")])
async def test_further_groups_count_unless_squashed(site, nfs, top, options, group, status):
    file = await nfs.file(top, mode=0o040, gid=group)
    who = site.start(f"/ localhost({options})").user(1000).but(groups=tuple(range(16)))
    assert (await who.read(file, 0, 1)).status == status


async def test_managed_groups_replace_those_of_the_call_and_last_a_minute(site, nfs, top, monkeypatch):
    groups = list(range(2000))
    now = 0
    monkeypatch.setattr(
        access, "pwd", SimpleNamespace(getpwuid={7000: SimpleNamespace(pw_name="a", pw_gid=1)}.__getitem__)
    )
    monkeypatch.setattr(access, "os", SimpleNamespace(getgrouplist=lambda *_: groups))
    monkeypatch.setattr(access, "time", SimpleNamespace(monotonic=lambda: now))
    files = {gid: await nfs.file(top, b"%d" % gid, mode=0o040, gid=gid) for gid in (0, 1023, 1024, 5000)}
    who = site.start("/ localhost(manage_gids)").but(groups=(5000,))

    async def readable(uid):
        return [gid for gid, file in files.items() if (await who.user(uid).read(file, 0, 1)).status == "OK"]

    assert (await readable(7000), await readable(7001)) == ([1023], [])
    groups = [1024]
    now = 59
    assert await readable(7000) == [1023]
    now = 61
    assert await readable(7000) == [1024]


async def test_handles_survive_renames_and_cannot_be_made_up(site, nfs, top):
    file = await nfs.file(await nfs.folder(top))
    ok(await nfs.rename(top, b"d", top, b"e"))
    assert await site.start().stat(file) == await nfs.stat(file)
    assert (await site.start(key=b"o" * 32).getattr(file)).status == "STALE"
    flipped = {(int.from_bytes(file) ^ 1 << bit).to_bytes(len(file)) for bit in range(8 * len(file))}
    spliced = {top[:cut] + file[cut:] for cut in range(len(file))} - {top, file}
    assert {(await nfs.getattr(handle)).status for handle in flipped | spliced} == {"STALE"}


async def test_nothing_leads_out_of_an_export(site, nfs, top):
    outside = await nfs.folder(top, b"share")
    who = site.start("/share localhost(rw)")
    share = await who.top(b"/share")
    inner = await who.folder(share)
    assert (await who.lookup(inner, b"..")).handle == (await who.lookup(share, b"..")).handle == share
    dot, dots, _ = ok(await who.readdirplus(share, 0, 0, 4096, 4096)).entries
    assert (dots.fileid, dots.handle) == (dot.fileid, None)
    assert (await who.create(share, b"..")).status == "ISDIR"
    ok(await nfs.rename(outside, b"d", top, b"moved"))
    assert (await who.lookup(inner, b"..")).status == "ACCES"
    assert ok(await who.readdirplus(inner, 0, 0, 4096, 4096)).entries[1].handle is None


async def test_each_export_is_a_file_system_of_its_own(site, nfs, top):
    file = await nfs.file(top)
    await nfs.file(await nfs.folder(top))
    who = site.start("/ localhost(ro)", "/d localhost(rw)")
    inner = await who.top(b"/d")
    assert (await who.stat(inner)).fsid != (await who.stat(top)).fsid
    assert (await who.link(file, inner, b"g")).status == "XDEV"
    assert (await who.rename(inner, b"f", top, b"g")).status == "XDEV"
