import os
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from qunfs.base import records


class Sample(msgspec.Struct, frozen=True):
    count: Annotated[int, msgspec.Meta(ge=0)]
    path: Path = Path("/")


def test_a_path_that_is_not_utf_8_keeps_its_bytes():
    sample = Sample(1, Path(os.fsdecode(b"/caf\xc3\xa9/\xff")))
    assert records.save(sample) == rb'{"count": 1, "path": "/caf\u00e9/\udcff"}'
    assert records.load(Sample, records.save(sample)) == sample


def test_keys_of_a_later_release_are_ignored():
    assert records.load(Sample, b'{"count": 2, "new": []}\n\n') == Sample(2)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        b"[]",
        b"{}",
        b'{"count": -1}',
        b'{"count": true}',
        b'{"count": 1',
        b'{"count": 1, "path": 3}',
        rb'{"count": 1, "path": "\u0000"}',
        rb'{"count": 1, "path": "\ud800"}',
        pytest.param(b"[" * 1_000_000, id="deep"),
    ],
)
def test_all_bad_input_gives_one_error(data):
    with pytest.raises(records.BadRecord):
        records.load(Sample, data)
