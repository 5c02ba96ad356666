"""More replacements in a stopped cluster than it has servers to spare (docs/internals/lost-data.md, "Successors")."""

from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cli.rebuild import rebuild
from qunfs.cli.server import replace
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import done

pytestmark = pytest.mark.full


def _stopped(directory: Path, b: int) -> str:
    """A cluster of this machine whose servers all have data."""
    done("init", directory, "-b", str(b))
    loaded = cluster.load(directory)
    for server in range(loaded.n):
        loaded.data_directory(server).mkdir()
        (loaded.data_directory(server) / "data.mdb").touch()
    return str(directory)


def test_a_second_server_is_not_replaced_before_the_first_has_learnt(tmp_path: Path) -> None:
    """Neither could learn, and their old data would be set aside again if it were put back."""
    directory = _stopped(tmp_path / "c", 1)
    replace(directory, "0")
    with pytest.raises(LocalError, match="server 0 may have no data"):
        replace(directory, "1")
    assert cluster.load(directory).version == 2


def test_the_only_server_is_not_replaced(tmp_path: Path) -> None:
    """It has nobody to learn from, and would serve an empty file system."""
    directory = _stopped(tmp_path / "c", 0)
    with pytest.raises(LocalError, match="no server to spare"):
        replace(directory, "0")


def test_any_number_are_replaced_before_the_first_start(tmp_path: Path) -> None:
    done("init", tmp_path / "c")
    for server in "01":
        replace(str(tmp_path / "c"), server)
    assert cluster.load(tmp_path / "c").version == 3


@pytest.mark.parametrize("force", [False, True])
def test_the_only_server_is_not_replaced_where_its_folder_is_unused(tmp_path: Path, force: bool) -> None:
    """It may run elsewhere, from a bundle."""
    directory = cluster.create(tmp_path / "c", b=0).directory
    with pytest.raises(LocalError, match=r"no server to spare.*load a dump"):
        replace(str(directory), "0", force=force)
    assert cluster.load(directory).version == 1


def test_unused_folders_of_named_hosts_do_not_say_that_nobody_has_data(tmp_path: Path) -> None:
    """Else all could be replaced, one after the other.  ``127.1`` counts as a name, and calls to it stay here."""
    directory = cluster.create(tmp_path / "c").directory
    file = directory / "cluster.toml"
    file.write_text(file.read_text().replace("127.0.0.1", "127.1"))  # It cannot be typed, but a stored one loads.
    replace(str(directory), "0")
    with pytest.raises(LocalError, match="server 0 may have no data"):
        replace(str(directory), "1")
    assert cluster.load(directory).version == 2


@pytest.mark.parametrize("force", [False, True])
def test_the_only_server_is_not_rebuilt_from_nothing(tmp_path: Path, force: bool) -> None:
    directory = Path(_stopped(tmp_path / "c", 0))
    with pytest.raises(LocalError, match="no server to spare"):
        rebuild(directory, 0, from_nothing=True, force=force)
    assert (cluster.load(directory).data_directory(0) / "data.mdb").exists()
