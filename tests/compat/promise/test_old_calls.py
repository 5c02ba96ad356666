"""Inner parts whose parameters have changed, called as in 4934f9b and as in 51d6617."""

import random
from dataclasses import fields
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.cluster import create
from qunfs.fsck.findings import Fate
from qunfs.fsck.repairing import Repairs
from qunfs.fuse_client.setattr import requested
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.classify import Proof
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Kind, ObjectHistorySet
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.protocol.rounds import RECORD, TAKEN, A, Q, new_client
from tests.support.damage import N, bench_on
from tests.support.local_qu import START_NS, LocalQu
from tests.support.reactors import PeerFactory
from tests.support.records import barrier_at


def old(name):
    return resolve_name(f"qunfs.protocol.{name}")


def test_classify_takes_a_set_of_established_records() -> None:
    classify, view = old("classify:classify"), ObjectHistorySet(A, [(TAKEN, 0b11111)])
    assert classify(Q, view, {ZERO, RECORD})[:2] == (Kind.METHOD, RECORD)
    assert classify(Q, view, established={ZERO})[:2] == (Kind.BARRIER, RECORD)
    assert classify(Q, view, proof=Proof({ZERO, RECORD})).kind is Kind.METHOD


@pytest.mark.parametrize("last", [([{b"k": b"v"}], b"done", [ZERO]), ([ZERO], [{b"k": b"v"}], b"done")])
def test_accept_takes_the_conditioned_records_last_or_first(last) -> None:
    store = VersionStore(MemoryRows(), {})
    (history,) = old("acceptance:accept")(store, [ZERO_HISTORY], RECORD, *last)
    assert history.records == store.history(A).records == (ZERO, RECORD)
    assert (store.open(A, RECORD.lt).get(b"k"), store.answer(A, RECORD.lt)) == (b"v", b"done")


def test_accept_needs_no_records_for_a_barrier_and_guesses_none_for_an_adoption() -> None:
    store, accept, barrier = VersionStore(MemoryRows(), {}), old("acceptance:accept"), barrier_at(4, A, on=ZERO)
    with pytest.raises(TypeError, match="pass them as follows"):
        accept(store, [ZERO_HISTORY], RECORD, (), b"", None)
    assert accept(store, [ZERO_HISTORY], barrier, (), b"", conditioned=None)[0].records == (ZERO, barrier)


@pytest.mark.pure
def test_page_needs_no_damaged_objects() -> None:
    store, page = VersionStore(MemoryRows(), {}), old("roll:page")
    old("acceptance:accept")(store, [ZERO_HISTORY], RECORD, [{b"k": b"v"}], b"", [ZERO])
    listed = ([(A, RECORD.lt, True)], False)
    assert page(store._rows, store._dirty, 0, most=5) == page(store._rows, store._dirty, (), 0, 5) == listed
    assert page(store._rows, store._dirty, A, 5) == ([], False)


@pytest.mark.pure
def test_means_need_no_shortage() -> None:
    context, means = new_client()._context, old("steps:Means")
    first = [getattr(context, field.name) for field in fields(means)[:10]]
    made = means(*first, {"retries": 1}, 7)
    assert (type(made), made.planner, made.counters, made.sequence) == (
        ClientContext,
        context.planner,
        {"retries": 1},
        7,
    )
    assert not made.shortage.prevents_growth(range(Q.n))
    assert isinstance(context, means)
    assert means(*first, context.shortage).shortage is context.shortage


def test_a_job_takes_its_fields_in_both_orders() -> None:
    first = (A, RECORD.lt, [1], 9.0, 2, None, b"")
    for job in (
        old("sync:Job")(*first, [ZERO.lt], {b"k": b"v"}, 3),
        old("sync:Job")(*first, False, [ZERO.lt], {b"k": b"v"}, 3),
    ):
        assert (job.is_made_up, job.bases, job.rows, job.size) == (False, [ZERO.lt], {b"k": b"v"}, 3)


@pytest.mark.pure
def test_a_joint_read_asks_a_quorum_unless_told() -> None:
    read = old("repairing:JointRead")(means=new_client()._context, objects=frozenset([A]), wanted=(A,), home=A)
    assert (read.objects, read.everyone) == (((A,),), False)


@pytest.mark.pure
def test_an_update_round_is_extended_with_means() -> None:
    class Round(old("update_round:UpdateRound")):
        def __init__(self, means):
            super().__init__("METHOD", means=means, candidate=RECORD, home=A, everyone=True)

        def message(self, _server):
            return b""

    made = Round(new_client()._context)
    assert (made.candidate, made.everyone, made.judge(False)) == (RECORD, True, None)
    assert issubclass(Round, old("update_round:UpdateRound"))


