"""Any client may write these registers, so a value that does not fit its type counts as not known."""

import json
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.folder_registers import FolderRecord, Loss, read_index, read_record

RECORD = FolderRecord(
    client="a",
    host="h",
    machine="m",
    directory="/caf\xe9/\udcff",
    path="p" * 4096,
    may_hold_data=True,
    sample=5,
    mark=(1 << 63) - 1,
    is_unmounted=False,
)


def holding(value):
    async def read(name):
        return json.dumps(value).encode()

    return SimpleNamespace(read=read, principal=SimpleNamespace(volume=0))


@pytest.mark.parametrize(
    "change",
    [{"path": "p" * 4097}, {"path": "\0"}, {"host": "\ud800"}, {"mark": 1 << 63}, {"sample": -1}, {"sample": True}],
)
async def test_a_record_with_an_impossible_field_is_not_known(change):
    assert await read_record(holding(asdict(RECORD)), bytes(16)) == RECORD
    assert await read_record(holding(asdict(RECORD) | change), bytes(16)) is None


async def test_a_bad_entry_does_not_hide_the_rest_of_the_index():
    bad = [[], ["lost", 0, 0], [None, -1, 0], [None, 0, 0, 0], "abc", None]
    index = {f"{number:032x}": entry for number, entry in enumerate(bad)}
    index |= {"ab": [None, 0, 0], "f" * 32: ["handed over", 1, 2]}
    assert await read_index(holding(index), "a") == {b"\xff" * 16: Loss.HANDED_OVER}
    assert await read_index(holding([index]), "a") == {}
