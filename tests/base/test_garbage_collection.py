"""What our processes do about their garbage."""

import gc
import subprocess
import sys
import weakref

import pytest

from qunfs.base.garbage_collection import ALL_EVERY_S, YOUNG_EVERY_S, GcSchedule

pytestmark = pytest.mark.full


ENDING = """
import contextlib
import sys
from qunfs.base import garbage_collection

class Cache:
    def __init__(self):
        self.itself = self

    def __del__(self):
        print("taken apart")

if sys.argv[1] == "serving":
    garbage_collection.collect_rarely()
elif sys.argv[1] == "again":
    before = Cache()
    garbage_collection.collect_rarely()
    del before
    garbage_collection.collect_rarely()
elif sys.argv[1] == "--version":
    from qunfs.cli.main import main

    with contextlib.suppress(SystemExit):
        main()
elif sys.argv[1] == "daemon":
    from qunfs.cli import main

    def start(words):
        Cache()
        garbage_collection.collect_rarely()

    main.run = start
    main.main()
cache = Cache()
"""


def said_by(how: str) -> str:
    return subprocess.run([sys.executable, "-c", ENDING, how], capture_output=True, text=True, check=True).stdout


def test_a_process_that_served_ends_without_taking_its_caches_apart() -> None:
    assert (said_by("serving"), said_by("otherwise")) == ("", "taken apart\n")


def test_a_daemon_starts_without_a_full_collection() -> None:
    assert "taken apart" not in said_by("daemon")


def test_a_command_ends_without_taking_its_modules_apart() -> None:
    told = said_by("--version")
    assert told.startswith("qunfs ")
    assert "taken apart" not in told


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.mark.quick
def test_a_collector_looks_at_an_object_once_and_then_only_rarely() -> None:
    thresholds = gc.get_threshold()
    try:
        gc.collect(0)  # An automatic collection in the next two lines would age the young object.
        collector = GcSchedule(0.0)
        lasting = Cycle()
        young = weakref.ref(Cycle())
        old = weakref.ref(lasting)
        collector.step(YOUNG_EVERY_S)
        assert young() is None
        del lasting
        for _ in range(20):
            collector.step(ALL_EVERY_S - 1)
        burst = [[] for _ in range(3 * thresholds[0])]
        assert burst
        assert old() is not None
        collector.step(ALL_EVERY_S)
        assert old() is None
    finally:
        gc.set_threshold(*thresholds)


def test_a_process_that_begins_again_frees_what_it_had() -> None:
    assert said_by("again") == "taken apart\n"
