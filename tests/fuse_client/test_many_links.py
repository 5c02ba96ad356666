"""The mount remembers only some names of a file, which must not make its further links cost more."""

import pytest
import trio

from qunfs.fuse_client.dentry_cache import NAMES_OF_OBJECT_MAX
from qunfs.objects.ids import ROOT
from tests.fuse_client.cold_mount import site  # noqa: F401 - a fixture

pytestmark = pytest.mark.full


@pytest.mark.parametrize("pause_s", [0, 0.1])
async def test_later_links_cost_as_the_first(site, autojump_clock, pause_s):  # noqa: F811 - the fixture
    obj = await site.file(ROOT, b"f")
    costs = []
    for number in range(4 * NAMES_OF_OBJECT_MAX):
        before = site.core.round_trips
        await site.mount.lookup(ROOT, b"f", site.user)
        await site.mount.link(obj, ROOT, b"link%d" % number, site.user)
        costs.append(site.core.round_trips - before)
        await trio.sleep(pause_s)
    assert max(costs) == costs[0]
    assert costs[2:] == [costs[1]] * len(costs[2:])
