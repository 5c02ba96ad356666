"""The replicas' rules for POSIX ACLs (qunfs/objects/acl.py)."""

import random
from dataclasses import replace

import msgpack
import pytest

from qunfs.client.delegation.object_copies import split_report
from qunfs.nfs.calls import query_call
from qunfs.nfs.types import ACCESS3_EXECUTE, ACCESS3_MODIFY, ACCESS3_READ, createmode3, ftype3, nfsstat3, sattr3
from qunfs.objects import acl, locks, revocations
from qunfs.objects.ids import ROOT, type_of
from qunfs.objects.invocation import Refusal
from qunfs.objects.lock_names import badge_of, mailbox_of, revocation_list_of
from qunfs.objects.state import NO_EXTENSION, Attributes, unpack_attributes
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import MEMBERS_MAX, Code, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import OLDEST
from tests.objects.updates import update
from tests.support import local_qu
from tests.support.acls import ACCESS, DEFAULT, NO_ID, SHARED, encode, getfacl, pack_entries, setfacl, with_entries
from tests.support.metadata import ALICE, BOB, CAROL, ROOT_USER, MetadataClient, house

pytestmark = pytest.mark.usefixtures("autojump_clock")


__all__ = ["house"]

OK = nfsstat3.NFS3_OK
ACCES = nfsstat3.NFS3ERR_ACCES
PERM = nfsstat3.NFS3ERR_PERM
MEMBER = Credentials(4000, ALICE.gid)
NOT_CAROL = "u::rw u:3000: g::r m::r o::r"


@pytest.fixture
async def file(house: MetadataClient) -> int:
    return await house.make(ROOT, b"f", ALICE)


async def rights(house: MetadataClient, obj: int, *users: Credentials) -> list[str]:
    letters = {"r": ACCESS3_READ, "w": ACCESS3_MODIFY, "x": ACCESS3_EXECUTE}
    granted = [(await house.service.access(user, obj, 0x3F)).access for user in users]
    return ["".join(letter for letter, bit in letters.items() if bits & bit) for bits in granted]


def is_valid(entries: list[tuple[int, int, int]]) -> bool:
    """Apply "Valid ACLs" of acl(5).  Linux also requires sorted tags, and allows an id twice."""
    tags = [tag for tag, _, _ in entries]
    named = [who for tag, _, who in entries if tag in (2, 8)]
    unnamed = [tag for tag in tags if tag not in (2, 8)]
    is_complete = unnamed == [1, 4, 16, 32] or tags == [1, 4, 32]
    return is_complete and tags == sorted(tags) and NO_ID not in named and all(bits < 8 for _, bits, _ in entries)


def parsed(value: bytes) -> bytes | nfsstat3:
    try:
        return acl.parse(value)
    except Refusal as refusal:
        return refusal.status


def test_only_valid_acls_are_parsed() -> None:
    chance = random.Random(1)
    valid = 0
    for _ in range(3000):
        tags = [tag for tag in (1, 2, 2, 4, 8, 8, 16, 32) if chance.random() < (0.4 if tag in (2, 8) else 0.9)] or [1]
        if chance.random() < 0.3:
            tags[chance.randrange(len(tags))] = chance.choice([0, 1, 2, 3, 4, 8, 10, 16, 32, 64, 0x101, 0x120])
        entries = [(tag, chance.choice([*range(8)] * 5 + [8]), chance.choice([*range(9), NO_ID])) for tag in tags]
        value = pack_entries(entries)
        canonical = pack_entries([(tag, bits, who if tag in (2, 8) else NO_ID) for tag, bits, who in entries])[4:]
        assert parsed(value) == (canonical if is_valid(entries) else nfsstat3.NFS3ERR_INVAL)
        for damaged in (value[: -chance.randrange(1, 8)], b"\1" + value[1:], value[:3]):
            assert parsed(damaged) is nfsstat3.NFS3ERR_INVAL
        valid += is_valid(entries)
    assert 500 < valid < 2500


def go_back(house: MetadataClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_qu, "DEFAULT_LIMITS", replace(local_qu.DEFAULT_LIMITS, protocol=OLDEST))
    house.core.protocol = OLDEST


@pytest.mark.parametrize("most", [507, 32])
async def test_the_protocol_limits_the_entries(house: MetadataClient, monkeypatch, most: int) -> None:
    if most == 32:
        go_back(house, monkeypatch)
    for name in (ACCESS, DEFAULT):
        await setfacl(house.service, ROOT, with_entries(most), name)
        refused = await house.service.setxattr(ROOT_USER, ROOT, name, encode(with_entries(most + 1)))
        assert refused.status is nfsstat3.NFS4ERR_XATTR2BIG
        assert await getfacl(house.service, ROOT, name) == encode(with_entries(most))
    # This ACL is invalid too.  Both releases must give the same reason.
    attributes = (1, 0o644, 1, 0, 0, 0, 0, 0, 5, 6, 7, b"", 0, 0, 0, bytes(8 * (most + 1)), b"")
    obj = (1 << 61) + 5
    loaded = await update(house, "load.put", ([(obj, attributes, b"", (), 0, 0, ())],), obj)
    assert loaded.status is nfsstat3.NFS4ERR_XATTR2BIG


