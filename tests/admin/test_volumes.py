"""Volumes as their users meet them: commands, mounts, exports and the limit on growth."""

import errno
import json
import os
import re
import shutil
import subprocess
import time
from dataclasses import replace

import pytest
import trio

from qunfs import cluster, connect
from qunfs.admin.health import advice
from qunfs.admin.health.codes import Code, Problem
from qunfs.admin.health.problems import problems
from qunfs.base.exception_groups import main_error
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import config_diff, config_updates
from qunfs.host import mounts, processes
from qunfs.maintenance.upkeep import job_records, notices
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.protocol.model.errors import LocalError, OperationRefused
from tests.support.clusters import mounted, up
from tests.support.commands import here
from tests.support.health_views import view_of
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_host import NfsHost, machine_apart
from tests.support.nfs_tcp import Link
from tests.support.nlm_client import DENIED, GRACE, GRANTED, Client
from tests.support.programs import QUNFS, done, eventually, said, skip_without_fuse

pytestmark = pytest.mark.full


MIB = 1 << 20
local_only = pytest.mark.parametrize("site", ["local"], indirect=True)


class VolumeCluster(NfsHost):
    """A cluster with one replica.  ``whole`` is a write-back mount of an unconfined client."""

    def __init__(self, base, contents):
        super().__init__(base, contents=contents)
        self.base = base
        self.c = self.cluster.directory
        self.whole = base / "client-1"

    def add(self, name, *options):
        assert here("client", "add", self.c, name, "--volume", f"/teams/{name}", *options)[0] == 0
        return self.whole / "teams" / name

    def quota(self, name, size):
        assert here("client", "quota", self.c, name, "--size", size)[0] == 0

    def mounted(self, name, *options):
        return mounted(self.c, self.base / name, "--client", name, *options)

    def logs(self, name):
        return "".join(path.read_text() for path in self.c.glob(f"log/*-{name}.log"))


@pytest.fixture(scope="module", params=["local", "replicated"])
def site(request, tmp_path_factory):
    skip_without_fuse()
    if os.geteuid() != 0:
        pytest.skip("new volumes belong to root")
    site = VolumeCluster(tmp_path_factory.mktemp("volumes"), request.param)
    with up(site.c), site.mounted("client-1", "-o", "writeback"):
        yield site


def refusal(*words):
    try:
        code, *output = here(*words)
    except (LocalError, ExceptionGroup) as error:
        return str(main_error(error))
    assert code != 0
    return " ".join("".join(output).split())


@local_only
def test_a_refused_client_leaves_nothing_behind(site):
    taken = site.add("taken", "--squash", "root", "--uids", "1000-1999", "--gids", "50-60")
    assert (taken.stat().st_uid, taken.stat().st_gid) == (1000, 50)
    (site.whole / "link").symlink_to("full")
    (site.whole / "full").mkdir()
    (site.whole / "full/file").touch()
    for name, path, reason in [
        ("new", "/full", "/full is not empty"),
        ("new", "/full/file/x", "/full/file is not a directory"),
        ("new", "/link/x", "/link is a symbolic link"),
        ("new", "/teams/taken/x", "/teams/taken is a volume"),
        ("new", "//.", "the root cannot"),
        ("new", "/x/../y", "without '..'"),
        ("new", "x", "from the root"),
        ("new", "/x/" + "y" * 256, "255 bytes"),
        ("client-2", "/x", "already exists"),
        ("taken", "/teams/taken", "already exists"),
        ("a/b", "/x", "a/b"),
    ]:
        assert reason in refusal("client", "add", site.c, name, "--volume", path)
    assert not list(site.whole.rglob("x"))
    assert not (site.c / "clients/new").exists()


@local_only
def test_new_directories_belong_to_the_owner_of_the_root(site):
    def give_root_to(uid, gid):
        with site.mounted("client-2") as root:
            os.chown(root, uid, gid)

    give_root_to(1234, 56)
    try:
        assert here("client", "add", site.c, "own", "--volume", "/own/top")[0] == 0
    finally:
        give_root_to(0, 0)
    for path in (site.whole / "own", site.whole / "own/top"):
        assert (path.stat().st_uid, path.stat().st_gid) == (1234, 56)


