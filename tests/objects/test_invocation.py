"""The times that a change sets."""

import pytest

from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.objects.invocation import Node
from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from qunfs.protocol.store.interface import NO_ROWS, Overlay

NOW = 1_700_000_000 * 10**9
MINUTE = 60 * 10**9


@pytest.mark.parametrize(("minutes", "returns"), [(21, True), (19, False)])
def test_mtime_leaves_the_far_future_and_both_times_keep_changing(minutes, returns):
    ahead = NOW + minutes * MINUTE
    row = genesis_rows(0, 0, 0o755, ahead)[ROOT][ATTRIBUTES_ROW]
    node = Node(ROOT, Overlay(NO_ROWS, b"", {}), row, unpack_attributes(row))
    for step in range(3):
        node.modify(NOW)
        assert node.attributes.ctime == ahead + 1 + step
        assert node.attributes.mtime == (NOW if returns else ahead + 1) + step
