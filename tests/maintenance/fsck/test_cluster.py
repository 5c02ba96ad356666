"""The command on a real cluster of six, with real mounts before and beside it."""

import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.nfs.calls import Reply
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.objects.state import unpack_attributes, unpack_header
from qunfs.protocol.model.lease import CHECK, OPEN, LeaseState, new_lease, unpack_lease_row
from qunfs.protocol.model.operation import Credentials
from qunfs.server.disk_rows import DiskRows
from tests.support.busy_tree import work
from tests.support.clusters import mounted, running, started
from tests.support.commands import reported, run_here
from tests.support.content_files import bytes_in, content_file
from tests.support.delegation_calls import by, on_lease
from tests.support.killing import kill_replica
from tests.support.programs import qunfs

pytestmark = pytest.mark.full


TIMEOUT_S = 120.0
ASYNC = ("--durability", "async")
SUPERUSER = Credentials(0, 0)

Spoilt = Callable[[Mapping[bytes, bytes]], Mapping[bytes, bytes | None]]
"""From the rows of an object those that are to be otherwise."""


@pytest.fixture
def six(tmp_path: Path) -> Iterator[Cluster]:
    """Six replicas that run, and two clients."""
    with running(tmp_path / "c", b=1, clients=2) as made:
        yield made


@pytest.fixture(scope="module")
def four(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of six of which four run: there is no quorum."""
    with started(cluster.create(tmp_path_factory.mktemp("four") / "c"), (0, 3, 4, 5)) as made:
        yield made


def fsck(made: Cluster, *words: str) -> tuple[int, dict]:
    """Exit code, and what it says to programs."""
    return reported("fsck", made.directory, *words)


def kinds(told: dict) -> list[tuple[str, str]]:
    return sorted((fault["kind"], fault["path"]) for fault in told["faults"])


def spoil(made: Cluster, objects: Mapping[int, Spoilt]) -> None:
    """Have every replica that has any rows of an object have others."""
    processes.stop(made, range(made.n))
    for server in range(made.n):
        rows = DiskRows(made.data_directory(server), "async")
        try:
            for obj, change in objects.items():
                prefix = b"r" + obj.to_bytes(8, "big")
                held = {key[9:]: value for key, value in rows.scan(prefix, prefix + b"\xff" * 500)}
                if b"a" in held:
                    rows.apply([(prefix + key, value) for key, value in change(held).items()])
            rows.sync()
        finally:
            rows.close()
    run_here("up", made.directory, *ASYNC)


def with_links(value: int) -> Spoilt:
    """Another link count in the attribute row."""

    def change(rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes | None]:
        attributes = unpack_attributes(rows[b"a"])
        attributes.nlink = value
        return {b"a": attributes.pack()}

    return change


def without_name(name: bytes) -> Spoilt:
    """A file's name is gone, and whatever counts it here."""

    def change(rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes | None]:
        if b"e" + name not in rows:  # a replica that is behind
            return {}
        header = unpack_header(rows[b"d"])
        header.entries -= 1
        return {b"e" + name: None, b"k" + rows[b"e" + name][9:]: None, b"d": header.pack()}

    return change


def gone(rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes | None]:
    """Nothing is left that methods see."""
    return {key: None for key in rows if key >= b"\x01"}


def test_after_heavy_use_there_is_nothing_to_find(six: Cluster) -> None:
    with (
        mounted(six.directory, six.directory.with_name("m"), lazily=True) as one,
        mounted(six.directory, six.directory.with_name("m2"), "--client=client-2", lazily=True) as other,
    ):
        workers = [threading.Thread(target=work, args=(at, seed, 150)) for seed, at in enumerate((one, other))]
        for worker in workers:
            worker.start()
        code, told = fsck(six)
        for worker in workers:
            worker.join()
        assert (code, told["faults"]) == (0, [])
        assert any("contents were not checked" in note for note in told["notes"])
    _, told = fsck(six)
    assert told["directories"] > 1
    assert told["contents"] > 0
    # Nobody tells one mount that the other has removed or taken over what it wrote.
    assert {fault["kind"] for fault in told["faults"]} <= {"contents-without-file"}
    code, told = fsck(six, "--repair")
    assert (code, told["left"]) == (1 if told["faults"] else 0, 0)
    ended = qunfs("fsck", six.directory)
    assert ended.returncode == 0
    assert ended.stdout.splitlines()[-1].endswith("names: no faults")


def test_faults_are_found_and_repaired(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        (at / "d").mkdir()
        for name in ("linked", "nothing", "lost", "kept"):
            (at / "d" / name).write_text(name)
        ids = {path.name: path.stat().st_ino for path in [at / "d", *(at / "d").iterdir()]}
    spoil(six, {ids["linked"]: with_links(5), ids["nothing"]: gone, ids["d"]: without_name(b"lost")})
    expected = [
        ("contents-without-file", str(_contents(six, ids["nothing"]))),
        ("dangling-entry", "/d/nothing"),
        ("orphan", f"#{ids['lost']:x}"),
        ("wrong-link-count", "/d/linked"),
    ]
    code, told = fsck(six)
    assert (code, kinds(told), told["left"]) == (4, expected, 4)
    ended = qunfs("fsck", six.directory)
    assert ended.returncode == 4
    assert f"/d/nothing: dangling-entry: names object {ids['nothing']:x}, which does not exist [left]" in ended.stdout
    code, told = fsck(six, "--repair")
    assert (code, kinds(told), told["left"]) == (1, expected, 0)
    code, told = fsck(six)
    assert (code, told["faults"]) == (0, [])
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        assert (at / "lost+found" / f"#{ids['lost']:016x}").read_text() == "lost"
        assert sorted(os.listdir(at / "d")) == ["kept", "linked"]
        assert (at / "d" / "linked").stat().st_nlink == 1
    (aside,) = six.contents_directory("client-1").glob(f"lost+found/{ids['nothing']:016x}*")
    assert bytes_in(aside) == b"nothing"


def test_beside_a_directory_that_cannot_be_read_nothing_gets_another_name(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        (at / "d" / "below").mkdir(parents=True)
        (at / "d" / "kept").write_text("kept")
        obj = (at / "d").stat().st_ino
        os.link(at / "d" / "kept", at / "besides")
    held: defaultdict[bytes, Counter[bytes]] = defaultdict(Counter)
    """By key how many replicas had which value: one of them may have missed the last update."""

    def malformed(key: bytes) -> Spoilt:
        def change(rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes | None]:
            held[key].update([rows[key]] if key in rows else [])
            return {key: b"\xc1"} if key in rows else {}

        return change

    def mended(rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes | None]:
        return {key: values.most_common(1)[0][0] for key, values in held.items() if key in rows}

    for key in (b"a", b"ekept"):
        spoil(six, {obj: malformed(key)})
        code, told = fsck(six, "--repair")
        assert (code, kinds(told)) == (4, [("unreadable", "/d")])
        assert "1 directory cannot be read: its entries cannot be checked" in told["notes"]
        spoil(six, {obj: mended})
        assert fsck(six)[1]["faults"] == []


def _contents(made: Cluster, obj: int) -> Path:
    return content_file(made.contents_directory("client-1"), obj)


def test_a_cycle_of_a_malevolent_client_is_found_and_opened(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        (at / "a" / "b" / "c").mkdir(parents=True)
        (at / "a" / "b" / "file").write_text("still here")
        ids = {name: (at / path).stat().st_ino for name, path in (("a", "a"), ("c", "a/b/c"))}

    async def rogue() -> None:
        async with open_client(six, "client-2", REGISTRY) as core:
            service = MetadataService(core, six.n, random.Random(1).getrandbits)

            async def blind(*_: object) -> Reply:
                return Reply(nfsstat3.NFS3_OK, False)

            service._climb = blind  # type: ignore[method-assign]
            got = await service.rename(SUPERUSER, ROOT, b"a", ids["c"], b"a")
            assert got.status is nfsstat3.NFS3_OK

    trio.run(rogue)
    code, told = fsck(six)
    assert (code, [kind for kind, _ in kinds(told)]) == (4, ["directory-cycle"])
    assert fsck(six, "--repair")[0] == 1
    assert fsck(six)[0] == 0
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        (found,) = at.rglob("file")
        assert found.read_text() == "still here"


def test_local_contents_that_are_gone_cannot_be_repaired(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        (at / "f").write_text("hello")
        obj = (at / "f").stat().st_ino
    _contents(six, obj).unlink()
    code, told = fsck(six, "--repair")
    assert (code, kinds(told), told["left"]) == (4, [("file-without-contents", "/f")], 1)
    code, told = fsck(six, "--client", "client-2")  # whose contents they are not
    assert (code, told["faults"]) == (0, [])


def test_a_replica_that_was_down_is_told_of_and_brought_up_to_date(six: Cluster) -> None:
    kill_replica(six, 3)
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        for number in range(30):
            (at / f"d{number}").mkdir()
    run_here("up", six.directory, *ASYNC)
    code, told = fsck(six)
    assert (code, told["faults"]) == (0, [])
    assert told["replicas"][3]["due"] >= 10
    code, told = fsck(six, "--repair")
    assert (code, told["faults"]) == (0, [])
    assert told["replicas"][3]["due"] == 0
    assert told["replicas"][3]["synchronised"] >= 10
    assert fsck(six)[1]["replicas"][3]["due"] == 0


def test_a_replica_that_was_down_hears_of_removals_too(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        for number in range(30):
            (at / f"d{number}").mkdir()
        kill_replica(six, 3)
        for number in range(30):
            (at / f"d{number}").rmdir()
    run_here("up", six.directory, *ASYNC)
    code, told = fsck(six, "--repair")
    assert (code, told["faults"]) == (0, [])
    assert told["replicas"][3]["synchronised"] >= 10
    assert told["replicas"][3]["due"] == 0


def test_a_replica_that_lies_is_a_fault_and_the_rest_is_seen_as_it_is(six: Cluster) -> None:
    with mounted(six.directory, six.directory.with_name("m"), lazily=True) as at:
        for number in range(10):
            (at / f"d{number}").mkdir()
    processes.stop(six, [2])
    processes.start_and_wait(six, [2], ["--kind", "wrong-answers", *ASYNC], module="qunfs.bench.adversary.malevolent")
    code, told = fsck(six)
    assert code == 4
    assert {fault["kind"] for fault in told["faults"]} == {"replica-contradicts"}
    assert all("replica 2" in fault["text"] for fault in told["faults"])
    assert told["directories"] == 11


def test_without_a_quorum_it_says_so(four: Cluster) -> None:
    ended = qunfs("fsck", four.directory, "--wait", "2")
    assert ended.returncode == 8
    (line,) = ended.stderr.splitlines()[-1:]
    assert line.startswith("qunfs: ")
    assert "missing" in line
    assert "Traceback" not in ended.stderr


def test_an_interruption_is_no_traceback(four: Cluster) -> None:
    command = [sys.executable, "-m", "qunfs.cli.main", "fsck", str(four.directory), "--wait", "600"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as running:
        assert running.stderr is not None
        running.stderr.readline()  # it waits for answers
        end = time.monotonic() + TIMEOUT_S
        while sockets(running.pid) < 2 + 4:  # trio has a pair of its own
            assert time.monotonic() < end, "it has not called the replicas"
            time.sleep(0.1)
        running.send_signal(signal.SIGINT)
        _, errors = running.communicate(timeout=TIMEOUT_S)
    assert running.returncode == 130
    assert "interrupted" in errors
    assert "Traceback" not in errors


def sockets(pid: int) -> int:
    """How many sockets a process has."""
    count = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            count += os.readlink(descriptor).startswith("socket:")
    return count


def test_who_may_not_act_for_root_is_told_so(six: Cluster) -> None:
    toml = six.directory / "cluster.toml"
    before = toml.read_text()
    assert before.count('squash = "none"') == 2
    toml.write_text(before.replace('squash = "none"', 'squash = "root"', 1))
    ended = qunfs("fsck", six.directory)
    assert ended.returncode == 8
    assert "client client-1 may not act for root" in ended.stderr
    assert qunfs("fsck", six.directory, "--client", "nobody").returncode == 8


def test_it_waits_for_a_write_back_holder_until_that_times_out(tmp_path: Path) -> None:
    async def state_after(method: str) -> int:
        async with open_client(made, None, REGISTRY) as core:
            lease = new_lease(core.principal.index, b"tag", 2)
            if method == OPEN:
                await core.update(by(SUPERUSER, on_lease(OPEN, lease)))
            (answer,) = await core.query(by(SUPERUSER, on_lease(CHECK, lease)))
            return unpack_lease_row(answer.value).state

    with running(tmp_path / "c", b=0) as made:
        assert trio.run(state_after, OPEN) == LeaseState.OPEN
        assert fsck(made)[0] == 0
        assert trio.run(state_after, CHECK) == LeaseState.RECALLED
