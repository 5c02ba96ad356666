"""An operator runs ``qunfs upgrade`` on a cluster of one server, in the right ways and in wrong ones."""

import json
import shlex
import shutil
import socket
import subprocess

import pytest

import qunfs
from qunfs import cluster
from qunfs.cluster.model import LISTEN
from qunfs.host import processes
from qunfs.protocol.model.protocol_numbers import OLDEST
from tests.compat.rolling import releases
from tests.compat.rolling.releases import NUMBERS, THIS
from tests.support.programs import eventually, needs_fuse
from tests.support.upkeep_cluster import said_here

pytestmark = pytest.mark.long


@pytest.fixture
def c(tmp_path, after_next):
    """Return the directory of a cluster that this release has made.  It does not run."""
    THIS.said("init", tmp_path / "c", "-b", 0, "--clients", "admin,laptop")
    yield tmp_path / "c"
    after_next.said("down", tmp_path / "c")


@pytest.fixture(scope="module")
def after_next(tmp_path_factory):
    """Return a release that is two protocols ahead, and no longer speaks this one."""
    made = releases.copy(tmp_path_factory.mktemp("after-next"), "100.0+later")
    made.edit(NUMBERS, f"PROTOCOL: Final = {THIS.protocol}\n", f"PROTOCOL: Final = {THIS.protocol + 2}\n")
    made.edit(NUMBERS, f"OLDEST: Final = {OLDEST}\n", "OLDEST: Final = PROTOCOL - 1\n")
    return made


def told(release, c):
    return json.loads(release.said("upgrade", c, "--json"))


def last_command(output):
    """Return the arguments of the command that ends an output."""
    return shlex.split(output.rpartition(": qunfs ")[2])


def pid_in(c):
    return processes.replica_pid(cluster.load(c), 0)


@pytest.mark.parametrize("words", ["--restart --finish", "--wait --json", "--finish --server 0", "--wait --force"])
def test_options_that_do_not_go_together_are_wrong_usage(tmp_path, words):
    THIS.said("upgrade", tmp_path, *words.split(), code=2)


@pytest.mark.full
def test_a_cluster_of_the_previous_release_starts_and_finishes_its_upgrade(previous, tmp_path):
    c = tmp_path / "c"
    old = previous
    old.said("init", c, "-b", 0)
    try:
        said_here("up", c)
        shown = json.loads(said_here("upgrade", c, "--json"))
        assert (shown["protocol"], shown["unfinished"]) == (old.protocol, old.protocol < THIS.protocol)
        assert "no faults" in said_here("fsck", c)
        said_here("upgrade", c, "--yes", "--finish")
        shown = json.loads(said_here("upgrade", c, "--json"))
        assert (shown["protocol"], shown["unfinished"]) == (THIS.protocol, False)
        assert "no faults" in said_here("fsck", c)
    finally:
        said_here("down", c)


@pytest.mark.full
@pytest.mark.parametrize("line", ["", "protocol = 12\n", f"protocol = {OLDEST - 1}\n"], ids=["none", "12", "last"])
def test_up_starts_nothing_of_an_older_cluster_and_names_the_command_that_upgrades_it(tmp_path, line):
    c = tmp_path / "my cluster"
    cluster.create(c, b=0)
    path = c / "cluster.toml"
    path.write_text(line + path.read_text().replace(f"protocol = {THIS.protocol}\n", ""))
    (c / "cluster.toml.taken").unlink(missing_ok=True)
    with pytest.raises(qunfs.QunfsError, match="--finish --force"):
        qunfs.start_cluster(cluster.load(c))
    upgrade = last_command(THIS.said("up", c, code=1))
    assert upgrade == ["upgrade", str(c), "--finish", "--force"]
    for words in (["upkeep", c], ["upgrade", c, "--restart"]):
        assert last_command(THIS.said(*words, code=1)) == upgrade
    assert not list(c.glob("log/*"))
    before = path.read_bytes()
    assert "--yes" in THIS.said(*upgrade, code=1)
    assert path.read_bytes() == before
    up = last_command(THIS.said(*upgrade, "--yes"))
    assert up == ["up", str(c)]
    try:
        THIS.said(*up)
        assert told(THIS, c)["protocol"] == THIS.protocol
    finally:
        THIS.said("down", c)


def test_nothing_is_done_to_a_stopped_cluster(c, successor):
    before = (c / "cluster.toml").read_text()
    shown = told(successor, c)
    assert not shown["may_stop"]
    assert "qunfs up " in shown["next_step"]
    assert "is not running" in successor.said("upgrade", c, "--restart", code=1)
    assert "nothing changed" in successor.said("upgrade", c, "--yes", "--finish", code=1)
    assert "replica 0: refused" in successor.said("upgrade", c, "--wait", "--timeout", 1, code=1)
    assert (c / "cluster.toml").read_text() == before


