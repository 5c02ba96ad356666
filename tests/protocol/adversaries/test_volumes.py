"""The rules that confine a client to a volume (docs/internals/sharing.md, "Volumes")."""

from dataclasses import replace

import pytest

from qunfs.nfs.calls import fattr3_of
from qunfs.objects import revocations
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import FIRST_COUNTER, ROOT, TOPOLOGY, is_directory
from qunfs.objects.lock_names import badge_of, mailbox_of
from qunfs.objects.own_type_ids import id_of
from qunfs.objects.rename import EXCHANGE
from qunfs.objects.state import (
    ACCESS,
    ATTRIBUTES,
    NO_EXTENSION,
    Attributes,
    Extension,
    pack_extension,
    unpack_attributes,
)
from qunfs.objects.volumes import MAKE
from qunfs.protocol.model.messages import ListObjects, Status, Type
from qunfs.protocol.model.operation import CHAIN, GROUP, Code, Context
from qunfs.protocol.store.interface import NO_ROWS, Overlay
from tests.support import delegation_calls as calls
from tests.support.confined import (
    CLAIM,
    CLIENT,
    FILE,
    LINK,
    MODE,
    NEW,
    NEW_DIR,
    OTHER_FILE,
    OTHER_TOP,
    PLAIN_DIR,
    PLAIN_FILE,
    PUBLISHED,
    SUB,
    TOP,
    USER,
    VERSIONS,
    VolumeHarness,
    stage_with_volume,
)
from tests.support.delegation_harness import Actor
from tests.support.harness import CREDENTIALS

ASKED = (1, 2, 3, 4, 5, 0)
"""The order in which clients turn to the servers for the root directory."""
OK = nfsstat3.NFS3_OK
XDEV = nfsstat3.NFS3ERR_XDEV


def is_refused(site, *call, **options):
    reply = site.update(*call, **options)
    return (reply.status, reply.answer) == (Status.REFUSED, b"this client is confined to a volume")


@pytest.mark.parametrize("batch", ["", GROUP, CHAIN])
def test_methods_for_admins_are_refused_even_inside(batch):
    assert is_refused(VolumeHarness(TOP), "fsck.refresh", (FILE,), batch=batch)
    assert is_refused(VolumeHarness(TOP), MAKE, (TOP,), batch=batch)


@pytest.mark.parametrize("obj", [ROOT, OTHER_TOP, OTHER_FILE, PLAIN_DIR, PLAIN_FILE])
def test_objects_outside_are_neither_read_nor_changed(obj):
    site = VolumeHarness(TOP)
    assert site.query("attr.getattr", (obj,)).answer == b""
    assert is_refused(site, "attr.setattr", (obj,), (MODE, None))


def test_one_object_outside_is_enough_for_a_refusal():
    assert is_refused(
        VolumeHarness(TOP), "dir.rename", (TOP, ROOT), (ROOT, b"top", ROOT, b"new", TOP, 0, 0, None, False)
    )


def test_a_removed_file_stays_in_its_volume_while_it_is_locked():
    site = VolumeHarness(TOP)
    site.do("dir.remove", (TOP, FILE), (TOP, b"file", FILE))
    site.do("lock.publish", (FILE,), PUBLISHED)
    assert CLAIM in site.query("lock.look", (FILE,)).answer
    site.confine(OTHER_TOP)
    assert site.query("lock.look", (FILE,)).answer == b""
    assert is_refused(site, "lock.ask", (FILE, mailbox_of(CLIENT)), CLAIM)


def test_a_finally_removed_file_is_stale_and_cannot_be_changed():
    site = VolumeHarness(TOP)
    site.do("dir.remove", (TOP, LINK), (TOP, b"link", LINK))
    assert site.update("void", (LINK,)).code is Code.GONE
    assert site.status_of("attr.setattr", (LINK,), (MODE, None)) is nfsstat3.NFS3ERR_STALE


@pytest.mark.parametrize("obj", [FIRST_COUNTER, id_of("shelf", "x"), calls.NEW, calls.DIR, TOPOLOGY + 1])
def test_public_ids_are_closed_whether_used_or_not(obj):
    site = VolumeHarness()
    for _ in range(2):
        site.confine(TOP)
        assert is_refused(site, "void", (obj,))
        site.confine(0)
        site.do("void", (obj,))


