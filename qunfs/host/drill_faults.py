"""The faults that ``qunfs drill`` offers.  They are apart from the orders, so that ``qunfs --help`` loads little."""

from enum import StrEnum
from typing import Final

SECONDS_MAX: Final = 3600.0


class Fault(StrEnum):
    """The way in which a replica misbehaves during a drill.

    With LIE it gives clients wrong answers, with DIE it ignores all messages but status queries, and with SLOW it
    delays its replies.  STOP is no fault, but the order to end a drill.  REPAIR is a client's fault, and
    no replica is ordered to do it.
    """

    LIE = "lie"
    DIE = "die"
    SLOW = "slow"
    REPAIR = "repair"
    STOP = "stop"
