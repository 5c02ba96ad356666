"""Which lies took effect: one that is dropped unread, or at the first look, tests nothing.

An adversary marks each payload that is a lie, and the correct node that gets it counts what came of it.  Where the
protocol leaves a lie no way to succeed, it takes effect when it gets as far as the rule that is there to stop it.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.messages import BODY_HEADER
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.replica.incarnation_numbering import is_of_now

if TYPE_CHECKING:
    from tests.simulation.servers import BenignServer

TOLD: Final = "lies told: "
EFFECTIVE: Final = "lies that took effect: "
"""How the names of the counters begin."""
ROGUES_UPDATES: Final = "updates of rogues that a server accepted"
"""A rogue's barriers take effect even if none of its updates does, so these are counted apart."""


class Lie(bytes):
    """A payload that a correct node would not have sent."""

    name: str


Sign = Callable[["BenignServer", Lie], object]
"""Something about a server that changes when a lie takes effect there."""


def _counted(*names: str) -> Sign:
    return lambda server, _: [server.replica.counters.get(name, 0) for name in names]


def _is_awaited(server: BenignServer, lie: Lie) -> bool:
    return len(lie) >= BODY_HEADER.size and number_untrusted(lie) in server.replica._sync._numbers


def _incarnations_in_question(server: BenignServer, _: Lie) -> set[tuple[int, int]]:
    """The incarnations that others have told of, that may have just begun, and that the server has not noted."""
    incarnations = server.replica._incarnations
    wall_ns = server.world.clock.wall_ns(server.skew_s)
    noted = incarnations.numbers()
    told = {(whose, number) for numbers in incarnations._reports.values() for whose, number in enumerate(numbers)}
    return {(whose, number) for whose, number in told if number > noted[whose] and is_of_now(number, wall_ns)}


def _said_of_its_past(server: BenignServer, _: Lie) -> object:
    return server.replica._startup and dict(server.replica._startup._replies)


def _recalled(server: BenignServer, _: Lie) -> object:
    return server.replica._startup and dict(server.replica._startup.rebuild._history_replies)


def _said_of_the_dead(server: BenignServer, lie: Lie) -> object:
    return dict(server.replica._reaper._replies), _recalled(server, lie)


_ACCEPTED: Final = _counted("method", "barrier", "copy")
_CULLED: Final = _counted("culled")
SIGNS: Final[dict[str, Sign]] = {
    "false rows": _is_awaited,
    "false vouching": _is_awaited,
    "rumours to servers": _incarnations_in_question,
    "false lives": _said_of_its_past,
    "older data": _said_of_its_past,
    "false recalls": _recalled,
    "empty recalls": _recalled,
    "endless recalls": _recalled,
    "false tombstones": _said_of_the_dead,
    "false closings": _said_of_the_dead,
    "hidden closings": _said_of_the_dead,
    "forged closed records": _said_of_the_dead,
    "closings in other lives": _said_of_the_dead,
    "rogue exhume": _counted("buried_refused"),
    "rogue remake": _counted("buried_refused", "method"),
    "rogue leave out": _counted("answered", "method"),
    "rogue kill": _ACCEPTED,
    "rogue renew": _ACCEPTED,
    "rogue purposeful": _ACCEPTED,
    "rogue haphazard": _ACCEPTED,
    "rogue split": _ACCEPTED,
    "rogue trespass": _ACCEPTED,
    "rogue spy": _counted("queries"),
    "rogue enqueue": lambda server, _: dict(server.replica._contention.queue.fronts),
    "rogue siege": _ACCEPTED,
    "rogue front": _counted("riders"),
    "rogue replay front": _counted("repeated", "fails", "method"),
    "rogue waiter": lambda server, _: len(server.replica._contention.queue._waiters),
    "rogue ambush": lambda server, _: dict(server.replica._contention.queue.fronts),
    "rogue adopt": lambda server, _: (server.replica.counters.get("adopted", 0), len(server.replica._sync)),
    "rogue replay": _counted("repeated", "answered", "method", "barrier", "copy"),
    "rogue again": _counted("answered", "method"),
    "rogue tamper": _counted("culled", "fails", "answered", "method", "barrier", "copy"),
    "rogue corrupt": _CULLED,
    "rogue impersonate": _CULLED,
    "rogue forged copy": _CULLED,
    "rogue unjustified": lambda server, _: server.world.oracles.seen["unjustified and refused"],
}
"""Of the lies that servers are told."""


class Effects:
    """The counters of one run."""

    def __init__(self, seen: Counter[str]) -> None:
        self._seen = seen
        self._unanswered: dict[int, set[int]] = {}
        """By client, the liars that have kept a reply from it."""

    def told(self, name: str) -> None:
        """An adversary lies."""
        self._seen[TOLD + name] += 1

    def took_effect(self, name: str) -> None:
        """A correct node has acted on a lie."""
        self._seen[EFFECTIVE + name] += 1

    def lie(self, name: str, payload: bytes) -> Lie:
        """A payload, marked for whoever gets it."""
        self.told(name)
        lie = Lie(payload)
        lie.name = name
        return lie

    # ---- at servers

    @contextmanager
    def at_server(self, server: BenignServer, lie: Lie) -> Iterator[None]:
        """Around a server's step."""
        sign = SIGNS.get(lie.name, _is_awaited)
        before = sign(server, lie)
        updates = server.replica.counters.get("method", 0)
        yield
        if lie.name.startswith("rogue"):
            self._seen[ROGUES_UPDATES] += server.replica.counters.get("method", 0) - updates
        if sign(server, lie) != before:
            self.took_effect(lie.name)

    # ---- at clients

    @contextmanager
    def at_client(self, client: Client, server: int, lie: Lie) -> Iterator[None]:
        """Around its receipt: it is counted among the replies to an open question, or a server is set apart for it."""
        phase = client.rpc._phases.get(number_untrusted(lie)) if len(lie) >= BODY_HEADER.size else None
        apart = client._known_incarnations.apart
        yield
        alike = phase.alike if phase is not None else []
        is_counted = any(same.servers >> server & 1 and lie.startswith(same.head) for same in alike)
        if is_counted or client._known_incarnations.apart & ~apart:
            self.took_effect(lie.name)

    def keep_silent(self, server: int, client: int) -> None:
        """A liar does not reply."""
        self.told("silent")
        self._unanswered.setdefault(client, set()).add(server)

    def time_has_passed(self, index: int, client: Client) -> None:
        """Silence takes effect when a client has waited in vain."""
        for server in self._unanswered.get(index, set()) & client.rpc._silent:
            self._unanswered[index].remove(server)
            self.took_effect("silent")
