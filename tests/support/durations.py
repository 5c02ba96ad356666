"""The recorded durations of tests, and the pytest plugin that measures them.

A case's duration includes an equal share of each fixture that it shares with others.  Otherwise the first user of a
cluster would seem slow, and leaving it out would only pass the cost to the next.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path
from time import perf_counter

import pytest

from tests.support.grouping import group_of

RECORDED = Path(__file__).parents[1] / "durations.txt"
MEASURED = "build/durations.txt"
LISTED_FROM_S = 1.0
_SHOWN = 30
_HEADER = "# Seconds of the slower groups and cases.  docs/internals/testing.md says how to renew them.\n"


def read(path: Path) -> dict[str, float]:
    """Return the seconds of each group and case that a file lists."""
    rows = (line.split(maxsplit=1) for line in path.read_text().splitlines() if not line.startswith("#"))
    return {name: float(seconds) for seconds, name in rows}


@cache
def recorded() -> dict[str, float]:
    """Return the committed durations."""
    return read(RECORDED)


def _lines(cases: Mapping[str, float], limits: Mapping[str, float]) -> list[str]:
    groups = Counter()
    for case, seconds in cases.items():
        groups[group_of(case)] += seconds
    rows = sorted({**cases, **groups}.items())
    return [f"{seconds:7.2f} {name}\n" for name, seconds in rows if seconds >= limits.get(name, LISTED_FROM_S)]


class Stopwatch:
    """A plugin that prints the slowest cases, and writes ``MEASURED``.  Under xdist, the reports carry its data."""

    def __init__(self, listed_from_s: Callable[[pytest.Item], float] = lambda _: LISTED_FROM_S) -> None:
        self._listed_from_s = listed_from_s
        self._limits = {}
        self._set_up = Counter()
        self._used = {}
        self._cases = Counter()
        self._fixtures = Counter()
        self._users = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef, request: pytest.FixtureRequest):
        began = perf_counter() - self._set_up.total()  # A fixture may request others while it runs.
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                name = self._used[fixturedef] = f"{request.node.nodeid} {fixturedef.argname}"
                self._set_up[name] += perf_counter() - self._set_up.total() - began

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Function):
        report = yield
        names = [self._used[one] for one in item._request._fixture_defs.values() if one in self._used]
        report.shared_fixtures = dict.fromkeys(names, 0.0) | dict(self._set_up)
        report.listed_from_s = self._listed_from_s(item)
        self._set_up.clear()
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        shared = getattr(report, "shared_fixtures", {})  # The report of a crashed worker has none.
        self._cases[report.nodeid] += report.duration - sum(shared.values())
        self._limits[report.nodeid] = getattr(report, "listed_from_s", LISTED_FROM_S)
        self._fixtures.update(shared)
        for name in shared:
            self._users.setdefault(name, set()).add(report.nodeid)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        if hasattr(config, "workerinput") or not self._cases:
            return
        cases = self._cases.copy()
        for name, users in self._users.items():
            cases.update(dict.fromkeys(users, self._fixtures[name] / len(users)))
        path = config.rootpath / MEASURED
        path.parent.mkdir(exist_ok=True)
        path.write_text(_HEADER + "".join(_lines(cases, self._limits)))
        terminalreporter.section(f"slowest cases in seconds; {MEASURED} has more")
        for case, seconds in cases.most_common(_SHOWN):
            terminalreporter.write_line(f"{seconds:6.1f} {case}")
