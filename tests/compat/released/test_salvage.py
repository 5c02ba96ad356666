"""The disks that earlier releases have left can be salvaged as they are."""

import json
from pathlib import Path

import pytest

from tests.compat.released.opening import unpack
from tests.support.commands import here

pytestmark = pytest.mark.full


@pytest.mark.parametrize(
    "commit", ["51d6617", "7074c879", "9489ef97", "734cec41", "d9d83a0e", "6f848d41", "d604641e", "d1668c99"]
)
def test_released_disks_give_every_name(commit: str, tmp_path: Path) -> None:
    unpack(commit, tmp_path, "replicated")
    directory = tmp_path / "replicated/cluster"
    seen = json.loads((tmp_path / "replicated/seen.json").read_text())
    code, output = here("dump", directory, tmp_path / "dump", "--salvage")
    assert code == 0, output
    names = [line.get("name") for line in map(json.loads, (tmp_path / "dump").read_bytes().splitlines())]
    sent = [Path(path).name for path in seen["tree"] if path.isascii() and not path.startswith("./unsent")]
    assert len(sent) > 20
    assert [name for name in sent if name and name not in names] == []
