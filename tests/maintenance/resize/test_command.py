"""These tests run ``qunfs resize`` on one machine, as its users do."""

import errno
import fcntl
import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import msgpack
import pytest
import trio

import qunfs as api
from qunfs import cluster
from qunfs.admin import config_following
from qunfs.admin.health.probe import COUNTER
from qunfs.admin.servers import running_here
from qunfs.bench.jobs import tree_dump
from qunfs.client.driver.client import open_client
from qunfs.cluster import history, resizing
from qunfs.cluster.file import parse, text_of
from qunfs.cluster.keys import lock_directory
from qunfs.host import processes
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.model.quorum import threshold
from qunfs.registers.variants import a_masking
from tests.maintenance.resize.commands import killed_when, running
from tests.support import bank
from tests.support.client_machines import client_machine
from tests.support.clusters import ASYNC, mounted
from tests.support.commands import reported
from tests.support.disks import disk
from tests.support.programs import done, eventually, needs_fuse, qunfs, said
from tests.support.shelf import append, contents, shelf

pytestmark = pytest.mark.long


def lose_the_copy(directory):
    new = cluster.load(directory).sets()[1]
    processes.stop(new, [0])
    shutil.rmtree(new.data_directory(0))


def status(directory):
    code, told = reported("status", directory)
    assert code == 0, told
    return told


@pytest.mark.full
def test_the_file_of_a_resize_reads_back_and_is_the_same_for_both_sets(tmp_path):
    before = cluster.create(tmp_path / "c", b=0, contents="replicated")
    during = resizing.begin(before.directory, threshold(1))
    old, new = during.sets()
    assert (old.servers, new.n, new.label(3)) == (before.servers, 6, "2.3")
    assert text_of(old) == text_of(new) == (before.directory / "cluster.toml").read_text()
    assert history.link_of(old) == history.link_of(new) != history.link_of(before)
    assert len({address for one in (old, new) for server in one.servers for address in server.addresses}) == 14
    after = resizing.end(before.directory, switch=True)
    assert (after.servers, after.resize, after.label(3)) == (new.servers, None, "2.3")
    assert history.follows(after, before)
    assert after.highest_index == before.highest_index
    assert parse(tmp_path / "c/cluster.toml", text_of(after).encode()) == after


@pytest.mark.full
def test_the_first_release_may_have_notes_with_the_names_of_a_resize(tmp_path):
    made = cluster.create(tmp_path / "c", b=0)
    text = text_of(made).replace(f"protocol = {made.protocol}\n", 'server_set = 5\nresize = "in May"\n')
    assert parse(tmp_path / "c/cluster.toml", text.encode()).sets()[-1].label(0) == "0"


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (("-b", 20), "too many"),
        (("-b", 2, "-t", 1), "t"),
        (("-b", 1, "--servers", "127.0.0.1:9"), "6"),
        (("-b", 0, "--servers", "nowhere"), "HOST:PORT"),
        (("-b", 1), "qunfs up"),
    ],
)
def test_what_cannot_be_done_changes_nothing(tmp_path, words, why):
    made = cluster.create(tmp_path / "c", b=0)
    assert why in said("resize", made.directory, *words, code=1)
    assert cluster.load(made.directory) == made


@pytest.mark.full
def test_all_servers_use_the_final_file_and_the_record_has_the_pause(tmp_path):
    c = tmp_path / "c"
    with running(c):
        before = {"b": 0, "t": 0, "n": 1, "pause_s": None}
        assert reported("resize", c) == reported("resize", c, "-t", 1, "--dry-run") == (0, before)
        code, record = reported("resize", c, "-t", 1)
        assert record.pop("pause_s") is not None
        assert (code, record) == (0, {"b": 0, "t": 1, "n": 4})
        after = cluster.load(c)
        records = [processes.replica(after, server).record for server in range(after.n)]
        assert {(one.reads, one.version) for one in records} == {(1, after.version)}


