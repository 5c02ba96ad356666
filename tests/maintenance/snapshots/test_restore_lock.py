"""Only one restore runs at a time."""

import pytest
import trio

from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.locker import Locker
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.restore_lock import restore_lock
from qunfs.maintenance.snapshots.restoring import Restore
from qunfs.objects.ids import ROOT
from tests.maintenance.snapshots.trees import restore
from tests.support.snapshot_cluster import SnapshotCluster, remove_all
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


def test_a_second_restore_says_that_it_waits_until_the_first_has_ended(small: SnapshotCluster, monkeypatch) -> None:
    async def first(user: User) -> None:
        token = trio.lowlevel.current_trio_token()
        waits = trio.Event()
        monkeypatch.setattr("qunfs.cli.snapshot_operations.print_message", lambda _: token.run_sync_soon(waits.set))
        async with trio.open_nursery() as nursery, restore_lock(user.survey.core, print):
            nursery.start_soon(trio.to_thread.run_sync, second)
            await waits.wait()
            assert not await user.names()
            rows = (await trio.to_thread.run_sync(small.json, "locks"))["locks"]
            assert {row["path"] for row in rows} == {"/"}

    def second() -> None:
        restore(small, "/d")

    async def no_signals(*_arguments) -> None:
        """Only the main thread can receive them."""

    monkeypatch.setattr("qunfs.admin.session.cancel_on_signal", no_signals)
    before = small.planted()
    small.take()
    small.do(remove_all)
    small.do(first)
    assert small.live() == before


def test_a_restore_whose_lock_is_revoked_changes_nothing_more(small: SnapshotCluster, monkeypatch) -> None:
    def remember(self, *arguments, real=Locker.request, **options):
        self.on_lost.append(lambda _: lost.set())
        return real(self, *arguments, **options)

    async def stalled(self, *arguments, real=Restore._restore) -> None:
        claims = ClaimClient(self._survey.core, self._survey.core.index)
        (claim,) = (await claims.look(ROOT, SUPERUSER)).claims
        await claims.revoke(ROOT, claim, SUPERUSER)
        await lost.wait()
        await real(self, *arguments)

    lost = trio.Event()
    small.do(User.write, b"f", b"old")
    small.take()
    small.do(remove_all)
    monkeypatch.setattr(Locker, "request", remember)
    monkeypatch.setattr(Restore, "_restore", stalled)
    small.text("snapshot restore", "latest", "/f", code=1)
    assert not small.do(User.names)
