"""Errors split by blame: ours, a peer's, the storage's."""

from qunfs.protocol.model.limits import DEFAULT_LIMITS


class QunfsError(Exception):
    """Base of every error that qunfs raises on purpose."""


class LocalError(QunfsError):
    """This process misused the protocol or was configured wrongly."""


class JournalUnwritable(LocalError):
    """Gathered updates cannot be sent, because the mount's journal can neither note that nor be emptied."""


class BytesLost(LocalError):
    """A file whose gathered commit was refused gets no new name."""


class PeerError(QunfsError):
    """A replica or a client did what a correct one does not do."""


class MalformedMessage(PeerError):
    """Bytes from the network that no correct sender produces; the only error of ``*_untrusted`` functions."""


class StorageError(QunfsError):
    """The store could not keep what it was given; the replica must stop."""


class DataLost(StorageError):
    """What is stored cannot be trusted: the server has to learn anew what it had accepted, from the others."""


class ObjectDamaged(StorageError):
    """What the store has of one object is damaged; the replica goes on without that object."""

    def __init__(self, obj: int) -> None:
        super().__init__(f"the stored data of object {obj:016x} is damaged: rebuild this server from the others")
        self.obj = obj


class ObjectBuried(ObjectDamaged):
    """Only a tombstone is left of an object.  That is no fault, but the replica does without the object just so."""

    def __str__(self) -> str:
        return f"object {self.obj:016x} was removed long ago"


class VersionMissing(QunfsError):
    """An object version that is not (or no longer) held in this store."""


class NotThoughtOf(QunfsError):
    """An unexpected error in a parked request.  It names that request's sender, so that no other peer is blamed."""

    def __init__(self, is_server: bool, principal: int) -> None:
        super().__init__("a request was not thought of")
        self.is_server, self.principal = is_server, principal


class Moved(LocalError):
    """A resize has ended, so a client's servers are others now."""

    def __init__(self, was_sent: bool = False) -> None:
        super().__init__("the cluster has moved to other servers; run this again, with the newest cluster.toml")
        self.was_sent = was_sent
        """This says whether an update was on its way to the old servers."""


class OperationRefused(QunfsError):
    """Replicas refused an operation: not allowed, or not one they know."""


class NoRoom(OperationRefused):
    """Replicas' disks are full; the operation has not taken effect and will not."""


class WrongType(OperationRefused):
    """An object is of another type than the operation says."""


class Removed(OperationRefused):
    """An update would change an object that is removed."""

    def __str__(self) -> str:
        return "replicas refused the operation: one of its objects is removed"


_MINUTE_S = 60.0
"""No replica refuses a clock that is as near as this."""
_ADMITTED_S = DEFAULT_LIMITS.client_time_window_ns / 1e9


class WrongClock(OperationRefused):
    """The client's clock is too far from those of the replicas, or a commit has come too long after its blocks."""

    def __init__(self, ahead_s: float) -> None:
        wrong = f"this machine's clock is {ahead_or_behind(ahead_s)} those of the replicas: set it"
        slow = "a write took more than half of gc_grace, or clocks differ by that: make it longer in cluster.toml"
        self.is_right_now = abs(ahead_s) < _ADMITTED_S  # Replicas admit such a clock, so it was not the cause.
        super().__init__(slow if abs(ahead_s) < _MINUTE_S else wrong)


def ahead_or_behind(seconds: float) -> str:
    """A phrase such as "3 s ahead of" or "3 s behind"."""
    return f"{abs(seconds):.0f} s {'ahead of' if seconds > 0 else 'behind'}"


class OperationGivenUp(QunfsError):
    """The caller has stopped waiting for an operation, which may or may not take effect."""


class OutcomeUnknown(OperationGivenUp):
    """The replicas cannot be brought to tell whether an update takes effect.  It does so once at most."""

    refusal: OperationRefused | None = None
    """The replicas gave this refusal to the last attempt.  Compiled code keeps no ``__cause__``."""


def cause_of(error: QunfsError | None) -> QunfsError | None:
    """The refusal that has left an outcome unknown; any other error itself."""
    return (error.refusal or error) if isinstance(error, OutcomeUnknown) else error
