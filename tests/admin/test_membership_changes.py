"""Members that change while real replicas, clients and a mount work."""

import itertools
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from qunfs.admin import membership_changes
from qunfs.bench.jobs.counter_calls import increment_of
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import Cluster, config_updates, create, load
from qunfs.host import mounts, processes, reloading
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import KeysRefused, LocalError
from tests.support.bundles import bundle_of, unpacked
from tests.support.clusters import running, status
from tests.support.killing import kill_replica
from tests.support.programs import done, eventually, qunfs

pytestmark = pytest.mark.long


@pytest.fixture
def six(tmp_path: Path) -> Iterator[Cluster]:
    """Six replicas that run."""
    with running(tmp_path / "c", b=1) as made:
        yield made


@contextmanager
def working_in(directory: Path) -> Iterator[list[BaseException]]:
    """Somebody makes, writes, renames and removes files; whatever fails is in the list."""
    failed: list[BaseException] = []
    stop = threading.Event()

    def work() -> None:
        try:
            for number in itertools.count():
                if stop.is_set():
                    return
                (directory / "new").write_text(f"{number}")
                (directory / "new").rename(directory / "old")
                assert (directory / "old").read_text() == f"{number}"
                (directory / "old").unlink()
        except BaseException as error:
            failed.append(error)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield failed
    finally:
        stop.set()
        worker.join()


def test_no_operation_fails_while_members_come_go_and_get_other_keys(six: Cluster, tmp_path: Path) -> None:
    (tmp_path / "m").mkdir()
    done("mount", six.directory, tmp_path / "m", "--client", "client-2")
    try:
        with working_in(tmp_path / "m") as failed:
            done("client", "add", six.directory, "carol")
            done("client", "rotate", six.directory, "client-2")
            for server in range(six.n):
                done("server", "rotate", six.directory, str(server))
                assert failed == []
            done("client", "remove", six.directory, "client-3", "--yes")
        assert failed == []
        told = status(six)
        assert told["file_version"] == 1 + 3 + six.n
        assert told["older"] == []
        assert told["suspects"] == []
        assert {row["file_version"] for row in told["replicas"]} == {1 + 3 + six.n}  # type: ignore[attr-defined]
        (record,) = mounts.records(six)
        assert (record.file_version, record.unreached) == (1 + 3 + six.n, [])
    finally:
        done("umount", tmp_path / "m", "-z")


async def increment(core: QuClient, counter: int, times: int = 1) -> None:
    for _ in range(times):
        with trio.fail_after(60):
            await core.update(increment_of(counter))


@pytest.mark.full
async def test_only_who_is_concerned_loses_connections(six: Cluster) -> None:
    async with open_client(six, "client-1", REGISTRY) as stays, open_client(six, "client-2", REGISTRY) as goes:
        await increment(stays, 1 << 32)
        await increment(goes, 1 << 33)
        kept = dict(stays._connections)
        await trio.to_thread.run_sync(done, "client", "remove", six.directory, "client-2", "--yes")
        await increment(stays, 1 << 32)
        assert stays._connections == kept
        with trio.fail_after(30):
            while goes._connections:  # noqa: ASYNC110 - the client tells nobody
                await trio.sleep(0.05)
        with trio.fail_after(60), pytest.raises(KeysRefused):
            await goes.update(increment_of(1 << 33))
        assert len(goes.unreached()) == six.n
        assert stays._connections == kept


