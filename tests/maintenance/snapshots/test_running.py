"""These tests use snapshots as users do: through processes, mounts and upkeep."""

import errno
import os
import re
import subprocess
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.admin.servers import stop_upkeep
from qunfs.cluster import Cluster
from qunfs.cluster.times import parse_times
from qunfs.daemons import upkeep_run
from qunfs.maintenance.upkeep import schedule
from qunfs.server.blocks.supervisor import require_running
from tests.maintenance.snapshots.processes import in_the_foreground, seen, up
from tests.support.clusters import mounted
from tests.support.commands import reported
from tests.support.disks import disk
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_tcp import Link
from tests.support.programs import done, eventually, said
from tests.support.prometheus import address_in, get
from tests.support.rfc1813 import GUARDED
from tests.support.snapshot_cluster import LARGE, SnapshotCluster, remove_all
from tests.support.syscalls import refused
from tests.support.upkeep_cluster import User, total

pytestmark = pytest.mark.full


as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users and mount small disks")


async def by_nfs(server: subprocess.Popen, strange: bytes | None = None) -> bytes:
    """Read a file, fail to make one, and return the handle of the root."""
    port = int(re.search(r"port=(\d+)", server.stdout.readline())[1])
    with trio.socket.socket() as sock:
        await sock.connect(("127.0.0.1", port))
        link = Link(sock, Caller(None))
        top = ok(await link.call("mnt", b"/")).handle
        file = ok(await link.call("lookup", ok(await link.call("lookup", top, b"d")).handle, b"large")).handle
        assert ok(await link.call("read", file, 300_000, 999)).data == LARGE[300_000:300_999]
        assert (await link.call("create", top, b"f", (GUARDED, {}))).status == "ROFS"
        assert strange is None or (await link.call("getattr", strange)).status == "STALE"
    return top


def problems(made: Cluster) -> list[str]:
    return reported("status", made.directory, "--check", "--timeout", 60)[1]["problems"]


@as_root
def test_a_snapshot_is_read_after_all_was_destroyed_with_a_liar_and_without_replicas(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=1, contents="replicated")
    with up(made) as site:
        site.planted()
        with mounted(made.directory, tmp_path / "m") as live:
            before = seen(live)
            first = site.take()
            second = site.take()
            (live / "d/large").write_bytes(b"pay")
        assert "crash-consistent" not in site.text("snapshot list").splitlines()[1]
        assert site.wreck()
    assert "qunfs contents serve" in said("snapshot", "list", made.directory, code=1)
    own = sorted(made.contents_directory("client-1").rglob("*"))
    with in_the_foreground("contents", "serve", made.directory):
        require_running(made, range(made.n))
        with site.liar(2, "wrong"):
            with mounted(made.directory, tmp_path / "old", "-o", f"snapshot={first}") as old:
                assert seen(old) == before
                assert os.statvfs(old).f_flag & (wanted := os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV) == wanted
                look = ["setpriv", "--regid=6", "--clear-groups", "--reuid", "9", "ls"]
                codes = [
                    subprocess.run([*look, path], cwd=old, capture_output=True, check=False).returncode
                    for path in ("d", "d/\udcff\n")
                ]
                assert codes == [0, 2]
            handle = None
            for name in (first, second):
                with in_the_foreground("nfs", made.directory, "--snapshot", name, "--listen", "127.0.0.1:0") as server:
                    handle = trio.run(by_nfs, server, handle)
        assert sorted(made.contents_directory("client-1").rglob("*")) == own

        new = cluster.create(tmp_path / "d", b=0).directory
        done("dump", made.directory, tmp_path / "dump", "--snapshot", first)
        done("contents", "enable", new, "--key", made.client_directory("client-1") / "contents.key")
        with up(cluster.load(new)) as other:
            done("load", tmp_path / "dump", new)
            done("contents", "scrub", new, "--quick", "--from", made.directory)
            with mounted(other.cluster.directory, tmp_path / "new") as again:
                assert seen(again) == before


