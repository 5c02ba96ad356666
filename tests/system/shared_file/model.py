"""Where each program's bytes lie in the file, and what the file must hold in the end."""

import mmap
import re
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

PAGE = mmap.PAGESIZE
PROGRAMS_MAX = 15
_WIDE = 2 * PAGE + 1000
LOG_AT = (3 + -(-PROGRAMS_MAX * _WIDE // PAGE)) * PAGE + 100
"""The file's first size.  Records are appended behind the slots."""


class Mismatch(Exception):
    """A call's result that the model does not allow."""


class Slots(NamedTuple):
    """The bytes that only one program writes."""

    small: range
    """In a page that all programs share."""
    mapped: range
    """In a page that only one mount's programs share, since a mapping writes whole pages."""
    wide: range

    @classmethod
    def of(cls, program: int, mount: int) -> Slots:
        starts = 64 * program, (1 + mount) * PAGE + 64 * program, 3 * PAGE + _WIDE * program
        return cls(*(range(start, start + size) for start, size in zip(starts, (64, 64, _WIDE), strict=True)))


class Append(NamedTuple):
    """A call that was to append ``size`` bytes, and has appended between ``least`` and ``most`` of them."""

    size: int
    least: int
    most: int


@dataclass
class Report:
    """What one program has done and seen."""

    program: int
    slots: dict[range, bytearray] = field(default_factory=dict)
    appends: list[Append] = field(default_factory=list)
    followed: bytearray = field(default_factory=bytearray)
    """The start of the log, as the program read it while it grew."""
    counts: Counter[str] = field(default_factory=Counter)
    failure: str = ""


def record(program: int, number: int, size: int) -> bytes:
    """Return a record to append.  Each byte names the program, and only the first has its high bit set."""
    data = Random(f"{program} {number}").randbytes(size)
    data = data.translate(bytes((program + 1) << 3 | byte & 7 for byte in range(256)))
    return bytes([data[0] | 0x80]) + data[1:]


def require_equal(found: bytes, expected: bytes, what: str) -> None:
    if found != expected:
        pairs = enumerate(zip(found, expected, strict=False))
        at = next((at for at, (one, other) in pairs if one != other), min(len(found), len(expected)))
        shown = [f"{len(data)} bytes, with {bytes(data[at : at + 8]).hex() or 'none'}" for data in (found, expected)]
        raise Mismatch(f"{what}: found {shown[0]} at {at}; expected {shown[1]}")


def judge(data: bytes, reports: list[Report]) -> None:
    """Check a whole file against the reports of all its programs."""
    slots = bytearray(LOG_AT)
    log = data[LOG_AT:]
    for report in reports:
        for slot, last in report.slots.items():
            slots[slot.start : slot.stop] = last
    require_equal(data[:LOG_AT], slots, "the slots")
    head, *pieces = re.split(b"(?=[\x80-\xff])", log)
    require_equal(head, b"", "before the first record")
    for report in reports:
        _judge_appends([piece for piece in pieces if piece[0] >> 3 & 15 == report.program + 1], report)
        require_equal(report.followed, log[: len(report.followed)], f"the log as program {report.program} followed it")


def _judge_appends(pieces: list[bytes], report: Report) -> None:
    """Require that a program's appends are there once, in order, and each in one piece."""
    positions = {0}  # A failed call may have left a piece or none, so there can be several readings.
    for number, (size, least, most) in enumerate(report.appends):
        whole = record(report.program, number, size)
        nexts = {at: pieces[at] for at in positions if at < len(pieces)}
        after = {at + 1 for at, piece in nexts.items() if least <= len(piece) <= most and whole.startswith(piece)}
        positions = after if least else after | positions
        if not positions:
            require_equal(
                next(iter(nexts.values()), b""), whole[:least], f"append {number} of program {report.program}"
            )
    if len(pieces) not in positions:
        raise Mismatch(f"the log has more than program {report.program} has appended")