def test_a_replica_goes_on_with_a_file_that_it_cannot_take_over(six: Cluster) -> None:
    path = six.directory / "cluster.toml"
    config_updates.add_client(six.directory, "carol")
    assert "of this machine use version 2" in qunfs("reload", six.directory).stderr
    newest = path.read_text()
    pids = [processes.replica_pid(six, server) for server in range(six.n)]
    for text, why in (
        ((six.directory / "cluster.toml.old").read_text(), "version 1 is older than version 2"),
        (newest[: newest.index("[[client]]") + 5], "not TOML"),
        (newest.replace("b = 1\n", "b = 0\n"), "cannot change"),
    ):
        path.write_text(text)
        os.kill(pids[0] or 0, signal.SIGHUP)
        log = processes.server_log(six, 0)
        eventually(lambda log=log, why=why: why in processes.tail_of(log))
        assert "server 0 still uses version 2" in processes.tail_of(log)
    refused = qunfs("reload", six.directory)
    assert refused.returncode == 1
    assert "server 5 still uses version 2: " in refused.stderr
    path.write_text(newest.replace("version = 2", "version = 1"))
    refused = qunfs("reload", six.directory)
    assert refused.returncode == 1
    assert "version 1 is older than version 2" in refused.stderr
    told = status(six)
    assert told["file_version"] == 2
    assert told["older"] == [{"who": "this machine", "version": 1}]
    path.write_text(newest)
    done("reload", six.directory)
    assert [processes.replica_pid(six, server) for server in range(six.n)] == pids


def log_of(made: Cluster, server: int) -> str:
    return processes.server_log(made, server).read_text()


def test_a_replica_that_has_not_heard_is_named_and_no_server_gets_other_keys_then(six: Cluster) -> None:
    loaded = config_updates.add_client(six.directory, "carol")
    for server in range(1, six.n):
        assert reloading.reload(loaded, server) is not None
    assert "replica 0: with an older cluster.toml; qunfs reload" in qunfs("up", six.directory).stderr
    told = status(six)
    assert told["older"] == [{"who": "replica 0", "version": 1}]
    assert "replica 0 uses version 1" in done("status", six.directory, "--verbose")
    assert "client 1 uses version 2 of cluster.toml, and this server version 1: " in log_of(six, 0)
    refused = qunfs("server", "rotate", six.directory, "3")
    assert refused.returncode == 1
    assert "server 3 cannot get other keys now: replica 0 uses version 1, not 2. See: " in refused.stderr
    assert load(six.directory).version == 2
    done("server", "rotate", six.directory, "0")


def test_the_mount_of_a_removed_client_is_said_to_wait_and_can_be_ended(six: Cluster, tmp_path: Path) -> None:
    mountpoint = tmp_path / "m"
    mountpoint.mkdir()
    done("mount", six.directory, mountpoint, "--client", "client-4")
    assert qunfs("client", "remove", six.directory, "client-4").returncode == 1
    removed = qunfs("client", "remove", six.directory, "client-4", "--yes")
    assert (
        f"{mountpoint} is still mounted as client-4 and can no longer work; end it: qunfs umount -z" in removed.stderr
    )
    try:
        eventually(lambda: "would wait: it does not reach 6 replicas" in done("status", six.directory, "--verbose"))
        assert status(six)["older"] == []
        done("server", "rotate", six.directory, "1")
    finally:
        done("umount", "-z", mountpoint)


async def test_a_client_elsewhere_does_without_the_server_whose_keys_it_does_not_know(
    six: Cluster, tmp_path: Path
) -> None:
    """Its machine gets the file when the next server is to have other keys, which would leave it without a quorum."""
    elsewhere = unpacked(bundle_of(six, tmp_path / "b.tar", "--client", "client-2"), tmp_path / "elsewhere")
    async with open_client(load(elsewhere), "client-2", REGISTRY) as core, trio.open_nursery() as nursery:

        async def work() -> None:
            while True:
                await increment(core, 1 << 32)

        nursery.start_soon(work)
        await trio.to_thread.run_sync(done, "server", "rotate", six.directory, "3")
        await increment(core, 1 << 33, 20)
        assert core.unreached() == [3]
        told = await trio.to_thread.run_sync(status, six)
        assert told["older"] == [{"who": "client client-2", "version": None}]
        refused = await trio.to_thread.run_sync(qunfs, "server", "rotate", six.directory, "4")
        assert "client client-2 does not reach replica 3" in refused.stderr
        shutil.copy(six.directory / "cluster.toml", elsewhere)
        with trio.fail_after(30):
            while core.unreached():  # noqa: ASYNC110 - the client tells nobody
                await trio.sleep(0.05)
        assert core.findings() == []
        await trio.to_thread.run_sync(done, "server", "rotate", six.directory, "4")
        assert core.unreached() == [4]
        nursery.cancel_scope.cancel()