def test_local_files_are_reported_and_not_taken_from_the_clients_folder(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    with up(made):
        with mounted(made.directory, tmp_path / "m") as live:
            (live / "local").write_text("today's")
        done("contents", "enable", made.directory)
        done("client", "add", made.directory, "plain", "--squash", "root")
        site = SnapshotCluster(cluster.load(made.directory))
        assert site.json("snapshot take", code=4)["local_files"] == 1
        with mounted(made.directory, tmp_path / "old", "-o", "snapshot=latest") as old, refused(errno.EREMOTE):
            (old / "local").read_text()
        assert "were local" in site.text("snapshot restore", "latest", "/local", "--to", "/other", code=4)
        words = ("mount", made.directory, tmp_path / "old", "-o", "snapshot=latest", "--client", "plain")
        assert "may not act for root" in said(*words, code=1)
        assert site.json("status", "--client", "plain")["contents"]["snapshots"]["count"] == 1


def test_upkeep_follows_a_new_schedule_and_missed_snapshots_show(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated", times=parse_times("gc_every=off,scrub_every=off"))
    with up(made, "--metrics", 0) as site:
        site.text("snapshot schedule", "2s:5m", "1d:40d")
        site.reread()
        found = eventually(lambda: site.json("snapshot list")["snapshots"], lambda found: len(found) >= 3)
        assert [round(one["until"] - one["time"], -2) for one in found[:1]] == [40 * 86400]
        assert 300 in [round(one["until"] - one["time"], -2) for one in found]
        _, page = get(address_in(made.directory / "log/upkeep.log"))
        assert re.search(r'^qunfs_upkeep_last_success_seconds.*task="snapshot"} [1-9]', page, re.MULTILINE)
        done("client", "remove", made.directory, "client-1", "--yes")
        eventually(lambda: site.json("snapshot list")["snapshots"][-1]["clients"] == ["client-2"])
        stop_upkeep(made)
        assert eventually(lambda: problems(made))[0].startswith("no snapshot has been taken since")
        site.text("snapshot schedule", "off")
        assert not problems(made)


def test_lost_segments_show_and_make_upkeep_scrub(tmp_path: Path, monkeypatch) -> None:
    made = cluster.create(tmp_path / "c", b=1, contents="replicated")
    with up(made) as site:
        stop_upkeep(made)
        before = site.planted()
        taken = site.take()
        monkeypatch.setattr(schedule, "_HURRIED_S", 0.0)
        assert not (first := upkeep_run.run_if_due(made, "client-1", "scrub")).has_run
        for segment in made.directory.glob("servers/[01]/blocks/*.segment"):
            segment.unlink()
        told = {line[:30] for line in problems(made)}
        told -= {f"block server {s}: did not return" for s in (0, 1)}  # Its own block may be among the lost.
        assert told == {f"block server {s}: has lost block" for s in (0, 1)}
        assert "has lost blocks" in (made.directory / "log/server-0.log").read_text()
        early = upkeep_run.run_if_due(made, "client-1", "scrub")
        assert (early.took_s > 0, early.failures, early.since) == (True, 0, first.since)
        assert not problems(made)
        assert site.then(taken) == before


@as_root
def test_full_disks_stay_manageable(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    file = made.directory / "cluster.toml"
    file.write_text(file.read_text().replace(f"reserve_bytes = {made.reserve_bytes}", "reserve_bytes = 0"))
    with disk(tmp_path / "small", "size=40m") as small:
        made.blocks_directory(0).symlink_to(small)
        with up(cluster.load(made.directory)) as site:
            site.do(User.write, b"large", data := os.urandom(12 << 20))
            taken = site.take()
            assert not problems(made)
            (small / "other").write_bytes(bytes(site.do(lambda user: user.blocks.usage(0)).free - (3 << 20)))
            assert "are full" in site.text("snapshot take", code=1)
            causes = [line.split(";")[0] for line in problems(made)]
            assert causes == ["block servers are short of free space"]
            with refused(errno.ENOSPC):
                (small / "other").write_bytes(bytes(40 << 20))
            assert "qunfs snapshot drop" in site.text("snapshot take", code=1)
            assert not any("qunfs snapshot drop" in line for line in problems(made)), "no file was removed yet"
            site.do(remove_all)
            assert "snapshots hold 12." in site.text("contents gc", "--grace", "0", "--yes")
            assert "they alone held 12." in site.text("status", "--verbose")
            assert any("qunfs snapshot drop" in line for line in problems(made))
            site.json("snapshot restore", taken, "/large")
            assert site.do(User.read, b"large") == data
            site.do(remove_all)
            site.json("snapshot drop", "--since", "1h ago", "--yes")
            site.reread()
            assert total(site.collect_at_once(), "deleted_bytes") > 12 << 20
            site.take()
