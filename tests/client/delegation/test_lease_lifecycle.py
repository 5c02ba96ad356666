"""The rules of qunfs/client/delegation/lease_lifecycle.py."""

from dataclasses import replace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import RETURN, LeaseState, new_lease
from tests.support.delegation_calls import (
    DIR,
    FILE,
    chmod,
    create,
    file,
    on_lease,
    stat,
)
from tests.support.delegation_harness import Actor, DelegationHarness


@pytest.mark.parametrize("shown", [1, 2])
def test_only_its_client_returns_a_lease(stage: DelegationHarness, shown: int) -> None:
    lease = stage.holder().lease
    ticket = stage.other.begin(replace(on_lease(RETURN, lease), lease=new_lease(shown, b"tag", 1)))
    assert isinstance(stage.other.end(ticket).error, OperationRefused)
    assert stage.state_of(lease) is LeaseState.OPEN


def test_a_lease_comes_after_16_updates(stage: DelegationHarness) -> None:
    mount = Actor(stage, 1, Mode.WRITE_THROUGH)
    mount.get_busy(15)
    assert not mount.lease
    mount.get_busy(1)
    assert mount.lease


def test_a_mount_that_writes_back_opens_a_lease_at_once(stage: DelegationHarness) -> None:
    mount = Actor(stage, 1, Mode.ASYNC)
    mount.get_busy(1)
    assert mount.lease


def test_a_twin_waits_for_the_last_lease(stage: DelegationHarness) -> None:
    first = stage.holder()
    first.is_stopped = True
    twin = Actor(stage, 1, Mode.WRITE_THROUGH)
    twin.get_busy()
    stage.until(lambda: twin.lease)
    assert not first.knows(stat(FILE))


def test_a_late_answer_does_not_prolong_a_lease(stage: DelegationHarness) -> None:
    holder = stage.holder()
    holder.reply_s, queries = 1.0, holder.counters["queries"]
    stage.until(lambda: holder.counters["queries"] > queries)
    stage.wait(0.01)
    holder.request_s = 60.0
    assert stage.other.do(chmod(FILE, 0o600)).ok
    assert not holder.knows(stat(FILE))


@pytest.mark.parametrize("standing", ["monotonic", "wall"])
def test_either_clock_ends_a_lease(stage: DelegationHarness, standing: str) -> None:
    holder = stage.holder()
    holder.is_stopped = True
    seconds = stage.other.seconds_for(chmod(FILE, 0o600))
    holder.slept_s, holder.skew_s = (seconds, 0) if standing == "monotonic" else (0, -seconds)
    assert not holder.knows(stat(FILE))


def test_a_recalled_lease_is_returned(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert stage.other.seconds_for(chmod(FILE, 0o600)) < 0.3
    assert holder.mode_of(FILE) == 0o600


def test_no_copy_outlives_its_lease(stage: DelegationHarness) -> None:
    holder = stage.holder()
    stage.other.do(chmod(FILE, 0o600))
    stage.wait(11)
    holder.get_busy()
    assert holder.lease
    assert holder.mode_of(FILE) == 0o600


def test_the_backlog_leaves_before_the_lease(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    holder.request_s = 0.15
    assert all(holder.knows(create(DIR, b"%d" % number, file(number))) for number in range(50))
    assert stage.other.do(create(DIR, b"49")).status is nfsstat3.NFS3ERR_EXIST


def test_an_idle_lease_is_returned(stage: DelegationHarness) -> None:
    lease = stage.holder().lease
    stage.wait(59)
    assert stage.state_of(lease) is LeaseState.OPEN
    stage.wait(2)
    assert stage.state_of(lease) is LeaseState.RETURNED


def test_pauses_after_recalls_double(stage: DelegationHarness) -> None:
    holder = stage.holder()
    for pause in (10, 20, 40, 80, 160, 320, 640, 640):
        holder.do(create(ROOT, holder.lease.hex().encode(), new := file(holder.lease[-1])))
        stage.other.do(chmod(new, 0o600))
        stage.wait(pause - 1)
        holder.get_busy()
        assert not holder.lease
        stage.wait(1)
        holder.get_busy(1)
        assert holder.lease
