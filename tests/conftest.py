"""The tests run the Python sources, which are the reference; the processes they start run what users run.

With QUNFS_TEST_COMPILED=1 they run the compiled code themselves, less those that must replace parts of it.
"""

import gc
import inspect
import os
import random
from collections.abc import Generator
from typing import Any, Final

import pytest
import trio
from hypothesis import HealthCheck, settings

from tests.support.waiting_clock import WaitingClock
from tests.tiers import FULL, LONG, QUICK, Tier, tier_of

COMPILED = bool(os.environ.get("QUNFS_TEST_COMPILED"))

if not COMPILED:
    os.environ["QUNFS_PURE"] = "1"

import qunfs.native  # noqa: E402 - it looks at the environment

if not COMPILED:
    del os.environ["QUNFS_PURE"]
elif not qunfs.native.active():
    raise pytest.UsageError("there is no compiled code of these sources: run ./scripts/setup")


IN_PROCESS: Final = (
    "tests/contents/",
    "tests/dump/",
    "tests/fsck/",
    "tests/nfsd/",
    "tests/resize/test_blocks.py",
    "tests/upkeep/test_revival.py",
    "tests/vfs/",
)
"""The quick async tests here run code with short timeouts in their own process, so they get a ``WaitingClock``."""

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
"""These change how rich and typer format their output."""

SEPARATE: Final = ("tests/apps/test_cpython.py", "tests/cli/bench/test_bench_commands.py")
"""Files whose tests take long and share nothing that one process would have to keep: each may run anywhere."""

LONGEST: Final = (
    "tests/simulation/test_simulation.py",
    "tests/test_native.py",
    "tests/fsck/test_cluster.py",
    "tests/nfsd/test_linux_",
    "tests/mutants/",
    "tests/rolling/",
    "tests/bench/test_liars_found_out.py",
    "posix mount",
    "posix replicated",
    "tests/fuse/test_many_mounts.py",
    "tests/faults/test_running.py",
    "tests/cli/test_end_to_end.py",
    "tests/cli/test_members.py",
    "tests/deploy/",
    "tests/packaging/test_installed.py",
    "tests/contents/test_acceptance.py",
    "tests/watching/",
    "tests/upkeep/",
    "tests/apps/",
    "tests/cli/bench/",
    "tests/bench/",
    "tests/nfs/test_model.py",
    "tests/protocol/test_straight_paths.py",
    "tests/fuse/",
)
"""What takes longest, in this order; a folder stands for its files.  The rest is short and fills gaps at the end."""


COLLECTED: Final = pytest.StashKey[list[str]]()
"""The node ids of all tiers."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", dest="tier", action="store_const", const=int(QUICK), help="run the first tier")
    parser.addoption("--full", dest="tier", action="store_const", const=int(FULL), help="run what CI runs")
    parser.addoption("--long", dest="tier", action="store_const", const=int(LONG), help="run every test")
    parser.addoption("--rewrite-golden", action="store_true", help="write the golden transcripts anew")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "pure: replaces or extends parts of modules that may be compiled")
    if worker := os.environ.get("PYTEST_XDIST_WORKER"):
        os.environ["QUNFS_PORTS"] = ports_of(int(worker[2:]), int(os.environ["PYTEST_XDIST_WORKER_COUNT"]))
    settings.register_profile("qunfs", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True)
    settings.load_profile("qunfs")


def pytest_sessionstart() -> None:
    """Hide the user's umask, terminal and locale from the tests and the programs that they start."""
    os.umask(0o022)
    for name in (*TERMINAL_VARIABLES, "LANGUAGE", *(name for name in os.environ if name.startswith("LC_"))):
        os.environ.pop(name, None)
    os.environ.update(LANG="C.UTF-8", TERM="xterm")


def ports_of(worker: int, workers: int) -> str:
    """A range for each process, or one would take the ports of servers that another has stopped or not yet started."""
    shares = min(workers, 24)
    size = (32768 - 20000) // shares
    first = 20000 + worker % shares * size
    return f"{first}-{first + size - 200}"  # block servers listen some 100 ports further up


