"""Others act at the worst moments of the walk, and never rest."""

import io
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count

import pytest
import trio
from trio.abc import Clock

from qunfs.blocks.encryption import ContentsCipher
from qunfs.blocks.names import name_of
from qunfs.dump import copy as copy_module
from qunfs.dump import writing
from qunfs.dump.consistent_read import ROUNDS_MAX, ConsistentReader
from qunfs.dump.copy import ASIDE, NamespaceCopy
from qunfs.dump.reading import MetadataWalk
from qunfs.dump.taking import write_copy
from qunfs.dump.writing import DumpStats, LineGenerator
from qunfs.nfs.calls import query_call
from qunfs.nfs.types import sattr3
from qunfs.objects import dump_loading
from qunfs.objects.ids import ROOT, is_directory
from qunfs.objects.state import ENTRY_ROWS, ROOT_ROW, XATTR_ROWS, unpack_attributes, unpack_entry
from qunfs.protocol.model.operation import Answer, Call
from qunfs.protocol.model.quorum import threshold
from qunfs.snapshots.rows import RowSorter as TableRows
from qunfs.snapshots.table import ID_BYTES, SnapshotReader, TableBuilder
from tests.support.damage import CheckedNamespace, N, bench_on
from tests.support.dumps import OK, Rows, grow, load, new_core, quiet, tree_of
from tests.support.local_qu import LocalQu
from tests.support.metadata import ROOT_USER
from tests.support.tree_invariants import check_objects

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("autojump_clock")]

CALLS_MAX = 20_000
"""A walk of these small trees that makes more calls counts as endless."""
EXCHANGE = 2

Act = Callable[[Call, NamespaceCopy], Awaitable[object]]