async def test_with_another_server_down_operations_wait_for_the_one_with_other_keys(six: Cluster) -> None:
    """As when a key was stolen; what they had shown by then is no evidence."""
    async with open_client(six, "client-1", REGISTRY) as core, trio.open_nursery() as nursery:

        async def work(counter: int) -> None:
            while True:
                await increment(core, counter)

        for number in range(8):
            nursery.start_soon(work, (1 << 32) + number)
        kill_replica(six, 5)
        refused = await trio.to_thread.run_sync(qunfs, "server", "rotate", six.directory, "3")
        assert "now: replica 5: refused" in refused.stderr
        await trio.to_thread.run_sync(done, "server", "rotate", six.directory, "3", "--force")
        with trio.fail_after(60):
            while core.unreached() != [5]:  # noqa: ASYNC110 - the client tells nobody
                await trio.sleep(0.05)
        await increment(core, 1 << 33, 50)
        assert core.findings() == []
        nursery.cancel_scope.cancel()


def test_a_server_is_replaced_by_one_elsewhere(six: Cluster, tmp_path: Path) -> None:
    old = six.servers[2]
    with_other_port = f"127.0.0.1:{old.port + 100}"
    done("server", "replace", six.directory, "2", "--address", with_other_port)
    assert processes.replica_pid(six, 2) is None
    assert not (six.data_directory(2) / "data.mdb").exists()
    assert (six.server_directory(2) / "data/old1").is_dir()
    archive = bundle_of(six, tmp_path / "two.tar", "--server", "2")
    shutil.rmtree(six.server_directory(2))
    elsewhere = unpacked(archive, tmp_path / "elsewhere")
    new = load(elsewhere)
    try:
        processes.start_and_wait(new, [2])
        told = status(six)
        (row,) = [row for row in told["replicas"] if row["server"] == 2]  # type: ignore[attr-defined]
        assert (row["state"], row["address"], row["file_version"]) == ("running", with_other_port, 2)
    finally:
        processes.stop(new, [2])


def test_a_bundle_has_what_its_machine_needs_and_nobody_elses_keys(tmp_path: Path) -> None:
    done("init", tmp_path / "c")
    made = load(tmp_path / "c")
    done("bundle", made.directory, "--server", "3", "--client", "client-2", "-o", tmp_path / "b.tar")
    assert (tmp_path / "b.tar").stat().st_mode & 0o777 == 0o600
    with tarfile.open(tmp_path / "b.tar") as packed:
        names = {entry.name: entry.mode for entry in packed if entry.isfile()}
    assert names == {
        "servers/3/mac.key": 0o600,
        "servers/3/key.pem": 0o600,
        "servers/3/cert.pem": 0o600,
        "clients/client-2/key.pem": 0o600,
        "clients/client-2/cert.pem": 0o600,
        "cluster.toml": 0o644,
    }
    there = load(unpacked(tmp_path / "b.tar", tmp_path / "there"))
    there.server_tls(3)
    there.pair_keys(3)
    there.client_tls()
    assert there.client().name == "client-2"
    missing = qunfs("bundle", there.directory, "--server", "2", "-o", tmp_path / "none.tar")
    assert missing.returncode == 1
    assert "copy it from where the cluster was made" in missing.stderr
    assert not (tmp_path / "none.tar").exists()
    assert qunfs("bundle", there.directory).returncode == 2


def test_changes_of_a_cluster_that_does_not_run_need_no_replicas(tmp_path: Path) -> None:
    done("init", tmp_path / "c")
    began = time.monotonic()
    done("server", "rotate", tmp_path / "c", "1")
    done("client", "rotate", tmp_path / "c", "client-1")
    assert time.monotonic() - began < 100
    assert load(tmp_path / "c").version == 3
    assert "no replica runs on this machine" in qunfs("reload", tmp_path / "c").stderr


