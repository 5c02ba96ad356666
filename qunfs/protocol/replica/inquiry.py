"""A question from one server to others, asked again until they have replied."""

from collections.abc import Iterable
from typing import Final

from qunfs.protocol.model.messages import Begin, Recall

NUMBER_MAX: Final = 0xFFFFFFFF
"""The highest number that a message can carry."""
INQUIRIES: Final = 1 << 31
"""The numbers of these questions stay below; those of a burial begin here."""
ASK_AGAIN_S: Final = 0.25
"""How long another server may take before it is asked again."""


class Inquiry:
    """Who has been asked the present question; replies to an earlier one do not count."""

    def __init__(self) -> None:
        self._number = 0
        self._asked: dict[int, float] = {}

    @property
    def has_begun(self) -> bool:
        """Whether anybody has been asked."""
        return len(self._asked) > 0

    def begin_anew(self) -> None:
        """Another question begins."""
        self._number = (self._number + 1) % INQUIRIES
        self._asked.clear()

    def ask(
        self, question: Begin | Recall, servers: Iterable[int], now: float, patience_s: float = ASK_AGAIN_S
    ) -> list[tuple[int, bytes]]:
        """Ask those that have not been asked for a while; what to send to whom."""
        due = [server for server in servers if self._asked.get(server, -patience_s) + patience_s <= now]
        self._asked.update(dict.fromkeys(due, now))
        return [(server, question.pack(self._number)) for server in due]

    def expects(self, server: int, number: int) -> bool:
        """Whether a reply with this number is one to the present question."""
        return number == self._number and server in self._asked

    def forget(self, server: int) -> None:
        """Ask a server again: what it has said is void."""
        self._asked.pop(server, None)
