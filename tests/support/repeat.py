"""A pytest plugin that repeats tests to find races: ``--repeat N`` and ``--races``.

Every run is reported, so one failure fails the session.  pytest-repeat does not fit: it changes the ids that tiers and
expected failures refer to, and collects all repetitions before it knows which tests need them.
"""

import sys
import threading
import time
from collections import Counter
from functools import partial
from pathlib import Path
from time import perf_counter

import pytest
import trio

RUNS = 30
SHORT_RUNS = 300
SHORT_S = 0.2
_ROOT = Path(__file__).parents[2]
_OURS = (f"{_ROOT}/qunfs/", f"{_ROOT}/tests/")
_STARTS = {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}
_CLOCKS = ("sleep", "time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "clock_gettime")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--repeat", type=int, default=1, metavar="N", help="run each test N times")
    parser.addoption(
        "--races",
        action="store_true",
        help=f"run tests that use a real process, thread or clock {RUNS} times, or {SHORT_RUNS} if under {SHORT_S} s",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.repeat < 1:
        raise pytest.UsageError("--repeat needs a number of 1 or more")
    if config.option.repeat > 1 or config.option.races:
        config.pluginmanager.register(_Repeater(config.option.repeat, config.option.races))


class _Repeater:
    def __init__(self, runs: int, races: bool) -> None:
        self._runs = runs
        self._is_repeating = False
        self._uses = Counter()
        """How often a process or thread was started, and a real clock read.  Only ``--races`` counts them."""
        self._real_fixtures = set()
        if races:
            self._watch()

    def _watch(self) -> None:
        def audit(event, _arguments):
            self._uses["start"] += event in _STARTS

        def read(clock, *arguments):
            self._uses["clock"] += sys._getframe(1).f_code.co_filename.startswith(_OURS)
            return clock(*arguments)

        def counted(method, kind):
            def call(*arguments, **options):
                self._uses[kind] += 1
                return method(*arguments, **options)

            return call

        sys.addaudithook(audit)
        for name in _CLOCKS:
            setattr(time, name, partial(read, getattr(time, name)))
        clock = trio._core._run.SystemClock
        threads = trio._core._thread_cache.ThreadCache
        threading.Thread.start = counted(threading.Thread.start, "start")
        clock.start_clock = counted(clock.start_clock, "clock")
        threads.start_thread_soon = counted(threads.start_thread_soon, "start")

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef):
        before = self._uses["start"]
        value = yield
        if self._uses["start"] > before and fixturedef.scope != "function":
            self._real_fixtures.add(fixturedef)
        return value

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Function) -> None:
        """Count a shared fixture, such as a cluster, for each test that uses it."""
        self._uses["start"] += not self._real_fixtures.isdisjoint(item._request._fixture_defs.values())

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if self._is_repeating:
            return None
        item.ihook.pytest_timeout_cancel_timer(item=item)  # Each run starts its own, and would leave this one armed.
        self._is_repeating, before, runs, done = True, self._uses.total(), max(2, self._runs), 0
        while done < runs - 1:
            began = perf_counter()
            # With the module as the next item, pytest keeps all but the test's own fixtures.
            item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
            done += 1
            if self._uses.total() > before and done <= 2:  # The first run may include the setup of shared fixtures.
                runs = max(runs, SHORT_RUNS if perf_counter() - began < SHORT_S else RUNS)
            item._report_sections.clear()
            if item.session.shouldfail:
                break
        else:
            item.ihook.pytest_runtest_protocol(item=item, nextitem=nextitem)
        self._is_repeating = False
        return True
