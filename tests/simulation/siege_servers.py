"""Malevolent servers that never relent: whatever keeps correct clients busy, for as long as it does."""

from typing import TYPE_CHECKING, Final, NamedTuple

from qunfs.bench.adversary.lies import damaged
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory, barrier, method
from qunfs.protocol.model.in_flight import PING_OBJECT
from qunfs.protocol.model.messages import Culled, Query, Reply, SignedHistory, Status, ToServer, Update, UpdateReply
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import servers_of
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.forgery import under
from tests.simulation.liars import Liar
from tests.simulation.moods import Mood

if TYPE_CHECKING:
    from tests.simulation.siege import SiegeWorld

SHOWN: Final = ("its own", "another's", "an old one", "a barrier on top", "a barrier on top", "a method on top")
FRAMED: Final = ("nobody", "nobody", "nobody", "one", "another", "the common victims")
SILENT: Final = ("never", "never", "never", "never", "sometimes", "to updates", "always")
STATUSES: Final = (None, Status.FAIL, Status.FAIL, Status.BUSY, Status.ACCEPTED)


class Lies(NamedTuple):
    """What a server says until it thinks of something else."""

    shown: str
    """Which histories."""
    framed: str
    """Of whom it says that MACs are bad, if it complains; otherwise its own MACs are bad for them."""
    complains: bool
    status: Status | None
    """What has become of updates; None: the truth."""
    silent: str


HONEST: Final = Lies("its own", "nobody", False, None, "never")


class Turncoat(Liar):
    """One of them; it keeps an honest replica, so that it knows what to lie about."""

    world: SiegeWorld

    def _choose_character(self) -> None:
        self.vices = ()
        self.honesty = 0.0
        self.twins = self.chance.random() < 0.2
        self._mood = Mood(self.world, self.chance)
        self._think()

    def describe(self) -> str:
        return f"{'two incarnations, ' if self.twins else ''}{self._lies}"

    def _think(self) -> None:
        choice = self.chance.choice
        self._victim = choice(self.world.oracles.benign)
        lies = Lies(choice(SHOWN), choice(FRAMED), choice((True, False)), choice(STATUSES), choice(SILENT))
        self._lies = self.world.agree_on(lies)

    # ---- what it says

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if not isinstance(message, Query | Update):
            return [send]
        if self._mood.has_changed():
            self._think()
        if self._is_silent(message):
            return self._withheld(send)
        if self._objects == ((PING_OBJECT,),):  # There is no history to forge from.
            return [send]
        number, truth = parse_reply_untrusted(send.payload, self._objects, self.world.quorums.n)
        reply = self._lie(self._lies.shown, truth, message)
        if isinstance(reply, UpdateReply) and isinstance(message, Update):
            reply = self._update_reply(reply, message)
        name = self._name_of(truth, reply)
        return self._lying(name, send, reply.pack(number)) if name else [send._replace(payload=reply.pack(number))]

    def _name_of(self, truth: Reply, reply: Reply) -> str:
        """That of the boldest lie in a reply, if it has any."""
        if isinstance(truth, UpdateReply) and isinstance(reply, UpdateReply) and truth.status is not reply.status:
            if reply.status is Status.CULLED:
                return "cull"
            return "claim" if reply.status is Status.ACCEPTED else "refuse"
        if self._shows_other_histories(reply):
            return {"another's": "mimic", "an old one": "stale"}.get(self._lies.shown, "forge")
        return "macs" if self._lies.framed != "nobody" and not self._lies.complains else ""

    def _is_silent(self, message: ToServer) -> bool:
        silent = self._lies.silent
        if silent == "sometimes":
            return self.chance.random() < 0.4
        return silent == "always" or (silent == "to updates" and isinstance(message, Update))

    def _update_reply(self, reply: UpdateReply, message: Update) -> UpdateReply:
        lies = self._lies
        if lies.complains:
            victims = self._framed()
            views = message.request.views
            culled = tuple(Culled(v.obj, s, False) for v in views for s in servers_of(v.mask) if s in victims)
            if culled:
                return UpdateReply(Status.CULLED, culled=culled)
        if lies.status is None:
            return reply
        answer = reply.answer if lies.status is Status.ACCEPTED else self.false_ticket(b"")
        return reply._replace(status=lies.status, answer=answer, culled=())

    def _framed(self) -> list[int]:
        if self._lies.framed == "another":
            return [self.chance.choice(self.world.oracles.benign)]
        return {"nobody": [], "one": [self._victim], "the common victims": self.world.victims}[self._lies.framed]

    # ---- histories

    def _falsify(self, vice: str, obj: int, shown: SignedHistory) -> SignedHistory:
        history = self._made_up(vice, obj)
        vector = self.authenticator.tags(obj, history).vector
        if not self._lies.complains:
            vector = damaged(vector, self._framed(), lambda: self.chance.randbytes(16))
        return SignedHistory(history, vector)

    def _made_up(self, vice: str, obj: int) -> ReplicaHistory:
        oracles = self.world.oracles
        chance = self.chance
        if vice == "another's":
            return oracles.histories[chance.choice(oracles.benign)][obj]
        if vice == "an old one":
            return chance.choice((ZERO_HISTORY, self._forger.archived(obj)))
        history = self._incarnations[0].store.history(obj)
        if vice == "its own":
            return history
        return under(history, self._invented(obj, history, vice == "a barrier on top"))

    def _invented(self, obj: int, history: ReplicaHistory, is_barrier: bool) -> Candidate:
        """A record later than anything on the object, perhaps the one that other liars invent too."""
        latest = max(self.world.oracles.histories[s][obj].latest.lt.time for s in self.world.oracles.benign)
        time = max(latest, history.latest.lt.time) + self.chance.choice((1, 1, 2, 1000))
        digest = self.chance.choice((bytes(32), self.chance.randbytes(32)))
        lt = LogicalTimestamp(time, int(is_barrier), 1, digest)
        return (barrier if is_barrier else method)(lt, (obj,), (history.head.lt,))