async def test_a_guard_refuses_a_late_acl(house: MetadataClient, file: int, monkeypatch) -> None:
    ctime = (await house.stat(file)).ctime
    for text, status in ((SHARED, OK), (NOT_CAROL, nfsstat3.NFS3ERR_NOT_SYNC)):
        assert (await house.service.setxattr(ALICE, file, ACCESS, encode(text), guard=ctime)).status is status
    assert await getfacl(house.service, file) == encode(SHARED)
    go_back(house, monkeypatch)
    assert (await house.service.setxattr(ALICE, file, ACCESS, b"", guard=ctime)).status is OK
    with pytest.raises(AssertionError, match=Code.BAD_ARGUMENT.name):
        await update(house, "attr.setxattr", (ACCESS, b"", 0, ctime), file)


@pytest.mark.parametrize(("access", "default"), [(255, 255), (256, 5), (5, 256), (507, 507)])
async def test_long_acls_are_inherited_and_enforced(house: MetadataClient, access: int, default: int) -> None:
    await setfacl(house.service, ROOT, with_entries(default), DEFAULT)
    directory = await house.make_dir(ROOT, b"d", mode=0o777)
    assert await getfacl(house.service, directory) == encode(with_entries(default))
    await setfacl(house.service, directory, with_entries(access))
    assert await getfacl(house.service, directory, DEFAULT) == encode(with_entries(default))
    last, stranger = (Credentials(5000 + access - place, 1) for place in (5, 4))
    assert await rights(house, directory, last, stranger) == ["r", ""]


def test_the_longest_acls_fit_into_an_answer() -> None:
    longest = bytes(8 * acl.ENTRIES_MAX)
    numbers = (2, 0, 2, 0, 0, 0, (0, 0), 0, 0, 0)
    attributes = Attributes(*numbers, bytes(16), 0, 1, 1, longest, longest)
    big = (1 << 63) - 1
    span = (3, big, big, True, big, bytes(locks.HOST_BYTES_MAX))
    held, wanted = [span] * locks.HELD_MAX, [span] * locks.WANTED_MAX
    row = pack((big, big, True, bytes(locks.LABEL_BYTES_MAX), held, wanted, wanted, attributes.access, wanted, big))
    claims = pack((0, attributes.access, big, [(bytes(24), row)] * locks.CLAIMS_MAX))
    # Each member renames a directory between two others.  A few replace one, and the first ones get reports.
    group = (3 * MEMBERS_MAX + 8) * (len(attributes.pack()) + 100) + 128 * 1024
    assert max(len(claims), group) <= local_qu.DEFAULT_LIMITS.answer_bytes_max


def test_a_group_is_named_for_each_set_of_permissions() -> None:
    groups = " ".join(f"g:{gid}:{'rw' if gid >= 500 else 'r'}" for gid in range(1, 504))
    assert acl.named_groups(encode(f"u::r g:: {groups} m::rw o::")[4:]) == [1, 500]


async def test_only_the_owner_sets_acls_and_anyone_reads_them(house: MetadataClient) -> None:
    service = house.service
    directory = await house.make_dir(ROOT, b"d", ALICE)
    for name in (ACCESS, DEFAULT):
        assert (await service.setxattr(ALICE, directory, name, encode(SHARED))).status is OK
        assert (await service.setxattr(BOB, directory, name, encode(NOT_CAROL))).status is PERM
        assert (await service.removexattr(BOB, directory, name)).status is PERM
        assert await service.getxattr(CAROL, directory, name) == (OK, encode(SHARED))
    assert list((await service.listxattr(CAROL, directory)).names) == [ACCESS, DEFAULT]


async def test_xattr_calls_answer_as_on_linux(house: MetadataClient, file: int) -> None:
    service = house.service
    value = encode(SHARED)
    for flags in (2, 1):
        status, wcc = await service.setxattr(ALICE, file, ACCESS, value, flags)
        assert (status, wcc.after.mtime, wcc.after.ctime > wcc.before.ctime) == (OK, wcc.before.mtime, True)
    for name in (ACCESS, ACCESS, DEFAULT):
        assert (await service.removexattr(ALICE, file, name)).status is OK
    assert (await service.setxattr(ALICE, file, DEFAULT, value)).status is ACCES
    assert not (await service.listxattr(ALICE, file)).names
    link = (await service.symlink(ALICE, ROOT, b"l", sattr3(), b"f")).obj
    assert (await service.setxattr(ALICE, link, ACCESS, value)).status is nfsstat3.NFS3ERR_NOTSUPP


