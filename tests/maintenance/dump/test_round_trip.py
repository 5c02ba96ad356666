"""What was dumped and loaded is the same tree, row by row."""

import pytest

from qunfs.objects.ids import ROOT
from qunfs.objects.writer_notes import CUT_SHORT
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, grow, load, new_core, tree_of
from tests.support.metadata import ROOT_USER
from tests.support.tree_invariants import check_tree

pytestmark = pytest.mark.usefixtures("autojump_clock")


@pytest.mark.full
async def test_a_hostile_tree_survives(bench: CheckedNamespace) -> None:
    await grow(bench)
    data, written = await dump(bench)
    assert (written.left_out, written.mended) == (0, 0)
    for n in (1, 6, 11):
        other = new_core()
        await load(other, data, n)
        assert tree_of(other) == tree_of(bench.core)
        check_tree(other.state)


async def test_an_empty_tree_survives(bench: CheckedNamespace) -> None:
    data, written = await dump(bench)
    assert (written.directories, written.files, written.names) == (1, 0, 0)
    other = new_core()
    await load(other, data)
    assert tree_of(other) == tree_of(bench.core)
    assert tree_of(other).keys() == {ROOT}


@pytest.mark.parametrize("loss", [0, 5, CUT_SHORT])
async def test_a_file_keeps_its_loss_note_without_author_and_pause(bench: CheckedNamespace, loss: int) -> None:
    file = await bench.make(ROOT, b"f")
    await bench.service.note(ROOT_USER, file, loss=loss)
    before = tree_of(bench.core)
    other = new_core()
    await bench.service.note(ROOT_USER, file, loss=0)
    assert (await bench.service.note(ROOT_USER, file, loss=loss, author=9, pause_ms=1)).obj_attributes.loss == loss
    await load(other, (await dump(bench))[0])
    assert tree_of(other) == before
