"""The mount attempts nothing that Yama would refuse, and its event loop makes no read that may block."""

import os
import threading

import pytest
import trio

from qunfs.fuse_client import caller_memory, caller_syscalls
from qunfs.fuse_client.binding import interrupts
from qunfs.fuse_client.caller_syscalls import AppendPart
from qunfs.host import proc_files, thread_status
from tests.support.programs import TIMEOUT_S, eventually


@pytest.fixture
def settings(tmp_path, monkeypatch):
    """A stand-in for /proc/sys/kernel, which does not exist yet."""
    monkeypatch.setattr(proc_files, "_SETTINGS", str(tmp_path / "kernel"))
    monkeypatch.setattr(proc_files, "_may_have_yama", proc_files._may_have_yama.__wrapped__)
    return tmp_path / "kernel"


@pytest.mark.parametrize("name", ["syscall", "stack"])
@pytest.mark.parametrize("is_capable", [False, True])
def test_yamas_present_setting_is_obeyed(settings, tmp_path, monkeypatch, name, is_capable):
    monkeypatch.setattr(proc_files, "_has_ptrace_capability", lambda: is_capable)
    (settings / "yama").mkdir(parents=True)
    (tmp_path / name).write_text("shown")
    for scope, may_trace in [(0, True), (1, is_capable), (2, is_capable), (0, True), (3, False)]:
        (settings / "yama/ptrace_scope").write_text(f"{scope}\n")
        assert proc_files.read_proc(f"{tmp_path}/{name}") == b"shown" * may_trace


def test_yama_is_assumed_where_the_settings_are_hidden(settings, monkeypatch):
    monkeypatch.setattr(caller_memory, "read_string", lambda *_: b"path")
    monkeypatch.setattr(caller_memory, "path_address", lambda _: 4096)
    assert not proc_files.may_trace()
    assert trio.run(caller_memory.path_of_call, 1, b"") == b""
    settings.mkdir()
    assert proc_files.may_trace()


@pytest.fixture
def in_execve(monkeypatch):
    """Reads that may block do so until the event is set."""
    has_returned = threading.Event()
    loop = threading.current_thread()

    def read_whole(path):
        assert threading.current_thread() is not loop
        assert has_returned.wait(TIMEOUT_S)
        return b"syscw: 2\n" if str(path).endswith("/io") else b"SigPnd:\t100\n"

    for module in (caller_syscalls, thread_status):
        monkeypatch.setattr(module, "read_whole", read_whole)
    yield has_returned
    has_returned.set()


async def test_the_end_of_an_append_is_polled_without_waiting(in_execve):
    part = AppendPart(None, 7, 4096, b": 1")
    before = len(os.listdir("/proc/self/task"))
    assert not any(part.has_returned() for _ in range(100))
    assert len(os.listdir("/proc/self/task")) < before + 50, "a thread for each poll"
    in_execve.set()
    while not part.has_returned():  # noqa: ASYNC110 - this is how the mount polls
        await trio.sleep(0.001)


async def test_a_read_that_blocks_delays_no_timeout(autojump_clock, in_execve, nursery):
    given_up = trio.Event()
    nursery.start_soon(interrupts.watch, lambda _: given_up.set() or True, 10.0)
    with interrupts.interruptible(7) as _, trio.fail_after(15):
        await given_up.wait()


def test_the_stat_of_a_thread_that_may_be_in_execve_is_not_read(monkeypatch):
    read = []
    monkeypatch.setattr(thread_status, "read_whole", lambda path: read.append(path.name) or proc_files.read_whole(path))
    assert not thread_status.is_dying(os.getpid())
    assert read == ["status"]


async def test_without_threads_a_read_gives_its_default(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(trio.lowlevel, "start_thread_soon", refuse)
    assert await proc_files.read_within(TIMEOUT_S, lambda: "read", "default") == "default"


def test_a_read_that_is_stuck_holds_up_the_event_loop_only_once(tmp_path, monkeypatch):
    reads = []
    has_returned = threading.Event()
    monkeypatch.setattr(proc_files, "_STUCK_S", 0.01)
    monkeypatch.setattr(proc_files, "read_whole", lambda path: reads.append(path) or (has_returned.wait() and b"read"))
    try:
        assert {proc_files.read_unless_stuck(str(tmp_path)) for _ in range(9)} == {b""}
        assert len(eventually(lambda: reads)) == 1
    finally:
        has_returned.set()
    eventually(lambda: proc_files.read_unless_stuck(str(tmp_path)) == b"read")
