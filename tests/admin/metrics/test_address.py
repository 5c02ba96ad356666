"""The addresses on which metrics are served."""

import pytest

from qunfs.admin.metrics.address import parse
from tests.support.commands import here


@pytest.mark.quick
def test_addresses() -> None:
    assert [parse(text, 3) for text in ("9470", "[::]:9470+")] == [("127.0.0.1", 9470), ("::", 9473)]
    for text in ("", "host", "70000", ":9470"):
        assert here("up", "c", "--metrics", text)[0] == 2
