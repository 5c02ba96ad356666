"""The remedy that ends a trace."""

import pytest

from qunfs.cli.time_summary import _CAUSES, _remedy, time_summary

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("kind", "writes_back", "helps"), [("create", False, True), ("create", True, False), ("lookup", False, False)]
)
def test_write_back_is_suggested_only_where_it_helps(kind: str, writes_back: bool, helps: bool) -> None:
    times = {"requests": {kind: (1, 100)}, "causes": {"replicas": 100}, "written": 0, "writes_back": writes_back}
    assert ("writeback" in _remedy("replicas", times)) == helps


@pytest.mark.parametrize("causes", [{}, *({cause: 10**12} for cause in _CAUSES)])
def test_every_summary_fits_80_columns(causes: dict[str, int]) -> None:
    requests = {"copy_file_range": (10**7, 10**12)} if causes else {}
    times = {"requests": requests, "causes": causes, "written": 0, "writes_back": False}
    assert max(map(len, time_summary(times, 10**12))) <= 80