@pytest.mark.pure
def test_a_function_takes_its_context_as_means() -> None:
    running = old("updating:update")(means="the context", call=None)
    assert running.gi_frame.f_locals["context"] == "the context"


def test_requested_takes_as_owner() -> None:
    attr = pyfuse3.EntryAttributes()
    attr.st_mode, attr.st_size, attr.st_mtime_ns = 0o100640, 3, 5
    wanted = SimpleNamespace(update_mode=1, update_size=1, update_mtime=1, update_uid=0, update_gid=0, update_atime=0)
    assert requested(attr, wanted, as_owner=True) == sattr3(mode=0o640, size=3, mtime=5)
    assert requested(attr, wanted, as_owner=False) == sattr3(size=3, mtime=SET_TO_CLIENT_TIME)


@pytest.mark.full
async def test_repairs_without_holders_mend_all_but_names_whose_objects_may_exist() -> None:
    bench = bench_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, START_NS)))
    bench.spoil.attribute(await bench.make(ROOT, b"miscounted"), "nlink", 3)
    bench.spoil.absent(await bench.make(ROOT, b"dangling"))
    faults, core, told = (await bench.check()).faults, bench.checker(), []
    await Repairs(core, MetadataService(core, N, random.getrandbits), told.append).run(faults)
    assert {fault.path: fault.fate for fault in faults} == {"/miscounted": Fate.REPAIRED, "/dangling": Fate.LEFT}
    assert (len(told), await bench.found()) == (2, [("dangling-entry", "/dangling")])


@pytest.mark.full
def test_a_reactor_counts_the_connections_of_a_peer(tmp_path: Path) -> None:
    bench = PeerFactory(create(tmp_path, b=0))
    with bench.stack:
        server, client = bench.server(), bench.client()
        assert server.reactor.connections_of(client.peer) == 0
        bench.connect(client, server)
        assert server.reactor.connections_of(client.peer) == 1


def test_fields_whose_order_differs_between_releases_are_refused_by_position() -> None:
    for name, alike in (("files:OpenFile", 11), ("directories:OpenDirectory", 8)):
        made = resolve_name(f"fuse_client.{name}")
        assert made(*range(alike)).object == 0
        with pytest.raises(TypeError, match="positional"):
            made(*range(alike + 1))


@pytest.mark.full
def test_the_status_of_replicas_is_still_taken_as_dicts(tmp_path) -> None:
    from qunfs import cluster
    from qunfs.cli import clocks, disks, learners, older, replica_rows, status, suspects
    from qunfs.fsck.lagging import has_lost

    made = cluster.create(tmp_path / "c")
    answers = [{"file_version": 2, "clock_ahead_s": 0.0, "suspects": [(5, "wrong-data", 1, 1, 2)]} for _ in range(6)]
    answers[0] |= {"stage": "learning", "room": "low"}
    answers[1]["clock_ahead_s"], answers[2] = 900.0, None
    rows = status.replica_rows(made, answers)
    assert (learners.is_learning(rows[0]), learners.is_whole(rows[1]), learners.is_whole(None)) == (True, True, False)
    assert (learners.learning(answers), learners.servers([3, 4])) == ([0], "servers 3, 4")
    assert (learners.figure(rows[0], "file_version"), older.version_of(rows[0])) == (2, 2)
    assert learners.progress(0, rows[0]) == "server 0 is rebuilding: it has just begun"
    assert (learners.faults_left(made, 0b111111), replica_rows.faults_left(made, rows)) == (1, 0)
    assert status.what_is_missing(made, rows=rows) == "for 2 of the replicas 0, 1, 2"
    assert replica_rows.headline(made, rows).startswith("5 of 6 replicas answer")
    assert (has_lost(0, {"lives": [(7, 1)]}), has_lost(0, {"lives": [(0, 1)]})) == (True, False)
    assert (clocks.refusing(rows), len(clocks.complaints(made, rows))) == ([1], 2)
    assert (disks.is_full(rows[0]), len(disks.full_disks(made, rows))) == (True, 1)
    assert (older.newest(made, answers), list(older.cut_off(made, answers))) == (2, [])
    assert [one.who for one in older.older(made, answers, ())] == ["this machine"]
    assert [one["told_by"] for one in suspects.suspects(made, [], rows)] == ["replicas 0, 1, 3, 4, 5"]
