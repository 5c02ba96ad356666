"""Count steps that fail under contention, and ask the replicas to schedule the clients in turns.

*Turns* are time slices on an object: while they are in force, replicas refuse all clients but the one whose turn it is.
They are slow, but they stop a rival from starving this client, for example with one barrier after another.  So they are
the last resort, after back-off and the queue (:mod:`.queueing`).

Back-off comes first.  Unless it joins the queue, a client retries at once after its first refusal, and pauses after
later ones.  Pauses are random, and their mean doubles.  A client that paused before every try would always show
outdated histories, and a rival could shut it out.  So an update that fails after a pause retries at once with the
histories from the refusal, and pauses only if that fails too.

A client at the front of the queue would hold up everybody by pausing.  So it pauses only if the delay comes from
servers, and not from rivals.  In its own turn it does not pause after a success.
"""

from collections.abc import Collection, Iterable
from typing import Final

from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.messages import AskTurns, Enqueue

_FAILURES_BEFORE_TURNS: Final = 8
"""Failed steps on an object before a client asks the replicas to time-slice it among the clients ("turns").

Rare collisions stay below this count, since time slicing would only slow them down.
"""
_FAILURES_CANCELLED: Final = 3
"""Number of failed steps that a completed update takes off an object's count.

If it reset the count, other clients could starve this one by letting it through only rarely.
"""
_OBJECTS_KEPT: Final = 4_096


def count_failure(context: ClientContext, objects: Collection[int], steps: int = 1) -> None:
    """Count failed steps on the objects.  After too many, ask all servers to make clients take turns on them."""
    losses = context.losses
    if len(losses) > _OBJECTS_KEPT:
        losses.clear()
    for obj in objects:
        losses[obj] = losses.get(obj, 0) + steps
    if any(losses[obj] >= _FAILURES_BEFORE_TURNS for obj in objects):
        ask_for_turns(context, objects)


def ask_for_turns(context: ClientContext, objects: Collection[int]) -> None:
    """Ask all servers to make clients take turns on the objects."""
    for obj in objects:
        context.losses.pop(obj, None)
    context.counters["turns asked for"] += 1
    broadcast(context, AskTurns(tuple(objects), True))


def count_success(context: ClientContext, objects: Iterable[int]) -> None:
    """Reduce the objects' failure counts after a completed update."""
    for obj in objects:
        left = context.losses.pop(obj, 0) - _FAILURES_CANCELLED
        if left > 0:
            context.losses[obj] = left


def take_turn(context: ClientContext, objects: Iterable[int]) -> None:
    """Claim the objects if this is the client's time slice, so that no other client changes them during a read."""
    broadcast(context, AskTurns(tuple(objects), False))


def broadcast(context: ClientContext, message: AskTurns | Enqueue, but: int = 0) -> None:
    """Send a message that has no reply to all reachable servers, except those in the bitmap ``but``."""
    payload = message.pack(0)
    context.rpc.outgoing += [(server, payload) for server in sorted(context.rpc.reachable) if not but >> server & 1]
