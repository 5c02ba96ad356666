"""Dumps keep the objects of user-defined types, and a load cannot be used to change them."""

import json
import os
from dataclasses import replace

import pytest

from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.values import packed, unpacked
from qunfs.maintenance.dump.lines import InvalidLine, ObjectLine, pack_line, parse_line
from qunfs.maintenance.dump.own_objects import load_own_objects
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import DIRECTORY_TYPE, ROOT
from qunfs.objects.own_object_loading import LOAD_OWN
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.messages import Status
from qunfs.protocol.model.operation import CHAIN, GROUP, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import WHOLE_DUMPS
from tests.support import shelf
from tests.support.confined import TAG, VolumeHarness, empty
from tests.support.damage import bench_on
from tests.support.dumps import dump, load, new_core, tree_of
from tests.support.local_qu import START_NS, LocalQu

pytestmark = [pytest.mark.usefixtures("autojump_clock"), pytest.mark.sigalrm]

X = id_of("shelf", "x")
WITH_SHELF = REGISTRY.copy()
for each in shelf.shelf.methods.values():
    register(WITH_SHELF, each)


def core_with_shelf() -> LocalQu:
    return LocalQu(WITH_SHELF, genesis_rows(0, 0, 0o777, START_NS))


async def call(core, method, name, *args) -> CallOutcome:
    obj = id_of("shelf", name)
    token = os.urandom(TOKEN_BYTES)

    def as_call(called, *commit, home=0):
        argument = pack(CallArgument(name, packed([list(args), {}], "arguments"), token, *commit))
        return Call(called, ((obj, OWN_TYPE),), argument, SUPERUSER, home, version=shelf.shelf.version)

    tried = CallOutcome(*unpacked((await core.query(as_call(method.trial)))[0].value))
    if tried.pending:
        await core.update(as_call(method.commit, tried.pending, tried.updates, home=obj))
    return tried


async def contents(core, name):
    return unpacked((await call(core, shelf.contents, name)).result)


async def begin(core) -> None:
    await core.update(Call("load.begin", ((ROOT, DIRECTORY_TYPE),), pack(bytes(16)), SUPERUSER, ROOT))


async def filled() -> LocalQu:
    """Return replicas with more objects than fit into one update, and one that needs several."""
    core = core_with_shelf()
    for number in range(20):
        await call(core, shelf.put, f"small {number}", "number", number)
    for key, size in (("a", 61_100), ("b" * 255, 61_100), ("c", 30_000), ("d", 30_000)):
        assert not (await call(core, shelf.put, "x", key, os.urandom(size))).error
    return core


async def test_objects_survive_and_need_no_installed_type() -> None:
    old = await filled()
    data, written = await dump(bench_on(old))
    assert (written.own_objects, written.has_flaws) == (21, False)
    assert json.loads(data.splitlines()[0])["protocol"] == WHOLE_DUMPS
    for new in (new_core(), core_with_shelf()):
        assert not (await load(new, data)).kept_objects
        assert tree_of(new) == tree_of(old)
    await call(new, shelf.put, "small 3", "more", 1)
    assert await contents(new, "small 3") == {"more": 1, "number": 3}


async def test_a_load_changes_no_object_that_has_a_state() -> None:
    data, _ = await dump(bench_on(await filled()))
    new = core_with_shelf()
    await call(new, shelf.put, "x", "newer", 1)
    for _ in range(2):
        assert (await load(new, data)).kept_objects == {X}
        assert await contents(new, "x") == {"newer": 1}
        assert await contents(new, "small 7") == {"number": 7}


async def test_a_partly_loaded_object_refuses_calls_until_the_load_is_repeated() -> None:
    old = await filled()
    new = core_with_shelf()
    lines = [parse_line(line) for line in (await dump(bench_on(old)))[0].splitlines()]
    lines = [line for line in lines if isinstance(line, ObjectLine) and line.obj == X]
    await begin(new)
    await load_own_objects(new, lines[:-1])
    assert (await call(new, shelf.put, "x", "key", 1)).error
    assert not await load_own_objects(new, lines)
    assert tree_of(new)[X] == tree_of(old)[X]


async def test_a_dump_that_is_cut_off_creates_no_object() -> None:
    data, _ = await dump(bench_on(await filled()))
    new = core_with_shelf()
    with pytest.raises(ExceptionGroup) as raised:
        await load(new, data[:-10])
    assert raised.group_contains(LocalError)
    assert tree_of(new).keys() <= {ROOT}


async def test_an_object_that_keeps_changing_is_reported() -> None:
    core = await filled()

    async def change(_obj: int) -> None:
        await call(core, shelf.put, "x", "e", os.urandom(8))

    for pauses in (True, False):
        _, written = await dump(bench_on(core), 0, change, pauses)
        assert (written.is_consistent, written.torn_objects) == (pauses, int(not pauses))


async def test_only_the_superuser_creates_objects_and_only_during_a_load() -> None:
    core = core_with_shelf()

    async def status_of(who: Credentials, obj: int = X, key: bytes = b"Sa") -> nfsstat3:
        named = ((ROOT, DIRECTORY_TYPE), (obj, OWN_TYPE))
        argument = pack(([(obj, [(key, b"\1")], True)],))
        return parse_answer(await core.update(Call(LOAD_OWN, named, argument, who, ROOT, version=WHOLE_DUMPS))).status

    assert await status_of(SUPERUSER) is nfsstat3.NFS3ERR_NOTEMPTY
    await begin(core)
    assert await status_of(Credentials(1000, 1000)) is nfsstat3.NFS3ERR_PERM
    assert await status_of(SUPERUSER, obj=(1 << 61) + 5) is nfsstat3.NFS3ERR_INVAL
    for key in (b"", b"\0z", b"L", b"S" * 257):
        assert await status_of(SUPERUSER, key=key) is nfsstat3.NFS3ERR_INVAL
    assert await status_of(SUPERUSER) is nfsstat3.NFS3_OK


async def test_replicas_load_objects_only_by_order() -> None:
    site = VolumeHarness(rows=empty())
    site.do("load.begin", (ROOT,), TAG)
    piece = (LOAD_OWN, (ROOT, X), (((X, ((b"Sa", b"\1"),), True),),))
    assert site.update(*piece).status is Status.REFUSED
    for batch in (GROUP, CHAIN):
        site.update(*piece, batch=batch)
        assert b"Sa" not in site.rows(X)
    site.replicas[0].limits = replace(site.replicas[0].limits, loads_objects=True)
    site.do(*piece)
    assert site.rows(X)[b"Sa"] == b"\1"


def test_invalid_lines_are_refused() -> None:
    good = ObjectLine(X, ((b"S\xff", b"\1"),), True)
    assert parse_line(pack_line(good)) == good
    for change in ({"obj": ROOT}, {"rows": ((b"\0t", b""),)}, {"rows": ((b"Sa", bytes(40_000)),) * 2}):
        with pytest.raises(InvalidLine):
            parse_line(pack_line(good._replace(**change)))
