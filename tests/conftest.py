"""Options, hooks and fixtures for the whole test suite.

The test process imports the Python sources, which are the reference implementation.  Its subprocesses use the compiled
code if there is any, as users do.  With QUNFS_TEST_COMPILED=1 the test process uses the compiled code too, and tests
marked ``pure``, which patch that code, are deselected.
"""

import gc
import inspect
import os
import random
import subprocess
from collections.abc import Generator
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from hypothesis import HealthCheck, settings

from tests.support import durations
from tests.support.grouping import group_of
from tests.support.tiers import (
    COLLECTED,
    CURRENT,
    FULL,
    LONG,
    MARKS,
    MEDIUM,
    QUICK,
    TIMEOUTS_S,
    Tier,
    has_no_quick_test,
    listed_from_s,
    tier_of,
)
from tests.support.waiting_clock import WaitingClock

COMPILED = bool(os.environ.get("QUNFS_TEST_COMPILED"))

if not COMPILED:
    os.environ["QUNFS_PURE"] = "1"

import qunfs.native  # noqa: E402 - reads QUNFS_PURE on import
from tests.support import fork_server  # noqa: E402 - imports qunfs

if not COMPILED:
    del os.environ["QUNFS_PURE"]
elif not qunfs.native.active():
    raise pytest.UsageError("there is no compiled code of these sources: run ./scripts/setup")

pytest.register_assert_rewrite(*(f"tests.support.{name}" for name in ("clusters", "fuse_mounts", "syscalls")))
pytest_plugins = ["tests.support.repeat"]


TERMINAL_VARIABLES: Final = (
    "COLUMNS",
    "FORCE_COLOR",
    "GITHUB_ACTIONS",
    "LINES",
    "NO_COLOR",
    "PY_COLORS",
    "TERMINAL_WIDTH",
    "TTY_COMPATIBLE",
    "TTY_INTERACTIVE",
)
"""Environment variables that change how rich and typer format their output."""
REAL_STARTS: Final = (
    "tests/host/",
    "tests/system/packaging/",
    *(
        f"tests/system/operations/test_{name}.py"
        for name in ("drill", "end_to_end", "late_imports", "quick_start", "systemd")
    ),
)
"""The tests that start each process for real.  Others fork them, unless marked ``real_starts``."""
_STARTER: Final = pytest.StashKey[fork_server.Starter]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", dest="tier", action="store_const", const=int(QUICK), help="run the first tier")
    parser.addoption("--medium", dest="tier", action="store_const", const=int(MEDIUM), help="leave out the slowest")
    parser.addoption("--full", dest="tier", action="store_const", const=int(FULL), help="run what CI runs")
    parser.addoption("--long", dest="tier", action="store_const", const=int(LONG), help="run every test")
    parser.addoption("--real-starts", action="store_true", help="fork no process from one that has imported qunfs")
    parser.addoption("--rewrite-golden", action="store_true", help="write the golden transcripts anew")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "pure: replaces or extends parts of modules that may be compiled")
    config.addinivalue_line("markers", "real_starts: needs processes that are started as a user's are, and not forked")
    config.addinivalue_line("markers", "sigalrm: uses SIGALRM, so its timeout needs a thread")
    config.addinivalue_line("markers", "waiting_clock(on=True): trio's clock runs only while all tasks wait")
    for name in MARKS:
        config.addinivalue_line("markers", f"{name}(cases=None): first runs in the {name} tier")
    if config.option.tier in (FULL, LONG) and not _names_tests(config):
        config.pluginmanager.register(durations.Stopwatch(listed_from_s))
    if worker := os.environ.get("PYTEST_XDIST_WORKER"):
        os.environ["QUNFS_PORTS"] = ports_of(int(worker[2:]), int(os.environ["PYTEST_XDIST_WORKER_COUNT"]))
    settings.register_profile("qunfs", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True)
    settings.load_profile("qunfs")


def pytest_sessionstart(session: pytest.Session) -> None:
    """Hide the user's umask, terminal and locale from the tests and the programs that they start."""
    os.umask(0o022)
    for name in (*TERMINAL_VARIABLES, "LANGUAGE", *(name for name in os.environ if name.startswith("LC_"))):
        os.environ.pop(name, None)
    os.environ.update(LANG="C.UTF-8", TERM="xterm")
    # Some tests run a session of their own, whose starter would otherwise stay and ignore ``real_starts``.
    session.config.add_cleanup(partial(setattr, subprocess, "_fork_exec", subprocess._fork_exec))
    session.config.stash[_STARTER] = fork_server.install()


