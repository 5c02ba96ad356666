"""Callbacks that observe a client's completed operations, for metrics and traces."""

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple

from qunfs.protocol.client.phase import Phase
from qunfs.protocol.model.call import Answer, Call


class CompletedOperation(NamedTuple):
    """A completed query or update, with its outcome and duration."""

    kind: str
    calls: Sequence[Call]
    outcome: list[Answer] | bytes | BaseException
    seconds: float
    is_local: bool
    """True if the operation was answered under a delegation, without waiting for the replicas."""
    rounds: Sequence[Phase] = ()
    """Its round trips, if the client is recording them."""


Observer = Callable[[CompletedOperation], None]
"""A callback for completed operations.  It runs in the task that submitted the operation."""


def notify_observers[EventT](observers: Sequence[Callable[[EventT], None]], event: EventT) -> None:
    """Call each observer, and log its exceptions, since a bug there must not fail an operation that took effect."""
    for observer in observers:
        try:
            observer(event)
        except Exception:
            logging.getLogger("qunfs.client").exception("an operation could not be observed; this is a bug")
