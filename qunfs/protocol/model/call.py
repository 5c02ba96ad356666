"""The interface between applications and the protocol's client: a ``Call`` goes in, and an answer comes out.

A call names a method, its objects and its argument.  The client adds what each attempt needs, such as a time and a
sequence number, and sends the result as an ``Operation`` (:mod:`.operation`).  Calls never leave the process.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from qunfs.protocol.model.operation import NO_SESSION, Credentials, Operation


@dataclass(slots=True)  # Freezing it would make each call four times as slow to construct.
class Call:
    """A query or update as an application submits it to the client: a method on objects, as (id, type) in any order."""

    method: str
    objects: tuple[tuple[int, str], ...]
    argument: bytes
    credentials: Credentials
    home: int = 0
    """For updates: the object whose duplicate-request cache makes the update run exactly once."""
    fresh: frozenset[int] = frozenset()
    """For updates: objects whose ids the caller has just generated, so that their histories need not be read first."""
    everyone: bool = False
    """For updates: True to send the update to all replicas, and not only to a quorum."""
    large: bool = False
    """For queries: True if the answer may be long, so that one replica sends it in full and the others a digest."""
    version: int = 1
    """The version under which the method was registered.  The client converts it to the cluster's protocol."""
    time: int = 0
    """The wall-clock time that the method sees, in ns.  An update uses the current time if this is 0 or too old."""
    lease: bytes = b""
    """The caller's lease, which identifies the caller to the method.

    An update delegates the objects that it creates to this lease, and its answer reports the changed rows.
    """
    members: tuple[Operation, ...] = ()
    """For groups: the member updates that are packed in ``argument``."""
    session: bytes = NO_SESSION
    sequence: int = 0
    """Sequence number within ``session``, or 0 to let the client number the update.

    Set both for an update that must run only once although several processes may send it.
    """
    is_first_try: bool = False
    """For an update that the caller has numbered: True if no process has sent it before."""
    since: int = 1
    """For an update that the caller has numbered: a wall-clock time in ns, which all its senders must agree on.

    The best value is a time just before the first attempt.
    """
    only_if: Callable[[], bool] | None = None
    """For updates: a condition that is checked before each attempt.

    The attempt waits a few seconds for it to become true, and otherwise fails with OutcomeUnknown.
    """
    guard: Callable[[], bytes] | None = None
    """For write-back updates: a function that returns the file locks that must stay held until the update runs."""
    for_update: bool = False
    """For queries in a batch: True if an update will follow, so that histories need MACs, as for a single query."""
    nonce: bytes = b""
    """For an update that creates an object: the nonce that hashes to its id, proving that the id is the caller's."""
    may_be_torn: bool = False
    """For a query of several objects: True if their versions need not have been the newest at the same moment."""

    def under(self, lease: bytes) -> Call:
        """Return this update as sent by the holder of ``lease``, or unchanged if ``lease`` is empty."""
        if not lease:
            return self
        return Call(
            self.method,
            self.objects,
            self.argument,
            self.credentials,
            self.home,
            self.fresh,
            self.everyone,
            self.large,
            self.version,
            self.time,
            lease,
            only_if=self.only_if,
            guard=self.guard,
            nonce=self.nonce,
        )


class Answer(NamedTuple):
    """The result of a query."""

    value: bytes
    followed: bytes | None = None
    """The answer of the follow-up query (see ``Method.follow``), or None if it is not available."""