def test_versions_from_before_a_directory_became_a_volume_are_closed():
    site = VolumeHarness()
    site.do("attr.setattr", (PLAIN_DIR,), (MODE, None))
    old = site.history(0, PLAIN_DIR).head.src.pack()
    site.do("dir.remove", (PLAIN_DIR, PLAIN_FILE), (PLAIN_DIR, b"file", PLAIN_FILE))
    site.do(MAKE, (PLAIN_DIR,))
    listing = ("dir.readdir", (PLAIN_DIR,), (0, 100, 10_000, 0))
    assert b"file" in site.query(*listing, at=old).answer
    site.confine(PLAIN_DIR)
    assert site.query(*listing).code is Code.OK
    assert site.query(*listing, at=old).answer == b""


def test_lookup_brings_no_attributes_from_outside():
    assert VolumeHarness().query("dir.lookup", (TOP,), b"..").followed.obj == ROOT
    assert VolumeHarness(TOP).query("dir.lookup", (SUB,), b"..").followed.obj == TOP
    assert VolumeHarness(TOP).query("dir.lookup", (TOP,), b"..").followed is None


def test_a_confined_client_is_no_admin():
    assert VolumeHarness(TOP).send(ListObjects(0, 100).pack(1)).status is Status.REFUSED


@pytest.mark.parametrize("reached", range(1, 6))
def test_a_confined_client_repairs_an_update_that_crosses_its_border(reached):
    stage = stage_with_volume()
    admin = Actor(stage, 1)
    carry = stage.carry_in

    def lossy(seconds, server, origin, payload):
        if origin == admin.origin and payload[0] == Type.UPDATE:
            admin.is_stopped = True
            if server not in ASKED[:reached]:
                return
        carry(seconds, server, origin, payload)

    stage.carry_in = lossy
    admin.begin(calls.rename(ROOT, b"v", calls.DIR, b"w", 0))
    stage.wait(1)
    assert sum(stage.history(server, calls.DIR).head.lt.client == 1 for server in ASKED) == reached
    assert Actor(stage, CLIENT).do(calls.chmod(calls.DIR, 0o700)).ok


@pytest.mark.parametrize("unaware", range(7))
def test_replicas_with_different_rights_do_not_diverge(unaware):
    stage = stage_with_volume()
    outside = calls.FILE
    assert stage.other.do(calls.create(ROOT, b"f", outside)).ok
    for server in ASKED[:unaware]:
        stage.replicas[server]._rights = stage.rights | {CLIENT: stage.rights[1]}
    confined = Actor(stage, CLIENT)
    done = confined.end(confined.begin(calls.chmod(outside, 0o600)))
    (mode,) = {Actor(stage, 1).mode_of(outside) for _ in range(3)}
    assert mode == 0o777 or unaware > 2
    assert mode == 0o600 or done.error is not None
    assert stage.other.do(replace(calls.chmod(outside, 0o640), everyone=True)).ok
    stage.wait(5)
    heads = [(store, store.history(outside).head.src) for store in stage.stores.values()]
    states = [(version, tuple(store.open(outside, version).scan())) for store, version in heads]
    assert len(set(states)) == len(dict(states))  # One replica may keep a version that no other has accepted.
    assert max(map(states.count, states)) >= 5
    assert Actor(stage, 1).mode_of(outside) == 0o640


@pytest.mark.parametrize("version", VERSIONS)
def test_new_objects_inherit_the_volume_in_every_protocol(version):
    for method, rest in {"create": (None,), "mkdir": (), "symlink": (b"t",), "mknod": (7, (0, 0))}.items():
        for where, volume in ((TOP, TOP), (SUB, TOP), (PLAIN_DIR, 0)):
            site = VolumeHarness()
            new = NEW_DIR if method == "mkdir" else NEW
            site.do("dir." + method, (where, new), (where, b"new", new, MODE, *rest), version)
            assert site.attributes(new).volume == volume


def renamed(version, source, name, moved, target, new_name=b"new", swapped=0):
    generation = 0 if source != target and (is_directory(moved) or is_directory(swapped)) else None
    objects = [obj for obj in (source, moved, target, swapped, TOPOLOGY * (generation == 0)) if obj]
    argument = (source, name, target, new_name, moved, swapped, EXCHANGE * bool(swapped), generation, False)
    return VolumeHarness().status_of("dir.rename", objects, argument, version)


