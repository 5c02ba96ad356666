"""The times that a change sets."""

import pytest

from qunfs.nfs.calls import fattr3_of
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.objects.invocation import Node
from qunfs.objects.state import ATTRIBUTES_ROW, Attributes, unpack_attributes
from qunfs.protocol.model.operation import AGO_MAX_NS
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL
from qunfs.protocol.store.interface import NO_ROWS, Overlay

NOW = 1_700_000_000 * 10**9
SECOND = 10**9
MINUTE = 60 * SECOND


def changed(row, now, protocol=PROTOCOL):
    node = Node(ROOT, Overlay(NO_ROWS, b"", {}), row, unpack_attributes(row), protocol)
    node.modify(now)
    return node.attributes.pack()


def made(ctime):
    return genesis_rows(0, 0, 0o755, ctime)[ROOT][ATTRIBUTES_ROW]


@pytest.mark.parametrize(
    ("protocol", "ahead", "returns"),
    [
        (OLDEST, NOW + 21 * MINUTE, True),
        (OLDEST, NOW + 19 * MINUTE, False),
        (PROTOCOL, NOW + 21 * MINUTE, True),
        (PROTOCOL, NOW + 71 * SECOND, True),
        (PROTOCOL, NOW + AGO_MAX_NS + 9 * SECOND, False),  # Right clocks explain this, so the times must not go back.
    ],
)
def test_mtime_leaves_the_far_future_and_both_times_keep_changing(protocol, ahead, returns):
    row = made(ahead)
    for step in range(3):
        row = changed(row, NOW, protocol)
        found = fattr3_of(ROOT, row)
        assert found.ctime == ahead + 1 + step
        assert found.mtime == (NOW if returns else ahead + 1) + step
        assert found.shown_ctime == (found.mtime if protocol == PROTOCOL else found.ctime)


def test_a_mended_ctime_grows_in_any_protocol_and_takes_no_space_once_its_date_has_come():
    ahead = NOW + 60 * MINUTE
    row = changed(made(ahead), NOW)
    for now, protocol, shown in (
        (NOW - MINUTE, OLDEST, NOW + 1),
        (NOW + MINUTE, OLDEST, NOW + MINUTE),
        (ahead - MINUTE, PROTOCOL, ahead - MINUTE),
        (ahead + MINUTE, PROTOCOL, ahead + MINUTE),
    ):
        row = changed(row, now, protocol)
        assert fattr3_of(ROOT, row).shown_ctime == shown
    assert len(row) == len(made(ahead))


@pytest.mark.parametrize(("store", "holes", "volume"), [(b"", 0, 0), (b"s" * 16, 0, 5), (b"s" * 16, 1, 5)])
def test_a_mended_ctime_leaves_the_other_fields_alone(store, holes, volume):
    attributes = Attributes(1, 0o644, 1, 2, 3, 1 << 20, (0, 0), 4, 5, 6, store, 7, holes, volume)
    plain = fattr3_of(9, attributes.pack())
    attributes.mended_ctime = 5
    row = attributes.pack()
    assert unpack_attributes(row).pack() == row
    found = fattr3_of(9, row)._replace(size=plain.size)
    assert (found, found.extension, found.shown_ctime) == (plain, plain.extension, 5)


def test_the_stored_form_of_a_mended_ctime():
    row = changed(made(NOW + 60 * MINUTE), NOW)
    assert (row[0], row[len(made(NOW)) :].hex()) == (0x82, "17979cfe362a0000")
