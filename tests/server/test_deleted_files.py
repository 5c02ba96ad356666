"""A replica whose files are gone acknowledges no new update, but its data can still be read."""

import shutil
import signal
import subprocess

import pytest
import trio

import qunfs
from qunfs.host import processes
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Status
from qunfs.registers import messages
from qunfs.server.registers import RegisterService
from tests.simulation.scripted import A, Scripted
from tests.support.clusters import mounted, running
from tests.support.commands import run_here, told
from tests.support.programs import done, eventually, until

ME = qunfs.Credentials(0, 0)


def test_no_method_is_accepted_but_a_repair_is():
    world = Scripted((A,), liar=False)
    world.replicas[0].is_volatile = True
    assert world.send(world.request(Kind.METHOD, (A,)), range(3)) == [Status.BUSY, Status.ACCEPTED, Status.ACCEPTED]
    assert world.send(world.request(Kind.BARRIER, (A,)), [0]) == [Status.ACCEPTED]


def test_no_register_is_written(tmp_path):
    registers = RegisterService(qunfs.create_cluster(tmp_path / "c", b=0, clients=1), 0, "async")
    registers.is_volatile = True
    assert [registers._open_for(kind, 0.0) for kind in (messages.STORE, messages.READ)] == [
        messages.OUT_OF_ORDER,
        messages.OK,
    ]


@pytest.mark.full
@pytest.mark.parametrize("contents", ["local", "replicated"])
async def test_updates_wait_at_once_and_a_dump_has_all_that_was_acknowledged(tmp_path, contents):
    with running(tmp_path / "c", b=0, clients=2, contents=contents) as made:
        async with qunfs.connect(made) as client:
            assert (await client.nfs.mkdir(ME, qunfs.ROOT, b"before", sattr3())).status == nfsstat3.NFS3_OK
            shutil.rmtree(made.data_directory(0))
            with trio.move_on_after(0.5) as waiting:
                await client.nfs.mkdir(ME, qunfs.ROOT, b"after", sattr3())
            assert waiting.cancelled_caught
        await until(lambda: processes.replica(made, 0).record.files_gone)
        await trio.to_thread.run_sync(done, "dump", made.directory, tmp_path / "dump")
    dump = (tmp_path / "dump").read_bytes()
    assert (b"before" in dump, b"after" in dump) == (True, False)


@pytest.mark.full
def test_a_dump_does_not_wait_for_a_write_back_mount_that_can_send_nothing(tmp_path):
    with (
        running(tmp_path / "c", b=0, clients=2) as made,
        mounted(made.directory, tmp_path / "m", "-o", "writeback") as top,
    ):
        for number in range(100):
            (top / f"before-{number}").mkdir()
        subprocess.run(["sync", top], check=True)
        shutil.move(made.data_directory(0) / "journal", tmp_path)
        try:
            eventually(
                lambda: "UNAVAILABLE" in {one["code"] for one in told("status", made.directory)["problem_details"]}
            )
            (top / "queued").mkdir()
            run_here("dump", made.directory, tmp_path / "dump")
        finally:
            shutil.move(tmp_path / "journal", made.data_directory(0))
        (top / "after").mkdir()  # The files are back.
        subprocess.run(["sync", top], check=True)
    assert b"before-99" in (tmp_path / "dump").read_bytes()


@pytest.mark.full
@pytest.mark.parametrize("move", ["mv c moved", "cp -a c moved && rm -r c"])
def test_a_replica_does_not_wait_for_a_mount_at_its_first_path(tmp_path, move):
    made = qunfs.create_cluster(tmp_path / "c", b=0, clients=1)
    processes.start_and_wait(made, [0])
    pid = processes.replica_pid(made, 0)
    try:
        subprocess.run(move, shell=True, cwd=tmp_path, check=True)  # noqa: S602
        with mounted(tmp_path / "moved", tmp_path / "c") as top:
            for _ in range(2):  # Each status query runs the checks of its files.
                assert told("status", tmp_path / "moved")["replicas"][0]["state"] == "running"
                assert subprocess.check_output(["ls", top], timeout=60) == b""
    finally:
        processes.send_signal(pid, signal.SIGKILL)
