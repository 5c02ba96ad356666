"""How mounts, NFS servers, upkeep and status follow the catalog."""

import os
import re

import pytest
import trio

from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import verdict
from qunfs.maintenance.snapshots.catalog import Catalog
from qunfs.objects.ids import ROOT
from tests.maintenance.snapshots.processes import in_the_foreground, seen
from tests.support.clusters import mounted
from tests.support.intruder import Forger, directory
from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_tcp import Link
from tests.support.programs import eventually, said, skip_without_fuse
from tests.support.snapshot_cluster import LARGE, running
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


def problems(made):
    return verdict(collect(made, None, 60, probe=True)).problems


def without_inodes(top):
    return {path: (what, *rest) for path, (what, _, *rest) in seen(top).items()}


async def read_by_nfs(server, path):
    with trio.socket.socket() as sock:
        await sock.connect(("127.0.0.1", int(re.search(r"port=(\d+)", server.stdout.readline())[1])))
        link = Link(sock, Caller(None))
        handle = ok(await link.call("mnt", b"/")).handle
        for name in path.encode().split(b"/"):
            handle = ok(await link.call("lookup", handle, name)).handle
        return ok(await link.call("read", handle, 0, 999)).data


def test_mounts_notice_new_and_dropped_snapshots(small, tmp_path):
    made = small.cluster
    small.do(User.write, b"old", LARGE)
    if os.geteuid() == 0:  # Only root can read that tree.
        small.planted()
    taken = small.take("--label", "all")
    assert small.json("snapshot diff", "all")["snapshot"] == taken
    with (
        mounted(made.directory, tmp_path / "all", "-o", "snapshot=all") as every,
        mounted(made.directory, tmp_path / "one", "-o", f"snapshot={taken}") as single,
    ):
        (first,) = every.iterdir()
        assert without_inodes(first) == without_inodes(single)
        assert os.statvfs(every).f_flag & (wanted := os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV) == wanted
        with in_the_foreground("nfs", made.directory, "--snapshot", "all", "--listen", "127.0.0.1:0") as server:
            assert trio.run(read_by_nfs, server, f"{first.name}/old") == LARGE[:999]
        assert "expired" not in small.text("status")
        small.clear()
        small.do(User.write, b"new", b"text")
        small.take()
        (new,) = eventually(lambda: list(every.glob("*/new")))
        assert (new.read_text(), list(every.iterdir())) == ("text", [new.parent])
        eventually(lambda: "has lost its snapshot" in small.text("status"))


def test_commands_mounts_and_nfs_refuse_the_same_latest(small, tmp_path):
    skip_without_fuse()
    where = small.cluster.directory
    good = small.take()
    small.take("--client", "client-2")
    small.text("client remove", "client-2", "--yes")
    for text in (
        small.text("snapshot restore", "latest", "/", code=1),
        small.text("snapshot diff", code=1),
        small.text("snapshot diff", good, "--against", "latest", code=1),
        small.text("dump", tmp_path / "dump", "--snapshot", "latest", code=1),
        said("mount", where, tmp_path, "-o", "snapshot=latest", code=1),
        said("nfs", where, "--snapshot", "latest", "--listen", "127.0.0.1:0", code=1),
    ):
        assert re.search(f"removed client.*{good}", text, re.DOTALL)


def test_a_taker_records_the_future_date_that_it_has_seen(small, monkeypatch):
    small.take()
    monkeypatch.setattr(Catalog, "_is_future", lambda *_: True)
    small.take()
    first, second = small.do(lambda user: Catalog(user.survey.holders, user.survey.seal).snapshots())
    assert (first.head.after_ns, second.head.after_ns) == (0, first.listing.at_ns)


def test_an_inconsistent_snapshot_is_marked_and_reported_while_it_is_the_newest():
    with running(0) as site:
        bad = site.do(lambda user: Forger(user.blocks, user.survey.seal).forge(directory(ROOT, {}), moment=False))[:12]
        assert re.search(f"SNAPSHOT_INCONSISTENT: .*{bad}", site.text("status", "--timeout", 60))
        assert not problems(site.cluster), "all snapshots of earlier releases are like this"
        site.take()
        assert "SNAPSHOT_INCONSISTENT" not in site.text("status", "--timeout", 60)
        assert re.findall(r"(?m)^(\w+).*\(not crash-consistent\)", site.text("snapshot list")) == [bad]
