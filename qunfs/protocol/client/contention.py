"""Count steps that fail under contention, and ask the replicas to schedule the clients in turns."""

from collections.abc import Collection, Iterable
from typing import Final

from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.messages import AskTurns

_FAILURES_BEFORE_TURNS: Final = 8
"""Failed steps before a client asks for turns.  Rare collisions stay below it; turns would only slow those down."""
_FAILURES_CANCELLED: Final = 3
"""Failures that a completed update cancels.  If it cancelled all, others could starve a client by yielding rarely."""
_OBJECTS_KEPT: Final = 4_096


def lost(context: ClientContext, objects: Collection[int]) -> None:
    """Count a failed step on the objects.  After too many, ask all servers to make clients take turns on them."""
    losses = context.losses
    if len(losses) > _OBJECTS_KEPT:
        losses.clear()
    for obj in objects:
        losses[obj] = losses.get(obj, 0) + 1
    if any(losses[obj] >= _FAILURES_BEFORE_TURNS for obj in objects):
        for obj in objects:
            del losses[obj]
        context.counters["turns asked for"] += 1
        _broadcast(context, AskTurns(tuple(objects), True))


def got_on(context: ClientContext, objects: Iterable[int]) -> None:
    """Reduce the objects' failure counts after a completed update."""
    for obj in objects:
        left = context.losses.pop(obj, 0) - _FAILURES_CANCELLED
        if left > 0:
            context.losses[obj] = left


def take_turn(context: ClientContext, objects: Iterable[int]) -> None:
    """Claim the objects if it is this client's turn, so that no other client changes them while it reads them."""
    _broadcast(context, AskTurns(tuple(objects), False))


def _broadcast(context: ClientContext, message: AskTurns) -> None:
    payload = message.pack(0)
    context.rpc.outgoing += [(server, payload) for server in sorted(context.rpc.reachable)]