def test_a_server_keeps_its_options_and_needs_no_clients_keys(c, successor, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with monkeypatch.context() as patch:
        patch.setenv("QUNFS_LOG_MB", "0")
        THIS.said("up", c, "--durability", "async", "--metrics", port, "--listen", "127.0.0.1")
    shutil.rmtree(c / "clients")
    before = pid_in(c)
    options = processes.replica(cluster.load(c), 0).record.options
    successor.said("upgrade", c, "--restart")
    assert pid_in(c) != before
    assert "async" in options
    record = processes.replica(cluster.load(c), 0).record
    assert (record.options, record.variables["QUNFS_LOG_MB"], record.variables[LISTEN]) == (options, "0", "127.0.0.1")
    socket.create_connection(("127.0.0.1", port)).close()
    assert told(successor, c)["unfinished"]
    successor.said("upgrade", c, "--yes", "--finish")
    assert told(successor, c)["next_step"].startswith("none")


def test_a_release_that_does_not_start_is_reported_with_the_way_back(c, tmp_path):
    broken = releases.copy(tmp_path / "broken")
    broken.edit("qunfs/server/service.py", "\nclass Service", '\nraise SystemExit("out of order")\nclass Service')
    THIS.said("up", c, "--durability", "async")
    words = broken.said("upgrade", c, "--restart", code=1)
    assert "out of order" in words
    assert "you can go back" in words
    assert words.endswith(" --durability async\n")
    THIS.said("up", c)
    assert told(THIS, c)["may_stop"]


@pytest.mark.parametrize("force", [(), ("--force",)])
def test_a_release_that_skips_one_stops_no_server(c, after_next, force):
    THIS.said("up", c)
    before = pid_in(c)
    assert "too new" in after_next.said("upgrade", c, "--restart", *force, code=1)
    assert pid_in(c) == before


def test_a_stopped_cluster_may_skip_a_release(c, after_next):
    THIS.said("up", c)
    assert "first stop server 0" in after_next.said("upgrade", c, "--yes", "--finish", "--force", code=1)
    THIS.said("down", c)
    assert "--finish --force" in after_next.said("up", c, code=1)
    after_next.said("upgrade", c, "--yes", "--finish", "--force")
    after_next.said("up", c)
    assert told(after_next, c)["protocol"] == after_next.protocol


@pytest.mark.full
def test_the_old_file_does_not_undo_the_finish(c, successor):
    old = (c / "cluster.toml").read_text()
    successor.said("up", c)
    assert "with the newer release" in THIS.said("upgrade", c, "--yes", "--finish", code=1)
    successor.said("upgrade", c, "--yes", "--finish")
    assert "this program is too old" in THIS.said("upgrade", c, "--restart", code=1)
    (c / "cluster.toml").write_text(old)
    assert THIS.said("up", c, code=1).endswith("install the release that the servers run\n")
    assert f"has protocol {THIS.protocol} instead of" in successor.said("reload", c, code=1)
    successor.said("reload", c, "--force")
    shown = told(successor, c)
    assert shown["protocol"] == shown["servers"][0]["protocol"] == successor.protocol


def test_a_server_that_a_forced_finish_has_shut_out_is_brought_back(c, successor):
    THIS.said("up", c)
    assert "all operations wait" in successor.said("upgrade", c, "--yes", "--finish", "--force", code=1)
    assert "qunfs down, and qunfs up" in told(successor, c)["next_step"]
    successor.said("down", c)
    successor.said("up", c)
    assert told(successor, c)["next_step"].startswith("none")


@needs_fuse
def test_an_old_mount_holds_the_finish_up_and_waits_after_a_forced_one(c, successor, tmp_path):
    (mounted := tmp_path / "m").mkdir()
    successor.said("up", c)
    THIS.said("mount", c, mounted, "--client", "laptop")
    try:
        assert told(successor, c)["next_step"].endswith("with this release: laptop")
        assert "client laptop runs" in successor.said("upgrade", c, "--yes", "--finish", code=1)
        assert "client laptop runs" in successor.said("upgrade", c, "--yes", "--finish", "--force")
        with subprocess.Popen(["mkdir", mounted / "new"]) as making:
            try:
                (log,) = (c / "log").glob("mount-*.log")
                eventually(log.read_text, lambda text: "operation(s) waiting" in text)
                assert "this program is too old, so install" in log.read_text()
                assert making.poll() is None
            finally:
                making.kill()
    finally:
        THIS.said("umount", "-z", mounted)
