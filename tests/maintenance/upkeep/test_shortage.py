"""gc does not wait for its period while space is short."""

import time
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from qunfs import cluster
from qunfs.cluster.config_updates import set_quota
from qunfs.cluster.times import SAFE_GRACE_S, parse_times
from qunfs.daemons import upkeep_process, upkeep_run
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.maintenance.upkeep.shortage import Shortage, shortage_of
from qunfs.net.blocks.messages import Usage
from qunfs.objects.contents import FRESH_NS
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from tests.support.upkeep_cluster import User, record_of

pytestmark = pytest.mark.full


GIB = 1 << 30


@pytest.fixture
def made(tmp_path):
    return cluster.create(tmp_path / "c", b=1, clients=1, contents="replicated")


def test_a_liar_can_neither_invent_nor_hide_a_shortage(made):
    made = replace(made, clients=(replace(made.client(), quota_bytes=2 * GIB),))
    full = Usage(0, 1, GIB, 0, GIB, {made.client().index: GIB})
    empty = Usage(0, 0, 0, GIB, GIB, {})
    assert shortage_of(made, [full, *[empty] * 5]) == shortage_of(made, [full]) == Shortage()
    assert shortage_of(made, [empty, *[full] * 5]) == Shortage(disks=True, quota=True)
    assert shortage_of(made, [full._replace(free=GIB)] * 6) == Shortage(quota=True)


@pytest.mark.parametrize(("grace", "full_s"), [("4s", 4), ("5h", 18_000), ("1d", 3600), ("25h", 90_000)])
def test_full_disks_cut_only_the_default_grace_and_no_further_than_is_safe(grace, full_s):
    assert parse_times(f"gc_grace={grace}").full_grace_s == full_s
    assert FRESH_NS + DEFAULT_LIMITS.client_time_window_ns < SAFE_GRACE_S * 10**9 / 2


@pytest.mark.parametrize("has_quota", [False, True])
def test_upkeep_looks_every_minute_once_there_is_a_quota(made, monkeypatch, has_quota):
    job = upkeep_process._ScheduledJob(made, "client-1", "gc")
    slept = []
    if has_quota:
        set_quota(made.directory, "client-1", GIB)
    monkeypatch.setattr(time, "sleep", slept.append)
    job._sleep(600)
    assert sum(slept) == (60 if has_quota else 600)


@pytest.mark.parametrize(
    ("shortage", "graces_s"), [(Shortage(), []), (Shortage(quota=True), [86400]), (Shortage(disks=True), [3600])]
)
def test_a_shortage_makes_gc_due_and_only_full_disks_cut_its_grace(house, monkeypatch, shortage, graces_s):
    house.do(User.create, b"first")
    monkeypatch.setattr(upkeep_run, "ask_for_shortage", AsyncMock(return_value=shortage))
    monkeypatch.setattr(upkeep_run, "collect", runs := AsyncMock(wraps=collect))
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    record_of(house.cluster, put=JobRecord(int(time.time()) - 60))
    upkeep_run.run_if_due(house.cluster, "client-1", "gc")
    assert [call.args[1] // 10**9 for call in runs.call_args_list] == graces_s


@pytest.mark.parametrize(("periods", "looks"), [(0, False), (1, True)])
def test_hurried_runs_look_for_nameless_files_once_in_a_period(house, monkeypatch, periods, looks):
    house.do(User.create, b"first")
    began = int(time.time()) - 60
    every_s = house.cluster.times.gc_every_s
    monkeypatch.setattr(upkeep_run, "time", Mock(time=lambda: (began // every_s + periods) * every_s))
    monkeypatch.setattr(upkeep_run, "ask_for_shortage", AsyncMock(return_value=Shortage(quota=True)))
    monkeypatch.setattr(upkeep_run, "end_unlinked", ends := AsyncMock())
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    record_of(house.cluster, put=JobRecord(began))
    assert upkeep_run.run_if_due(house.cluster, "client-1", "gc").has_run
    assert ends.called == looks


@pytest.mark.parametrize("disks", [False, True])
def test_upkeep_warns_when_it_has_deleted_before_the_grace(house, monkeypatch, disks):
    house.do(User.create, b"first")
    done = Mock(files=1, servers=[Mock(deleted_bytes=1, waiting_bytes=0)], pinned_bytes=lambda _: 0, undone=lambda: "")
    monkeypatch.setattr(upkeep_run, "ask_for_shortage", AsyncMock(return_value=Shortage(disks, quota=True)))
    monkeypatch.setattr(upkeep_run, "collect", AsyncMock(return_value=done))
    monkeypatch.setattr(upkeep_run, "log", log := Mock())
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    record_of(house.cluster, put=JobRecord(int(time.time()) - 60))
    upkeep_run.run_if_due(house.cluster, "client-1", "gc")
    assert ("dumps may have lost" in str(log.warning.call_args_list)) == disks
