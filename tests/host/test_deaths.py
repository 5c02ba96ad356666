"""Deaths by a signal: the record, the advice, and the end of restarts."""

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
from qunfs.base._steps import Do, actions_of
from qunfs.host import deaths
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


def live(made, end=None, serves=True):
    """Run a process that keeps a replica's record, and ends with a signal, or in order."""
    if (pid := os.fork()) == 0:
        try:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            deaths.faulthandler.disable()  # That of pytest would print the crash.
            with deaths.watched(made, 0) as note_serving:
                if serves:
                    note_serving()
                if end is not None:
                    signal.raise_signal(end)
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -(end or 0)


def advises_up(made):
    view = collect_servers(made)
    (down,) = [one for one in advised(view) if one.code is Code.REPLICA_DOWN]
    assert (Do.UP in actions_of(down._steps)) == (not failing_to_start(view))
    return Do.UP in actions_of(down._steps)


@pytest.mark.parametrize(("end", "serves"), [*((one, True) for one in CRASHES), (signal.SIGKILL, False)])
def test_up_is_advised_after_one_death_but_not_after_two(made, end, serves):
    live(made, end, serves)
    assert deaths.last_death(made, 0).cause == signal.strsignal(end)
    assert advises_up(made)
    live(made, end, serves)
    assert not advises_up(made)
    live(made)
    assert deaths.last_death(made, 0) is None
    assert advises_up(made)


def test_plain_kills_and_unlike_deaths_are_no_reason_to_rebuild(made):
    for end in (signal.SIGKILL, signal.SIGKILL, signal.SIGABRT, signal.SIGKILL):
        live(made, end)
        assert advises_up(made)


def test_a_crash_after_a_long_run_counts_as_the_first(made):
    for _ in range(2):
        live(made, signal.SIGABRT)
    os.utime(deaths.record_of(made, 0), (0, time.time() + deaths.SOON_S))
    assert deaths.last_death(made, 0).times == 1


@pytest.mark.parametrize("end", [signal.SIGABRT, signal.SIGKILL])
def test_automatic_restarts_end_and_the_next_start_is_tried(made, end):
    for _ in range(deaths.DEATHS_MAX):
        assert deaths.give_up(made, 0) is None
        live(made, end)
    assert deaths.give_up(made, 0) is not None
    assert not advises_up(made)
    assert deaths.give_up(made, 0) is None
    live(made, end)
    assert deaths.give_up(made, 0) is not None


def test_a_block_server_that_keeps_dying_is_restarted_only_on_request(made, tmp_path, monkeypatch):
    starts = tmp_path / "starts"
    code = f"import os; open({str(starts)!r}, 'ab', 0).write(b'x'); os.kill(os.getpid(), 9)"
    monkeypatch.setattr(supervisor, "python_command", lambda _: [sys.executable, "-S", "-c", code])
    monkeypatch.setattr(supervisor, "_PAUSE_FIRST_S", 0.01)
    running = supervisor.Supervisor(made, 0, "async")
    try:
        eventually(lambda: deaths.death_of_blocks(made, 0))
        assert starts.stat().st_size == deaths.DEATHS_MAX
        with pytest.raises(LocalError):
            supervisor.require_running(made, [0])
        assert starts.stat().st_size == deaths.DEATHS_MAX + 1
    finally:
        running.stop()
