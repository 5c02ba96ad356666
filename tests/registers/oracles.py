"""Safe and regular semantics (Theorem 4), judged by what callers saw: for simulated runs and for real processes.

Every value is written once.  Beyond the theorem, no read returns what nobody wrote, a process sees its own writes in
order, and reads between the same writes agree.
"""

import math
from dataclasses import dataclass

UNSETTLED = object()
"""What a read has that found no value to believe."""


class Violation(AssertionError):
    """A theorem does not hold."""


@dataclass(eq=False)
class Operation:
    process: object
    name: bytes
    is_write: bool
    value: object
    began: float
    returned: float = math.inf
    complete: float = math.inf
    """Of a write: from when on every read must see it."""

    def precedes(self, other):
        return self.complete < other.began or (self.process == other.process and self.returned < other.began)


def judge(operations, is_regular):
    """How many reads were held to the newest value.  Raises Violation."""
    held = 0
    for name in sorted({operation.name for operation in operations}):
        writes = [o for o in operations if o.name == name and o.is_write]
        between = {}
        for read in [o for o in operations if o.name == name and not o.is_write and o.returned < math.inf]:
            begun = [write for write in writes if write.began <= read.returned]
            source = next((write for write in begun if write.value == read.value), None)
            if source is None and read.value not in (None, UNSETTLED):
                raise Violation(f"semantics: nobody has written what {read} returns")
            is_alone = all(write.complete < read.began for write in begun)
            if is_alone or is_regular:
                _require_newest(read, source, begun)
                held += 1
            if is_alone and between.setdefault(len(begun), read).value != read.value:
                raise Violation(f"semantics: no write is between {between[len(begun)]} and {read}")
    return held


def _require_newest(read, source, writes):
    if read.value is UNSETTLED:
        raise Violation(f"semantics: {read} has no value")
    for write in writes:
        if write.precedes(read) and (source is None or source.precedes(write)):
            raise Violation(f"semantics: {read} misses {write}")
