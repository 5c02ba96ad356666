"""What a client does when others are in its way again and again."""

from collections.abc import Collection, Iterable
from typing import Final

from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.messages import AskTurns

_LOSSES: Final = 8
"""Losses before a client asks for turns.  Clients that rarely meet stay below it: turns would only slow them down."""
_REGAINED: Final = 3
"""Losses that a finished update cancels.  Not all of them, or rivals could starve a client by yielding rarely."""
_OBJECTS_KEPT: Final = 4_096


def lost(context: ClientContext, objects: Collection[int]) -> None:
    """A step came to nothing; when that was one too many, ask all servers to have the objects go by turns."""
    losses = context.losses
    if len(losses) > _OBJECTS_KEPT:
        losses.clear()
    for obj in objects:
        losses[obj] = losses.get(obj, 0) + 1
    if any(losses[obj] >= _LOSSES for obj in objects):
        for obj in objects:
            del losses[obj]
        context.counters["turns asked for"] += 1
        _tell(context, AskTurns(tuple(objects), True))


def got_on(context: ClientContext, objects: Iterable[int]) -> None:
    """An update is done."""
    for obj in objects:
        left = context.losses.pop(obj, 0) - _REGAINED
        if left > 0:
            context.losses[obj] = left


def take_turn(context: ClientContext, objects: Iterable[int]) -> None:
    """If it is this client's turn, claim it, so that nobody else changes the objects while it reads them."""
    _tell(context, AskTurns(tuple(objects), False))


def _tell(context: ClientContext, message: AskTurns) -> None:
    payload = message.pack(0)
    context.rpc.outgoing += [(server, payload) for server in sorted(context.rpc.reachable)]
