"""Dumps have the times that programs see."""

import json

import pytest

from qunfs.objects.ids import ROOT
from tests.support.damage import CheckedNamespace
from tests.support.dumps import dump, load, new_core

pytestmark = pytest.mark.usefixtures("autojump_clock")

YEAR_NS = 365 * 86400 * 10**9


async def test_a_dump_has_the_mended_ctime(bench: CheckedNamespace) -> None:
    bench.core.state.now += YEAR_NS
    await bench.make(ROOT, b"early")
    bench.core.state.now -= YEAR_NS
    await bench.make(ROOT, b"late")
    root = await bench.stat(ROOT)
    assert root.shown_ctime < root.ctime
    data, _ = await dump(bench)
    (line,) = [line for line in map(json.loads, data.splitlines()) if "directory" in line]
    assert int(line["ctime"].replace(".", "")) == root.shown_ctime
    await load(new_core(), data)