@pytest.fixture(autouse=True)
def _updates_run_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each update compares the whole namespace with itself."""
    monkeypatch.setattr(LocalQu, "issue", lambda core, operation: core._issue_once(operation).answer)


class Interrupted:
    """This core lets others act before each single call, since the calls of a message are not of one moment."""

    def __init__(self, bench: CheckedNamespace, copy: NamespaceCopy, act: Act | None) -> None:
        self._core, self._copy, self._act = bench.checker(), copy, act
        self._turn = trio.Lock()
        self._calls = 0

    async def query(self, *calls: Call) -> list[Answer]:
        async with self._turn:
            return [await self._one(call) for call in calls]

    async def _one(self, call: Call) -> Answer:
        self._calls += 1
        assert self._calls < CALLS_MAX
        if self._act is not None:
            await self._act(call, self._copy)
        return self._core._query(call)


@dataclass
class Result:
    """One walk gives both the rows of a table and a dump."""

    written: DumpStats
    table: list[tuple[bytes, bytes]]
    rows: Rows
    dump: bytes
    steps: int
    """The database has run so many hundreds of instructions."""

    async def require_sound(self) -> None:
        check_objects(self.rows)
        loaded = new_core()
        await load(loaded, self.dump)
        assert tree_of(loaded) == self.rows

    def named(self, where: int, name: bytes) -> int:
        return unpack_entry(self.rows[where][b"e" + name]).obj


async def walk(bench: CheckedNamespace, act: Act | None = None, still_s: float | None = None) -> Result:
    steps, file = count(), io.BytesIO()
    with NamespaceCopy(N) as copy, closing(TableRows()) as table:
        copy._db.set_progress_handler(lambda: next(steps) < 0, 100)
        core = Interrupted(bench, copy, act)
        settling = ConsistentReader(core, bench.replicas, threshold(1), copy, MetadataWalk(core, copy, N, quiet), quiet)
        moment = await settling.run(still_s)
        written = await LineGenerator(copy, table.put, quiet, moment).give()
        written.set_aside = settling.set_aside
        result = Result(written, list(table.in_order()), {}, b"", next(steps))
        await write_copy(copy, file, quiet, moment, None)
    result.dump = file.getvalue()
    for key, value in result.table:
        result.rows.setdefault(int.from_bytes(key[:ID_BYTES]), {})[key[ID_BYTES:]] = value
    return result


def is_about(call: Call, method: str, obj: int) -> bool:
    return (call.method, call.objects[0][0]) == (method, obj)


def root_for(size: int) -> bytes:
    return b"\0" + size.to_bytes(32)


async def write(bench: CheckedNamespace, obj: int, size: int) -> None:
    """Give a file a root that tells its size."""
    await bench.service.commit(ROOT_USER, obj, sattr3(size=size), None, root_for(size) * (size > 0), bench.state.now)


async def move(bench: CheckedNamespace, where: int, name: bytes, to: int, new: bytes | None = None) -> None:
    assert (await bench.service.rename(ROOT_USER, where, name, to, new or name)).status is OK


class Dodger:
    """This moves a name between two directories, so that it is never in the one that is read."""

    def __init__(self, bench: CheckedNamespace, name: bytes, here: int, there: int) -> None:
        self._bench, self._name, self.here, self.there = bench, name, here, there

    async def act(self, call: Call, _copy: NamespaceCopy) -> None:
        if is_about(call, "fsck.rows", self.here):
            await self.move()

    async def move(self) -> None:
        await move(self._bench, self.here, self._name, self.there)
        self.here, self.there = self.there, self.here


async def dodging(bench: CheckedNamespace) -> tuple[Dodger, int]:
    """Return a dodger and its file.  It makes the walk use all its rounds."""
    here, there = await bench.make_dir(ROOT, b"here"), await bench.make_dir(ROOT, b"there")
    return Dodger(bench, b"dodger", here, there), await bench.make(here, b"dodger")


class Crowd:
    """These users do anything to a few names, anywhere in the tree."""

    def __init__(self, bench: CheckedNamespace, chance: random.Random) -> None:
        self._bench, self._chance = bench, chance
        self._directories = [ROOT]

    async def act(self) -> None:
        service, chance = self._bench.service, self._chance
        self._directories = [obj for obj in self._directories if self._bench.state.get(obj, b"a")]
        where, to = chance.choice(self._directories), chance.choice(self._directories)
        names = await self._bench.names(where)
        name, new = chance.choice(names or [b"n0"]), b"n%d" % chance.randrange(4)
        obj, way = await self._bench.find(where, name), chance.randrange(16)
        if not obj or way == 0:
            await self._make(to, new)
        elif way < 8:
            await service.rename(ROOT_USER, where, name, to, new, chance.choice([0, 0, EXCHANGE]))
        elif way < 10:
            await (service.rmdir if is_directory(obj) else service.remove)(ROOT_USER, where, name)
        elif way < 12:
            await service.link(ROOT_USER, obj, to, new)
        elif way < 14:
            await write(self._bench, obj, chance.randrange(4) << 20)
        elif way == 14:
            await service.setxattr(ROOT_USER, obj, b"user.x", chance.randbytes(3))
        else:
            await service.removexattr(ROOT_USER, obj, b"user.x")

    async def _make(self, where: int, name: bytes) -> None:
        if await self._bench.find(where, name):
            return
        if self._chance.random() < 0.4 and len(self._directories) < 12:
            self._directories.append(await self._bench.make_dir(where, name))
        else:
            await write(self._bench, await self._bench.make(where, name), 1 << 20)


async def crowded(bench: CheckedNamespace, seed: int, share: float, still_s: float | None) -> tuple[Result, list[Rows]]:
    """Return the result of a walk among a crowd, and all states that the tree has had meanwhile."""
    chance = random.Random(seed)
    crowd = Crowd(bench, chance)
    for _ in range(80):
        await crowd.act()
    states = [tree_of(bench.core)]

    async def act(_call: Call, _copy: NamespaceCopy) -> None:
        await trio.sleep(0.01)
        while chance.random() < share:
            await crowd.act()
            states.append(tree_of(bench.core))

    return await walk(bench, act, still_s), states


@pytest.mark.parametrize("seed", range(8))
async def test_a_crowd_that_never_rests_loses_nothing(
    bench: CheckedNamespace, seed: int, autojump_clock: Clock
) -> None:
    result, states = await crowded(bench, seed, [0.05, 0.3, 0.5, 0.6][seed % 4], [None, 2.0, None][seed % 3])
    await result.require_sound()
    assert set(states[0]) & set(states[-1]) <= set(result.rows)
    for obj, rows in result.rows.items():
        size = 0 if is_directory(obj) else unpack_attributes(rows[b"a"]).size
        assert rows.get(ROOT_ROW) == (root_for(size) if size else None)
    assert not result.written.moment or result.rows in states


async def test_a_directory_that_is_never_where_one_looks_is_set_aside_with_all_in_it(bench: CheckedNamespace) -> None:
    here, there = await bench.make_dir(ROOT, b"here"), await bench.make_dir(ROOT, b"there")
    moved = await bench.make_dir(here, b"moved")
    file = await bench.make(await bench.make_dir(moved, b"below"), b"file")
    result = await walk(bench, Dodger(bench, b"moved", here, there).act, 0.0)
    await result.require_sound()
    assert result.named(result.named(ROOT, ASIDE), b"%016x" % moved) == moved
    assert file in result.rows
    assert (result.written.set_aside, result.written.mended, result.written.left_out) == (1, 0, 0)
    assert not result.written.moment


async def test_two_directories_that_are_each_seen_in_the_other_are_both_there(
    bench: CheckedNamespace, autojump_clock: Clock
) -> None:
    ids = {name: await bench.make_dir(ROOT, name) for name in (b"a", b"b")}
    files = {await bench.make(where, b"file") for where in ids.values()}
    park, parents = await bench.make_dir(ROOT, b"park"), dict.fromkeys(ids, ROOT)

    async def put(name: bytes, where: int) -> None:
        await move(bench, parents[name], name, where)
        parents[name] = where

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        if call.method == "fsck.rows":
            read = call.objects[0][0]
            for name in ids:
                await put(name, park if read == ROOT else ROOT)
            for outer, inner in (b"a", b"b"), (b"b", b"a"):
                if read == ids[outer]:
                    await put(inner, read)

    result = await walk(bench, act)
    await result.require_sound()
    assert files <= set(result.rows)
    assert (result.written.set_aside, result.written.mended, result.written.left_out) == (1, 0, 0)


async def test_a_file_that_flees_into_ever_new_directories_is_there(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_module, "NEW_DIRECTORIES_MAX", 4)
    last = await bench.make_dir(ROOT, b"d")
    file = await bench.make(last, b"file")

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        nonlocal last
        if is_about(call, "fsck.rows", last):
            await move(bench, last, b"file", last := await bench.make_dir(last, b"d"))

    result = await walk(bench, act, 0.0)
    await result.require_sound()
    assert file in result.rows
    assert (result.written.mended, result.written.left_out) == (0, 0)


@pytest.mark.quick
@pytest.mark.parametrize(("saves", "left_out"), [(5, 0), (CALLS_MAX, 1)])
async def test_only_a_name_that_is_saved_before_each_reading_is_left_out(
    bench: CheckedNamespace, saves: int, left_out: int
) -> None:
    file, done = await bench.make(ROOT, b"saved"), count()

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        nonlocal file
        if is_about(call, "attr.listxattr", file) and next(done) < saves:
            file = await bench.make(ROOT, b"new")
            await move(bench, ROOT, b"new", ROOT, b"saved")

    result = await walk(bench, act)
    await result.require_sound()
    assert (result.written.left_out, result.written.mended) == (left_out, 0)
    assert (b"esaved" in result.rows[ROOT]) is not bool(left_out)


@pytest.mark.quick
async def test_a_file_stays_although_its_extended_attribute_goes_while_it_is_read(bench: CheckedNamespace) -> None:
    file = await bench.make(ROOT, b"file")
    await bench.service.setxattr(ROOT_USER, file, b"user.x", b"x")

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        if call.method == "attr.getxattr":
            await bench.service.removexattr(ROOT_USER, file, b"user.x")

    result = await walk(bench, act)
    await result.require_sound()
    assert result.named(ROOT, b"file") == file


@pytest.mark.quick
async def test_extended_attributes_of_different_moments_still_load(bench: CheckedNamespace) -> None:
    file, long = await bench.make(ROOT, b"file"), bytes(40_000)

    async def put(*pairs: tuple[bytes, bytes]) -> None:
        for name, value in pairs:
            assert (await bench.service.setxattr(ROOT_USER, file, name, value)).status is OK

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        if call.method == "attr.getxattr" and b"user.b" in call.argument:
            await put((b"user.a", b""), (b"user.b", long))

    await put((b"user.a", long), (b"user.b", b""))
    await (await walk(bench, act)).require_sound()


async def test_a_file_that_gets_a_name_in_the_last_reading_is_no_fault(bench: CheckedNamespace) -> None:
    here, there = await bench.make_dir(ROOT, b"here"), await bench.make_dir(ROOT, b"there")
    moved, file = await bench.make_dir(here, b"moved"), await bench.make(ROOT, b"file")
    dodger = Dodger(bench, b"moved", here, there)

    async def act(call: Call, copy: NamespaceCopy) -> None:
        await dodger.act(call, copy)
        if copy.reading > ROUNDS_MAX and is_about(call, "attr.getattr", moved):
            await bench.service.link(ROOT_USER, file, moved, b"link")

    assert (await walk(bench, act)).written.mended == 0


async def test_a_directory_that_is_moved_once_in_the_last_reading_is_no_fault(bench: CheckedNamespace) -> None:
    here, there = await bench.make_dir(ROOT, b"here"), await bench.make_dir(ROOT, b"there")
    moved = await bench.make_dir(here, b"moved")
    await bench.make_dir(ROOT, b"once")
    dodger = Dodger(bench, b"moved", here, there)

    async def act(call: Call, copy: NamespaceCopy) -> None:
        await dodger.act(call, copy)
        if copy.reading > ROUNDS_MAX and is_about(call, "attr.getattr", moved):
            await bench.service.rename(ROOT_USER, ROOT, b"once", moved, b"once")

    assert (await walk(bench, act)).written.left_out == 0


@pytest.mark.quick
async def test_a_file_with_a_name_in_a_new_directory_that_is_not_entered_is_no_fault(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_module, "NEW_DIRECTORIES_MAX", 2)
    file, calls = await bench.make(ROOT, b"file"), count()

    async def act(_call: Call, _copy: NamespaceCopy) -> None:
        for number in range(0 if next(calls) else 30):
            await bench.service.link(ROOT_USER, file, await bench.make_dir(ROOT, b"d%d" % number), b"link")

    assert (await walk(bench, act)).written.mended == 0


@pytest.mark.quick
async def test_a_file_with_all_the_names_that_it_can_have_survives_a_move(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit is 3 here.  One name is seen both where it was and where it goes."""
    for module in dump_loading, writing:
        monkeypatch.setattr(module, "LINK_MAX", 3)
    dodger, file = await dodging(bench)
    for name in b"second", b"third":
        await bench.service.link(ROOT_USER, file, ROOT, name)

    async def act(call: Call, _copy: NamespaceCopy) -> None:
        if is_about(call, "fsck.rows", dodger.there) or call.method == "attr.getattr":
            await dodger.move()

    assert file in (await walk(bench, act)).rows


