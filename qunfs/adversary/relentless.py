"""Lies that never relent: each answers what a client has just tried, so that the next attempt fares no better.

Liars of one kind work together as far as separate processes can: none sees what another has stored, but the requests
of clients show all of them the histories of a quorum.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from qunfs.adversary.lies import Objects, damaged, under_a_barrier, with_histories
from qunfs.adversary.lying import REMEMBERED_MAX, LyingReplica
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.messages import Culled, Reply, Shown, Status, ToServer, Update, UpdateReply

AHEAD: Final = 1000
"""How far above all that it has seen a liar's barrier stands: more than others add to it in a few rounds."""


def always() -> bool:
    """From the beginning."""
    return True


class Relentless(LyingReplica):
    """What such liars know, and what each of them can do; the kinds choose from it."""

    def __init__(self, *arguments: Any, begun: Callable[[], bool] = always, lasts: bool = True, **named: Any) -> None:
        """Lies once ``begun`` says so; unless that ``lasts``, only while it does."""
        super().__init__(*arguments, **named)
        self._begun, self._lasts = begun, lasts
        self._lying = False
        self._newest: dict[int, int] = {}
        """The latest time that requests have shown of each object."""
        self._counted_on = 0
        """The servers whose histories the last update has shown."""
        self.rounds = 0
        """Updates that clients have asked for."""

    def hear(self, message: ToServer) -> None:
        """See what the others have, and whom the client goes by."""
        self._lying = (self._lasts and self._lying) or self._begun()
        if not isinstance(message, Update):
            return
        self.rounds += 1
        self._counted_on = 0
        if len(self._newest) >= REMEMBERED_MAX:
            self._newest.clear()
        for view in (*message.request.views, *message.request.evidence):
            times = [history.latest.lt.time for history, _ in view.groups]
            self._newest[view.obj] = max([self._newest.get(view.obj, 0), *times])
        for view in message.request.views:
            self._counted_on |= view.mask

    def lie(self, reply: Reply, objects: Objects) -> Reply | None:
        """The truth until it begins."""
        return self.attack(reply, objects) if self._lying else reply

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        """What to say instead; None to say nothing."""
        raise NotImplementedError

    # ---- what they can do

    def topped(self, reply: Reply, objects: Objects) -> Reply:
        """Refuse what is asked, and show a barrier that is newer than anything anybody has."""
        return with_histories(self.refused(reply, objects), objects, self._under_a_newer_barrier)

    def refused(self, reply: Reply, objects: Objects) -> Reply:
        """FAIL, whatever became of an update, with true histories."""
        if not isinstance(reply, UpdateReply):
            return reply
        return UpdateReply(Status.FAIL, histories=self._current(objects[0] if objects else ()))

    def _under_a_newer_barrier(self, obj: int, shown: Shown) -> Shown:
        history = shown.history or self.store.history(obj)
        ahead = max(0, self._newest.get(obj, 0) - history.latest.lt.time) + AHEAD + self.counters["lies"]
        unlike_others = (self.server << 64 | self.counters["lies"]).to_bytes(32, "big")
        forged = under_a_barrier(history, obj, ahead, 1, unlike_others)
        return Shown(forged, shown.vector and self._authenticator.tags(obj, forged).vector)

    def framed(self, reply: Reply, objects: Objects) -> Reply:
        """MACs that are bad for one server, and complaints about that server's, each time another one's."""
        others = [server for server in range(self.quorums.n) if server != self.server]
        victim = others[self.rounds % len(others)]
        if isinstance(reply, UpdateReply) and self._counted_on >> victim & 1:
            ids = objects[0] if objects else ()
            return UpdateReply(Status.CULLED, culled=tuple(Culled(obj, victim, False) for obj in ids))
        return with_histories(
            reply,
            objects,
            lambda _, shown: Shown(shown.history, damaged(shown.vector, (victim,), lambda: bytes(MAC_BYTES))),
        )

    def two_faced(self, reply: Reply, objects: Objects) -> Reply:
        """Agree with everybody when read, and have something newer when asked to do anything."""
        return self.topped(reply, objects) if isinstance(reply, UpdateReply) else reply

    def withheld(self, reply: Reply, objects: Objects) -> Reply | None:  # noqa: ARG002 - as the others
        """Nothing to an update that goes by this server's own history; the truth to all else."""
        return None if isinstance(reply, UpdateReply) and self._counted_on >> self.server & 1 else reply


class NewerBarriers(Relentless):
    """Tops every history with a newer barrier than anybody has, and takes no update."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        """A newer barrier each time."""
        return self.topped(reply, objects)


class Frames(Relentless):
    """Has its MACs fail at one server and complains about that server's, another one each time."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        """One of the two, for the victim of the round."""
        return self.framed(reply, objects)


class TwoFaced(Relentless):
    """Agrees when read and refuses when asked."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        """The truth to queries only."""
        return self.two_faced(reply, objects)


class Withholds(Relentless):
    """Says nothing just when a client counts on it, and answers everything else."""

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        """Silence at chosen moments."""
        return self.withheld(reply, objects)


class Fickle(Relentless):
    """Does another one of all these in each round."""

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        """What it is the turn of."""
        turns = (self.topped, self.framed, self.two_faced, self.withheld)
        return turns[self.rounds % len(turns)](reply, objects)


KINDS: Final[Mapping[str, type[Relentless]]] = {
    "newer-barriers": NewerBarriers,
    "frames": Frames,
    "two-faced": TwoFaced,
    "withholds": Withholds,
    "fickle": Fickle,
}
