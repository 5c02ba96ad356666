"""The clock that correct replicas agree on, whatever malevolent ones show them."""

from collections.abc import Collection
from random import Random

import pytest

from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from qunfs.protocol.replica.common_clock import CommonClock

WALL_NS = 1_700_000_000 * 10**9


class Clocks:
    """Replicas' clocks that are read now and then; ``wrong`` by so many seconds at first."""

    def __init__(self, quorums: QuorumSystem, wrong: list[float], liars: Collection[int] = (), seed: int = 1) -> None:
        self.quorums = quorums
        self.wrong = wrong
        self.liars = liars
        self.chance = Random(seed)
        self.now = 100.0
        self.clocks = [CommonClock(server, quorums) for server in range(quorums.n)]
        self.down: set[int] = set()

    def read(self, server: int) -> float:
        """By how much a clock is wrong."""
        wall_ns = WALL_NS + int((self.now + self.wrong[server]) * 1e9)
        return self.clocks[server].read(self.now, wall_ns) - WALL_NS / 1e9 - self.now

    def correct(self) -> list[float]:
        return [self.read(server) for server in range(self.quorums.n) if server not in self.liars]

    def round(self) -> int:
        """Everybody asks whom it wants to, in any order; how many questions that makes."""
        asked = 0
        self.now += 0.1
        for server in self.chance.sample(range(self.quorums.n), self.quorums.n):
            if server in self.liars or server in self.down:
                continue
            clock = self.clocks[server]
            number = self.clocks[server].number(self.now)
            for other in clock.round(self.now, WALL_NS + int((self.now + self.wrong[server]) * 1e9)):
                asked += 1
                if other not in self.down:
                    off = self._lie(server) if other in self.liars else self.read(other)
                    clock.on_reply(other, number, int(WALL_NS / 1e3 + (self.now + off) * 1e6), self.now)
        return asked

    def _lie(self, asker: int) -> float:
        low = min(self.correct())
        high = max(self.correct())
        return self.chance.choice((low, high, -1e6, 1e6, (low, high)[asker % 2]))


SYSTEMS = [threshold(1), threshold(3), recursive_threshold([(1, 1), (1, 1)])]


@pytest.mark.full
@pytest.mark.parametrize("quorums", SYSTEMS, ids=repr)
@pytest.mark.parametrize("seed", range(3))
def test_correct_clocks_agree_and_stay_among_themselves(quorums: QuorumSystem, seed: int) -> None:
    chance = Random(seed)
    liars = range(quorums.b)
    clocks = Clocks(quorums, [chance.uniform(-5.0, 5.0) for _ in range(quorums.n)], liars, seed)
    low = min(clocks.correct())
    high = max(clocks.correct())
    for _ in range(25):
        clocks.round()
        assert low - 1e-3 <= min(clocks.correct()) <= max(clocks.correct()) <= high + 1e-3
    assert max(clocks.correct()) - min(clocks.correct()) < 0.005


def test_who_is_new_comes_to_the_others_and_not_they_to_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Though a liar shows the same clock as a replica that has just been started."""
    clocks = Clocks(threshold(1), [0.0] * 5 + [8.0], liars=(0,))
    monkeypatch.setattr(clocks, "_lie", lambda _: 8.0)
    for _ in range(3):
        clocks.round()
    assert max(map(abs, clocks.correct())) < 0.005


def test_clocks_that_agree_are_read_once_a_second() -> None:
    clocks = Clocks(threshold(1), [0.0] * 6)
    clocks.round()
    assert sum(clocks.round() for _ in range(100)) <= 11 * 30


def test_who_cannot_be_reached_is_not_called_again_and_again() -> None:
    clock = CommonClock(0, threshold(1))
    assert clock.round(0.0, WALL_NS) == [1, 2, 3, 4, 5]
    clock.unreachable(3, 0.0)
    assert clock.round(2.0, WALL_NS) == [1, 2, 4, 5]
    assert clock.round(12.0, WALL_NS) == [1, 2, 3, 4, 5]


def test_a_reading_says_when_it_was_made() -> None:
    """Half of the time that it took is added; one that took too long does not count."""
    clock = CommonClock(0, threshold(1))
    start = clock.read(7.0, WALL_NS)
    for server in range(1, 6):
        clock.on_reply(server, clock.number(7.0), int((start + 1.0) * 1e6), 7.2)
    clock.round(7.2, WALL_NS)
    assert clock.read(7.2, WALL_NS) - start == pytest.approx(1.1, abs=1e-3)
    for server in range(1, 6):
        clock.on_reply(server, clock.number(8.0), 0, 9.5)
    clock.round(9.5, WALL_NS)
    assert clock.read(9.5, WALL_NS) - start == pytest.approx(3.4, abs=1e-3)
