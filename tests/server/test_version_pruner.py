"""The sweep, by a clock that only the test moves."""

from dataclasses import replace

import pytest

from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.server import store as store_module
from qunfs.server import version_pruner as sweep_module
from qunfs.server.store import open_store
from qunfs.server.version_pruner import HURRIED_IDLE_S, SLICE_S, VersionPruner
from tests.support.versions import change

pytestmark = pytest.mark.pure
REST_S = DEFAULT_LIMITS.rest_after_s
OBJECTS = range(1000, 1600)


class Swept:
    """A store and its sweep; to rest an object takes a tenth of a slice, and nothing else takes any time."""

    def __init__(self, directory, monkeypatch):
        self.now = 1000.0
        self.wall_ahead = 0.0
        self.has_space = True
        for module in (store_module, sweep_module):
            monkeypatch.setattr(module, "time", self)
        self.store = open_store(directory, {}, "async")
        self.sweep = VersionPruner(self.store)
        self.tried = []
        rest_soon = self.store.rest_soon

        def slowly(obj):
            self.now += SLICE_S / 10
            self.tried.append(obj)
            rest_soon(obj)

        self.store.rest_soon = slowly
        for obj in OBJECTS:
            self.change(obj)

    def monotonic(self):
        return self.now

    def time_ns(self):
        return int((self.now + self.wall_ahead + 1e9) * 1e9)

    def change(self, obj):
        change(self.store, obj, {b"a": b"%f" % self.now})
        self.store.commit()

    def run(self, seconds):
        """How many objects rest after that."""
        end = self.now + seconds
        while self.sweep.due < end:
            self.now = max(self.now, self.sweep.due)
            self.sweep.step(self.has_space)
        self.now = max(self.now, end)
        return self.store.object_counts()["resting_objects"]


@pytest.fixture
def swept(tmp_path, monkeypatch):
    swept = Swept(tmp_path / "data", monkeypatch)
    yield swept
    swept.store.close()


def test_what_is_idle_rests_in_short_slices_and_what_is_busy_does_not(swept) -> None:
    for _ in range(6):
        assert swept.run(REST_S / 6 - 1) == 0
        swept.change(OBJECTS[7])
    assert swept.run(REST_S * 0.8) == len(OBJECTS) - 1
    assert OBJECTS[7] not in swept.tried
    assert SLICE_S <= swept.sweep.status()["stall_s_max"] <= SLICE_S * 1.2


def test_once_all_rests_it_reads_and_writes_nothing(swept) -> None:
    assert swept.run(2 * REST_S) == len(OBJECTS)
    before = (len(swept.tried), swept.store.checkpoints)
    passes = swept.sweep.passes
    swept.run(2 * REST_S)
    assert (len(swept.tried), swept.store.checkpoints) == before
    assert (swept.sweep.passes - passes, swept.store._known) == (8, {})


def test_it_waits_for_room(swept) -> None:
    swept.has_space = False
    checkpoints = swept.store.checkpoints
    swept.sweep.hurry()
    assert (swept.run(2 * REST_S), swept.store.checkpoints) == (0, checkpoints)
    swept.has_space = True
    assert swept.run(3) == len(OBJECTS)


def test_a_hurried_pass_rests_all_but_what_changes_meanwhile(swept) -> None:
    swept.sweep.hurry()
    swept.run(0.5)
    swept.change(OBJECTS[-1])
    swept.run(0.6)
    assert 0 < swept.sweep.status()["sweep_part"] < 1
    assert swept.run(1) == len(OBJECTS) - 1
    told = swept.sweep.status()
    assert (told["sweep_passes"], told["sweep_part"], told["sweep_hurried"]) == (1, 0, False)
    assert swept.store.about_to_rest() == 0


@pytest.mark.parametrize("idle_s", [0.0, 0.5, 5.0])
def test_a_hurried_pass_waits_only_until_the_last_change_is_old_enough(swept, idle_s) -> None:
    swept.run(idle_s)
    swept.store.commit()
    swept.sweep.hurry()
    swept.run(max(0.0, HURRIED_IDLE_S - idle_s - 0.01))
    assert swept.tried == []
    assert swept.run(0.3) == len(OBJECTS)


def test_a_shorter_time_counts_at_once(swept) -> None:
    assert swept.run(REST_S / 3) == 0
    swept.sweep.limits = replace(DEFAULT_LIMITS, rest_after_s=2.0)
    assert swept.run(3) == len(OBJECTS)


def test_what_was_written_by_a_clock_far_ahead_rests_too(swept) -> None:
    swept.wall_ahead = 1e8
    swept.store.checkpoint()
    swept.wall_ahead = 0
    assert swept.run(REST_S) == len(OBJECTS)


def test_the_rows_of_a_large_buried_object_go_on_an_idle_replica(swept) -> None:
    change(swept.store, 7, {b"%d" % number: b"" for number in range(9000)})
    swept.store.checkpoint()
    swept.store.reap(7)
    swept.store.commit()
    swept.run(2)
    assert not list(swept.store._rows.scan(b"r" + bytes(7) + b"\x07", b"r" + bytes(7) + b"\x08"))
