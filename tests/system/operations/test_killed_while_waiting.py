"""Programs that wait for replicas can be killed, and nothing else ends their wait."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.fuse_client.binding.interrupts import LOOK_S, SIGNALLED_S, interrupted, interruptible, watch
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.host.thread_status import is_dying
from tests.support.programs import TIMEOUT_S, eventually
from tests.system.operations.one_replica import OneReplica, one_replica, waits

pytestmark = pytest.mark.long


WRITES_AND_WAITS = """
import os, sys
fd = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
os.write(fd, b"written")
print("open", flush=True)
sys.stdin.readline()
{how}
"""
HANDLES_THE_SIGNAL = """
import os, signal, sys
signal.signal(signal.SIGINT, lambda *_: None)
print("ready", flush=True)
sys.stdin.readline()
os.mkdir(sys.argv[1])
"""


seen = pytest.mark.parametrize("one", ["seen"], indirect=True)
hidden = pytest.mark.parametrize("one", ["hidden"], indirect=True)


@pytest.fixture(scope="module", params=["seen", "hidden"])
def one(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[OneReplica]:
    """A mount to which /proc shows the programs, or one to which it does not."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(HIDE_CALLERS, "1" * (request.param == "hidden"))
        with one_replica(tmp_path_factory.mktemp("one")) as made:
            patch.undo()
            yield made


@pytest.fixture
def stuck(one: OneReplica) -> Iterator[OneReplica]:
    """Every operation waits."""
    one.stop_answering()
    try:
        yield one
    finally:
        one.answer()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM, signal.SIGQUIT])
def test_a_program_that_waits_can_be_killed(stuck: OneReplica, number: int) -> None:
    def as_from_a_terminal() -> None:
        """Background jobs of scripts, and so what they start, ignore SIGINT and SIGQUIT."""
        if number != signal.SIGKILL:
            signal.signal(number, signal.SIG_DFL)

    with subprocess.Popen(["mkdir", stuck.m / f"d{number}"], preexec_fn=as_from_a_terminal) as program:
        eventually(lambda: waits(program))
        program.send_signal(number)
        assert program.wait(TIMEOUT_S) == -number
    stuck.answer()
    assert os.listdir(stuck.m) is not None
    (stuck.m / "after").mkdir(exist_ok=True)


def test_threads_that_wait_are_killed_with_their_program(stuck: OneReplica) -> None:
    code = "import os, sys, threading\nfor n in 'ab': threading.Thread(target=os.stat, args=[sys.argv[1] + n]).start()"
    with subprocess.Popen([sys.executable, "-c", code, stuck.m / "missing"]) as program:

        def both_wait() -> bool:
            tasks = Path(f"/proc/{program.pid}/task")
            return sum("request_wait" in (task / "wchan").read_text() for task in tasks.iterdir()) >= 1

        eventually(both_wait)
        program.send_signal(signal.SIGINT)
        program.kill()
        assert program.wait(TIMEOUT_S) == -signal.SIGKILL


