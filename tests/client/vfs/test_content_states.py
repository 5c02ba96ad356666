"""The table of states, row by row, and what stat(2) shows for each."""

import os
import zlib
from contextlib import closing
from types import SimpleNamespace

import pytest

from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.content_file import Header
from qunfs.client.vfs.content_states import ContentState, compare, recovered
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import SYNCED
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.power_cuts import PowerCut
from qunfs.nfs.types import fattr3, sattr3
from tests.support.content_files import plant
from tests.support.file_layers import ALICE
from tests.support.folder_copies import committed_attributes, site

__all__ = ["site"]

RUN = 7
OLD, R, NEW = (number << 22 | RUN for number in (5, 6, 7))
ANOTHER = 6 << 22 | 8
NO_CUT, CUT, CUT_AFTER_R, RECOVERED = [], [PowerCut(RUN, 5)], [PowerCut(RUN, 6)], [PowerCut(RUN, 5, True)]
INVALID = "a header that is not valid"


def sealed(version, data, base=OLD, is_dirty=False):
    return Header(base, version, len(data), zlib.crc32(data), is_dirty)


# The replicas' version and size, the header, the bytes, the power cuts; and then the state and the valid bytes.
CASES = {
    "no file, empty": (R, 0, None, None, NO_CUT, "IN_SYNC", b""),
    "old header, empty": (R, 0, sealed(OLD, b"old"), b"old", NO_CUT, "BEHIND", b""),
    "no file, excused": (R, 4, None, None, CUT, "SHORTENED", b""),
    "no file, excused and recovered": (R, 4, None, None, RECOVERED, "SHORTENED", b""),
    "old header, excused": (R, 4, sealed(OLD, b"old"), b"old", CUT, "SHORTENED", b"old"),
    "no header, excused": (R, 4, INVALID, b"da", CUT, "SHORTENED", b"da"),
    "no file": (R, 4, None, None, NO_CUT, "DAMAGED", None),
    "no file, below the mark": (R, 4, None, None, CUT_AFTER_R, "DAMAGED", None),
    "no file, synced": (R | SYNCED, 4, None, None, CUT, "DAMAGED", None),
    "no file, of another run": (ANOTHER, 4, None, None, CUT, "DAMAGED", None),
    "old header": (R, 4, sealed(OLD, b"olds"), b"olds", NO_CUT, "OUTDATED", None),
    "old header, put back after the recovery": (R, 4, sealed(OLD, b"olds"), b"olds", RECOVERED, "OUTDATED", None),
    "another copy's header": (ANOTHER, 4, sealed(NEW, b"data"), b"data", NO_CUT, "OUTDATED", None),
    "no header": (R, 4, INVALID, b"data", NO_CUT, "OUTDATED", None),
    "no header, no version": (0, 4, INVALID, b"data", NO_CUT, "OUTDATED", None),
    "short, excused": (R, 4, sealed(R, b"data"), b"da", CUT, "SHORTENED", b"da"),
    "other bytes, excused": (R, 4, sealed(R, b"data"), b"older", CUT, "AHEAD", b"older"),
    "short of a later version, excused": (R, 4, sealed(NEW, b"data, more", R), b"data", CUT_AFTER_R, "AHEAD", b"data"),
    "short of a later version": (R, 4, sealed(NEW, b"data, more", R), b"data", NO_CUT, "DAMAGED", None),
    "short, synced": (R | SYNCED, 4, sealed(R, b"data"), b"da", CUT, "DAMAGED", None),
    "short and dirty": (R, 4, sealed(R, b"data", is_dirty=True), b"da", NO_CUT, "DAMAGED", None),
    "short, no version": (0, 4, sealed(0, b"da", 0), b"da", NO_CUT, "DAMAGED", None),
    "in sync": (R | SYNCED, 4, sealed(R, b"data"), b"data", NO_CUT, "IN_SYNC", b"data"),
    "in sync, excused": (R, 4, sealed(R, b"data"), b"data", CUT, "IN_SYNC", b"data"),
    "in sync, no version": (1, 4, sealed(0, b"data", 0), b"data", NO_CUT, "IN_SYNC", b"data"),
    "with a tail": (R, 4, sealed(R, b"data"), b"data, tail", NO_CUT, "BEHIND", b"data"),
    "dirty": (R, 4, sealed(R, b"data", is_dirty=True), b"Data", NO_CUT, "AHEAD", b"Data"),
    "a later version": (R, 4, sealed(NEW, b"Data", R), b"Data", NO_CUT, "AHEAD", b"Data"),
    "a truncation that never arrived": (R, 4, sealed(NEW, b"d", R), b"data", NO_CUT, "AHEAD", b"data"),
    "longer, no version": (0, 4, sealed(0, b"data, more", 0), b"data, more", NO_CUT, "AHEAD", b"data, more"),
}


@pytest.mark.parametrize("case", CASES)
async def test_the_state_and_what_programs_get(site, case):
    version, size, header, data, cuts, state, valid = CASES[case]
    with closing(ContentStore(site.top)) as store:
        store.cuts.past = cuts
        m = site.mount(store)
        obj = await m.create()
        await m.service.setattr(ALICE, obj, sattr3(size=size, wrote=True, store=store.identity), None, version)
        if data is not None:
            path = plant(store, obj, data, None if header is INVALID else header)
            os.utime(path, ns=(0, m.files.now_ns()))
        if header is INVALID:
            with path.open("r+b") as file:
                file.write(b"?")
        before = await committed_attributes(m, obj)
        with store.opened(obj) as contents:
            assert compare(store, before, contents)[0] is ContentState[state]

        shown = m.files.seen_here(before)
        if valid is None:
            with pytest.raises(StatusError, match="NFS3ERR_IO"):
                await m.get(obj)
        else:
            assert (await m.get(obj), shown.size) == (valid, len(valid))
        after = await committed_attributes(m, obj)
        assert (after.size, after.mtime, after.ctime) == (shown.size, shown.mtime, shown.ctime)
        assert (after != before, after.mtime > before.mtime) == (state in ("AHEAD", "SHORTENED"), state == "AHEAD")
        if valid is not None:
            with store.opened(obj) as contents:
                assert compare(store, after, contents) == (ContentState.IN_SYNC, len(valid))


@pytest.mark.parametrize("offset", [300 * 10**9, -300 * 10**9])
def test_a_recovered_write_is_dated_by_the_clock_of_the_replicas(tmp_path, monkeypatch, offset):
    monkeypatch.setattr(WALL, "offset", offset)
    with (tmp_path / "contents").open("w") as file:
        found = recovered(fattr3(*[0] * 13), SimpleNamespace(fd=file.fileno()), ContentState.AHEAD, 1)
        assert found.mtime == found.ctime == os.fstat(file.fileno()).st_mtime_ns + offset
