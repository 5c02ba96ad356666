"""The exceptions of qunfs, grouped by what is at fault: this process, a peer, or the storage."""

from qunfs.protocol.model.limits import DEFAULT_LIMITS


class QunfsError(Exception):
    """Base class of every exception that qunfs raises deliberately."""


class LocalError(QunfsError):
    """An error in this process: it misused the protocol, or its configuration is wrong."""


class JournalUnwritable(LocalError):
    """Queued updates cannot be sent, because the mount can neither record the send in its journal nor empty it."""


class BytesLost(LocalError):
    """A file cannot be renamed or linked, because replicas refused the write-back update that stored its data."""


class PeerError(QunfsError):
    """A replica or a client violated the protocol."""


class MalformedMessage(PeerError):
    """A peer sent bytes that no correct sender produces.  ``*_untrusted`` functions raise no other error."""


class StorageError(QunfsError):
    """The store failed to read or persist data, so the replica must stop."""


class DataLost(StorageError):
    """The stored data cannot be trusted, so the server must be rebuilt from the other servers."""


class NewestLost(DataLost):
    """The stored data is usable, but may lack the newest acknowledged updates."""


class ObjectDamaged(StorageError):
    """The stored data of one object is damaged.  The replica continues to serve all other objects."""

    def __init__(self, obj: int) -> None:
        super().__init__(f"the stored data of object {obj:016x} is damaged: rebuild this server from the others")
        self.obj = obj


class ObjectReaped(ObjectDamaged):
    """A removed object has been replaced by a tombstone.

    This is not a fault, but the replica stops serving the object just as it does a damaged one.
    """

    def __str__(self) -> str:
        return f"object {self.obj:016x} was removed long ago"


class VersionMissing(QunfsError):
    """The store does not hold the requested version of an object, or no longer does."""


class ResumeFailed(QunfsError):
    """An unexpected exception occurred while a replica resumed a waiting request.

    It identifies the sender of that request, so that no other peer is blamed.
    """

    def __init__(self, is_server: bool, principal: int) -> None:
        super().__init__("unexpected error while handling a request")
        self.is_server = is_server
        self.principal = principal


class Moved(LocalError):
    """A resize of the cluster has finished, so the client must now use a different set of servers."""

    def __init__(self, was_sent: bool = False) -> None:
        super().__init__("the cluster has moved to other servers; run this again, with the newest cluster.toml")
        self.was_sent = was_sent
        """True if an update had already been sent to the old servers."""


class OperationRefused(QunfsError):
    """Replicas refused an operation, because it is not allowed or they do not know it."""


class NoSpace(OperationRefused):
    """The replicas' disks are full.  The operation has not taken effect and never will."""


class WrongType(OperationRefused):
    """An object's type differs from the type that the operation expects."""


class UnknownMethod(OperationRefused):
    """So many replicas lack an operation's method, or this version of it, that no quorum can run it."""


class Removed(OperationRefused):
    """An update would change an object that has been removed."""

    def __str__(self) -> str:
        return "replicas refused the operation: one of its objects is removed"


class Superseded(OperationRefused):
    """An update comes too late, because its session has gone on without it."""

    def __str__(self) -> str:
        return "replicas refused the operation: stale"


class Forgotten(OperationRefused):
    """An update is older than what its session object remembers, so no attempt at it will run any more."""

    def __str__(self) -> str:
        return "the update is too old: the replicas no longer know whether it has run"


_MINUTE_S = 60.0
"""A clock difference, in seconds, that is too small for any replica to refuse."""
_ADMITTED_S = DEFAULT_LIMITS.client_time_window_ns / 1e9


class WrongClock(OperationRefused):
    """The client's clock is too far from the replicas', or a file's blocks were written too long before its commit."""

    def __init__(self, ahead_s: float) -> None:
        wrong = f"this machine's clock is {ahead_or_behind(ahead_s)} those of the replicas: set it"
        slow = "a write took more than half of gc_grace, or clocks differ that much: raise gc_grace in cluster.toml"
        self.is_right_now = abs(ahead_s) < _ADMITTED_S  # Replicas admit such a clock, so it was not the cause.
        super().__init__(slow if abs(ahead_s) < _MINUTE_S else wrong)


def ahead_or_behind(seconds: float) -> str:
    """Describe a clock offset with a phrase such as "3 s ahead of" or "3 s behind"."""
    return f"{abs(seconds):.0f} s {'ahead of' if seconds > 0 else 'behind'}"


class Unrepairable(QunfsError):
    """No repair of an object can succeed, because more servers have lost updates than may be faulty."""

    def __init__(self, obj: int) -> None:
        super().__init__(
            f"object {obj:016x} cannot be repaired, because too many servers have lost updates: "
            "bring back their newest disks, or stop all servers and run qunfs dump --salvage"
        )


class OperationGivenUp(QunfsError):
    """The caller stopped waiting for an operation, which may or may not take effect."""


class OutcomeUnknown(OperationGivenUp):
    """The client cannot determine whether an update has taken effect.  It takes effect at most once."""

    refusal: QunfsError | None = None
    """The replicas' refusal of the last attempt, if any.  Compiled code does not keep ``__cause__``."""


class KeysRefused(OutcomeUnknown):
    """So many servers refuse this client's keys that no quorum is left.  An update may have reached them before."""


def cause_of(error: QunfsError | None) -> QunfsError | None:
    """Return the refusal behind an OutcomeUnknown if there is one, and otherwise the error itself."""
    return (error.refusal or error) if isinstance(error, OutcomeUnknown) else error
