"""Deaths by a signal: the record, the advice, and the end of restarts."""

import faulthandler
import itertools
import os
import resource
import signal
import sys
import time

import pytest

from qunfs import cluster
from qunfs.admin.health.advice import advised, failing_to_start
from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect_servers
from qunfs.base.steps import Do, actions_of
from qunfs.host import daemon_records, deaths, processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks import supervisor
from tests.support.programs import eventually

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
CRASHES = (signal.SIGABRT, signal.SIGBUS, signal.SIGSEGV)


@pytest.fixture
def made(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    made.run_directory.mkdir(exist_ok=True)
    made.data_directory(0).mkdir(exist_ok=True)
    return made


@pytest.fixture(autouse=True)
def kernel(tmp_path, monkeypatch):
    """Replace the kernel's count of kills for lack of memory, and its boot id."""
    for name, text in (("_VMSTAT", "pgfault 7\noom_kill 3\n"), ("BOOT_ID", "first\n")):
        monkeypatch.setattr(deaths, name, tmp_path / name)
        (tmp_path / name).write_text(text)


def live(made, end=None, serves=True, by_operator=False):
    """Run a process that keeps a replica's record, and ends with a signal, or in order.

    Return False if it is refused, as an automatic restart.
    """
    if (pid := os.fork()) == 0:
        try:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            faulthandler.disable()  # That of pytest would print the crash.
            with processes.registered(made, 0) as last:
                if not deaths.may_follow(last, 0, is_automatic=True):
                    os._exit(deaths.GIVEN_UP)
                if serves:
                    daemon_records.note(stage=daemon_records.Stage.SERVING)
                if end is not None:
                    signal.raise_signal(end)
        finally:
            os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if code == deaths.GIVEN_UP:
        return False
    assert code == -(end or 0)
    if end == signal.SIGKILL and not by_operator:
        deaths._VMSTAT.write_text(f"oom_kill {deaths.oom_kills() + 1}\n")
    return True


def last_death(made):
    return deaths.death_of(processes.replica(made, 0))


def advises_up(made):
    view = collect_servers(made)
    (down,) = [one for one in advised(view) if one.code is Code.REPLICA_DOWN]
    assert (Do.UP in actions_of(down.steps)) == (not failing_to_start(view))
    return Do.UP in actions_of(down.steps)


@pytest.mark.parametrize(
    ("end", "serves"), [*((one, True) for one in CRASHES), (signal.SIGKILL, False), (signal.SIGKILL, True)]
)
def test_up_is_advised_after_one_death_but_not_after_two(made, end, serves):
    live(made, end, serves)
    assert last_death(made).cause.startswith(signal.strsignal(end))
    assert advises_up(made)
    live(made, end, serves)
    assert not advises_up(made)
    live(made)
    assert last_death(made) is None
    assert advises_up(made)


def test_unlike_deaths_are_no_reason_to_rebuild(made):
    for end in (signal.SIGBUS, signal.SIGKILL, signal.SIGABRT, signal.SIGKILL):
        live(made, end)
        assert advises_up(made)


@pytest.mark.parametrize(("end", "serves"), [(signal.SIGKILL, True), (signal.SIGKILL, False), (signal.SIGTERM, False)])
def test_signals_from_the_operator_never_end_the_restarts(made, end, serves):
    for _ in range(deaths.DEATHS_MAX + 1):
        assert live(made, end, serves, by_operator=True)
    assert last_death(made) is not None
    assert advises_up(made)


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGABRT])
def test_after_a_reboot_only_a_crash_is_known_as_a_death(made, end):
    live(made, end)
    deaths.BOOT_ID.write_text("second\n")
    assert (last_death(made) is None) == (end == signal.SIGKILL)


def test_a_crash_after_a_long_run_counts_as_the_first(made):
    for _ in range(2):
        live(made, signal.SIGABRT)
    os.utime(made.run_directory / "server-0.json", (0, time.time() + deaths.SOON_S))
    assert last_death(made).times == 1


@pytest.mark.parametrize("end", [signal.SIGABRT, signal.SIGKILL])
def test_automatic_restarts_end_and_the_next_start_is_tried(made, end):
    for _ in range(deaths.DEATHS_MAX):
        assert live(made, end)
    assert not live(made, end)
    assert not advises_up(made)
    assert live(made, end)
    assert not live(made, end)


def supervise(made, monkeypatch, starts, end):
    """Return the supervisor of a program that adds a byte to ``starts``, and ends with a signal."""
    starts.touch()
    code = (
        "import resource, signal; resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); "
        f"open({str(starts)!r}, 'ab', 0).write(b'x'); signal.raise_signal({int(end)})"
    )
    monkeypatch.setattr(supervisor, "python_command", lambda _: [sys.executable, "-S", "-c", code])
    monkeypatch.setattr(supervisor, "_PAUSE_FIRST_S", 0.01)
    return supervisor.Supervisor(made, 0, "async")


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGTERM])
def test_a_block_server_is_restarted_however_often_the_operator_kills_it(made, tmp_path, monkeypatch, end):
    starts = tmp_path / "starts"
    running = supervise(made, monkeypatch, starts, end)
    try:
        eventually(lambda: starts.stat().st_size > deaths.DEATHS_MAX or supervisor.given_up(made, 0))
        assert supervisor.given_up(made, 0) is None
    finally:
        running.stop()


@pytest.mark.parametrize("end", [signal.SIGABRT, signal.SIGKILL])
def test_a_block_server_that_keeps_dying_is_restarted_only_on_request(made, tmp_path, monkeypatch, end):
    starts = tmp_path / "starts"
    monkeypatch.setattr(deaths, "oom_kills", itertools.count().__next__)
    running = supervise(made, monkeypatch, starts, end)
    try:
        eventually(lambda: supervisor.given_up(made, 0))
        assert starts.stat().st_size == deaths.DEATHS_MAX
        with pytest.raises(LocalError):
            supervisor.require_running(made, [0])
        assert starts.stat().st_size == deaths.DEATHS_MAX + 1
    finally:
        running.stop()