@pytest.hookimpl(optionalhook=True, wrapper=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> Generator[None, int, int]:
    """Beyond the quick tier, add workers to use the time that tests spend waiting for timers."""
    processors = yield
    return processors + min(processors, 2) if config.option.tier else processors


def ports_of(worker: int, workers: int) -> str:
    """Return the port range of an xdist worker.

    Separate ranges keep a worker from taking the ports of servers that another has stopped or not yet started.
    """
    shares = min(workers, 24)
    size = (32768 - 20000) // shares
    first = 20000 + worker % shares * size
    return f"{first}-{first + size - 200}"  # Block servers listen about 100 ports higher.


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Return a scheduler that groups tests by :func:`group_of`, if ``--dist=loadgroup`` is given.

    Group marks are not used: xdist writes them into node ids, and they get lost with pytest 9.2 (xdist issue 1386).
    """
    from xdist.scheduler import LoadScopeScheduling

    class Grouped(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            return group_of(nodeid)

    return Grouped(config, log) if config.getvalue("dist") == "loadgroup" else None


def chosen_tier(config: pytest.Config) -> Tier:
    """Return the tier to run: the one given, else all tiers if tests are selected by path, -k or -m, else quick."""
    if config.option.tier is not None:
        return Tier(config.option.tier)
    return LONG if _names_tests(config) else QUICK


def _names_tests(config: pytest.Config) -> bool:
    return bool(config.args_source == pytest.Config.ArgsSource.ARGS or config.option.keyword or config.option.markexpr)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick tier the import of files without quick tests, which is slow in a fresh clone."""
    is_test = collection_path.match("test_*.py")
    return (is_test and chosen_tier(config) == QUICK and has_no_quick_test(collection_path)) or None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Deselect tests above the chosen tier, and ``pure`` tests when testing compiled code.

    Under xdist, also put the slowest groups first, so that no worker is still running one when the others are done.
    """
    config.stash[COLLECTED] = list(items)
    yield
    tier = chosen_tier(config)

    def runs(item: pytest.Item) -> bool:
        return tier_of(item) <= tier and not (COMPILED and item.get_closest_marker("pure"))

    config.hook.pytest_deselected(items=[item for item in items if not runs(item)])
    items[:] = filter(runs, items)
    for item in items:
        seconds = TIMEOUTS_S[tier_of(item)] if config.option.timeout is None else config.option.timeout
        item.add_marker(pytest.mark.timeout(seconds, method="thread" if item.get_closest_marker("sigalrm") else None))
    if "PYTEST_XDIST_WORKER" in os.environ:
        items.sort(key=lambda item: -durations.recorded().get(group_of(item.nodeid), 0))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from scanning modules and collected tests, which live until the process ends."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    os.environ[CURRENT] = tier_of(item).name
    needs_real_starts = item.nodeid.startswith(REAL_STARTS) or item.get_closest_marker("real_starts")
    item.config.stash[_STARTER].is_enabled = not (needs_real_starts or item.config.option.real_starts)


@pytest.fixture(autouse=True)
def _controlled_time(request: pytest.FixtureRequest) -> None:
    """Make time and task order deterministic in tests with a simulated clock or the mark ``waiting_clock``.

    By default, trio shuffles the tasks that wake together, and a file layer's caches expire by the real clock.
    """
    simulated = next((name for name in ("autojump_clock", "mock_clock") if name in request.fixturenames), None)
    is_in_process = (mark := request.node.get_closest_marker("waiting_clock")) and all(mark.args)
    if not (simulated or (is_in_process and inspect.iscoroutinefunction(request.function))):
        return
    from qunfs.client.vfs.inodes import Inodes

    patch = request.getfixturevalue("monkeypatch")
    # pytest-trio uses a simulated clock only if the test itself names it, and not if one of its fixtures does.
    clock = request.getfixturevalue(simulated) if simulated else None
    patch.setattr(trio._core._run, "SystemClock", (lambda: clock) if clock else WaitingClock)
    patch.setattr(trio._core._run, "_r", random.Random(request.node.name))
    _, *others = Inodes.__init__.__defaults__ or ()
    patch.setattr(Inodes.__init__, "__defaults__", (trio.current_time, *others))


@pytest.fixture
def patient_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeouts of in-process clients, so they wait for a slow server.  For tests with no faulty server."""
    from qunfs.client.blocks import request_queue
    from qunfs.client.driver.base import ClientNetworkDriver
    from tests.support.programs import TIMEOUT_S

    for timeout in (
        "client.blocks.client.SILENT_S",
        "client.blocks.dispatcher._DIRECT_S",
        "client.blocks.request_queue.SILENT_S",
        "admin.health.status_queries._STATUS_SECONDS",
        "admin.health.direct_queries.TIMEOUT_S",
        "maintenance.scan.histories._AFTER_QUORUM_S",
        "maintenance.upkeep.shortage.SILENT_S",
    ):
        monkeypatch.setattr(f"qunfs.{timeout}", TIMEOUT_S)
    for kind in request_queue.TIMEOUT_S:
        monkeypatch.setitem(request_queue.TIMEOUT_S, kind, TIMEOUT_S)
    first_connections = ClientNetworkDriver.first_connections
    monkeypatch.setattr(
        ClientNetworkDriver, "first_connections", lambda driver, _: first_connections(driver, TIMEOUT_S)
    )


@pytest.fixture(scope="session")
def shared_cluster() -> Any:
    """A running cluster for tests that do not stop, damage or reconfigure replicas, or read their counters.

    See tests/support/clusters.py.
    """
    from tests.support.clusters import sharing

    with sharing() as shared:
        yield shared


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if (tier := chosen_tier(config)) < LONG:
        further = " or ".join(f"--{other.name.lower()}" for other in Tier if other > tier)
        terminalreporter.write_line(f"This was the {tier.name.lower()} tier; there are more tests with {further}.")