async def test_chmod_sets_the_mask(house: MetadataClient, file: int) -> None:
    await setfacl(house.service, file, SHARED)
    assert (await house.stat(file)).mode == 0o770
    assert await rights(house, file, ALICE, BOB, MEMBER, CAROL) == ["rwx", "rwx", "r", ""]
    await house.service.setattr(ALICE, file, sattr3(mode=0o421))
    assert await getfacl(house.service, file) == encode("u::r u:2000:rwx g::r m::w o::x")
    assert await rights(house, file, ALICE, BOB, MEMBER, CAROL) == ["r", "w", "", "x"]
    await house.service.setattr(ALICE, file, sattr3(mode=0o604))
    assert await rights(house, file, BOB, MEMBER) == ["r", ""], "Linux ignores an ACL whose mask is empty"


async def test_groups_do_not_add_up(house: MetadataClient) -> None:
    for text, status in (("g:50:w g:2000:x", ACCES), ("g:50:w g:2000:wx", OK)):
        await setfacl(house.service, ROOT, f"u::rwx g:: {text} m::rwx o::rwx")
        assert (await house.service.lookup(BOB, ROOT, b"d")).status is nfsstat3.NFS3ERR_NOENT
        assert (await house.service.mkdir(BOB, ROOT, b"d", sattr3())).status is status


async def test_new_objects_inherit_the_default_acl(house: MetadataClient, file: int) -> None:
    service = house.service
    await setfacl(service, ROOT, SHARED, DEFAULT)
    directory = await house.make_dir(ROOT, b"d", ALICE, 0o1777)
    assert (await house.stat(directory)).mode == 0o1770
    assert await getfacl(service, directory) == await getfacl(service, directory, DEFAULT) == encode(SHARED)
    fifo = (await service.mknod(ALICE, directory, b"p", ftype3.NF3FIFO, sattr3(mode=0o644), (0, 0))).obj
    for obj in (fifo, await house.make(directory, b"g", ALICE)):
        assert await getfacl(service, obj) == encode("u::rw u:2000:rwx g::r m::r o::")
        assert not await getfacl(service, obj, DEFAULT)
    assert (await service.rename(ALICE, ROOT, b"f", directory, b"f")).status is OK
    for obj in (file, (await service.symlink(ALICE, ROOT, b"l", sattr3(), b"f")).obj):
        assert (await house.stat(obj)).extension == NO_EXTENSION
    assert await rights(house, await house.make_dir(ROOT, b"lost+found", mode=0o700), BOB) == [""]


async def test_a_default_acl_overrides_the_umask(house: MetadataClient) -> None:
    for text, mode in (("", 0o600), (SHARED, 0o660), ("u::r g::rwx o::r", 0o464)):
        await setfacl(house.service, ROOT, text, DEFAULT)
        made = await house.stat(await house.make(ROOT, b"%o" % mode, mode=acl.creation_mode(0o666, 0o077)))
        assert (made.mode, bool(made.extension.acl)) == (mode, text == SHARED)


async def test_a_default_acl_limits_the_mode_that_completes_an_exclusive_create(house: MetadataClient) -> None:
    await setfacl(house.service, ROOT, SHARED, DEFAULT)
    for name, new, modes in ((b"a", sattr3(), [0o660, 0o666]), (b"b", sattr3(mode=0o600), [0o666])):
        for _ in range(2):
            made = await house.service.create(ALICE, ROOT, name, createmode3.EXCLUSIVE, new, b"verifier")
            assert (made.status, made.obj_attributes.mode) == (OK, 0o600)
        for mode in modes:
            assert (await house.service.setattr(ALICE, made.obj, sattr3(mode=0o666))).obj_wcc.after.mode == mode


async def test_an_owner_outside_the_group_loses_set_gid(house: MetadataClient, file: int) -> None:
    for who, gid, mode in ((ALICE, 50, 0o6770), (ROOT_USER, 7, 0o6770), (ALICE, 7, 0o4770)):
        await house.service.setattr(ROOT_USER, file, sattr3(mode=0o6755, gid=gid))
        assert (await house.service.setxattr(who, file, ACCESS, encode(SHARED))).obj_wcc.after.mode == mode
    directory = await house.make_dir(ROOT, b"d", mode=0o2777)
    await setfacl(house.service, directory, "u::rwx g::r o::", DEFAULT)
    assert (await house.stat(await house.make(directory, b"f", ALICE, 0o2755))).mode == 0o740


