"""Others act at the worst moments of a mirror's passes, and never rest."""

import io
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count

import pytest

from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.maintenance.dump import writing
from qunfs.maintenance.dump.copy import ASIDE, NamespaceCopy
from qunfs.maintenance.dump.taking import fill_copy, write_copy
from qunfs.maintenance.dump.writing import DumpStats, LineGenerator
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.snapshots.rows import RowSorter as TableRows
from qunfs.maintenance.snapshots.table import ID_BYTES, SnapshotReader, TableBuilder
from qunfs.net.blocks.names import name_of
from qunfs.nfs.calls import query_call
from qunfs.nfs.types import sattr3
from qunfs.objects import dump_loading
from qunfs.objects.ids import ROOT, is_directory
from qunfs.objects.resize_methods import PAGE_BYTES
from qunfs.objects.state import ENTRY_ROWS, ROOT_ROW, XATTR_ROWS, unpack_attributes, unpack_entry
from qunfs.protocol.model.quorum import threshold
from tests.support.damage import CheckedNamespace, N, bench_on
from tests.support.dumps import OK, Rows, grow, load, new_core, quiet, tree_of
from tests.support.local_qu import LocalQu
from tests.support.metadata import ROOT_USER
from tests.support.mirrored_state import FEED, Act, MirroredState
from tests.support.tree_invariants import check_objects

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("autojump_clock")]

READS_MAX = 20_000
"""A mirror that reads these small trees more often counts as endless."""
EXCHANGE = 2


@pytest.fixture(params=[True, False], ids=["paused", "never paused"])
def pauses(request: pytest.FixtureRequest) -> bool:
    """Whether the replicas pause updates when the mirror asks for it."""
    return request.param


