"""A resize checks the snapshots at the new servers before it lets the old ones go."""

import os
import signal
import time

import pytest
import trio

from qunfs.admin import contents
from qunfs.admin.resize import ResizeRun
from qunfs.client.blocks.tree import split
from qunfs.cluster import config_updates
from qunfs.cluster.model import LOSS_NOTICE
from qunfs.daemons import upkeep_run
from qunfs.host import processes
from qunfs.maintenance.resize.blocks import BlockMover
from qunfs.net.blocks.names import name_of
from qunfs.objects.ids import ROOT
from qunfs.objects.state import ROOT_ROW
from qunfs.server.blocks.supervisor import block_pid
from tests.support.intruder import OPERATOR, Forger, directory, some_id
from tests.support.resizing import resized_by_command
from tests.support.snapshot_cluster import remove_all, running
from tests.support.upkeep_cluster import DATA, User

pytestmark = pytest.mark.full


def test_a_table_arrives_whose_only_holder_hangs_during_the_pause(monkeypatch):
    """The other server that has promised to keep it is a liar, and has thrown it away."""
    copy = ResizeRun._copy_beside_mounts
    check = ResizeRun._check_snapshots
    taken = []

    async def take(user):
        forger = Forger(user.blocks, user.survey.seal)
        top = forger.build(directory(ROOT, {}))
        nodes = forger._unput
        forger._unput = {}
        await user.blocks.put_to(0, nodes)
        await user.blocks.pin(0, list(nodes), forger.until_ns)
        taken.extend(await forger.enter([forger.head(top)]))

    async def then_hang(*given):
        await copy(*given)
        await trio.to_thread.run_sync(site.do, take)
        os.kill(holder, signal.SIGSTOP)

    async def after_waking(run):
        os.kill(holder, signal.SIGCONT)
        return await check(run)

    monkeypatch.setattr(ResizeRun, "_copy_beside_mounts", then_hang)
    monkeypatch.setattr(ResizeRun, "_check_snapshots", after_waking)
    with running(0, t=1) as site, resized_by_command(site):
        holder = block_pid(site.cluster, 0)
        said = site.text("resize", "-t", 0)
        site.reread()
        assert "cannot be read" not in said
        site.wreck()
        assert list(site.then(taken[0].hex())) == [""]


def test_false_snapshots_do_not_stop_a_resize():
    async def forge(user):
        forger = Forger(user.blocks, user.survey.seal)
        await user.blocks.put_to(0, {name_of(b"unsealed"): b"unsealed"})
        await user.blocks.pin(0, [name_of(b"unsealed")], forger.until_ns)
        assert await user.blocks.enter(0, name_of(b"unsealed"), forger.until_ns)
        tops = [(0, name_of(b"never put")), (3, forger.add(b"no node"))]
        return await forger.enter([b"no head", *map(forger.head, tops)])

    with running(0) as site, resized_by_command(site) as resize:
        before = site.planted()
        taken = site.take()
        _, *damaged = site.do(forge)
        named = {line.split()[1] for line in resize(0).splitlines() if "cannot be read in full" in line}
        assert named == {name.hex()[:12] for name in damaged}
        assert site.json("status")["contents"]["scrub"]["damaged_snapshots"] == len(damaged)
        site.wreck()
        assert site.then(taken) == before


@pytest.mark.parametrize("options", [(), ("--skip-check", "--yes")])
def test_lost_files_that_fsck_has_found_are_still_known_afterwards(options):
    def problems():
        return [one["code"] for one in site.json("status")["problem_details"]]

    with running(0) as site, resized_by_command(site) as resize:
        site.do(User.write, b"lost", b"contents")
        site.do(User.empty_server, 0)
        site.json("fsck", code=4)
        assert "FILES_UNREADABLE" in problems()
        trio.run(contents.post_missing, site.cluster, "client-1")
        resize(0, *options)
        assert {"FILES_UNREADABLE", "CONTENTS_NOT_FETCHED"} <= set(problems())
        assert upkeep_run.run_if_due(site.cluster, "client-1", "scrub").failures == 1, "a scrub is due at once"


@pytest.mark.long
@pytest.mark.parametrize("doubt", ["none", "loss", "no_admin"])
def test_gc_waits_for_index_blocks_after_a_resize_in_any_doubt(doubt, monkeypatch):
    async def lose_index(user):
        _, name = split((await user.write(b"file", DATA)).root)
        await user.blocks.condemn(0, [name], time.time_ns())
        assert all(await user.blocks.delete(0, [name], time.time_ns()))

    with running(0) as site, resized_by_command(site) as resize:
        site.do(lose_index)
        if doubt == "loss":
            (site.cluster.blocks_directory(0) / LOSS_NOTICE).touch()
        elif doubt == "no_admin":
            monkeypatch.setattr("qunfs.admin.resize.upkeep_client_here", lambda *_: None)
        resize(0, "--skip-check", "--force", "--yes")
        site.text("contents gc", code=int(doubt != "none"))


def test_a_check_that_runs_into_a_quota_keeps_the_old_servers_for_another_client(monkeypatch):
    async def hear_nothing(*_):
        """The passes bring the catalog, but neither blocks nor pins."""

    with running(0) as site, resized_by_command(site) as resize:
        before = site.planted()
        taken = site.take()
        site.do(remove_all)
        config_updates.set_quota(site.cluster.directory, OPERATOR, 1000)
        monkeypatch.setattr(BlockMover, "_copy", hear_nothing)
        said = site.text("resize", "-t", 1, "--client", OPERATOR, code=3)
        site.reread()
        assert "quota is used up" in said
        assert "cannot be read" not in resize(0)
        site.wreck()
        assert site.then(taken) == before


@pytest.mark.parametrize("excused", [0, 1])
def test_a_missing_block_waits_for_silent_old_servers_and_costs_no_other_its_pin(monkeypatch, excused):
    """A head that tells of a lost block does not tell which, so it may be another one that is missing now."""
    believed = BlockMover._believed
    check = ResizeRun._check_snapshots
    monkeypatch.setattr(BlockMover, "_believed", lambda *given: believed(*given)._replace(since_ns=0, until_ns=0))

    async def forge(user):
        forger = Forger(user.blocks, user.survey.seal)
        file = {(some_id(1), ROOT_ROW): b"\0" + name_of(b"never put")}
        await forger.forge(directory(ROOT, {}) | file, lost_blocks=excused)

    async def without_old_servers(run):
        processes.stop(run._old, range(run._old.n))
        return await check(run)

    monkeypatch.setattr(ResizeRun, "_check_snapshots", without_old_servers)
    with running(0) as site, resized_by_command(site) as resize:
        before = site.planted()
        taken = site.take("--keep", "1h")
        site.do(forge)
        assert "bring back the old block servers" in resize(3)
        assert "lacks the last cluster.toml" in site.text("status", "--check", "--timeout", 60, code=1)
        monkeypatch.setattr(ResizeRun, "_check_snapshots", None)
        said = site.text("resize", "--skip-check", "--yes")
        site.reread()
        assert ("contents scrub" in said, "you may remove" in said, "waiting" in said) == (True, False, False)
        site.wreck()
        assert site.then(taken) == before