def group_of(nodeid: str) -> str:
    """What runs in one process, one after the other: tests of one file may share a cluster."""
    file, _, test = nodeid.partition("::")
    if file in SEPARATE:
        return nodeid
    if file.startswith("tests/posix/"):  # all that works in one place shares that
        return next((f"posix {place}" for place in ("mount", "replicated") if f"[{place}" in test), "posix plain")
    return "tests/upkeep/" if file.startswith("tests/upkeep/") else file  # its files share one cluster


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Groups are told by name: marks, which xdist writes into node ids, get lost with pytest 9.2 (its issue 1386)."""
    from xdist.scheduler import LoadScopeScheduling

    class Grouped(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            return group_of(nodeid)

    return Grouped(config, log) if config.getvalue("dist") == "loadgroup" else None


def _turn(item: pytest.Item) -> int:
    """When a test's group has its turn where several processes take one after the other."""
    group = group_of(item.nodeid)
    return next((turn for turn, start in enumerate(LONGEST) if group.startswith(start)), len(LONGEST))


def chosen_tier(config: pytest.Config) -> Tier:
    """Tests that are asked for by name run whatever their tier, unless one is given."""
    if config.option.tier is not None:
        return Tier(config.option.tier)
    named = config.args_source == pytest.Config.ArgsSource.ARGS or config.option.keyword or config.option.markexpr
    return LONG if named else QUICK


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Leaves out what is not to run, and puts what takes longest first, so that no process is left alone with it."""
    config.stash[COLLECTED] = [item.nodeid for item in items]
    yield
    tier = chosen_tier(config)

    def runs(item: pytest.Item) -> bool:
        return tier_of(item.nodeid) <= tier and not (COMPILED and item.get_closest_marker("pure"))

    config.hook.pytest_deselected(items=[item for item in items if not runs(item)])
    items[:] = filter(runs, items)
    if "PYTEST_XDIST_WORKER" in os.environ:
        items.sort(key=_turn)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and collected tests live to the end, so the garbage collector is spared going through them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True)
def _controlled_time(request: pytest.FixtureRequest) -> None:
    """Keep real time and chance out of tests with a simulated clock, and out of the quick tests in ``IN_PROCESS``.

    By default, trio shuffles the tasks that wake together, and a file layer's caches expire by the real clock.
    """
    nodeid = request.node.nodeid
    simulated = next((name for name in ("autojump_clock", "mock_clock") if name in request.fixturenames), None)
    is_in_process = nodeid.startswith(IN_PROCESS) and tier_of(nodeid) == QUICK
    if not (simulated or (is_in_process and inspect.iscoroutinefunction(request.function))):
        return
    from qunfs.vfs.inodes import Inodes

    patch = request.getfixturevalue("monkeypatch")
    # pytest-trio uses a simulated clock only if the test itself names it, and not if one of its fixtures does.
    clock = request.getfixturevalue(simulated) if simulated else None
    patch.setattr(trio._core._run, "SystemClock", (lambda: clock) if clock else WaitingClock)
    patch.setattr(trio._core._run, "_r", random.Random(request.node.name))
    _, *others = Inodes.__init__.__defaults__ or ()
    patch.setattr(Inodes.__init__, "__defaults__", (trio.current_time, *others))


@pytest.fixture
def patient_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the clients in this process wait for a slow server, for tests in which no server is faulty."""
    from qunfs.blocks import lanes
    from qunfs.driver.base import Driver
    from tests.support.programs import PATIENCE_S

    for timeout in (
        "blocks.client.SILENT_S",
        "blocks.dispatcher._DIRECT_S",
        "blocks.lanes.SILENT_S",
        "health.asking._STATUS_SECONDS",
        "health.dial.TIMEOUT_S",
        "scan.histories._AFTER_QUORUM_S",
        "upkeep.shortage.SILENT_S",
    ):
        monkeypatch.setattr(f"qunfs.{timeout}", PATIENCE_S)
    for kind in lanes.PATIENCE_S:
        monkeypatch.setitem(lanes.PATIENCE_S, kind, PATIENCE_S)
    first_connections = Driver.first_connections
    monkeypatch.setattr(Driver, "first_connections", lambda driver, _: first_connections(driver, PATIENCE_S))


@pytest.fixture(scope="session")
def shared_cluster() -> Any:
    """For whatever does not stop, damage, change or count replicas: see tests/support/clusters.py."""
    from tests.support.clusters import sharing

    with sharing() as shared:
        yield shared


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if (tier := chosen_tier(config)) < LONG:
        further = " and ".join(f"--{other.name.lower()}" for other in Tier if other > tier)
        terminalreporter.write_line(f"This was the {tier.name.lower()} tier; there are more tests with {further}.")