def test_status_says_why_replicas_do_not_answer_a_client_that_was_removed(six: Cluster, tmp_path: Path) -> None:
    """Its machine has the old file, and the replicas run: starting them would not help."""
    other = unpacked(bundle_of(six, tmp_path / "b.tar", "--client", "client-3"), tmp_path / "other")
    done("client", "remove", six.directory, "client-3", "--yes")
    told = done("status", other, "--client", "client-3", "--verbose")
    assert told.count("its cluster.toml does not name the keys of this machine") == six.n
    assert "start what does not run" not in told

    async def increment() -> None:
        async with open_client(load(other), "client-3", REGISTRY) as core:
            with trio.fail_after(60), pytest.raises(KeysRefused):
                await core.update(increment_of(1 << 20))

    trio.run(increment)


def test_a_removed_client_does_not_come_back_with_the_file_of_a_machine_that_missed_it(tmp_path: Path) -> None:
    ours = create(tmp_path / "ours", b=0, clients=["ann", "lost"], contents="replicated").directory
    missed = shutil.copytree(ours, tmp_path / "missed", ignore=shutil.ignore_patterns("servers", "origin"))
    try:
        done("up", ours, "--durability", "async")
        done("client", "remove", ours, "lost", "--yes")
        assert "is version 1, and replicas use version 2" in qunfs("client", "add", missed, "new").stderr
        config_updates.add_client(missed, "new")  # as while no replica answers
        shutil.copy(missed / "cluster.toml", ours)
        for words in (("reload", ours), ("fsck", ours), ("nfs", ours, "--listen", "127.0.0.1:0")):
            assert "it lets in client lost" in qunfs(*words).stderr
        done("down", ours)
        (ours / "cluster.toml.taken").unlink()
        for words in (("up", ours), ("serve", ours, "--server", "0")):
            refused = qunfs(*words)
            assert (refused.returncode, "it lets in client lost" in refused.stderr) == (1, True)
    finally:
        done("down", ours)
    blocks = [sys.executable, "-m", "qunfs.daemons.serve_blocks", ours, "0", "async", str(os.getpid())]
    assert b"it lets in client lost" in subprocess.run(blocks, capture_output=True, timeout=60).stderr


def test_a_server_starts_again_when_a_file_that_does_not_fit_its_data_is_restored(tmp_path: Path) -> None:
    ours = create(tmp_path / "ours", b=0, clients=1, contents="replicated").directory
    path = ours / "cluster.toml"
    good = path.read_text()
    try:
        done("up", ours, "--durability", "async")
        done("down", ours)
        path.write_text("version = 2\n" + good.replace("mode = 0o755", "mode = 0o777"))
        assert qunfs("serve", ours, "--server", "0").returncode == 1
        path.write_text(good)
        done("up", ours, "--durability", "async")
    finally:
        done("down", ours)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("together", "expected"),
    [(False, "order0 await0 order1 order2 await2"), (True, "order0 order1 order2 await0 await2")],
)
def test_a_replica_that_fails_to_reload_is_named_and_holds_up_no_other(tmp_path, monkeypatch, together, expected):
    steps = []

    def order(_cluster, server, *_):
        steps.append(f"order{server}")
        if server == 1:
            raise LocalError("first")

        def result():
            steps.append(f"await{server}")
            if server == 0:
                raise LocalError("second")

        return result

    monkeypatch.setattr(reloading, "order", order)
    monkeypatch.setattr(membership_changes, "running_here", lambda _: [0, 1, 2])
    with pytest.raises(LocalError) as raised:
        membership_changes.reload_replicas(create(tmp_path / "c", b=0, t=1), 0.0, lambda _: None, together=together)
    assert (steps, set(str(raised.value).split("; "))) == (expected.split(), {"first", "second"})