@pytest.fixture(autouse=True)
def _updates_run_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each update compares the whole namespace with itself."""
    monkeypatch.setattr(LocalQu, "issue", lambda core, operation: core._issue_once(operation).answer)


@dataclass
class Result:
    """One mirror gives both the rows of a table and a dump."""

    written: DumpStats
    table: list[tuple[bytes, bytes]]
    rows: Rows
    dump: bytes
    steps: int
    """The databases have run so many hundreds of instructions."""

    async def require_sound(self) -> None:
        check_objects(self.rows)
        loaded = new_core()
        await load(loaded, self.dump)
        assert tree_of(loaded) == self.rows

    def named(self, where: int, name: bytes) -> int:
        return unpack_entry(self.rows[where][b"e" + name]).obj


async def copy_of(replicas: MirroredState, still_s: float = 0.0) -> Result:
    """Copy the tree with a mirror, and keep the objects that have no name there."""
    steps = count()
    file = io.BytesIO()
    with closing(Mirror(threshold(1), quiet)) as mirror, NamespaceCopy(N) as copy, closing(TableRows()) as table:
        for database in mirror._db, copy._db:
            database.set_progress_handler(lambda: next(steps) < 0, 100)
        moment = await mirror.update(replicas, still_s)
        set_aside = await fill_copy(copy, mirror, keeps_unlinked=True)
        written = await LineGenerator(copy, table.put, quiet, moment).give()
        written.set_aside = set_aside
        result = Result(written, list(table.in_order()), {}, b"", next(steps))
        await write_copy(copy, file, quiet, moment, None)
    result.dump = file.getvalue()
    for key, value in result.table:
        result.rows.setdefault(int.from_bytes(key[:ID_BYTES]), {})[key[ID_BYTES:]] = value
    return result


async def copy_during(bench: CheckedNamespace, act: Act, pauses: bool, still_s: float = 0.0) -> Result:
    """Copy the tree while ``act`` changes it, and check that it does.

    The root also changes in each pass, so that only a pause gives a point-in-time copy.  That copy must be exact.
    """
    reads = count()
    updates = 0

    async def interrupt(obj: int) -> None:
        nonlocal updates
        assert next(reads) < READS_MAX
        if obj == FEED:
            assert (await bench.service.setattr(ROOT_USER, ROOT, sattr3(mtime=bench.state.now))).status is OK
        before = bench.state.logical_time
        await act(obj)
        updates += bench.state.logical_time - before

    replicas = MirroredState(bench.checker(), interrupt, pauses)
    result = await copy_of(replicas, still_s)
    assert updates, "the scenario has not changed the tree during the copy"
    assert replicas.was_asked_to_pause
    assert result.written.is_consistent == pauses
    if pauses:
        assert result.rows == tree_of(bench.core)
        assert (result.written.set_aside, result.written.mended, result.written.left_out) == (0, 0, 0)
    return result


async def link(bench: CheckedNamespace, file: int, where: int, name: bytes) -> None:
    assert (await bench.service.link(ROOT_USER, file, where, name)).status is OK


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
        self._bench = bench
        self._name = name
        self.here = here
        self.there = there

    async def act(self, obj: int) -> None:
        if obj == self.here:
            await self.move()

    async def move(self) -> None:
        await move(self._bench, self.here, self._name, self.there)
        self.here, self.there = self.there, self.here


async def dodging(bench: CheckedNamespace) -> tuple[Dodger, int]:
    """Return a dodger and its file."""
    here = await bench.make_dir(ROOT, b"here")
    there = await bench.make_dir(ROOT, b"there")
    return Dodger(bench, b"dodger", here, there), await bench.make(here, b"dodger")


class Crowd:
    """These users do anything to a few names, anywhere in the tree."""

    def __init__(self, bench: CheckedNamespace, chance: random.Random) -> None:
        self._bench = bench
        self._chance = chance
        self._directories = [ROOT]

    async def act(self) -> None:
        service = self._bench.service
        chance = self._chance
        self._directories = [obj for obj in self._directories if self._bench.state.get(obj, b"a")]
        where = chance.choice(self._directories)
        to = chance.choice(self._directories)
        names = await self._bench.names(where)
        name = chance.choice(names or [b"n0"])
        new = b"n%d" % chance.randrange(4)
        obj = await self._bench.find(where, name)
        way = chance.randrange(16)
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


@pytest.mark.parametrize("seed", range(8))
async def test_a_crowd_that_never_rests_loses_nothing(bench: CheckedNamespace, seed: int, pauses: bool) -> None:
    chance = random.Random(seed)
    share = [0.05, 0.3, 0.5, 0.6][seed % 4]
    still_s = [0.0, 2.0, 0.0][seed % 3]
    crowd = Crowd(bench, chance)
    for _ in range(80):
        await crowd.act()
    before = tree_of(bench.core)

    async def act(obj: int) -> None:
        if obj == ROOT:
            await crowd.act()
        while chance.random() < share:
            await crowd.act()

    result = await copy_during(bench, act, pauses, still_s)
    await result.require_sound()
    assert set(before) & set(tree_of(bench.core)) <= set(result.rows)
    for obj, rows in result.rows.items():
        size = 0 if is_directory(obj) else unpack_attributes(rows[b"a"]).size
        assert rows.get(ROOT_ROW) == (root_for(size) if size else None)


async def test_a_directory_that_is_never_where_one_looks_is_set_aside_with_all_in_it(
    bench: CheckedNamespace, pauses: bool
) -> None:
    here = await bench.make_dir(ROOT, b"here")
    there = await bench.make_dir(ROOT, b"there")
    moved = await bench.make_dir(here, b"moved")
    file = await bench.make(await bench.make_dir(moved, b"below"), b"file")
    result = await copy_during(bench, Dodger(bench, b"moved", here, there).act, pauses)
    await result.require_sound()
    assert file in result.rows
    if not pauses:
        assert result.named(result.named(ROOT, ASIDE), b"%016x" % moved) == moved
        assert (result.written.set_aside, result.written.mended, result.written.left_out) == (1, 0, 0)


async def test_two_directories_that_are_each_seen_in_the_other_are_both_there(
    bench: CheckedNamespace, pauses: bool
) -> None:
    ids = {name: await bench.make_dir(ROOT, name) for name in (b"a", b"b")}
    files = {await bench.make(where, b"file") for where in ids.values()}
    park = await bench.make_dir(ROOT, b"park")
    parents = dict.fromkeys(ids, ROOT)

    async def put(name: bytes, where: int) -> None:
        await move(bench, parents[name], name, where)
        parents[name] = where

    async def act(read: int) -> None:
        for name in ids:
            await put(name, park if read == ROOT else ROOT)
        for outer, inner in (b"a", b"b"), (b"b", b"a"):
            if read == ids[outer]:
                await put(inner, read)

    result = await copy_during(bench, act, pauses)
    await result.require_sound()
    assert files <= set(result.rows)
    if not pauses:
        assert (result.written.set_aside, result.written.mended, result.written.left_out) == (1, 0, 0)


async def test_a_file_that_flees_into_ever_new_directories_is_there(bench: CheckedNamespace, pauses: bool) -> None:
    last = await bench.make_dir(ROOT, b"d")
    file = await bench.make(last, b"file")

    async def act(obj: int) -> None:
        nonlocal last
        if obj == last:
            await move(bench, last, b"file", last := await bench.make_dir(last, b"d"))

    result = await copy_during(bench, act, pauses)
    await result.require_sound()
    assert file in result.rows
    assert (result.written.mended, result.written.left_out) == (0, 0)


async def save(bench: CheckedNamespace) -> int:
    """Replace /saved by a new file, as an editor does, and return its id."""
    file = await bench.make(ROOT, b"new")
    await move(bench, ROOT, b"new", ROOT, b"saved")
    return file


@pytest.mark.quick
@pytest.mark.parametrize(("saves", "left_out"), [(5, 0), (READS_MAX, 1)])
async def test_only_a_name_that_is_saved_before_each_reading_is_left_out(
    bench: CheckedNamespace, saves: int, left_out: int, pauses: bool
) -> None:
    file, done = await bench.make(ROOT, b"saved"), count()

    async def act(obj: int) -> None:
        nonlocal file
        if obj in (file, FEED) and next(done) < saves:
            file = await save(bench)

    result = await copy_during(bench, act, pauses)
    await result.require_sound()
    if not pauses:
        assert (result.written.left_out, result.written.mended) == (left_out, 0)
        assert (b"esaved" in result.rows[ROOT]) is not bool(left_out)


@pytest.mark.quick
@pytest.mark.parametrize("times", [1, 3])
async def test_a_name_that_is_saved_in_each_pass_is_there(bench: CheckedNamespace, times: int, pauses: bool) -> None:
    """The directory names a file that no feed has listed yet.  With several ``times``, that is replaced in turn."""
    file = await bench.make(ROOT, b"saved")
    remaining = 0

    async def act(obj: int) -> None:
        nonlocal file, remaining
        if obj == FEED:
            remaining = times
        elif obj in (ROOT, file) and remaining:
            remaining -= 1
            file = await save(bench)

    result = await copy_during(bench, act, pauses)
    await result.require_sound()
    assert (result.written.left_out, result.written.mended) == (0, 0)
    assert b"esaved" in result.rows[ROOT]


LONG = bytes(PAGE_BYTES)
"""A value after which the rows of an object continue on another page."""


async def set_xattrs(bench: CheckedNamespace, file: int, *pairs: tuple[bytes, bytes]) -> None:
    for name, value in pairs:
        assert (await bench.service.setxattr(ROOT_USER, file, name, value)).status is OK


def before_second_page(file: int, prepare: Callable[[], Awaitable[None]], change: Callable[[], Awaitable[None]]) -> Act:
    """Return an act that calls ``prepare`` when a pass begins, and ``change`` between the two pages of ``file``."""
    reads = 0

    async def act(obj: int) -> None:
        nonlocal reads
        if obj == FEED:
            reads = 0
            await prepare()
        elif obj == file:
            reads += 1
            if reads == 3:  # The first page is read twice.
                await change()

    return act


@pytest.mark.quick
async def test_a_file_stays_although_its_extended_attribute_goes_while_it_is_read(
    bench: CheckedNamespace, pauses: bool
) -> None:
    file = await bench.make(ROOT, b"file")
    removals = []

    async def prepare() -> None:
        await set_xattrs(bench, file, (b"user.a", LONG), (b"user.x", b"x"))

    async def remove() -> None:
        removals.append((await bench.service.removexattr(ROOT_USER, file, b"user.x")).status)

    result = await copy_during(bench, before_second_page(file, prepare, remove), pauses)
    await result.require_sound()
    assert set(removals) == {OK}
    assert result.named(ROOT, b"file") == file


@pytest.mark.quick
async def test_extended_attributes_of_different_moments_still_load(bench: CheckedNamespace, pauses: bool) -> None:
    file = await bench.make(ROOT, b"file")

    async def prepare() -> None:
        await set_xattrs(bench, file, (b"user.b", b""), (b"user.a", LONG))

    async def swap() -> None:
        await set_xattrs(bench, file, (b"user.a", b""), (b"user.b", LONG))

    result = await copy_during(bench, before_second_page(file, prepare, swap), pauses)
    await result.require_sound()
    assert result.written.left_out == (0 if pauses else 1)  # The two long values exceed the limit of one object.


async def test_a_file_that_gets_a_name_in_the_last_reading_is_no_fault(bench: CheckedNamespace, pauses: bool) -> None:
    here = await bench.make_dir(ROOT, b"here")
    there = await bench.make_dir(ROOT, b"there")
    moved = await bench.make_dir(here, b"moved")
    file = await bench.make(ROOT, b"file")
    dodger = Dodger(bench, b"moved", here, there)
    links = count()

    async def act(obj: int) -> None:
        await dodger.act(obj)
        if obj in (moved, file):
            await link(bench, file, moved, b"link %d" % next(links))

    assert (await copy_during(bench, act, pauses)).written.mended == 0
    assert next(links)


async def test_a_directory_that_is_moved_in_the_last_reading_is_no_fault(bench: CheckedNamespace, pauses: bool) -> None:
    """Both of its parents are read while they have it."""
    here = await bench.make_dir(ROOT, b"here")
    there = await bench.make_dir(ROOT, b"there")
    moved = await bench.make_dir(here, b"moved")
    await bench.make_dir(ROOT, b"twice")
    dodger = Dodger(bench, b"moved", here, there)
    follower = Dodger(bench, b"twice", ROOT, moved)

    async def act(obj: int) -> None:
        await dodger.act(obj)
        if obj == follower.there:
            await follower.move()

    assert (await copy_during(bench, act, pauses)).written.left_out == 0


@pytest.mark.quick
async def test_a_file_with_a_name_in_a_new_directory_that_is_not_entered_is_no_fault(
    bench: CheckedNamespace, pauses: bool
) -> None:
    file = await bench.make(ROOT, b"file")
    last = await bench.make_dir(ROOT, b"d")

    async def act(obj: int) -> None:
        nonlocal last
        if obj in (last, file):
            last = await bench.make_dir(last, b"d")
            await link(bench, file, last, b"link")

    assert (await copy_during(bench, act, pauses)).written.mended == 0


@pytest.mark.quick
async def test_a_file_with_all_the_names_that_it_can_have_survives_a_move(
    bench: CheckedNamespace, monkeypatch: pytest.MonkeyPatch, pauses: bool
) -> None:
    """The limit is 3 here.  One name is seen both where it was and where it goes."""
    for module in dump_loading, writing:
        monkeypatch.setattr(module, "LINK_MAX", 3)
    dodger, file = await dodging(bench)
    for name in b"second", b"third":
        await link(bench, file, ROOT, name)

    async def act(obj: int) -> None:
        if obj == dodger.there:
            await dodger.move()

    result = await copy_during(bench, act, pauses)
    assert unpack_attributes(result.rows[file][b"a"]).nlink == 3
    assert result.written.left_out == (0 if pauses else 1)


@pytest.mark.quick
async def test_directories_that_a_holder_had_queued_at_the_first_listing_are_there(
    bench: CheckedNamespace, pauses: bool
) -> None:
    """They were acknowledged before the copy began.  Replicas get them only after their feeds have been read."""
    reads = count()

    async def act(obj: int) -> None:
        if obj != FEED and not next(reads):
            await wide(bench, ROOT, 6)

    written = (await copy_during(bench, act, pauses)).written
    assert (written.names, written.left_out) == (6, 0)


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


async def unlinked(bench: CheckedNamespace, where: int, size: int) -> None:
    await wide(bench, where, size)
    for number in range(size):
        bench.spoil.drop(where, b"%d" % number)


async def deep_and_unlinked(bench: CheckedNamespace, where: int, size: int) -> None:
    await deep(bench, where, size)
    bench.spoil.drop(where, b"d")


async def deep_beside_new(bench: CheckedNamespace, where: int, size: int) -> Act:
    await deep(bench, where, size)
    reads = count()

    async def act(obj: int) -> None:
        if obj != FEED and not next(reads):
            await wide(bench, where, size)

    return act


@pytest.mark.parametrize(
    ("shape", "pauses"),
    [
        *[(shape, True) for shape in (deep, wide, unlinked, deep_and_unlinked, linked, deep_beside_new)],
        (deep_beside_new, False),
    ],
)
async def test_the_work_grows_no_faster_than_the_tree(
    shape: Callable[..., Awaitable[Act | None]], pauses: bool
) -> None:
    steps = []
    for size in 100, 400:
        bench = bench_on(new_core())
        act = await shape(bench, await bench.make_dir(ROOT, b"top"), size)
        result = await (copy_during(bench, act, pauses) if act else copy_of(MirroredState(bench.checker())))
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
    result = await copy_of(MirroredState(bench.checker()))
    assert result.written.is_consistent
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