def test_commands_and_programs_start_at_the_volume(site):
    top = site.add("ann")
    number = top.stat().st_ino
    assert f"ann is confined to volume {number}" in here("client", "list", site.c)[1]
    assert json.loads(here("client", "list", site.c, "--json")[1])["clients"][-1]["volume"] == str(number)
    assert "reads and writes work" in done("status", site.c, "--check", "--client", "ann")
    assert here("status", site.c, "--client", "ann")[0] == 0
    shown = here("inspect", site.c, "/", "--client", "ann")[1]
    assert f"{number:016x}" in shown
    assert "is ann" in shown
    assert "confined" in refusal("fsck", site.c, "--client", "ann")

    async def root():
        async with connect(cluster.load(site.c), "ann") as client:
            return client.root

    assert trio.run(root) == number
    top.rmdir()
    (site.base / "gone").mkdir()
    assert "volume of client ann was removed" in said("mount", site.c, site.base / "gone", "--client", "ann", code=1)
    assert "volume of client ann was removed" in refusal("status", site.c, "--check", "--client", "ann")


@local_only
def test_an_existing_client_gets_another_volume_and_keeps_the_rest(site):
    def listed():
        return next(
            one for one in json.loads(here("client", "list", site.c, "--json")[1])["clients"] if one["name"] == "kim"
        )

    top = site.add("kim", "--uids", "0-1999")
    site.quota("kim", "1G")
    before = cluster.load(site.c).client("kim")
    assert listed()["volume_path"] == "/teams/kim"
    assert "--uids" in refusal("client", "add", site.c, "kim", "--volume", "/kim", "--uids", "0-5")
    assert "already exists" in refusal("client", "add", site.c, "kim")
    assert not (site.whole / "kim").exists()
    with site.mounted("kim") as own:
        assert here("client", "add", site.c, "kim", "--volume", "/kim", "--rights", "rw")[0] == 0
        with pytest.raises(PermissionError):
            (own / "late").touch()
        eventually(lambda: any(one.statistics.get(mounts.VOLUME_CHANGED) for one in mounts.records(site.cluster)))
        assert "another volume" in " ".join(here("status", site.c)[1].split())
    assert "mount again" in site.logs("kim")
    assert cluster.load(site.c).client("kim") == replace(before, volume=(site.whole / "kim").stat().st_ino)
    with site.mounted("kim") as own:
        (own / "new").touch()
    assert (os.listdir(top), os.listdir(site.whole / "kim")) == ([], ["new"])
    (site.whole / "kim").rename(site.whole / "teams/renamed")
    assert listed()["volume_path"] == "/teams/renamed"
    shutil.rmtree(site.whole / "teams/renamed")
    assert listed()["volume_path"] is None


def test_a_confined_client_pushes_with_only_its_own_keys(tmp_path):
    skip_without_fuse()
    c = cluster.create(tmp_path / "c", b=0, clients=1).directory
    own = tmp_path / "own"
    with up(c):
        assert here("client", "add", c, "ann", "--volume", "/ann")[0] == 0
        with mounted(c, tmp_path / "m", "--client", "ann") as top:
            (top / "d").mkdir(0o700)
            for name in ("d/file", "d/missing"):
                (top / name).write_text(name)
            missing = (top / "d/missing").stat().st_ino
            subprocess.run(["chown", "-R", "1000:1000", top], check=True)
        next(c.glob(f"clients/ann/contents/data/*/{missing:016x}*")).unlink()
        with config_updates.locked(c) as old:
            config_updates.commit(old, clients=(old.clients[0], replace(old.clients[1], squash="root")))
        done("contents", "enable", c)
        shutil.copytree(c / "clients/ann", own / "clients/ann")
        shutil.copy(c / "cluster.toml", own)
        code, output = here("contents", "push", own, "--json")
        assert (code, json.loads(output)["files"], list(json.loads(output)["left"])) == (4, 1, ["/d/missing"])
        with mounted(c, tmp_path / "m") as top:
            assert (top / "ann/d/file").read_text() == "d/file"
        assert not re.search("qunfs (contents|snapshot)", here("status", own, "--verbose")[1])
        assert "qunfs snapshot schedule" in here("status", c, "--verbose")[1]
        assert "/ann" not in here("client", "list", own, "--json")[1]
    assert json.loads(here("client", "list", c, "--json")[1])["clients"][1]["volume_path"] is None


