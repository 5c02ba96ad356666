"""How many round trips the reading of metadata takes."""

from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.reading import MetadataWalk
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.support.damage import N


async def test_short_values_share_one_message(bench, autojump_clock):
    for number in range(100):
        await bench.service.symlink(SUPERUSER, ROOT, b"%d" % number, sattr3(), b"target")
    core = bench.checker()
    with NamespaceCopy(N) as copy:
        await MetadataWalk(core, copy, N, lambda _: None).from_root()
    assert (core.methods["attr.readlink"], core.trips) == (100, 4)
