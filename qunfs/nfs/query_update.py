"""The interface of the Query/Update client, or *core*, on which the NFS procedures and the file locks are built.

It is not beside ``Call``, because that module is compiled, and interpreted classes cannot inherit from compiled ones.
"""

from abc import abstractmethod
from collections.abc import Sequence

from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.protocol_numbers import PROTOCOL


class QueryUpdate:
    """A client whose operations wait for a quorum, and run exactly once.

    A subclass needs only :meth:`query` and :meth:`update`.  The other defaults suit a client that caches nothing,
    queues nothing and knows nothing of its servers.
    """

    can_watch = False
    """Whether :meth:`watch` gets hints."""
    protocol = PROTOCOL
    """The protocol in which operations are sent."""

    @abstractmethod
    async def query(self, *calls: Call) -> list[Answer]:
        """Run queries on the newest established versions of their objects, and return the answers in order."""

    @abstractmethod
    async def update(self, call: Call) -> bytes:
        """Run an update and return its answer.

        The update has taken effect exactly once, or has failed deterministically without any effect.
        """

    async def update_ahead(self, call: Call) -> bytes:
        """Run an update that may overtake the write-back queue, and return its answer."""
        return await self.update(call)

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        """Revalidate cached answers.  Return the current answers, and the objects that need an ordinary query."""
        return [], {answer.obj for answer in kept}

    async def watch(self, obj: int, name: bytes) -> None:
        """Wait until a lock claim has probably stopped waiting, or for a while."""

    async def file_allowance(self) -> tuple[int, int] | None:
        """Return about how many files the volume's allowance permits, in all and from now on, or None if unknown."""
        return None

    @property
    def volume(self) -> int:
        """Id of the top directory of the volume to which the client is confined, or 0."""
        return 0

    @property
    def index(self) -> int | None:
        """The client's number in the cluster, if it has one."""
        return None

    def server_count(self) -> int | None:
        """Return the current number of servers, if the client follows resizes."""
        return None

    def fastest_query_s(self) -> float:
        """Return the round-trip time to the replicas, or 0 if it is unknown."""
        return 0.0

    def removed(self, obj: int) -> None:
        """Record that an object was removed, so that the client can drop what it has cached."""

    def can_update(self, obj: int) -> bool:
        """Return whether an object can be updated without first reading its version histories."""
        return True

    def is_crowded(self, obj: int) -> bool:
        """Return whether other clients keep changing an object."""
        return False

    def is_queued(self, obj: int) -> bool:
        """Return whether an object has an update in the write-back queue."""
        return False

    def attributes_here(self, obj: int, credentials: Credentials) -> bytes | None:
        """Return the cached attribute row of an object that is delegated to this client, or None."""
        return None
