"""Others work in the tree while it is dumped."""

import random

import pytest

from qunfs.maintenance.dump.lines import EntryLine, parse_line
from qunfs.nfs.types import RENAME_NOREPLACE, sattr3
from qunfs.objects.ids import ROOT
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, load, new_core, tree_of
from tests.support.metadata import ROOT_USER, MetadataClient
from tests.support.mirrored_state import FEED
from tests.support.tree_invariants import check_tree

pytestmark = pytest.mark.usefixtures("autojump_clock")


PAUSES = pytest.mark.parametrize("pauses", [True, False], ids=["paused", "never paused"])


class Busy:
    """Moves, makes, links and removes a few names in a few directories."""

    def __init__(self, other: MetadataClient, directories: list[int], chance: random.Random) -> None:
        self._other = other
        self._directories = directories
        self._chance = chance

    async def act(self) -> None:
        service = self._other.service
        chance = self._chance
        where = chance.choice(self._directories)
        to = chance.choice(self._directories)
        name, new = (b"n%d" % chance.randrange(6) for _ in range(2))
        way = chance.randrange(8)
        if way < 3:
            await service.rename(ROOT_USER, where, name, to, new, chance.choice([0, 0, RENAME_NOREPLACE, 2]))
        elif way == 3:
            await service.remove(ROOT_USER, where, name)
        elif way == 4:
            await service.rmdir(ROOT_USER, where, name)
        elif way == 5:
            await service.mkdir(ROOT_USER, where, name)
        elif way == 6 and (found := await self._other.find(where, name)):
            await service.link(ROOT_USER, found, to, new)
        else:
            await service.symlink(ROOT_USER, where, name, sattr3(), b"t")


@pytest.mark.full
@pytest.mark.parametrize("seed", range(8))
@PAUSES
async def test_a_tree_that_never_stands_still_is_whole_in_the_dump(
    bench: CheckedNamespace, seed: int, pauses: bool
) -> None:
    chance = random.Random(seed)
    directories = [await bench.make_dir(ROOT, b"d%d" % number) for number in range(5)]
    directories.append(await bench.make_dir(directories[0], b"below"))
    quiet = {await bench.make(where, b"stays", size=5): where for where in directories}
    other = bench.other()
    moved = [await bench.make(ROOT, b"moved%d" % number) for number in range(4)]
    busy = Busy(other, directories, chance)

    async def act() -> None:
        """Besides, some files have a name at all times, now here and now there."""
        await busy.act()
        obj = chance.choice(moved)
        for where in (ROOT, *directories):
            name = b"moved%d" % moved.index(obj)
            if await other.find(where, name) == obj:
                elsewhere = [one for one in directories if one != where]
                await other.service.rename(ROOT_USER, where, name, chance.choice(elsewhere), name)
                break

    interrupted = set()

    async def interrupt(obj: int) -> None:
        if obj == FEED:
            await act()
        while chance.random() < 0.3:
            interrupted.add(obj)
            await act()

    data, written = await dump(bench, 0.0, interrupt, pauses)
    assert interrupted - {FEED}
    assert written.is_consistent == pauses
    assert (written.left_out, written.mended) == (0, 0)
    names = [line for line in map(parse_line, data.splitlines(keepends=True)) if isinstance(line, EntryLine)]
    assert {line.obj: line.where for line in names if line.name == b"stays"} == quiet
    aside = {line.obj for line in names if line.name == b"%016x" % line.obj}  # These were moved in every round.
    assert len(aside) == written.set_aside
    assert {line.obj for line in names if line.name.startswith(b"moved")} == set(moved) - aside
    loaded = new_core()
    await load(loaded, data)
    check_tree(loaded.state)


@PAUSES
async def test_what_is_done_while_it_is_read_is_in_the_dump_or_not_but_never_by_half(
    bench: CheckedNamespace, pauses: bool
) -> None:
    directories = [await bench.make_dir(ROOT, b"d%d" % number) for number in range(3)]
    other = bench.other()
    chance = random.Random(1)
    busy = Busy(other, directories, chance)
    before = tree_of(bench.core)
    remaining = [busy.act] * 30

    async def interrupt(_obj: int) -> None:
        if remaining:
            await remaining.pop()()

    data, written = await dump(bench, act=interrupt, pauses=pauses)
    assert tree_of(bench.core) != before
    assert written.is_consistent
    loaded = new_core()
    await load(loaded, data)
    assert tree_of(loaded) == tree_of(bench.core)
