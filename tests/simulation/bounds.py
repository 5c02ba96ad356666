"""What malevolent clients and servers may cost others, at most: every bound that sieges are judged by."""

from typing import Final

RECORDS_MAX: Final = 3
"""Records in the history of an object at a correct server, whatever has been done to it."""
WAIT_MAX_S: Final = 10.0
"""How long an operation of a correct client may take beside malevolent clients, most of them without any right."""
_DELAYS_MAX: Final = 2_000
"""Where messages take so long that this is more, it may take as long as so many: a turn must hold some round trips."""


def wait_max_s(delay_s: float) -> float:
    """The same where a message takes so long on average."""
    return max(WAIT_MAX_S, _DELAYS_MAX * delay_s)


def rounds_alone_max(b: int, objects: int) -> int:
    """Round trips of one operation on so many objects, when only b malevolent servers are left to hinder it."""
    return (30 + 10 * b) * objects


def incarnations_max(seconds: float) -> int:
    """Return how many incarnations a liar may have in this time: a burst of 20 minutes' worth, and more later."""
    return 125 + int(seconds / 5)
