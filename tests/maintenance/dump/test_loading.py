"""Loads that are broken off, made again, or made into the wrong cluster."""

import io
import random

import pytest

from qunfs.maintenance.dump.loading import verify
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, grow, load, new_core, tree_of
from tests.support.local_qu import LocalQu
from tests.support.metadata import ROOT_USER, house_on
from tests.support.tree_invariants import check_tree

pytestmark = pytest.mark.usefixtures("autojump_clock")


class Broken(Exception):
    """The process that loads has come to its end."""


async def broken_off(core: LocalQu, data: bytes, updates: int) -> None:
    """Load until so many updates have taken effect."""

    async def go_on() -> None:
        """Nothing."""

    async def end() -> None:
        raise Broken

    core.before_update = [*[go_on] * updates, *[end] * 50]
    with pytest.raises(ExceptionGroup) as raised:
        await load(core, data)
    assert raised.group_contains(Broken)
    core.before_update = []


def again(core: LocalQu) -> LocalQu:
    """Another process of the same client."""
    other = core.other_client(3)
    other.sequence = core.state.logical_time
    return other


@pytest.mark.full
async def test_a_load_that_was_broken_off_can_be_made_again(bench: CheckedNamespace) -> None:
    await grow(bench, names=120)
    data, _ = await dump(bench)
    chance = random.Random(2)
    for _ in range(4):
        core = new_core()
        for _ in range(2):
            await broken_off(core, data, chance.randrange(1, 20))
            got = await house_on(core).service.getattr(ROOT_USER, ROOT)
            assert got.status is nfsstat3.NFS3ERR_STALE, "part of a tree shows"
            core = again(core)
        await load(core, data)
        assert tree_of(core) == tree_of(bench.core)
        check_tree(core.state)


async def refused(core: LocalQu, data: bytes, why: str) -> None:
    before = core.state.dump()
    with pytest.raises(ExceptionGroup) as raised:
        await load(core, data)
    assert raised.group_contains(LocalError, match=why)
    assert core.state.dump() == before


async def test_only_an_empty_cluster_takes_a_dump(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    data, _ = await dump(bench)
    await refused(bench.core, data, "has files")
    core = new_core()
    house = house_on(core)
    await house.make(ROOT, b"first")
    await refused(core, data, "has files")
    assert (await house.service.remove(ROOT_USER, ROOT, b"first")).status is nfsstat3.NFS3_OK
    await load(core, data)
    assert tree_of(core) == tree_of(bench.core)
    await refused(core, data, "has files")


async def test_a_part_of_another_dump_is_in_the_way(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    data, _ = await dump(bench)
    core = new_core()
    await broken_off(core, data, 1)
    other, _ = await dump(bench)
    await refused(core, other, "another dump")
    await load(core, data)
    check_tree(core.state)


async def test_what_was_removed_does_not_come_back(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    """Its id says that its contents may go, to a mount that asks for it."""
    data, _ = await dump(bench)
    service = bench.service
    for where, name in ((tree["a"], b"g"), (tree["a"], b"h"), (ROOT, b"f")):
        assert (await service.remove(ROOT_USER, where, name)).status is nfsstat3.NFS3_OK
    for where, name in ((tree["b"], b"c"), (tree["a"], b"b"), (ROOT, b"a")):
        assert (await service.rmdir(ROOT_USER, where, name)).status is nfsstat3.NFS3_OK
    with pytest.raises(ExceptionGroup) as raised:
        await load(bench.core, data)
    assert raised.group_contains(LocalError, match="was removed: load into a new one")


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "not a dump"),
        (b"hello\n", "not a dump"),
        (b"\x1f\x8b\x08\x00", "compressed"),
        (b"\x00" * 3_000_000, "not a dump"),
        (b'{"format":"qunfs dump 2"}\n', "unsupported dump format"),
    ],
)
def test_files_of_something_else(data: bytes, why: str) -> None:
    with pytest.raises(LocalError, match=why):
        verify(io.BytesIO(data))
