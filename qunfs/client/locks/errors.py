"""The errors of lock operations.  Each is an OSError with the errno that the program gets."""

import errno


class LocksUnavailable(OSError):
    """Raised (ENOLCK) when this client cannot reserve the byte range at the replicas, or a lock limit is reached."""

    def __init__(self, why: str) -> None:
        super().__init__(errno.ENOLCK, why)


class Deadlock(OSError):
    """Raised (EDEADLK) when lock owners on the same mount or NFS server would wait for each other."""

    def __init__(self) -> None:
        super().__init__(errno.EDEADLK, "programs would wait for each other's locks")


class LockLost(OSError):
    """Raised (EIO) when a lock is lost, because another client has revoked this mount's claim to its range."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "a lock of this user is lost: end its program, or have it unlock")