@pytest.mark.parametrize("how", ["os.close(fd)", "sys.stdin.readline()"])
def test_one_that_waits_to_close_a_file_can_be_killed_and_its_write_is_recorded(one: OneReplica, how: str) -> None:
    """Closing explicitly, and as the kernel does it for a killed program."""
    path = one.m / f"written {how}"
    code = WRITES_AND_WAITS.format(how=how)
    with subprocess.Popen(
        [sys.executable, "-c", code, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        assert program.stdin is not None
        assert program.stdout.readline() == "open\n"
        one.stop_answering()
        try:
            if how == "os.close(fd)":
                program.stdin.write("\n")
                program.stdin.flush()
                eventually(lambda: waits(program))
            program.kill()
            assert program.wait(TIMEOUT_S) == -signal.SIGKILL
        finally:
            one.answer()
    eventually(lambda: path.stat().st_size == len("written"))
    assert path.read_text() == "written"


@seen
def test_a_signal_that_is_handled_does_not_interrupt(stuck: OneReplica) -> None:
    """Programs do not expect EINTR from calls on files."""
    path = stuck.m / "made in the end"
    with subprocess.Popen(
        [sys.executable, "-c", HANDLES_THE_SIGNAL, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        assert program.stdin is not None
        assert program.stdout.readline() == "ready\n"
        program.stdin.write("\n")
        program.stdin.flush()
        eventually(lambda: waits(program))
        program.send_signal(signal.SIGINT)
        time.sleep(3 * LOOK_S)
        assert waits(program)
        stuck.answer()
        assert program.wait(TIMEOUT_S) == 0
    assert path.is_dir()


@hidden
def test_a_hidden_program_that_outlives_a_signal_gets_an_error_that_it_does_not_retry(stuck: OneReplica) -> None:
    command = [sys.executable, "-c", HANDLES_THE_SIGNAL, stuck.m / "perhaps made"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:
        assert program.stdout.readline() == b"ready\n"
        eventually(lambda: waits(program))
        program.send_signal(signal.SIGINT)
        assert b"Input/output error" in program.communicate(timeout=TIMEOUT_S)[1]


@pytest.mark.quick
async def test_a_signal_ends_only_its_own_hidden_request_and_not_at_once(autojump_clock, nursery) -> None:
    ended = {}

    async def request(thread: int) -> None:
        with pytest.raises(OSError, match="has a signal"), interruptible(thread, True), may_give_up():
            await trio.sleep_forever()
        ended[thread] = trio.current_time()

    nursery.start_soon(watch, lambda _: False)
    for thread in (-1, -2):
        nursery.start_soon(request, thread)
    await trio.sleep(100)
    interrupted(1, -1)
    await trio.sleep(100)
    assert ended.keys() == {-1}
    assert 100 + SIGNALLED_S <= ended[-1] <= 100 + SIGNALLED_S + LOOK_S


def test_a_program_can_be_killed_after_a_handled_signal_has_used_up_the_interrupt(stuck: OneReplica) -> None:
    command = [sys.executable, "-c", HANDLES_THE_SIGNAL, stuck.m / "never waited for"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as program:
        assert program.stdout.readline() == b"ready\n"
        eventually(lambda: waits(program))
        program.send_signal(signal.SIGINT)
        time.sleep(2 * LOOK_S)
        program.kill()
        assert program.wait(TIMEOUT_S) == -signal.SIGKILL


def test_a_program_can_be_killed_that_waits_for_what_another_has_opened(one: OneReplica) -> None:
    with open(one.m / "inherited", "wb", 0) as file:
        code = "import os, sys; os.write(2, b'x'); print(flush=True); sys.stdin.readline(); os.close(2)"
        with subprocess.Popen(
            [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file
        ) as program:
            program.stdout.readline()
            one.stop_answering()
            try:
                program.stdin.close()
                eventually(lambda: waits(program))
                program.kill()
                assert program.wait(TIMEOUT_S) == -signal.SIGKILL
            finally:
                one.answer()


def test_who_is_dying(tmp_path: Path) -> None:
    def dying(flags: int, code: int, state: str = "S", **masks: int) -> bool:
        folder = tmp_path / "7"
        folder.mkdir(exist_ok=True)
        names = ("SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt")
        lines = [f"{name}:\t{masks.get(name, 0):016x}" for name in names]
        (folder / "status").write_text("\n".join(["Name:\ta\x0cSigPnd:\tz\rShdPnd:\x85b", "SigQ:\t1/2", *lines]))
        fields = [state, *["0"] * 5, str(flags), *["0"] * 42, str(code)]
        (folder / "stat").write_text(f"7 (a ) b) {' '.join(fields)}\n")
        return is_dying(7, tmp_path)

    term, stop, child = (1 << s - 1 for s in (signal.SIGTERM, signal.SIGSTOP, signal.SIGCHLD))
    assert not dying(0, 0)
    assert dying(0, 0, SigPnd=1 << signal.SIGKILL - 1)
    assert dying(0, 0, ShdPnd=term)
    assert not dying(0, 0, ShdPnd=stop | child)
    for sparing in ("SigBlk", "SigIgn", "SigCgt"):
        assert not dying(0, 0, ShdPnd=term, **{sparing: term})
    assert dying(4, signal.SIGKILL)
    assert not dying(4, signal.SIGKILL, "Z")
    assert not dying(4, 0x100)
    assert not dying(0, signal.SIGKILL)
    assert not is_dying(8, tmp_path)


def test_who_ends_and_shows_nobody_how_counts_as_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the right to trace a program /proc gives 0 for its exit code."""
    (tmp_path / "7").mkdir()
    (tmp_path / "7" / "status").write_text("Name:\tx\n")
    (tmp_path / "7" / "stat").write_text(f"7 (x) {' '.join(['S', *['0'] * 5, '4', *['0'] * 43])}\n")
    assert not is_dying(7, tmp_path)

    def forbidden(path: Path) -> str:
        raise PermissionError(path)

    monkeypatch.setattr(os, "readlink", forbidden)
    assert is_dying(7, tmp_path)
