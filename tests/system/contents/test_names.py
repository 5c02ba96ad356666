"""Names and removed files on two real mounts with replicated contents."""

import os

import pytest

from tests.support.held_files import TEXT, check_held
from tests.support.replicated_cluster import running

pytestmark = pytest.mark.long


FOR_EVER = "attr_timeout=3600,entry_timeout=3600"


@pytest.fixture(scope="module")
def tops():
    with running(0) as machines, machines.mounted(0, FOR_EVER) as here, machines.mounted(1, "nodeleg") as there:
        yield here, there


@pytest.mark.quick
def test_an_open_finds_the_file_that_an_editor_has_saved(tops):
    here, there = tops
    (here / "f").write_text("one")
    for text in ("two", "three"):
        (there / "f").rename(there / "f~")
        (there / "f").write_text(text)
        assert (here / "f").read_text() == text
    (there / "f").rename(there / "f~")
    (here / "f").write_text("four")
    assert [(there / name).read_text() for name in ("f", "f~")] == ["four", "three"]


@pytest.mark.parametrize("how", ["unlink", "replace", "while open"])
@pytest.mark.parametrize("writer", [0, 1])
def test_a_removed_file_is_usable_while_it_is_held(tops, writer, how):
    for number in range(8):  # so that the mount gets delegations meanwhile
        name = f"{os.urandom(8).hex()}{number}"
        (tops[writer] / name).write_bytes(TEXT)
        check_held(tops[0] / name, how)
