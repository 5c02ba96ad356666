"""Malevolent clients that never relent: requests that their views justify, again and again, to whom they please."""

from typing import TYPE_CHECKING, Final, NamedTuple

from qunfs.protocol.model.history import Kind, ReplicaHistory
from tests.simulation.moods import Mood
from tests.simulation.rogues import Rogue

if TYPE_CHECKING:
    from tests.simulation.siege import SiegeWorld

REPAIRS: Final = (Kind.BARRIER, Kind.COPY)
KINDS: Final = ((Kind.BARRIER,), REPAIRS, REPAIRS, (Kind.METHOD, *REPAIRS))
SENT_KEPT: Final = 40


class Assault(NamedTuple):
    """What a client does until it thinks of something else."""

    kinds: tuple[Kind, ...]
    stale: int
    """How many of the histories that it shows are old ones, of benign servers that do not have them any more."""
    part: float
    """Of all servers, those that are sent anything but barriers."""
    pause: float
    """Between requests, in round trips."""


class Besieger(Rogue):
    """One of them.  It is told nothing by replies that it does not see anyway."""

    world: SiegeWorld

    def __init__(self, world: SiegeWorld, index: int) -> None:
        super().__init__(world, index)
        self._mood = Mood(world, self.chance)
        self._deed = "siege"
        self._think()

    def _think(self) -> None:
        choice = self.chance.choice
        kinds = choice(KINDS) if self.world.rights[self.address.index].read_write else choice(KINDS[:-1])
        self._assault = Assault(kinds, choice((0, 0, 1, 1, 2)), choice((0.3, 0.5, 0.7, 1)), choice((0.3, 1, 2)))

    def act(self) -> None:
        """Send one request, and come back."""
        if not self.world.more_work():
            return
        if self._mood.has_changed():
            self._think()
        self.world.seen["siege rounds"] += 1
        self._misuse_queue()
        self._press()
        del self._sent[:-SENT_KEPT]
        self.world.clock.after(self._assault.pause * self.world.round_trip_s * (0.5 + self.chance.random()), self.act)

    def _press(self) -> None:
        chance = self.chance
        quorums = self.world.quorums
        wanted = chance.choice(self._assault.kinds)
        request = self._build(self._view_of_all(), wanted)
        if request is None or request.kind not in self._assault.kinds:
            return
        targets = list(range(quorums.n))
        if request.kind is not Kind.BARRIER:
            targets = chance.sample(targets, max(1, round(self._assault.part * quorums.n)))
        self._send_request(request, targets, {})

    def _view_of_all(self) -> dict[int, dict[int, ReplicaHistory]]:
        """A view of each object, some of its histories old."""
        oracles = self.world.oracles
        shown = self._current(self._some(self.world.quorums.q))
        for obj, histories in shown.items():
            benign = [server for server in histories if server not in oracles.malevolent]
            for server in self.chance.sample(benign, min(len(benign), self._assault.stale)):
                histories[server] = self.chance.choice(oracles.archive[server, obj][-8:])
        return shown