@pytest.mark.parametrize("version", VERSIONS)
def test_no_name_crosses_a_border(version):
    files = {TOP: FILE, OTHER_TOP: OTHER_FILE, PLAIN_DIR: PLAIN_FILE}
    for source, file in files.items():
        for target, other in files.items():
            expected = OK if source == target else XDEV
            assert VolumeHarness().status_of("dir.link", (target, file), (file, target, b"new"), version) is expected
            assert renamed(version, source, b"file", file, target) is expected
            assert renamed(version, source, b"file", file, target, b"file", other) is expected
    assert renamed(version, TOP, b"sub", SUB, ROOT) is XDEV
    assert renamed(version, ROOT, b"plain", PLAIN_DIR, TOP) is XDEV


@pytest.mark.parametrize("version", VERSIONS)
def test_a_top_directory_moves_only_outside_all_volumes(version):
    assert renamed(version, ROOT, b"top", TOP, PLAIN_DIR) is OK
    assert renamed(version, PLAIN_DIR, b"file", PLAIN_FILE, ROOT, b"top", TOP) is OK
    assert renamed(version, ROOT, b"top", TOP, OTHER_TOP) is XDEV
    assert renamed(version, ROOT, b"top", TOP, SUB) is XDEV


def test_only_root_makes_a_volume_of_an_empty_directory_outside_all_volumes():
    site = VolumeHarness()
    site.do("dir.mkdir", (ROOT, NEW_DIR), (ROOT, b"new", NEW_DIR, MODE))
    assert site.status_of(MAKE, (NEW_DIR,), who=USER) is nfsstat3.NFS3ERR_PERM
    unchanged = {
        ROOT: XDEV,
        SUB: XDEV,
        PLAIN_DIR: nfsstat3.NFS3ERR_NOTEMPTY,
        PLAIN_FILE: nfsstat3.NFS3ERR_NOTDIR,
        TOP: OK,
    }
    for obj, status in unchanged.items():
        before = site.rows(obj)
        assert (site.status_of(MAKE, (obj,)), site.rows(obj)) == (status, before)
    site.do(MAKE, (NEW_DIR,))
    assert site.attributes(NEW_DIR).volume == NEW_DIR


def test_load_takes_only_a_valid_volume():
    def put(volume):
        attributes = (1, 0o644, 1, *[0] * 8, b"", 0, 0, volume, b"", b"")
        return "load.put", (NEW,), (((NEW, attributes, b"", (), 0, 0, ()),),)

    site = VolumeHarness()
    for volume in (ROOT, FILE, mailbox_of(CLIENT), -1):
        assert site.status_of(*put(volume)) is nfsstat3.NFS3ERR_INVAL
    site.do(*put(TOP))
    assert site.attributes(NEW).volume == TOP


def test_a_flood_of_revocations_affects_only_claims_in_its_volume():
    revoked = Overlay(NO_ROWS, b"", {})
    context = Context((), None, CREDENTIALS, 0, badge_of(CLIENT))
    access = {one: ACCESS.pack(0, 0, 0o7777) + pack_extension(one, b"", b"") for one in (TOP, OTHER_TOP, 0)}
    for number in range(revocations.REVOKED_MAX + 1):
        assert revocations.note_revocation(revoked, b"%24d" % number, access[TOP], context)
    guards = [revocations.guard_of(0, [b"n" * 24 + one]) for one in access.values()]
    assert [revocations._holds(guard, revoked) for guard in guards] == [False, True, True]


@pytest.mark.parametrize(("store", "holes"), [(b"", 0), (b"s" * 16, 0), (b"s" * 16, 257)])
def test_only_rows_in_volumes_have_an_extension(store, holes):
    attributes = Attributes(1, 0o644, 1, 7, 8, 1 << 40, (3, 4), -5, 5, 6, store, 9, holes)
    row = ATTRIBUTES.pack(1, 0o644, 1, 7, 8, 1 << 40, 3, 4, -5, 5, 6, 9) + store + holes.to_bytes(8 * bool(holes))
    assert (attributes.pack(), attributes.access) == (row, ACCESS.pack(7, 8, 0o644))
    attributes.volume = TOP
    read = unpack_attributes(attributes.pack())
    assert (read.store, read.holes, read.volume) == (store, holes, TOP)
    assert tuple(fattr3_of(FILE, attributes.pack())) == tuple(fattr3_of(FILE, row))


@pytest.mark.parametrize(("obj", "extension"), [(FILE, Extension(TOP)), (PLAIN_FILE, NO_EXTENSION)])
def test_fattr3_has_15_fields_and_keeps_its_extension(obj, extension):
    changed = fattr3_of(obj, VolumeHarness().attributes(obj).pack())._replace(size=1)._replace(mode=2)
    assert (len([*changed]), changed.size, changed.mode, changed.extension) == (15, 1, 2, extension)