@pytest.mark.quick
async def test_directories_that_a_holder_had_queued_at_the_census_are_there_or_counted(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They were acknowledged before the scan began.  Replicas get them only when the first query asks for a flush."""
    monkeypatch.setattr(copy_module, "NEW_DIRECTORIES_MAX", 4)
    calls = count()
    written = (await walk(bench, lambda *_: wide(bench, ROOT, 0 if next(calls) else 6))).written
    assert written.names + written.left_out == 6


async def deep(bench: CheckedNamespace, where: int, size: int) -> None:
    for _ in range(size):
        where = await bench.make_dir(where, b"d")


async def wide(bench: CheckedNamespace, where: int, size: int) -> None:
    for number in range(size):
        await bench.make_dir(where, b"%d" % number)


async def linked(bench: CheckedNamespace, where: int, size: int) -> None:
    file = await bench.make(where, b"file")
    for number in range(size):
        await bench.service.link(ROOT_USER, file, where, b"%d" % number)


async def nameless(bench: CheckedNamespace, where: int, size: int) -> None:
    await wide(bench, where, size)
    for number in range(size):
        bench.spoil.drop(where, b"%d" % number)


async def deep_and_nameless(bench: CheckedNamespace, where: int, size: int) -> None:
    await deep(bench, where, size)
    bench.spoil.drop(where, b"d")


async def deep_beside_new(bench: CheckedNamespace, where: int, size: int) -> Act:
    await deep(bench, where, size)
    calls = count()
    return lambda *_: wide(bench, where, 0 if next(calls) else size)


@pytest.mark.parametrize(
    "shape",
    [
        deep,
        wide,
        nameless,
        deep_and_nameless,
        linked,
        deep_beside_new,
    ],
)
async def test_the_work_grows_no_faster_than_the_tree(shape: Callable[..., Awaitable[Act | None]]) -> None:
    steps = []
    for size in 100, 400:
        bench = bench_on(new_core())
        result = await walk(bench, await shape(bench, await bench.make_dir(ROOT, b"top"), size))
        check_objects(result.rows)
        steps.append(result.steps)
    assert steps[1] < 5 * steps[0]


class Shelf(dict[bytes, bytes]):
    """This keeps the blocks of a table."""

    seal = ContentsCipher(bytes(32))

    def store(self, plain: bytes) -> bytes:
        sealed = self.seal.seal(plain)
        self[name_of(sealed)] = sealed
        return name_of(sealed)

    async def get(self, names: Sequence[bytes]) -> list[bytes]:
        return [self[name] for name in names]


async def test_a_quiet_tree_comes_out_of_the_table_as_it_went_in(bench: CheckedNamespace) -> None:
    ids = await grow(bench)
    await write(bench, await bench.make(ids["deep"], b"written"), 5 << 20)
    result = await walk(bench, still_s=0.0)
    assert result.written.moment
    assert result.rows == tree_of(bench.core)
    builder = TableBuilder((shelf := Shelf()).store)
    for row in result.table:
        builder.add(*row)
    frozen = SnapshotReader(shelf, shelf.seal, *builder.finish())
    for obj, rows in result.rows.items():
        calls = [
            query_call(ROOT_USER, f"attr.{what}", obj) for what in ("getattr", "listxattr", "readlink", "contents")
        ]
        for key in rows:
            if key[:1] == XATTR_ROWS:
                calls.append(query_call(ROOT_USER, "attr.getxattr", obj, key[1:]))
            elif key[:1] == ENTRY_ROWS:
                calls += [query_call(ROOT_USER, "dir.lookup", obj, name) for name in (key[1:], key[1:] + b"?")]
        if is_directory(obj):
            calls.append(query_call(ROOT_USER, "dir.readdir", obj, (0, 1000, 1 << 20, 0)))
        assert [one.value for one in await frozen.query(*calls)] == [
            one.value for one in await bench.core.query(*calls)
        ]
