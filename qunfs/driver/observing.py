"""What a client tells those who watch its operations: metrics and traces."""

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple

from qunfs.protocol.model.operation import Answer, Call


class Observed(NamedTuple):
    """A query or update that has ended."""

    kind: str
    calls: Sequence[Call]
    outcome: list[Answer] | bytes | BaseException
    seconds: float
    is_local: bool
    """Answered under a delegation, without waiting for replicas."""


Observer = Callable[[Observed], None]
"""Called in the task that asked for the operation."""


def tell(observers: Sequence[Observer], operation: Observed) -> None:
    """A bug in an observer must not fail an operation that has taken effect."""
    for observer in observers:
        try:
            observer(operation)
        except Exception:
            logging.getLogger("qunfs.client").exception("an operation could not be observed; this is a bug")
