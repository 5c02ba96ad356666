"""Others work in the tree while it is dumped."""

import random
from collections.abc import Awaitable, Callable

import pytest

from qunfs.dump.lines import EntryLine, parse_line
from qunfs.nfs.types import RENAME_NOREPLACE, sattr3
from qunfs.objects.ids import ROOT
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, load, new_core, tree_of
from tests.support.metadata import ROOT_USER, MetadataClient
from tests.support.tree_invariants import check_tree

pytestmark = pytest.mark.usefixtures("autojump_clock")


ACTS_MAX = 150
"""They rest after that."""


class Others(list):
    """What is done before the queries of a dump."""

    def __init__(self, act: Callable[[], Awaitable[object]], chance: random.Random, share: float) -> None:
        super().__init__([None])
        self._act, self._chance, self._share = act, chance, share
        self.done = 0

    def pop(self, _at: int = 0) -> Callable[[], Awaitable[object]]:
        async def act() -> None:
            while self.done < ACTS_MAX and self._chance.random() < self._share:
                self.done += 1
                await self._act()

        return act


class Busy:
    """Moves, makes, links and removes a few names in a few directories."""

    def __init__(self, other: MetadataClient, directories: list[int], chance: random.Random) -> None:
        self._other, self._directories, self._chance = other, directories, chance

    async def act(self) -> None:
        service, chance = self._other.service, self._chance
        where, to = chance.choice(self._directories), chance.choice(self._directories)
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
async def test_a_tree_that_never_stands_still_is_whole_in_the_dump(bench: CheckedNamespace, seed: int) -> None:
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
                await other.service.rename(ROOT_USER, where, name, chance.choice(directories), name)
                break

    bench.meanwhile = Others(act, chance, 0.3)
    data, written = await dump(bench, still_s=0.0)
    assert bench.meanwhile.done
    assert (written.left_out, written.mended) == (0, 0)
    names = [line for line in map(parse_line, data.splitlines(keepends=True)) if isinstance(line, EntryLine)]
    assert {line.obj: line.where for line in names if line.name == b"stays"} == quiet
    aside = {line.obj for line in names if line.name == b"%016x" % line.obj}  # These were moved in every round.
    assert len(aside) == written.set_aside
    assert {line.obj for line in names if line.name.startswith(b"moved")} == set(moved) - aside
    loaded = new_core()
    await load(loaded, data)
    check_tree(loaded.state)


async def test_what_is_done_while_it_is_read_is_in_the_dump_or_not_but_never_by_half(bench: CheckedNamespace) -> None:
    directories = [await bench.make_dir(ROOT, b"d%d" % number) for number in range(3)]
    other, chance = bench.other(), random.Random(1)
    busy = Busy(other, directories, chance)
    bench.meanwhile = [busy.act] * 30
    data, written = await dump(bench)
    assert written.moment
    loaded = new_core()
    await load(loaded, data)
    assert tree_of(loaded) == tree_of(bench.core)
