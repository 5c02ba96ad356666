"""Results published in the Q/U paper, for display next to the measured ones.

They come from a C++ implementation on six or more Pentium 4 servers, one per replica, with clients on separate machines
(section 4.1).
"""

from collections.abc import Mapping
from typing import Final

THROUGHPUT: Final[Mapping[str, Mapping[int, float]]] = {
    "Q/U": {1: 25_660, 5: 16_420},
    "BFT": {1: 23_670, 5: 4_020},
}
"""Requests per second at b=1 and b=5, from Figure 4.

The figure gives no numbers, so these are derived from the four in section 4.2: Q/U leads by 1990 and by 12400, and from
b=1 to b=5 Q/U loses 36 % and BFT loses 83 %.
"""

LOST: Final[Mapping[str, float]] = {"Q/U": 0.36, "BFT": 0.83}
"""Fraction of throughput that each protocol loses from b=1 to b=5 (Q/U paper, section 4.2)."""

COMPARED_LEVELS: Final = (1, 5)
"""The two numbers of tolerated Byzantine servers, b, whose throughput the Q/U paper compares."""

RESPONSE_US: Final[Mapping[str, float]] = {"preferred": 402, "random": 598}
"""The Q/U paper's microseconds per increment for one client at b=1, with a fixed or random quorum (section 4.3)."""

CONTENTION_US: Final[Mapping[str, Mapping[str, Mapping[int, float]]]] = {
    "fetch": {"isolated": {0: 320, 1: 331, 2: 329, 3: 326}, "contending": {1: 348, 2: 336, 3: 339, 4: 361}},
    "increment": {"isolated": {0: 693, 1: 709, 2: 700, 3: 692}, "contending": {1: 1210, 2: 2690, 3: 4930, 4: 11400}},
}
"""Mean microseconds from Table 2 of the Q/U paper, by how many of the five clients contend for one object."""

NFS_US: Final[Mapping[str, float]] = {
    "getattr": 570, "lookup": 586, "readlink": 563, "readdir": 586,
    "setattr": 624, "create": 718, "link": 690, "remove": 686, "rename": 780,
}  # fmt: skip
"""Mean NFS response times in microseconds at b=1, from Table 3 of the Q/U paper, which calls "remove" unlink."""

POSTMARK_PER_S: Final[Mapping[int, float]] = {0: 129, 1: 114, 2: 102, 3: 93, 4: 84, 5: 76}
"""PostMark transactions per second by b, with 5000 files and 20000 transactions, from Table 4 of the Q/U paper."""