@pytest.mark.full
@needs_fuse
def test_a_mount_keeps_its_files_and_its_lock_up_and_down(tmp_path):
    c = tmp_path / "c"
    with (
        running(c, contents="replicated"),
        mounted(c, tmp_path / "m", lazily=True) as m,
        mounted(c, tmp_path / "o", "--client", "client-2", lazily=True) as other,
    ):
        assert "dry run" in said("resize", c, "-b", 1, "--dry-run")
        assert cluster.load(c).version == 1
        (m / "gone").touch()
        (m / "gone").unlink()
        with (m / "held").open("wb", buffering=0) as held:
            os.setxattr(held.fileno(), "user.long", value := os.urandom(60_000))
            fcntl.flock(held, fcntl.LOCK_EX)
            inode = os.fstat(held.fileno()).st_ino
            for b, n in ((1, 6), (0, 1)):
                before = cluster.load(c)
                assert f"has b={b}" in said("resize", c, "-b", b)
                assert (status(c)["n"], running_here(before)) == (n, [])
                held.write(b"more")
                os.fsync(held.fileno())
                assert (other / "held").stat().st_ino == inode
                assert os.getxattr(other / "held", "user.long") == value
                with (other / "held").open("rb") as rival, pytest.raises(OSError, match=os.strerror(errno.EAGAIN)):
                    fcntl.flock(rival, fcntl.LOCK_SH | fcntl.LOCK_NB)
        assert (os.listdir(other), (m / "held").read_bytes()) == (["held"], b"moremore")
        assert "no resize is under way" in said("resize", c, "-b", 0)
        assert not (c / "resize").exists()
        assert "no faults" in (checked := said("fsck", c))
        assert "useless" not in checked


@pytest.mark.full
@needs_fuse
def test_a_sealed_cluster_says_so_and_can_be_cancelled(tmp_path):
    c = tmp_path / "c"
    with running(c) as before, mounted(c, tmp_path / "m", lazily=True) as m, ThreadPoolExecutor() as pool:
        killed_when("begun", c, "-t", 1)
        assert status(c)["resize"]["names"] == {"b": 0, "t": 0, "n": 1}
        assert "HEALTHY" in said("status", c, "--check", "--timeout", 60)
        assert "a resize is under way" in said("client", "add", c, "carol", code=1)
        assert "another resize is under way" in said("resize", c, "-b", 2, code=1)
        killed_when("sealed", c)
        new = cluster.load(c).sets()[1]
        waiting = pool.submit((m / "made").mkdir)
        assert status(c)["resize"]["stage"] == "sealed"
        assert f"qunfs resize {c}" in said("status", c, "--check", "--timeout", 2, code=2)
        done("down", c)
        done("up", c, *ASYNC)
        assert (status(c)["resize"]["stage"], waiting.done()) == ("sealed", False)
        (new.server_directory(0) / "blocks").symlink_to(tmp_path / "disk")
        told = said("resize", c, "--cancel")
        assert ("cancelled" in told, f"stays in {tmp_path / 'disk'}" in told) == (True, True)
        waiting.result()
        assert (cluster.load(c).servers, running_here(new)) == (before.servers, [])
        assert os.listdir(c / "servers") == ["0"]
        done("resize", c, "-t", 1)
        assert (os.listdir(m), status(c)["resize"]) == (["made"], None)


@needs_fuse
def test_after_the_decision_there_is_no_way_back(tmp_path):
    c = tmp_path / "c"
    with running(c) as before, mounted(c, tmp_path / "m", lazily=True) as m:
        (m / "early").mkdir()
        killed_when("decided", c, "-t", 1)
        assert "the switch has begun" in said("resize", c, "--cancel", code=1)
        killed_when("switched", c)
        assert os.listdir(m) == ["early"]
        done("resize", c)
        eventually(lambda: not running_here(before))
        assert not (c / "resize").exists()


