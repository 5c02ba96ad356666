"""The rules by which directories keep receipts, and that nothing else notices them."""

import pytest

from qunfs.nfs.types import nfsstat3
from qunfs.objects import receipts
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Code
from tests.nfsd.in_process import rows_of
from tests.support import delegation_calls as calls
from tests.support.delegation_harness import DelegationHarness
from tests.support.dumps import bench, dump, load, new_core, tree_of
from tests.support.metadata import ALICE, BOB
from tests.support.method_outcomes import Tree
from tests.support.receipts import once

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["bench"]

OK = nfsstat3.NFS3_OK
NOENT = nfsstat3.NFS3ERR_NOENT
EXIST = nfsstat3.NFS3ERR_EXIST
SECOND = 10**9


def tagged(bench, number):
    return bench.service.with_receipt(number.to_bytes(16), bench.state.now)


async def rename_on(bench, number):
    return (await tagged(bench, number).rename(ALICE, ROOT, b"%d" % number, ROOT, b"%d" % (number + 1))).status


async def leave(bench, count):
    await bench.make(ROOT, b"0")
    for number in range(count):
        assert await rename_on(bench, number) is OK


async def test_the_last_1024_are_kept(bench):
    await leave(bench, 1026)
    assert [await rename_on(bench, number) for number in (1, 2, 1025)] == [NOENT, OK, OK]
    rows = rows_of(bench.state)
    assert len(rows) == 1 + 2 * 1024
    assert sum(len(key) + len(value) for key, value in rows) < 1024 * 350


async def test_they_are_honoured_for_five_minutes(bench):
    await leave(bench, 1)
    for seconds, statuses in [(0, (OK, OK)), (299, (OK, OK)), (2, (NOENT, EXIST))]:
        bench.state.now += seconds * SECOND
        assert (await rename_on(bench, 0), (await tagged(bench, 1).mkdir(ALICE, ROOT, b"d")).status) == statuses


async def test_old_ones_go_with_later_calls_and_spare_a_tag_that_is_used_again(bench):
    await leave(bench, 8)
    bench.state.now += 1501 * SECOND
    made = await tagged(bench, 7).mkdir(ALICE, ROOT, b"d")
    assert await rename_on(bench, 8) is OK
    assert len(rows_of(bench.state)) == 1 + 2 * 2
    assert await tagged(bench, 7).mkdir(ALICE, ROOT, b"d") == made


async def test_a_clock_that_is_ahead_drops_none_that_one_behind_would_honour(bench):
    await leave(bench, 1)
    bench.state.now += 1499 * SECOND
    await tagged(bench, 1).mkdir(ALICE, ROOT, b"d")
    bench.state.now -= 1200 * SECOND
    assert await rename_on(bench, 0) is OK


async def test_a_receipt_is_for_its_user_alone(bench):
    await tagged(bench, 0).mkdir(ALICE, ROOT, b"d")
    assert (await tagged(bench, 0).mkdir(BOB, ROOT, b"d")).status is EXIST
    assert (await tagged(bench, 0).rmdir(BOB, ROOT, b"none")).status is NOENT


async def test_a_refusal_leaves_none(bench):
    await bench.make(ROOT, b"d")
    assert (await tagged(bench, 0).mkdir(ALICE, ROOT, b"d")).status is EXIST
    assert rows_of(bench.state) == []


async def test_they_go_with_their_directory(bench):
    removed, replaced, _ = [await bench.make_dir(ROOT, name, ALICE) for name in (b"a", b"b", b"c")]
    for where in (removed, replaced):
        await tagged(bench, 0).mkdir(ALICE, where, b"d")
        await tagged(bench, 1).rmdir(ALICE, where, b"d")
        assert rows_of(bench.state, where)
    await bench.service.rmdir(ALICE, ROOT, b"a")
    await bench.service.rename(ALICE, ROOT, b"c", ROOT, b"b")
    assert rows_of(bench.state, removed) == rows_of(bench.state, replaced) == []


async def test_checks_and_dumps_pass_them_over(bench):
    await leave(bench, 3)
    assert await bench.found() == []
    core = new_core()
    await load(core, (await dump(bench))[0])
    assert (tree_of(core), rows_of(core.state)) == (tree_of(bench.core), [])


def test_a_directory_is_named_by_an_integer():
    """Only interpreted code would take 1.0 for the root, and replicas would disagree."""
    tree = Tree()
    tag = bytes(receipts.TAG_BYTES)
    file = tree.ids[-3]
    execution, changes = tree.run("once.dir.remove", (tag, (ROOT, b"f", file)), {ROOT, file}, ALICE)
    assert execution.effective
    tree.apply(changes)
    for where in (1.0, True):
        assert tree.run("once.dir.remove", (tag, (where, b"f", file)), {ROOT, file}, ALICE)[0].code is Code.BAD_ARGUMENT


def test_a_directory_with_many_can_be_taken_and_its_copy_has_none():
    stage = DelegationHarness()
    made = [once(number, calls.create(ROOT, b"%d" % number, calls.file(number))) for number in range(1, 151)]
    assert all(stage.other.reply(ticket).ok for ticket in stage.other.queue(ROOT, *made))
    holder = stage.holder()
    assert holder.do(calls.take(ROOT, holder.lease)).ok
    assert holder.do(once(0, calls.create(ROOT, b"new"))).ok
    assert holder.knows(calls.lookup(ROOT, b"new"))
    assert rows_of(holder.client.lifecycle.copies) == []
