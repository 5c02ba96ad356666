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


def test_a_bad_item_does_not_hide_the_others():
    items = [0, -1, True, 1.0, "2", None, [3], 1 << 63, (1 << 63) - 1]
    assert records.valid_items(records.Natural, items) == [0, (1 << 63) - 1]


@pytest.mark.parametrize("items", [None, 7, "12", b"12", {"1": 2}])
def test_only_a_list_has_items(items):
    assert records.valid_items(object, items) == []


def test_any_value_is_an_object():
    assert records.load(list[object], '[1, "a", {"b": null}]') == [1, "a", {"b": None}]


def test_a_number_that_no_float_can_hold_is_a_bad_record():
    with pytest.raises(records.BadRecord):
        records.load(float, "9" * 400)


def test_only_the_start_of_a_long_list_is_looked_at():
    assert records.valid_items(int, [1, "x", *[None] * 5000, 2]) == [1]