@needs_fuse
def test_a_mount_without_the_file_is_waited_for_or_says_what_it_lacks(tmp_path):
    c = tmp_path / "c"
    there = tmp_path / "there"
    with running(c), ThreadPoolExecutor() as pool:
        shutil.copytree(c / "clients/client-2", there / "clients/client-2")
        shutil.copy(c / "cluster.toml", there)
        with mounted(there, tmp_path / "m", lazily=True) as m:
            (m / "early").mkdir()
            with lock_directory(there):  # The mount cannot install the servers' file meanwhile.
                assert "for client-2 to follow" in said("resize", c, "-t", 1, code=3)
                done("resize", c, "--force")
                waiting = pool.submit((m / "late").mkdir)
                (log,) = (there / "log").iterdir()
                eventually(lambda: "if the cluster was resized, bring its newest cluster.toml" in log.read_text())
                shutil.copy(c / "cluster.toml", there)
                waiting.result()
            assert sorted(os.listdir(m)) == ["early", "late"]


@pytest.mark.full
def test_a_program_on_another_machine_takes_both_files_from_the_servers(tmp_path, monkeypatch):
    monkeypatch.setattr(config_following, "POLL_EVERY_S", 0.2)
    c = tmp_path / "c"

    async def run(there):
        async with api.connect(there) as client:
            await trio.to_thread.run_sync(done, "resize", c, "-t", 1)
            await trio.to_thread.run_sync(eventually, lambda: cluster.load(there.directory).n == 4)
            assert (await client.nfs.getattr(SUPERUSER, api.ROOT)).status == 0

    with running(c) as before:
        trio.run(run, client_machine(before, tmp_path / "there"))

        # Upkeep has no running client that would have moved to the new servers.
        halfway = client_machine(cluster.load(c), tmp_path / "halfway").directory
        shutil.copy(tmp_path / "there" / "cluster.toml.old", halfway / "cluster.toml")
        assert cluster.load(halfway).resize
        assert config_following.ConfigFollower("client-1").latest(cluster.load(halfway)).resize is None


@pytest.mark.full
@pytest.mark.parametrize("step", ["sealed", "decided"])
def test_new_servers_that_have_lost_the_copy_get_it_again(tmp_path, step):
    async def count(directory):
        """Return how many checks the cluster remembers."""
        async with open_client(cluster.load(directory), None, REGISTRY) as core:
            (answer,) = await core.query(Call("counter.fetch", ((COUNTER, COUNTER_TYPE),), NO_ARGUMENT, SUPERUSER))
        return msgpack.unpackb(answer.value)

    c = tmp_path / "c"
    with running(c, t=1):
        done("status", c, "--check", "--timeout", 60)
        killed_when(step, c, "-t", 0)
        lose_the_copy(c)
        assert "have lost what was copied" in said("resize", c, "--force")
        assert "HEALTHY" in said("status", c, "--check", "--timeout", 60)
        assert trio.run(count, c) == 2


def test_no_force_ends_a_resize_whose_open_servers_have_lost_the_copy(tmp_path):
    c = tmp_path / "c"
    with running(c, t=1):
        done("status", c, "--check", "--timeout", 60)
        killed_when("open", c, "-t", 0)
        lose_the_copy(c)
        ended = qunfs("resize", c, "--force")
        assert ended.returncode == 1
        assert "keep the old servers" in ended.stderr
        assert cluster.load(c).resize is not None


def test_no_force_brings_a_cancelled_resize_back(tmp_path):
    c = tmp_path / "c"
    with running(c, t=1):
        killed_when("sealed", c, "-t", 0)
        begun = (c / "cluster.toml").read_bytes()
        done("resize", c, "--cancel")
        cancelled = (c / "cluster.toml").read_bytes()
        (c / "cluster.toml").write_bytes(begun)
        assert "which it would undo" in qunfs("reload", c, "--force").stderr
        (c / "cluster.toml").write_bytes(cancelled)
        assert "HEALTHY" in said("status", c, "--check", "--timeout", 60)