@pytest.mark.parametrize("code", Code)
def test_no_remedy_tells_a_confined_client_to_run_an_admins_command(made, monkeypatch, code):
    monkeypatch.setattr(advice, "problems", lambda _: [Problem(code, None, "it fails", steps=code.steps)])
    admin = made.client()
    (for_admin,) = advice.advised(view_of(made, client=admin))
    assert for_admin.remedy == code.remedy.replace(" DIR", f" {made.directory}")
    (for_confined,) = advice.advised(view_of(made, client=replace(admin, volume=1)))
    assert set(re.findall(r"qunfs (\w+)", for_confined.remedy)) <= {"accept", "handover"}


def test_a_mount_shows_only_the_volume(site):
    top = site.add("bob")
    outside = site.whole / "moved"
    site.quota("bob", "64M")
    outside.write_text("text")
    with pytest.raises(OSError, match="cross-device"):
        outside.rename(top / "moved")
    subprocess.run(["mv", outside, top], check=True)
    assert (top / "moved").read_text() == "text"
    with site.mounted("bob") as own:
        script = "mkdir -p a/b c; mv a/b c; head -c 4M /dev/urandom >c/f; sync c/f; flock c/f ls -laR"
        subprocess.run(["sh", "-ec", script], cwd=own, check=True)
        assert sorted(os.listdir(own)) == ["a", "c", "moved"]
        if site.cluster.replicates_contents:
            assert (own / "moved").read_text() == "text"
            eventually(lambda: shutil.disk_usage(own), lambda df: df.total == 64 * MIB and df.used // MIB == 4)
            assert shutil.disk_usage(site.whole).total > 64 * MIB
    with site.mounted("bob", "-o", "subdir=/c,writeback") as own:
        (own / "f").rename(own / "g")
        assert sorted(os.listdir(own)) == ["b", "g"]
    assert site.logs("bob")
    assert not re.search("Traceback|ERROR|refuse|failed", site.logs("bob"))


def test_an_export_shows_only_the_volume(site):
    (site.add("eve") / "d").mkdir()
    site.quota("eve", "64M")

    async def browse(port):
        with trio.socket.socket() as sock:
            await sock.connect(("127.0.0.1", port))
            link = Link(sock, Caller(None))
            top = ok(await link.call("mnt", b"/")).handle
            assert (await link.call("mnt", b"/teams")).status != "OK"
            assert ok(await link.call("lookup", top, b"..")).handle == top
            below = ok(await link.call("lookup", top, b"d")).handle
            assert ok(await link.call("lookup", below, b"..")).handle == top
            entries = ok(await link.call("readdirplus", top, 0, 0, 8192, 8192)).entries
            assert [one.name for one in entries] == [b".", b"..", b"d"]
            assert entries[0].fileid == entries[1].fileid
            inside, outside = ((site.whole / path).stat().st_ino.to_bytes(8) for path in ("teams/eve/d", "teams"))
            assert (await link.call("getattr", below.replace(inside, outside))).status != "OK"
            return ok(await link.call("fsstat", top)).tbytes

    export = "/ localhost(rw,no_root_squash,insecure)"
    with site.nfs("--listen", "127.0.0.1:0", "--client", "eve", "--export", export) as server:
        port = int(re.search(r"port=(\d+)", server.mount_command())[1])
        eventually(lambda: (trio.run(browse, port) == 64 * MIB) == site.cluster.replicates_contents)
        assert server.end() == 0


def test_an_export_of_a_volume_grants_locks(tmp_path):
    def lock(client):
        return machine.ask(client.nlm, 22, client.locking()).uint()  # NM_LOCK, because this client runs no statd.

    with machine_apart(tmp_path) as machine:
        eventually(lambda: machine.qunfs("status", "--check").returncode == 0)
        assert machine.run(*QUNFS, "client", "add", machine.cluster.directory, "ann", "--volume", "/a").returncode == 0
        export = "/ 127.0.0.0/8(rw,no_root_squash,insecure)"
        with machine.nfs("--client", "ann", "--portmapper", "serve", "--export", export) as server:
            server.mount_command()
            one = Client(2049, machine.ask(Client(2049).create, b"f"))
            assert eventually(lambda: lock(one), lambda status: status != GRACE) == GRANTED
            assert lock(replace(one, svid=2)) == DENIED


def can_grow(directory, size=60_000):
    path = directory / os.urandom(8).hex()
    try:
        os.mknod(path)
        os.setxattr(path, "user.a", bytes(size))
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True


@local_only
@pytest.mark.long(cases=["queued-options1-local"])
@pytest.mark.parametrize(("name", "options"), [("plain", ()), ("queued", ("-o", "writeback"))])
def test_the_growth_limit_stops_one_client_until_it_removes_files_or_gets_more(site, name, options):
    site.add(name)
    site.quota(name, "1M")
    with site.mounted(name, *options) as own:
        assert not all(can_grow(own, 3500 if options else 60_000) for _ in range(2000))  # Only small updates queue.
        assert can_grow(site.whole)
        assert "daily allowance" in site.logs(name)
        assert f"client {name} has used" in refusal("status", site.c, "--check")
        processes.stop(cluster.load(site.c), [0])
        done("up", site.c)
        assert not all(can_grow(own) for _ in range(10))
        for path in list(own.iterdir()):
            path.unlink()
        eventually(lambda: can_grow(own))
        assert not all(can_grow(own) for _ in range(100))
        site.quota(name, "1G")
        eventually(lambda: can_grow(own))


@pytest.mark.long
@pytest.mark.parametrize(("name", "options"), [("lowered", ()), ("lowered-queued", ("-o", "writeback"))])
def test_a_lowered_quota_leaves_reading_removing_and_truncating(site, name, options):
    inside = site.add(name)
    with site.mounted(name, *options) as own:
        data = os.urandom(40 * MIB)
        (own / "large").write_bytes(data)
        (own / "directory").mkdir()
        assert all(can_grow(own) for _ in range(170))
        site.quota(name, "1M")
        eventually(lambda: os.statvfs(own).f_ffree == 0)
        assert not can_grow(own)
        (own / "large").chmod(0o600)
        subprocess.run(["flock", own / "large", "true"], check=True, timeout=60)
        os.truncate(own / "large", 39 * MIB + 1)
        assert (own / "large").read_bytes() == data[: 39 * MIB + 1]
        (own / "large").unlink()
        (own / "directory").rmdir()
        for path in list(inside.iterdir()):
            path.unlink()
        eventually(lambda: os.statvfs(own).f_ffree > 0.9 * os.statvfs(own).f_files)
        assert can_grow(own)


@local_only
def test_an_export_shows_its_allowance_and_removes_beyond_it(site):
    site.add("exported")
    site.quota("exported", "1M")
    with site.mounted("exported") as own:
        assert not all(can_grow(own) for _ in range(100))
        names = [os.fsencode(path.name) for path in own.iterdir()]

    async def empty(port):
        with trio.socket.socket() as sock:
            await sock.connect(("127.0.0.1", port))
            link = Link(sock, Caller(None))
            top = ok(await link.call("mnt", b"/")).handle
            before = ok(await link.call("fsstat", top))
            for name in names:
                ok(await link.call("remove", top, name))
            return before, ok(await link.call("fsstat", top))

    export = "/ localhost(rw,no_root_squash,insecure)"
    with site.nfs("--listen", "127.0.0.1:0", "--client", "exported", "--export", export) as server:
        before, after = trio.run(empty, int(re.search(r"port=(\d+)", server.mount_command())[1]))
        assert server.end() == 0
    assert before.ffiles < 10
    assert 0.8 * after.tfiles < after.ffiles < after.tfiles < 9000


@local_only
def test_a_quota_reports_the_allowance_of_the_whole_volume(site):
    site.add("first")
    site.quota("first", "1G")
    assert here("client", "add", site.c, "second", "--volume", "/teams/first")[0] == 0
    assert f"{64 * MIB:,}" in "".join(here("client", "quota", site.c, "second", "--size", "1M")[1:])


@local_only
def test_df_counts_new_files_but_no_changes_of_mode(site):
    site.add("counted")
    site.quota("counted", "64M")
    with site.mounted("counted") as own:
        eventually(lambda: 8000 < os.statvfs(own).f_ffree < 9000)
        before = os.statvfs(own).f_ffree
        for number in range(200):
            (own / f"file-{number}").write_text("x")
        left = os.statvfs(own).f_ffree
        assert 160 < before - left < 240
    with site.mounted("counted") as own:
        subprocess.run(["chmod", "-R", "go-rwx", own], check=True)
        subprocess.run(["touch", *own.iterdir()], check=True)
        assert os.statvfs(own).f_ffree >= left - 2  # The mount may have opened its first lease.


@local_only
def test_a_confined_client_cannot_speak_for_upkeep(site, monkeypatch):
    site.add("mal")

    async def run():
        async with open_registers(cluster.load(site.c), client="mal") as registers:
            with pytest.raises(OperationRefused, match="volume"):
                await registers.write("upkeep/gc", b"")
            async with open_registers(cluster.load(site.c)) as accomplice:
                monkeypatch.setattr(registers, "write", accomplice.write)
                for name, is_believed in (("upkeep/gc", False), ("mounts/mal/0", True)):
                    await notices.post(registers, name, "mal", notices.Notice())
                    assert bool(await notices.read(registers, name, notices.Notice)) == is_believed
        async with open_registers(cluster.load(site.c)) as registers:
            await job_records.write(registers, "gc", "client-1", JobRecord(int(time.time()) - 100))
            old = await registers.read("upkeep/gc")
            write = registers.write
            monkeypatch.setattr(job_records, "write", lambda *_: write("upkeep/gc", old))
            assert (await job_records.claim(registers, "gc", "client-1", 0.1))[1]

    trio.run(run)


def test_volumes_in_the_cluster_file(tmp_path):
    directory = cluster.create(tmp_path / "c", b=0, clients=1).directory
    config_updates.add_client(directory, "ann", volume=1 << 62)
    confined = config_updates.remove_client(directory, "client-1")
    assert "keys of an unconfined client" in refusal("client", "add", directory, "bob", "--volume", "/bob")
    freed = replace(confined, clients=(replace(confined.clients[0], volume=0),))
    assert config_diff.changes(confined, freed) == ["lets client ann out of its volume, to reach all files"]
    assert config_updates.add_client(directory, "admin").client().name == "admin"


@pytest.mark.parametrize(
    ("row", "used", "reporters", "is_named"),
    [
        ((1, 51, 100, 0), 0, 2, True),
        ((1, 50, 100, 0), 0, 6, False),
        ((1, 999, 100, 99 * MIB), 99 * MIB, 1, False),
        ((1, 0, 100, 30 * MIB), 40 * MIB, 2, True),
        ((1, 0, 100, 30 * MIB), 10 * MIB, 6, False),
        ((1, 5, 0, 0), 0, 6, False),
        ((1, "5", 1, 0), 0, 6, False),
    ],
)
def test_status_names_a_growing_client_if_enough_replicas_do(made, row, used, reporters, is_named):
    report = {"growth": [row], "bytes_used": used, "bytes_free": 100 * MIB}
    found = problems(view_of(made, dict.fromkeys(range(reporters), report)))
    assert any(one.code is Code.CLIENT_GROWING for one in found) == is_named


@pytest.mark.parametrize(("level", "is_refused"), [(4 * MIB, False), (4 * MIB + 1, True)])
def test_status_says_whether_the_allowance_is_used_up(made, level, is_refused):
    found = problems(view_of(made, {server: {"growth": [(1, level, 4 * MIB, 0)]} for server in range(6)}))
    assert any("so it gets ENOSPC" in str(one) for one in found) == is_refused