async def test_root_hashes_follow_the_acl(house: MetadataClient, file: int) -> None:
    root = b"\0" + b"n" * 32
    await setfacl(house.service, file, SHARED)
    for who, status in ((MEMBER, ACCES), (BOB, OK)):
        assert (await house.service.commit(who, file, sattr3(size=5), b"", root, local_qu.START_NS)).status is status
    for text in (SHARED, NOT_CAROL):
        await setfacl(house.service, file, text)
        for method in ("attr.getattr", "attr.contents"):
            answers = await house.core.query(*[query_call(who, method, file) for who in (BOB, CAROL)])
            assert [root in answer.value for answer in answers] == [True, False]


async def lock_call(
    house: MetadataClient, who: Credentials, method: str, argument: object, file: int, *more: int
) -> nfsstat3:
    objects = ((file, type_of(file)), *[(obj, LEASE_TYPE) for obj in more])
    answer = await house.core.update(Call(method, objects, pack(argument), who, file, lease=badge_of(1)))
    return nfsstat3(msgpack.unpackb(split_report(answer)[0])[0])


async def claim(house: MetadataClient, who: Credentials, file: int, number: int) -> nfsstat3:
    argument = (
        (1).to_bytes(4) + number.to_bytes(20),
        True,
        False,
        False,
        0,
        True,
        b"",
        [(1, 0, 1, False, 0, b"")],
        (),
        (),
    )
    return await lock_call(house, who, locks.PUBLISH, argument, file)


async def revoke(house: MetadataClient, who: Credentials, file: int, number: int) -> nfsstat3:
    argument = ((1).to_bytes(4) + number.to_bytes(20), 0)
    return await lock_call(house, who, locks.REVOKE, argument, file, mailbox_of(1), revocation_list_of(1))


@pytest.mark.parametrize("state", ["named", "removed"])
async def test_locks_follow_the_acl(house: MetadataClient, file: int, state: str) -> None:
    await setfacl(house.service, file, "u::rw u:2000:r g:: m::rw o::")
    assert await claim(house, ALICE, file, 0) is OK
    if state == "removed":
        assert (await house.service.remove(ALICE, ROOT, b"f")).status is OK
    for who, status in ((MEMBER, ACCES), (BOB, OK)):
        assert await claim(house, who, file, 1) is status
        assert await revoke(house, who, file, 0) is status


@pytest.mark.full
async def test_only_the_owner_evicts_revocations(house: MetadataClient, file: int) -> None:
    await setfacl(house.service, file, SHARED)
    for who, when_full in ((BOB, ACCES), (ALICE, OK)):
        for number in range(revocations.REVOKED_MAX + 1):
            assert await claim(house, ALICE, file, number) is OK
            assert await revoke(house, who, file, number) is (OK if number < revocations.REVOKED_MAX else when_full)
    assert await claim(house, ALICE, file, 0) is OK
    assert await revoke(house, MEMBER, file, 0) is ACCES


async def test_an_object_without_an_acl_keeps_its_rows(house: MetadataClient, file: int) -> None:
    before = house.core.state.dump()[file]
    for text in ("", "u::rw g::r o::r"):
        await setfacl(house.service, file, NOT_CAROL)
        await setfacl(house.service, file, text)
        expected = unpack_attributes(before[b"a"])
        expected.ctime = (await house.stat(file)).ctime
        assert house.core.state.dump()[file] == {b"a": expected.pack()}
        assert len(expected.pack()) == 65


def test_the_stored_form_of_an_extended_attribute_row() -> None:
    row = bytes.fromhex(
        "02 000001f8 00000002 000003e8 00000032 0000000000001000 00000000 00000000"
        "0000000000000001 0000000000000002 0000000000000003 0000000000000000"
        "01000000ffffffff 02000700d0070000 04000400ffffffff 10000000ffffffff 20000000ffffffff"
        "01000700ffffffff 04000500ffffffff 20000000ffffffff"
        "0123456789abcdef 05 03"
    )
    found = unpack_attributes(row)
    assert (found.mode, found.ctime, found.store, found.volume) == (0o770, 3, b"", 0x0123456789ABCDEF)
    acls = acl.as_xattrs(found.mode, found.acl, found.default_acl)
    assert acls == {ACCESS: encode(SHARED), DEFAULT: encode("u::rwx g::rx o::")}
    assert found.pack() == row
    longer = bytes.fromhex("02000400d0070000") * 253
    wide = row[:113] + longer + row[113:-2] + bytes.fromhex("0005 0100")
    found.default_acl = found.default_acl[:8] + longer + found.default_acl[8:]
    assert found.pack() == wide
    assert unpack_attributes(wide).extension == found.extension
