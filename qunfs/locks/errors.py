"""These errors refuse a lock.  Each is an OSError with the number that a program gets."""

import errno


class NoLocks(OSError):
    """This client cannot claim, or a bound is reached."""

    def __init__(self, why: str) -> None:
        super().__init__(errno.ENOLCK, why)


class Deadlock(OSError):
    """Owners of one locker would wait for each other."""

    def __init__(self) -> None:
        super().__init__(errno.EDEADLK, "programs would wait for each other's locks")


class LockLost(OSError):
    """The claim behind a lock has been revoked."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "a lock of this user is lost: end its program, or have it unlock")
