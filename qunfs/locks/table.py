"""The locks of one locker's owners on one file, and their requests.  No I/O and no time."""

import math
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass, field

from qunfs.locks.ranges import Lock, Span, distinct, including, without
from qunfs.locks.surroundings import Signal
from qunfs.protocol.model.operation import Credentials


@dataclass(eq=False, slots=True)
class Request:
    """For a lock, or to learn what is in its way."""

    lock: Lock
    credentials: Credentials
    signal: Signal
    _: KW_ONLY
    waits: bool = False
    offer: bool = False
    is_test: bool = False
    reclaims: bool = False

    is_done: bool = False
    is_blocked: bool = False
    """Whether something has been seen in its way."""
    obstacle: Lock | None = None
    error: OSError | None = None
    questions: dict[bytes, int] = field(default_factory=dict)
    """By claim, the number of the first question that was put after this request had come."""

    def end(self, obstacle: Lock | None = None, error: OSError | None = None) -> None:
        self.is_done, self.obstacle, self.error = True, obstacle, error
        self.signal.set()

    async def wait(self, seconds: float) -> bool:
        """Whether it is done, after at most so long."""
        return self.is_done or await self.signal.wait(seconds)

    async def outcome(self) -> Lock | None:
        """What is in its way; None if it is granted.  The owner of another locker's lock is None."""
        await self.wait(math.inf)
        if self.error is not None:
            raise self.error
        return self.obstacle


class Table:
    """An *offer* keeps others out like a lock, but changes its owner's locks only when it is accepted."""

    def __init__(self) -> None:
        self.held: list[Lock] = []
        self.offers: list[Request] = []
        self.requests: list[Request] = []
        self.lost: list[Lock] = []
        """Until their owners unlock them.  They keep nobody out."""

    def is_empty(self) -> bool:
        return not (self.held or self.offers or self.requests or self.lost)

    def taken(self) -> list[Lock]:
        return [*self.held, *(offer.lock for offer in self.offers)] if self.offers else self.held

    def spans(self) -> tuple[Span, ...]:
        return distinct(lock.span for lock in self.taken())

    def obstacles(self, wanted: Lock) -> Iterator[Lock]:
        return filter(wanted.excludes, self.taken())

    def obstacle(self, wanted: Lock) -> Lock | None:
        return next(self.obstacles(wanted), None)

    def end(self, request: Request, obstacle: Lock | None = None, error: OSError | None = None) -> None:
        self.requests.remove(request)
        request.end(obstacle, error)

    def grant(self, request: Request) -> None:
        if request.offer:
            self.offers.append(request)
        elif not request.is_test:
            self.held = including(self.held, request.lock)
        self.end(request)

    def accept(self, offer: Request) -> None:
        self.offers.remove(offer)
        self.held = including(self.held, offer.lock)

    def unlock(self, gap: Lock) -> None:
        self.held = list(without(self.held, gap))
        if self.lost:
            self.lost = list(without(self.lost, gap))

    def remove(self, doomed: Callable[[Lock], bool]) -> None:
        """Locks, offers and lost locks."""
        self.held = [lock for lock in self.held if not doomed(lock)]
        self.lost = [lock for lock in self.lost if not doomed(lock)]
        self.offers = [offer for offer in self.offers if not doomed(offer.lock)]

    def lose_all(self) -> list[Lock]:
        lost, self.held, self.offers = self.held, [], []
        self.lost += lost
        return lost
