"""The in-memory table of one mount's locks and pending requests on one file.  It uses neither I/O nor clocks."""

import math
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass, field

from qunfs.client.locks.interfaces import OneShotEvent
from qunfs.client.locks.ranges import Lock, Span, distinct, including, without
from qunfs.protocol.model.operation import Credentials


@dataclass(eq=False, slots=True)
class Request:
    """A request for a lock.  With ``is_test``, it only finds out whether another lock conflicts."""

    lock: Lock
    credentials: Credentials
    signal: OneShotEvent
    _: KW_ONLY
    waits: bool = False
    """True if the request waits for conflicting locks to go away, instead of being refused."""
    offer: bool = False
    """True to only reserve the lock until the requester accepts it (see ``LockTable``)."""
    is_test: bool = False
    reclaims: bool = False
    """True if the request is for a lock that its owner held before this NFS server restarted."""

    is_done: bool = False
    is_blocked: bool = False
    """True once a conflicting local lock, or another client's exact (not widened) claim, has blocked the request."""
    obstacle: Lock | None = None
    error: OSError | None = None
    questions: dict[bytes, int] = field(default_factory=dict)
    """Map from another client's lock claim to the number of its first recall after this request arrived."""

    def end(self, obstacle: Lock | None = None, error: OSError | None = None) -> None:
        self.is_done = True
        self.obstacle = obstacle
        self.error = error
        self.signal.set()

    async def wait(self, seconds: float) -> bool:
        """Wait for at most ``seconds``, and return whether the request is done."""
        return self.is_done or await self.signal.wait(seconds)

    async def outcome(self) -> Lock | None:
        """Wait until the request is done.  Return the conflicting lock, or None if there is none.

        A lock of another mount or NFS server has the owner None.  If the request failed, raise its error.
        """
        await self.wait(math.inf)
        if self.error is not None:
            raise self.error
        return self.obstacle


class LockTable:
    """The local locks, lost locks, offers and pending requests on one file.

    An *offer* is a reserved lock: it blocks other owners, but changes its own owner's locks only when it is accepted.
    """

    def __init__(self) -> None:
        self.held: list[Lock] = []
        self.offers: list[Request] = []
        self.requests: list[Request] = []
        self.lost: list[Lock] = []
        """Locks that were revoked.  They block no other owner, and stay here until their owners unlock them."""

    def is_empty(self) -> bool:
        return not (self.held or self.offers or self.requests or self.lost)

    def taken(self) -> list[Lock]:
        """Return the locks that block other owners: the held ones and the offers."""
        if not self.offers:
            return self.held
        return [*self.held, *(offer.lock for offer in self.offers)]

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

    def remove(self, selector: Callable[[Lock], bool]) -> None:
        """Remove the locks, offers and lost locks for which ``selector`` is true."""
        self.held = [lock for lock in self.held if not selector(lock)]
        self.lost = [lock for lock in self.lost if not selector(lock)]
        self.offers = [offer for offer in self.offers if not selector(offer.lock)]

    def lose_all(self) -> list[Lock]:
        lost = self.held
        self.held = []
        self.offers = []
        self.lost += lost
        return lost
