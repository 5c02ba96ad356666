"""A dump is the last resort: whatever was wrong with the namespace, what is loaded is whole."""

import pytest

from qunfs.objects.ids import ROOT, TOPOLOGY, is_directory
from qunfs.objects.state import unpack_header
from qunfs.protocol.model.errors import LocalError
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, load, new_core, tree_of
from tests.support.index_damage import DIRECTORY, FILE, spoil_index
from tests.support.tree_invariants import check_tree

pytestmark = pytest.mark.usefixtures("autojump_clock")


INDEX = (
    *("no cookie", "cookie of nothing", "cookie of another", "same cookie twice", "above the counter"),
    *("out of bounds", "below the first", "no index", "count"),
)


async def loaded(bench: CheckedNamespace, *, unsound: bool = True) -> dict[int, dict[bytes, bytes]]:
    """The tree that comes of a dump, which must be whole."""
    data, written = await dump(bench)
    assert bool(written.left_out or written.mended) == unsound, written
    other = new_core()
    await load(other, data)
    check_tree(other.state)
    return tree_of(other)


@pytest.mark.parametrize("how", INDEX)
async def test_places_in_a_listing(bench: CheckedNamespace, tree: dict[str, int], how: str) -> None:
    before = tree_of(bench.core)
    await spoil_index(bench, tree["a"], how)
    # cookies that entries do not have are not read, and counts are made anew
    sound = how in ("no cookie", "cookie of nothing", "cookie of another", "no index")
    after = await loaded(bench, unsound=not sound)
    assert after.keys() == before.keys()


@pytest.mark.parametrize(
    ("what", "lost"),
    [("g", {"g"}), ("c", {"c"}), ("a", {"a", "b", "c", "g"})],
)
async def test_what_is_missing_is_left_out_with_all_below(
    bench: CheckedNamespace, tree: dict[str, int], what: str, lost: set[str]
) -> None:
    bench.spoil.absent(tree[what])
    assert (await loaded(bench)).keys() == {ROOT, *tree.values()} - {tree[name] for name in lost}


@pytest.mark.parametrize("obj", [0, 7, TOPOLOGY, ROOT, 1 << 63, (1 << 64) - 1])
async def test_names_of_what_cannot_be(bench: CheckedNamespace, tree: dict[str, int], obj: int) -> None:
    bench.spoil.enter(tree["a"], b"odd", obj, FILE)
    bench.spoil.enter(tree["a"], b"..", tree["f"], FILE, cookie=1)
    assert (await loaded(bench)).keys() == {ROOT, *tree.values()}


async def test_directories_with_two_names_keep_that_in_their_parent(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    bench.spoil.enter(ROOT, b"again", tree["c"], DIRECTORY)
    bench.spoil.enter(tree["c"], b"circle", tree["a"], DIRECTORY)
    after = await loaded(bench)
    assert after.keys() == {ROOT, *tree.values()}
    assert unpack_header(after[tree["c"]][b"d"]).parent == tree["b"]
    assert unpack_header(after[tree["a"]][b"d"]).parent == ROOT


async def test_directories_that_only_others_than_their_parents_name(
    bench: CheckedNamespace, tree: dict[str, int]
) -> None:
    bench.spoil.drop(tree["a"], b"b")
    bench.spoil.enter(ROOT, b"stray", tree["b"], DIRECTORY)
    after = await loaded(bench)
    assert after.keys() == {ROOT, *tree.values()}
    assert unpack_header(after[tree["b"]][b"d"]).parent == ROOT


async def test_counts_parents_and_types_are_set_right(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    bench.spoil.attribute(tree["f"], "nlink", 60_000)
    bench.spoil.attribute(tree["a"], "nlink", 60_000)
    bench.spoil.header(tree["c"], parent=tree["a"])
    row = bench.state.get(tree["a"], b"eg")
    bench.spoil.row(tree["a"], b"eg", row[:8] + b"\x07" + row[9:])
    await loaded(bench)


async def test_attributes_that_no_object_can_have(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    bench.spoil.attribute(tree["g"], "size", 1 << 63)
    bench.spoil.attribute(tree["b"], "uid", (1 << 32) - 1)
    bench.spoil.attribute(tree["f"], "type", 5)  # a symlink without a target, of two names
    assert (await loaded(bench)).keys() == {ROOT, *(obj for obj in tree.values() if is_directory(obj))}


async def test_without_a_root_directory_there_is_nothing_to_dump(bench: CheckedNamespace, tree: dict[str, int]) -> None:
    bench.spoil.absent(ROOT)
    with pytest.raises(LocalError, match="no root directory"):
        await dump(bench)