def test_users_objects_and_registers_move(tmp_path):
    made = api.create_cluster(tmp_path / "c", b=0)

    async def use():
        async with api.connect(made) as client:
            await client.call(append, "books", "first")
            async with api.open_registers(made) as registers:
                await registers.write("mine", b"value")
            await trio.to_thread.run_sync(killed_when, "begun", made.directory, "-t", 1)
            async with api.open_registers(cluster.load(made.directory)) as registers:
                await registers.write("late", b"during the resize")
            await trio.to_thread.run_sync(done, "resize", made.directory)
            async with api.open_registers(cluster.load(made.directory)) as registers:
                assert [await registers.read(name) for name in ("mine", "late")] == [b"value", b"during the resize"]
            async with api.open_registers(cluster.load(made.directory), a_masking(1)) as registers:
                await registers.write("wide", b"needs four servers")
            refusal = await trio.to_thread.run_sync(lambda: said("resize", made.directory, "-t", 0, code=1))
            assert "--drop-registers" in refusal
            assert cluster.load(made.directory).resize is None
            await trio.to_thread.run_sync(done, "resize", made.directory, "-t", 0, "--drop-registers")
            async with api.open_registers(cluster.load(made.directory)) as registers:
                assert await registers.read("mine") == b"value"
            await client.call(append, "books", "second")
            return await client.call(contents, "books")

    try:
        api.start_cluster(made, types=[shelf], durability="async")
        assert trio.run(use) == {"items": ["first", "second"]}
    finally:
        api.stop_cluster(made)
    assert not running_here(cluster.load(made.directory))


def test_accounts_keep_their_owners_through_a_resize_a_dump_and_a_load(tmp_path):
    old, new = (api.create_cluster(tmp_path / name, b=0) for name in "cd")

    async def pay(made, *, opens=False):
        async with api.connect(made, "client-1") as owner, api.connect(made, "client-2") as other:
            if opens:
                await owner.call(bank.open_account, "a")
                await other.call(bank.open_account, "b")
            with pytest.raises(api.MethodError, match="PermissionError"):
                await other.call(bank.transfer, ["a", "b"], 1)
            await owner.call(bank.transfer, ["a", "b"], 10)
            return await other.call(bank.balances, ["a", "b"])

    try:
        for made in (old, new):
            api.start_cluster(made, types=[bank.account], durability="async")
        assert trio.run(lambda: pay(old, opens=True)) == [90, 110]
        done("resize", old.directory, "-t", 1)
        assert trio.run(pay, cluster.load(old.directory)) == [80, 120]
        done("dump", old.directory, tmp_path / "dump")
        assert "indexes" in said("load", tmp_path / "dump", new.directory)
        assert trio.run(pay, cluster.load(new.directory)) == [70, 130]
    finally:
        for made in (old, new):
            api.stop_cluster(made)


def test_a_large_directory_arrives_whole(tmp_path):
    c = tmp_path / "c"
    tree_dump.write(tmp_path / "in.dump", 5000, 5000)
    with running(c):
        done("load", tmp_path / "in.dump", c)
        done("dump", c, tmp_path / "before.dump")
        done("resize", c, "-t", 1)
        done("dump", c, tmp_path / "after.dump")
        assert "no faults" in said("fsck", c)
    before, after = ((tmp_path / f"{name}.dump").read_text().splitlines()[1:-1] for name in ("before", "after"))
    assert len(before) > 5000
    assert after == before


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount small disks")
def test_other_disks_are_asked_for_and_a_full_one_stops_nobody(tmp_path):
    c = tmp_path / "c"
    made = cluster.create(c, b=0, contents="replicated")
    (tmp_path / "large").mkdir()
    made.blocks_directory(0).symlink_to(tmp_path / "large")
    done("up", c, *ASYNC)
    try:
        done("snapshot", "take", c)
        assert "other disks" in said("resize", c, "-t", 1, code=3)
        new = cluster.load(c).sets()[1]
        assert not running_here(new)
        with disk(tmp_path / "small", "size=64m") as small:
            for server in range(new.n):
                (small / str(server)).mkdir()
                new.blocks_directory(server).symlink_to(small / str(server))
            told = said("resize", c, code=1)
            assert "its disk is too small" in told
            assert "mounts keep working" in told
            done("resize", c, "--cancel")
        assert "HEALTHY" in said("status", c, "--check", "--timeout", 60)
    finally:
        done("down", c)
